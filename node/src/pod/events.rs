//! Tells the operator why a pod or a rollout is waiting, in the log and as a Kubernetes event on the StatefulSet.
//!
//! The callers are the loops of a node's `PodAgent` that delay a stop, or watch for a blocked rolling update.
//! They find the same problem on every poll, so the reports are rate-limited.

use std::time::Duration;

use rondo_server::Problem;
use tokio::time::Instant;

use super::PodAgent;

/// Kubernetes forgets events after an hour, so a long wait is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// The shortest time between two reports, for a message that keeps changing.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// Limits how often one caller's problems are reported.
#[derive(Default)]
pub(super) struct ReportLimiter {
    last: Option<SentReport>,
}

struct SentReport {
    message: String,
    sent_at: Instant,
}

impl ReportLimiter {
    fn is_due(&self, message: &str) -> bool {
        let Some(last) = &self.last else { return true };
        let interval = if last.message == message { REPORT_INTERVAL } else { REPORT_INTERVAL_MIN };
        last.sent_at.elapsed() >= interval
    }
}

impl PodAgent {
    /// Logs a problem and records it as an event, unless one was reported recently. `reason` is the event's short name.
    pub(super) async fn report(&self, limiter: &mut ReportLimiter, reason: &str, problem: &Problem) {
        let message = problem.with_remedy();
        if !limiter.is_due(&message) {
            return;
        }

        limiter.last = Some(SentReport { message: message.clone(), sent_at: Instant::now() });
        tracing::warn!("{message}");

        // The event is attached to the StatefulSet, so there is none until that has been read from the API server.
        let Some(snapshot) = self.last_read.lock().clone() else { return };
        if let Err(error) = self.pod.warn(&snapshot.set, reason, &message).await {
            tracing::warn!(%error, "cannot record an event");
        }
    }

    /// Returns the pod's namespace, for the commands that a problem's remedy suggests. Falls back to a placeholder.
    pub(super) async fn namespace(&self) -> String {
        self.pod.api.namespace().await.unwrap_or_else(|_| "NAMESPACE".into())
    }
}
