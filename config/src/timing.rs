//! Settings that are allowed, but weaken a rule that rests on time (docs/reference/timing.md).

use rondo_coordinator::put::CLIENT_PATIENCE_MIN;

use crate::Settings;

/// A line for the user about each such setting.
pub(crate) fn notices(settings: &Settings) -> impl Iterator<Item = String> {
    let (reap_ms, request_ms) = (settings.anti_entropy.reap_interval_ms, settings.limits.timeout_max_ms);
    let reaping = (u64::from(reap_ms) < request_ms).then(|| {
        format!(
            "anti_entropy.reap_interval_ms is below limits.timeout_max_ms: a write that takes longer than {reap_ms} ms \
             can be dropped as if it had been replaced"
        )
    });
    let (forward_ms, client_ms) = (settings.coordinator.forward_patience_ms, CLIENT_PATIENCE_MIN.as_millis());
    let forwarding = (u128::from(forward_ms) > client_ms).then(|| {
        format!(
            "coordinator.forward_patience_ms is above {client_ms}: a write that its client abandons within \
             {forward_ms} ms can overwrite that client's next write"
        )
    });
    reaping.into_iter().chain(forwarding)
}
