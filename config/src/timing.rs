//! Notices about settings that are valid, but weaken a guarantee that depends on timing (docs/start/guarantees.md).
//!
//! They are collected after the settings have been validated, and do not keep a node from starting.

use rondo_coordinator::put::CLIENT_PATIENCE_MIN;

use crate::Settings;

/// Returns one line for the user about each setting that weakens a guarantee.
pub(crate) fn notices(settings: &Settings) -> Vec<String> {
    let mut notices = Vec::new();

    // Reaping assumes that no request is still under way after one reap interval.
    let reap_ms = settings.anti_entropy.reap_interval_ms;
    if u64::from(reap_ms) < settings.limits.timeout_max_ms {
        notices.push(format!(
            "anti_entropy.reap_interval_ms is below limits.timeout_max_ms: a write that takes longer than {reap_ms} ms \
             can be dropped as if it had been replaced"
        ));
    }

    // A forwarded write waits `forward_ms` for one replica, and is then sent to another one too. A client is assumed to
    // wait for at least `CLIENT_PATIENCE_MIN` before it gives up without closing its connection.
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
