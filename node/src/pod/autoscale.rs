//! Keeps the StatefulSet's HorizontalPodAutoscaler, if it has one, from scaling in ways that harm the cluster.
//!
//! Each node's `PodAgent` polls the StatefulSet. Of the pods that are up, the one with the lowest ordinal then calls
//! `autoscale`. The autoscaler knows nothing about the cluster, so the node corrects it in two ways:
//!
//! - It turns scaling up and scaling down off while they would do harm. For example, moving data to a new pod takes CPU
//!   time, which the autoscaler would mistake for load from clients.
//! - It keeps the zones even where one new pod would not help. With N = 3 and three zones, each zone holds all the
//!   data, so a fourth pod relieves only its own zone. The node then resizes the StatefulSet itself, in steps of 3.
//!
//! In the second case the autoscaler still takes the first step up, from 3 pods to 4, and the node rounds that up to 6.
//! The autoscaler may not scale down. The node does that itself, from 6 to 3, once the load would fit on 3 pods.
//!
//! Kubernetes calls the pods of a StatefulSet its "replicas". This file says *pods*, to avoid confusion.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_kubernetes::{Autoscaler, Kind, KubernetesError, Pod, Resize, Scaling};
use rondo_ring::capacity::must_grow_together;
use rondo_ring::topology::Role;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::PodAgent;

/// A *move* is the transfer of partitions after a membership change. Its CPU time shows in the autoscaler's metrics for
/// this long.
const MOVE_VISIBLE_FOR: Duration = Duration::from_secs(60);
/// How often a node records that a move is still going on.
const MOVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl PodAgent {
    /// Records when data moves. This is a task of its own, because a move can begin and end between two reads of the
    /// StatefulSet.
    pub(super) async fn watch_for_moves(self: Arc<Self>) {
        loop {
            self.service.until_data_moves().await;
            *self.data_moved_at.lock() = Some(Instant::now());
            sleep(MOVE_CHECK_INTERVAL).await;
        }
    }

    /// Tells the autoscaler in which directions it may scale, and resizes the StatefulSet if its zones must stay even.
    ///
    /// `scaling` is a snapshot of the StatefulSet and of this region's members.
    ///
    /// The load must stay low for a while before pods are removed. `low_load_since` is when that wait began. The result
    /// is its value for the next call, which is `None` unless the wait continues.
    pub(super) async fn autoscale(
        &self,
        scaling: &Scaling,
        low_load_since: Option<Instant>,
    ) -> Result<Option<Instant>, KubernetesError> {
        let Pod { set, api, .. } = &self.pod;
        let Some(object) = api.get(Kind::HorizontalPodAutoscaler, set).await? else { return Ok(None) };
        let pods = scaling.set.replicas();

        // The number of zones if the node resizes the StatefulSet itself, and otherwise `None`.
        let zones = match self.zones_that_grow_together() {
            Some(zones) if self.may_scale().await? => Some(zones),
            _ => None,
        };

        // Scaling pauses during a move and for a minute after it.
        let has_moved_recently = self.data_moved_at.lock().is_some_and(|at| at.elapsed() < MOVE_VISIBLE_FOR);
        // But growing is allowed while a member is down: the move may then never end, and the remaining members need
        // help most.
        let can_grow = !has_moved_recently || scaling.members.iter().any(|member| member.is_down);
        // `scaling.can_shrink()` requires that enough members would remain, that none is down or leaving, and that the
        // previous scale-down is complete.
        let can_shrink =
            !has_moved_recently && scaling.can_shrink() && self.data_fits_on(scaling, pods.saturating_sub(1)).await;

        // The autoscaler would make the zones uneven, so a node that resizes the set also does all the shrinking.
        let autoscaler_may_shrink = can_shrink && zones.is_none();
        let behavior = json!({"scaleUp": policy(can_grow), "scaleDown": policy(autoscaler_may_shrink)});
        // `ensure` sets the given fields of an existing Kubernetes object. The autoscaler has the name of the set.
        api.ensure(Kind::HorizontalPodAutoscaler, set, &json!({"spec": {"behavior": behavior}})).await?;

        let Some(zones) = zones else { return Ok(None) };
        // This extracts the autoscaler's limits and its view of the load from its JSON.
        let Some(autoscaler) = Autoscaler::read(&object) else { return Ok(None) };
        // `resize` returns `Down` if the load fits on the next lower multiple of `zones`, and otherwise `Up` if the
        // zones are uneven. It stays within the autoscaler's limits, and keeps the members that the region needs.
        match autoscaler.resize(pods, zones, scaling.members_needed as u32) {
            Some(Resize::Up(target)) => self.scale_to(target).await?,
            Some(Resize::Down(target)) if can_shrink && self.data_fits_on(scaling, target).await => {
                let low_load_since = low_load_since.unwrap_or_else(Instant::now);
                if low_load_since.elapsed() < autoscaler.scale_down_after {
                    return Ok(Some(low_load_since));
                }
                self.scale_to(target).await?;
            }
            Some(Resize::Down(_)) | None => {}
        }
        Ok(None)
    }

    /// Whether the data would fit on this many pods. Kubernetes removes those with the highest ordinals.
    async fn data_fits_on(&self, scaling: &Scaling, pods: u32) -> bool {
        let first_removed = scaling.set.first_ordinal() + pods;
        self.check_space_without(first_removed).await.is_ok()
    }

    /// Returns the number of zones that this StatefulSet's pods are in, if all zones must get a new pod at the same
    /// time. Returns `None` if a single new pod relieves the busiest member, whatever the bucket.
    fn zones_that_grow_together(&self) -> Option<u32> {
        let view = self.service.view()?;
        let topology = view.topology();
        let region = topology.region(view.this());

        let members = topology.members().iter().filter(|member| member.role != Role::Lost && member.region() == region);
        let pods = members.filter(|member| self.pod.ordinal_of(&member.name).is_some());
        let zones = BTreeSet::from_iter(pods.map(|member| &member.zone)).len();

        // `in_force` lists every N that some bucket has. `must_grow_together` is true if adding pods to one zone after
        // another has a step that does not relieve the busiest member.
        for n in self.service.buckets().in_force() {
            if let Some(replicas_in_region) = topology.replicas_in(region, n)
                && must_grow_together(zones, replicas_in_region)
            {
                return Some(zones as u32);
            }
        }
        None
    }

    /// Whether this pod has permission to resize its StatefulSet. Helm charts before 0.5.0 do not grant it, and their
    /// autoscaler must then scale down by itself.
    async fn may_scale(&self) -> Result<bool, KubernetesError> {
        match self.pod.api.get(Kind::StatefulSet, &self.scale_subresource()).await {
            Ok(subresource) => Ok(subresource.is_some()),
            Err(KubernetesError::Forbidden { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn scale_to(&self, pods: u32) -> Result<(), KubernetesError> {
        tracing::info!(replicas = pods, "scaling the StatefulSet, to keep its zones even");
        let fields = json!({"spec": {"replicas": pods}});
        self.pod.api.ensure(Kind::StatefulSet, &self.scale_subresource(), &fields).await
    }

    fn scale_subresource(&self) -> String {
        format!("{}/scale", self.pod.set)
    }
}

/// The autoscaler's policy that turns one direction of scaling on or off.
fn policy(is_allowed: bool) -> Value {
    json!({"selectPolicy": if is_allowed { "Max" } else { "Disabled" }})
}
