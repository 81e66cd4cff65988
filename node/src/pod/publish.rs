//! What the lowest pod that is up tells Kubernetes about the cluster.

use std::time::Duration;

use rondo_kubernetes::{Kind, KubernetesError, Pod, Scaling};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Follower;

/// The CPU time of a move shows in the autoscaler's metrics for this long.
const MEASURED_FOR: Duration = Duration::from_secs(60);

/// The ConfigMap that empty pods and the chart read.
pub(super) fn state_name(pod: &Pod) -> String {
    format!("{}-state", pod.set)
}

/// An object that the pod may not even read is not meant for it. The API server refuses that also if there is none.
fn optional(result: Result<(), KubernetesError>) -> Result<(), KubernetesError> {
    if matches!(result, Err(KubernetesError::Forbidden { verb: "get", .. })) { Ok(()) } else { result }
}

impl Follower {
    /// `moved`: when this node last saw partitions move.
    pub(super) async fn publish(&self, moved: Option<Instant>) -> Result<(), KubernetesError> {
        let (Some(scaling), Some(cluster)) = (self.scaling(), self.service.cluster_id()) else { return Ok(()) };
        let Pod { set, ordinal, api } = &self.pod;
        if scaling.members.iter().filter(|member| !member.is_down).filter_map(|member| member.ordinal).min()
            != Some(*ordinal)
        {
            return Ok(());
        }
        optional(api.ensure(Kind::ConfigMap, &state_name(&self.pod), &self.state(cluster, &scaling)).await)?;
        if let Some(certificates) = self.authorities().await {
            optional(
                api.ensure(Kind::ConfigMap, &format!("{set}-ca"), &json!({"data": {"ca.crt": certificates}})).await,
            )?;
        }
        let has_moved = moved.is_some_and(|moved| moved.elapsed() < MEASURED_FOR);
        // A move that waits for a member may never end, and the others then need help most.
        let can_grow = !has_moved || scaling.members.iter().any(|member| member.is_down);
        let [up, down] = [can_grow, !has_moved && scaling.can_shrink()]
            .map(|can| json!({"selectPolicy": if can { "Max" } else { "Disabled" }}));
        let policies = json!({"spec": {"behavior": {"scaleUp": up, "scaleDown": down}}});
        let held = api.ensure(Kind::HorizontalPodAutoscaler, set, &policies).await;
        if scaling.set.is_autoscaled() { held } else { optional(held) }
    }

    fn state(&self, cluster: u128, scaling: &Scaling) -> Value {
        let n = self.service.buckets().defaults().n.get();
        // A bucket with one or two owners can spare none. Its user has accepted that, so it blocks no drain.
        let smallest =
            self.service.buckets().in_force().into_iter().map(|n| n.get()).filter(|n| *n >= 3).fold(n, u8::min);
        json!({"data": {
            "cluster": format!("{cluster:032x}"),
            "members": scaling.members.len().to_string(),
            "n": n.to_string(),
            "owners": scaling.owners.to_string(),
            "spare": ((smallest - 1) / 2).to_string(),
        }})
    }

    async fn authorities(&self) -> Option<String> {
        let file = self.authorities.clone()?;
        let text = tokio::task::spawn_blocking(move || rondo_text::read_pem(&file)).await.ok()?.ok()?;
        (!text.contains("PRIVATE KEY")).then_some(text)
    }
}
