//! Helps a rollout that is stuck behind a broken pod.
//!
//! Kubernetes updates pods from the highest ordinal down, and waits for each. If that pod in turn waits for a lower one that only the
//! update can fix, neither ever moves. Deleting the broken pod makes Kubernetes recreate it from the new template.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{Kind, KubernetesError, Pod, StatefulSet};

/// The time that an orderly shutdown usually needs.
const SHUTDOWN: SignedDuration = SignedDuration::from_secs(5);

impl Pod {
    /// Deletes the pod with this ordinal if it is not ready and the rollout has yet to update it. Returns whether it did.
    pub async fn update_if_broken(&self, set: &StatefulSet, ordinal: u32) -> Result<bool, KubernetesError> {
        let Some(revision) = set.revision_for(ordinal) else { return Ok(false) };
        let name = format!("{}-{ordinal}", self.set);
        let Some(pod) = self.api.get(Kind::Pod, &name).await? else { return Ok(false) };
        let is_updated = pod["metadata"]["labels"]["controller-revision-hash"] == revision;
        let is_terminating = pod["metadata"]["deletionTimestamp"].is_string();
        if is_updated || is_terminating || is_ready(&pod) {
            return Ok(false);
        }
        self.api.delete(Kind::Pod, &name, &pod["metadata"]["uid"]).await
    }

    /// Whether this pod's grace period is about to end. `kubectl delete --now` shortens it, but a kubelet that is already waiting for
    /// the container does not act on that.
    pub async fn is_out_of_time(&self) -> Result<bool, KubernetesError> {
        let pod = self.api.get(Kind::Pod, &format!("{}-{}", self.set, self.ordinal)).await?.unwrap_or_default();
        let deadline = pod["metadata"]["deletionTimestamp"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
        Ok(deadline.is_some_and(|deadline| Timestamp::now().duration_until(deadline) <= SHUTDOWN))
    }

    /// Records a warning that `kubectl describe statefulset` and `kubectl events` show.
    pub async fn warn(&self, set: &StatefulSet, reason: &str, message: &str) -> Result<(), KubernetesError> {
        let now = Timestamp::now();
        let namespace = self.api.namespace().await?;
        let event = json!({
            "type": "Warning",
            "reason": reason,
            "message": message,
            "source": {"component": "rondo"},
            "firstTimestamp": format!("{now:.0}"),
            "lastTimestamp": format!("{now:.0}"),
            "involvedObject": {
                "apiVersion": "apps/v1", "kind": "StatefulSet", "namespace": namespace, "name": self.set, "uid": set.uid(),
            },
        });
        let name = format!("{}-{}.{:x}", self.set, self.ordinal, now.as_microsecond());
        self.api.create(Kind::Event, &name, event).await.map(drop)
    }
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
