//! Reads the state of the pods in this pod's StatefulSet, and records warnings about the set. It changes no pod.
//!
//! A node that was told to stop waits until the cluster can spare it. Meanwhile it uses these functions to find out
//! whether the other pods will return, whether a broken pod blocks a rollout, and whether its own time is up.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::{Kind, KubernetesError, Pod, StatefulSet};

/// The time that an orderly shutdown usually needs.
const SHUTDOWN_DURATION: SignedDuration = SignedDuration::from_secs(5);

impl Pod {
    /// The name of the pod with this ordinal in the same set.
    pub fn name_of(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.set)
    }

    /// Whether the pod with this ordinal is not ready, and would get a new template if it were deleted now.
    pub async fn is_broken_and_outdated(&self, set: &StatefulSet, ordinal: u32) -> Result<bool, KubernetesError> {
        let Some(revision) = set.revision_for(ordinal) else { return Ok(false) };
        let Some(pod) = self.read_pod(ordinal).await? else { return Ok(false) };

        let is_updated = pod["metadata"]["labels"]["controller-revision-hash"] == revision;
        Ok(!is_updated && !is_terminating(&pod) && !is_ready(&pod))
    }

    /// Whether the pod with this ordinal exists and is not being deleted, even if it does not run.
    pub async fn is_staying(&self, ordinal: u32) -> Result<bool, KubernetesError> {
        let Some(pod) = self.read_pod(ordinal).await? else { return Ok(false) };
        Ok(!is_terminating(&pod))
    }

    /// Whether this pod's grace period is about to end.
    ///
    /// `kubectl delete --now` shortens the grace period, but a kubelet that is already waiting for the container does
    /// not act on that. So the node has to check the deadline itself.
    pub async fn is_out_of_time(&self) -> Result<bool, KubernetesError> {
        let Some(pod) = self.read_pod(self.ordinal).await? else { return Ok(false) };
        let Some(deadline) = end_of_grace_period(&pod) else { return Ok(false) };

        let time_left = Timestamp::now().duration_until(deadline);
        Ok(time_left <= SHUTDOWN_DURATION)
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
                "apiVersion": "apps/v1",
                "kind": "StatefulSet",
                "namespace": namespace,
                "name": self.set,
                "uid": set.uid(),
            },
        });

        // Each event needs a unique name.
        let name = format!("{}-{}.{:x}", self.set, self.ordinal, now.as_microsecond());
        self.api.create(Kind::Event, &name, event).await?;
        Ok(())
    }

    async fn read_pod(&self, ordinal: u32) -> Result<Option<Value>, KubernetesError> {
        self.api.get(Kind::Pod, &self.name_of(ordinal)).await
    }
}

/// When the grace period of a terminating pod ends. Despite its name, `deletionTimestamp` holds that future time.
fn end_of_grace_period(pod: &Value) -> Option<Timestamp> {
    pod["metadata"]["deletionTimestamp"].as_str()?.parse().ok()
}

fn is_terminating(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_string()
}

fn is_ready(pod: &Value) -> bool {
    let Some(conditions) = pod["status"]["conditions"].as_array() else { return false };
    conditions.iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
