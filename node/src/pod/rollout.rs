//! Finds the broken pods that block a rollout (a rolling update of the StatefulSet), and reports them.
//!
//! Kubernetes updates pods from the highest ordinal down, and waits for each. That can deadlock:
//!
//! 1. Pod 0 is broken, and only the new pod template can fix it.
//! 2. Kubernetes begins with pod 2, which does not stop, or does not become ready, while pod 0 is down.
//! 3. The rollout waits for pod 2, so it never reaches pod 0.
//!
//! Deleting the broken pod gives it the new template. That is left to the operator, because no node can know whether
//! the new template works: a bad one would break a pod that was about to come back by itself.
//!
//! Each node's `PodAgent` runs this as a background task. In the example, pod 2 reports pod 0.

use std::sync::Arc;

use rondo_server::{Problem, Readiness};
use tokio::time::sleep;

use super::events::ReportLimiter;
use super::{POLL_INTERVAL, PodAgent};

impl PodAgent {
    /// Periodically looks for broken pods, and reports them in the log, in a Kubernetes event, and in
    /// `rollout_blocked`, which a health check reads.
    pub(super) async fn watch_for_blocked_rollouts(self: Arc<Self>) {
        let mut limiter = ReportLimiter::default();
        loop {
            sleep(POLL_INTERVAL).await;

            let broken = self.pods_that_block_the_rollout().await;
            if broken.is_empty() {
                *self.rollout_blocked.lock() = None;
                continue;
            }

            let problem = Problem::RolloutBlocked { pods: broken, namespace: self.namespace().await };
            *self.rollout_blocked.lock() = Some(problem.clone());
            self.report(&mut limiter, "RolloutBlocked", &problem).await;
        }
    }

    /// Returns the names of the lower pods that are broken and still have an old template. Returns none unless a
    /// rollout would be waiting for this pod.
    async fn pods_that_block_the_rollout(&self) -> Vec<String> {
        // `stop_delayed` is set while the node has been told to stop, but must wait.
        let is_waiting_to_stop = self.stop_delayed.lock().is_some();
        let holds_up_rollout = is_waiting_to_stop || self.service.readiness() != Readiness::Ready;
        if !holds_up_rollout {
            return Vec::new();
        }
        // This is a snapshot of the StatefulSet and of this region's members.
        let Some(scaling) = self.scaling() else { return Vec::new() };

        // Only the lower pods matter, because Kubernetes reaches the higher ones by itself.
        let mut broken = Vec::new();
        for ordinal in scaling.set.first_ordinal()..self.pod.ordinal {
            let is_up = scaling.members.iter().any(|member| member.ordinal == Some(ordinal) && !member.is_down);
            if !is_up && self.pod.is_broken_and_outdated(&scaling.set, ordinal).await.unwrap_or(false) {
                broken.push(self.pod.name_of(ordinal));
            }
        }
        broken
    }
}
