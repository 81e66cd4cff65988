//! Publishes facts about the cluster to Kubernetes, in two ConfigMaps, and then adjusts the autoscaler.
//!
//! Each node's `PodAgent` calls `publish` whenever it has polled its StatefulSet. Only one pod acts: the one with the
//! lowest ordinal among those that are up. For a StatefulSet named `SET`, the ConfigMaps are:
//!
//! - `SET-state`, the *state ConfigMap*, has the cluster's ID and size. An empty pod learns from it that a cluster
//!   exists, and the Helm chart reads it, for example to set the disruption budget.
//! - `SET-ca` has the CA certificates.

use rondo_kubernetes::{Kind, KubernetesError, Pod, Scaling};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::PodAgent;

/// The smallest replication factor at which a majority remains when one replica is down.
const FAULT_TOLERANT_N_MIN: u8 = 3;

pub(super) fn state_config_map_name(pod: &Pod) -> String {
    format!("{}-state", pod.set)
}

/// Treats a forbidden read as success. If the pod was given no permission for an object, it is not meant to maintain
/// that object. The API server returns this error even if the object does not exist.
fn ignore_forbidden_read(result: Result<(), KubernetesError>) -> Result<(), KubernetesError> {
    match result {
        Err(KubernetesError::Forbidden { verb: "get", .. }) => Ok(()),
        other => other,
    }
}

impl PodAgent {
    /// Updates the ConfigMaps and the autoscaler, if this is the lowest pod that is up.
    ///
    /// `low_load_since` carries, from one poll to the next, the time since which the load has allowed fewer pods.
    pub(super) async fn publish(&self, low_load_since: &mut Option<Instant>) -> Result<(), KubernetesError> {
        // A poll that returns early has not seen the load, so the wait for a scale-down then starts again.
        let previous_low_load_since = low_load_since.take();

        // `scaling` is a snapshot of the StatefulSet and of this region's members. There is none before the node joins.
        let Some(scaling) = self.scaling() else { return Ok(()) };
        let Some(cluster) = self.service.cluster_id() else { return Ok(()) };
        if !self.is_lowest_up() {
            return Ok(());
        }

        // `api.ensure` sets the given fields of an existing Kubernetes object.
        let Pod { set, api, .. } = &self.pod;
        let state = self.state_fields(cluster, &scaling);
        ignore_forbidden_read(api.ensure(Kind::ConfigMap, &state_config_map_name(&self.pod), &state).await)?;

        if let Some(certificates) = self.read_ca_certificates().await {
            let fields = json!({"data": {"ca.crt": certificates}});
            ignore_forbidden_read(api.ensure(Kind::ConfigMap, &format!("{set}-ca"), &fields).await)?;
        }

        match self.autoscale(&scaling, previous_low_load_since).await {
            Ok(since) => {
                *low_load_since = since;
                Ok(())
            }
            // The pod needs access to the autoscaler only if one controls the StatefulSet.
            Err(error) if scaling.set.is_autoscaled() => Err(error),
            Err(error) => ignore_forbidden_read(Err(error)),
        }
    }

    /// Returns the contents of the state ConfigMap.
    fn state_fields(&self, cluster: u128, scaling: &Scaling) -> Value {
        let default_n = self.service.buckets().defaults().n.get();

        // `in_force` lists the N of every bucket. A bucket with N = 1 or 2 can spare no replica. Its user has accepted
        // that, so it is left out here. Otherwise the disruption budget would let Kubernetes evict no pod at all.
        let factors = self.service.buckets().in_force().into_iter().map(|n| n.get());
        let smallest_n = factors.filter(|n| *n >= FAULT_TOLERANT_N_MIN).fold(default_n, u8::min);

        // This many pods can be down while a majority of each key's replicas remains.
        let spare_pods = (smallest_n - 1) / 2;

        json!({"data": {
            "cluster": format!("{cluster:032x}"),
            "members": scaling.members.len().to_string(),
            "n": default_n.to_string(),
            // The fewest members that the region must keep.
            "owners": scaling.members_needed.to_string(),
            "spare": spare_pods.to_string(),
        }})
    }

    /// Returns the text of the CA file, or `None` if there is nothing that can be published.
    async fn read_ca_certificates(&self) -> Option<String> {
        let file = self.ca_file.clone()?;
        let read_result = tokio::task::spawn_blocking(move || rondo_text::read_pem(&file)).await.ok()?;
        let text = read_result.ok()?;

        // A ConfigMap is not secret, so a file that also holds a key must not be copied there.
        if text.contains("PRIVATE KEY") {
            return None;
        }
        Some(text)
    }
}
