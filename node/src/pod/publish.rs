//! What the lowest pod that is up tells Kubernetes about the cluster.

use rondo_kubernetes::{Kind, KubernetesError, Pod, Scaling};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Follower;

/// The ConfigMap that empty pods and the chart read.
pub(super) fn state_name(pod: &Pod) -> String {
    format!("{}-state", pod.set)
}

/// An object that the pod may not even read is not meant for it. The API server refuses that also if there is none.
fn optional(result: Result<(), KubernetesError>) -> Result<(), KubernetesError> {
    if matches!(result, Err(KubernetesError::Forbidden { verb: "get", .. })) { Ok(()) } else { result }
}

impl Follower {
    /// `low_since`: since when the load has allowed fewer pods.
    pub(super) async fn publish(&self, low_since: &mut Option<Instant>) -> Result<(), KubernetesError> {
        // A round that ends early has not seen the load, so the wait begins again.
        let was_low_since = low_since.take();
        let (Some(scaling), Some(cluster)) = (self.scaling(), self.service.cluster_id()) else { return Ok(()) };
        let Pod { set, api, .. } = &self.pod;
        if !self.is_lowest_up() {
            return Ok(());
        }
        optional(api.ensure(Kind::ConfigMap, &state_name(&self.pod), &self.state(cluster, &scaling)).await)?;
        if let Some(certificates) = self.authorities().await {
            optional(
                api.ensure(Kind::ConfigMap, &format!("{set}-ca"), &json!({"data": {"ca.crt": certificates}})).await,
            )?;
        }
        let held = self.autoscale(&scaling, was_low_since).await.map(|since| *low_since = since);
        if scaling.set.is_autoscaled() { held } else { optional(held) }
    }

    fn state(&self, cluster: u128, scaling: &Scaling) -> Value {
        let n = self.service.buckets().defaults().n.get();
        // A bucket with one or two replicas can spare none. Its user has accepted that, so it blocks no drain.
        let smallest =
            self.service.buckets().in_force().into_iter().map(|n| n.get()).filter(|n| *n >= 3).fold(n, u8::min);
        json!({"data": {
            "cluster": format!("{cluster:032x}"),
            "members": scaling.members.len().to_string(),
            "n": n.to_string(),
            "owners": scaling.members_needed.to_string(),
            "spare": ((smallest - 1) / 2).to_string(),
        }})
    }

    async fn authorities(&self) -> Option<String> {
        let file = self.authorities.clone()?;
        let text = tokio::task::spawn_blocking(move || rondo_text::read_pem(&file)).await.ok()?.ok()?;
        (!text.contains("PRIVATE KEY")).then_some(text)
    }
}
