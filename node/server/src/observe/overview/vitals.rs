//! Arithmetic on a node's [`Vitals`], for the charts of the console. The vitals measure the process and its disk: the
//! CPU time, the time for which the process was stalled, and the syncs of the commit log.

use std::time::Duration;

use rondo_api::reports::Vitals;

/// The vitals for the time between two readings, which both count from the start of the process.
pub(super) fn between(earlier: &Vitals, later: &Vitals) -> Vitals {
    Vitals {
        window: later.window.saturating_sub(earlier.window),
        cpu: later.cpu.saturating_sub(earlier.cpu),
        stalled: later.stalled.saturating_sub(earlier.stalled),
        syncs: later.syncs.saturating_sub(earlier.syncs),
        sync_time: later.sync_time.saturating_sub(earlier.sync_time),
        // This is no counter, but the age of the write or sync that is in progress.
        log_wait: later.log_wait,
    }
}

/// The mean time of the completed syncs. `None` if there were none.
fn mean_sync(vitals: &Vitals) -> Option<Duration> {
    let syncs = u32::try_from(vitals.syncs).unwrap_or(u32::MAX);
    vitals.sync_time.checked_div(syncs)
}

/// The mean time of a sync, or the age of the unfinished sync if that is greater. `None` for an idle disk.
pub(super) fn sync_latency(vitals: &Vitals) -> Option<Duration> {
    let mean = mean_sync(vitals);
    if vitals.log_wait.is_zero() {
        return mean;
    }

    Some(vitals.log_wait.max(mean.unwrap_or_default()))
}
