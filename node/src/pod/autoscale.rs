//! Holds the autoscaler while data moves, and keeps the zones even by the rule of [`Autoscaler`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_kubernetes::{Autoscaler, Kind, KubernetesError, Pod, Resize, Scaling};
use rondo_ring::capacity::must_grow_together;
use rondo_ring::topology::Role;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Follower;

/// The CPU time of a move shows in the autoscaler's metrics for this long.
const MEASURED_FOR: Duration = Duration::from_secs(60);
/// How often a node records that a move is still going on.
const MOVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Follower {
    /// Records when data moves. This is a task of its own, because a move can begin and end between two reads of the StatefulSet.
    pub(super) async fn watch_for_moves(self: Arc<Self>) {
        loop {
            self.service.until_data_moves().await;
            *self.moved.lock() = Some(Instant::now());
            sleep(MOVE_CHECK_INTERVAL).await;
        }
    }

    /// Takes and returns since when the load has allowed a step down.
    pub(super) async fn autoscale(
        &self,
        scaling: &Scaling,
        low_since: Option<Instant>,
    ) -> Result<Option<Instant>, KubernetesError> {
        let Pod { set, api, .. } = &self.pod;
        let Some(object) = api.get(Kind::HorizontalPodAutoscaler, set).await? else { return Ok(None) };
        let zones = match self.zones_that_grow_together() {
            Some(zones) if self.may_scale().await? => Some(zones),
            _ => None,
        };
        let has_moved = self.moved.lock().is_some_and(|moved| moved.elapsed() < MEASURED_FOR);
        // A move that waits for a member may never end, and the others then need help most.
        let can_grow = !has_moved || scaling.members.iter().any(|member| member.is_down);
        let can_shrink = !has_moved && scaling.can_shrink();
        let can_shrink = can_shrink && self.has_space_with(scaling, scaling.set.replicas().saturating_sub(1)).await;
        let policy = |can| json!({"selectPolicy": if can { "Max" } else { "Disabled" }});
        let behavior = json!({"scaleUp": policy(can_grow), "scaleDown": policy(can_shrink && zones.is_none())});
        api.ensure(Kind::HorizontalPodAutoscaler, set, &json!({"spec": {"behavior": behavior}})).await?;

        let Some((zones, autoscaler)) = zones.zip(Autoscaler::read(&object)) else { return Ok(None) };
        match autoscaler.resize(scaling.set.replicas(), zones, scaling.members_needed as u32) {
            Some(Resize::Up(replicas)) => self.scale(replicas).await?,
            Some(Resize::Down(replicas)) if can_shrink && self.has_space_with(scaling, replicas).await => {
                let low_since = low_since.unwrap_or_else(Instant::now);
                if low_since.elapsed() < autoscaler.scale_down_after {
                    return Ok(Some(low_since));
                }
                self.scale(replicas).await?;
            }
            Some(Resize::Down(_)) | None => {}
        }
        Ok(None)
    }

    /// Whether the data would fit on this many pods.
    async fn has_space_with(&self, scaling: &Scaling, replicas: u32) -> bool {
        self.check_space_without(scaling.set.first_ordinal() + replicas).await.is_ok()
    }

    /// The number of zones of this set's pods, unless single pods relieve the busiest one in every bucket.
    fn zones_that_grow_together(&self) -> Option<u32> {
        let view = self.service.view()?;
        let topology = view.topology();
        let region = topology.region(view.this());
        let near = topology.members().iter().filter(|member| member.role != Role::Lost && member.region() == region);
        let pods = near.filter(|member| self.pod.ordinal_of(&member.name).is_some());
        let zones = BTreeSet::from_iter(pods.map(|member| &member.zone)).len();
        let mut replicas =
            self.service.buckets().in_force().into_iter().filter_map(|n| topology.replicas_in(region, n));
        replicas.any(|replicas| must_grow_together(zones, replicas)).then_some(zones as u32)
    }

    /// Charts before 0.5.0 do not grant this right. Their autoscaler must then scale down by itself.
    async fn may_scale(&self) -> Result<bool, KubernetesError> {
        match self.pod.api.get(Kind::StatefulSet, &self.scale_subresource()).await {
            Err(KubernetesError::Forbidden { .. }) => Ok(false),
            found => Ok(found?.is_some()),
        }
    }

    async fn scale(&self, replicas: u32) -> Result<(), KubernetesError> {
        tracing::info!(replicas, "scaling the StatefulSet, to keep its zones even");
        self.pod
            .api
            .ensure(Kind::StatefulSet, &self.scale_subresource(), &json!({"spec": {"replicas": replicas}}))
            .await
    }

    fn scale_subresource(&self) -> String {
        format!("{}/scale", self.pod.set)
    }
}
