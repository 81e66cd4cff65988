//! Logs slow requests, with the time that they spent on each step.
//!
//! [`log`] is called for every finished request and batch line. When many are slow at once, it logs only a sample, and
//! each line says how many were omitted since the previous one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::Now;

use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;

/// Shortest time between two lines of this log.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Logs a request for a single object, a line of a batch or a transaction, if it was slow.
pub(crate) fn log(
    state: &HttpState,
    request_id: &str,
    operation: Operation,
    status: u16,
    took: Duration,
    timing: &RequestTiming,
) {
    // Other requests, such as listings, can take long even when nothing is wrong.
    if !operation.is_of_one_object() && operation != Operation::Transaction {
        return;
    }

    let now = || state.service().now();
    // `slow` is the `SlowLog` below, which all workers share.
    state.shared.slow.note(took, now, |omitted| {
        let operation = operation.name();
        let steps = timing.steps.as_deref();
        let trace = timing.trace_text();
        let upload = timing.body;
        let quorum = timing.quorum;
        tracing::warn!(request_id, trace, operation, status, ?took, ?upload, ?quorum, steps, omitted, "slow request");
    });
}

/// Decides which slow requests are logged.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// A request that takes at least this long is slow. `None` turns the log off.
    limit: Option<Duration>,
    /// When the next line may be written, in µs since the process started.
    next_us: AtomicU64,
    /// The number of slow requests that have not been logged since the last line.
    omitted: AtomicU64,
}

impl SlowLog {
    pub(crate) fn new(limit: Option<Duration>) -> Self {
        Self { limit, next_us: AtomicU64::new(0), omitted: AtomicU64::new(0) }
    }

    /// Calls `write` if a request that took this long is to be logged, and passes it the number of omitted requests.
    /// `now` is a function so that a fast request does not read the clock.
    pub(crate) fn note(&self, took: Duration, now: impl FnOnce() -> Now, write: impl FnOnce(u64)) {
        let is_slow = self.limit.is_some_and(|limit| took >= limit);
        if !is_slow {
            return;
        }

        // If several workers find that a line is due, only the one that advances `next_us` writes it.
        let now_us = now().as_micros() as u64;
        let advance_if_due = |next_us: u64| (now_us >= next_us).then_some(now_us + INTERVAL_MIN.as_micros() as u64);
        let may_write = self.next_us.try_update(Ordering::Relaxed, Ordering::Relaxed, advance_if_due).is_ok();

        if may_write {
            write(self.omitted.swap(0, Ordering::Relaxed));
        } else {
            self.omitted.fetch_add(1, Ordering::Relaxed);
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
