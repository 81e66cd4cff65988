//! Notices about settings that are valid, but weaken a guarantee that depends on timing (docs/start/guarantees.md).
//!
//! They are collected after the settings have been validated, and do not keep a node from starting.

use rondo_coordinator::put::CLIENT_PATIENCE_MIN;

use crate::Settings;

/// Returns one line for the user about each setting that weakens a guarantee.
pub(crate) fn notices(settings: &Settings) -> Vec<String> {
    let mut notices = Vec::new();

    // Reaping assumes that every request ends within one reap interval. Replicas can mistake a write that arrives later
    // for one that they have already seen and removed.
    let reap_ms = settings.anti_entropy.reap_interval_ms;
    if u64::from(reap_ms) < settings.limits.timeout_max_ms {
        notices.push(format!(
            "anti_entropy.reap_interval_ms is below limits.timeout_max_ms: a write that takes longer than {reap_ms} ms \
             can be dropped as if it had been replaced"
        ));
    }

    // A node that forwards a write waits `forward_ms` for one replica, and then sends it to another one too. If the
    // client has given up by then and written a newer value, that second copy can overwrite it. So the wait must not
    // exceed `CLIENT_PATIENCE_MIN`, the 2 s for which every client is assumed to wait.
    let forward_ms = settings.coordinator.forward_patience_ms;
    let client_ms = CLIENT_PATIENCE_MIN.as_millis();
    if u128::from(forward_ms) > client_ms {
        notices.push(format!(
            "coordinator.forward_patience_ms is above {client_ms}: a write that its client abandons within \
             {forward_ms} ms can overwrite that client's next write"
        ));
    }

    notices
}
