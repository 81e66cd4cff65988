//! The log of slow requests. When many are slow, it has a sample of them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::Now;

use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;

/// Shortest time between two lines of this log.
const PAUSE: Duration = Duration::from_millis(100);

/// Logs a request on one object, a line of a batch or a transaction, if it was slow.
pub(crate) fn log(
    state: &HttpState,
    request_id: &str,
    operation: Operation,
    status: u16,
    took: Duration,
    timing: &RequestTiming,
) {
    if !operation.is_of_one_object() && operation != Operation::Transaction {
        return;
    }
    let now = || state.service().now();
    state.shared.slow.note(took, now, |omitted| {
        let (operation, steps) = (operation.name(), timing.steps.as_deref());
        let (trace, upload, quorum) = (timing.trace_text(), timing.body, timing.quorum);
        tracing::warn!(request_id, trace, operation, status, ?took, ?upload, ?quorum, steps, omitted, "slow request");
    });
}

/// Decides which slow requests are logged.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// From when on a request is slow. `None`: never.
    limit: Option<Duration>,
    /// When the next line may be written, in µs since the process started.
    next_us: AtomicU64,
    omitted: AtomicU64,
}

impl SlowLog {
    pub(crate) fn new(limit: Option<Duration>) -> Self {
        Self { limit, next_us: AtomicU64::new(0), omitted: AtomicU64::new(0) }
    }

    /// Calls `write` if a request that took this long is to be logged, with the number of those that were omitted before.
    pub(crate) fn note(&self, took: Duration, now: impl FnOnce() -> Now, write: impl FnOnce(u64)) {
        if self.limit.is_none_or(|limit| took < limit) {
            return;
        }
        let now_us = now().as_micros() as u64;
        let is_due = |next: u64| (now_us >= next).then_some(now_us + PAUSE.as_micros() as u64);
        match self.next_us.try_update(Ordering::Relaxed, Ordering::Relaxed, is_due) {
            Ok(_) => write(self.omitted.swap(0, Ordering::Relaxed)),
            Err(_) => drop(self.omitted.fetch_add(1, Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_logged_and_the_others_are_counted() {
        let (log, ms) = (SlowLog::new(Some(Duration::from_millis(500))), Duration::from_millis);
        let noted = |took, now| {
            let mut omitted = None;
            log.note(took, || now, |before| omitted = Some(before));
            omitted
        };
        assert_eq!((noted(ms(499), ms(1)), noted(ms(500), ms(2))), (None, Some(0)));
        assert_eq!((noted(ms(500), ms(3)), noted(ms(900), ms(50))), (None, None));
        assert_eq!(noted(ms(500), ms(102)), Some(2));
        SlowLog::new(None).note(Duration::MAX, || ms(1), |_| panic!("never"));
    }
}
