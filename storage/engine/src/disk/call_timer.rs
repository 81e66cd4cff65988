//! Times file calls, so that the engine's status can show a disk that is slow or hangs.
//!
//! A hung disk completes no call, so the total duration of completed calls would hide it. Both types here therefore
//! also report the age of a call that has not returned. [`CallTimer`] serves the writes and syncs of the commit log,
//! and [`PendingCalls`] serves the reads of tables.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Times calls that never overlap. The lock is not held during a call, so reading the timer never waits for the disk.
#[derive(Debug, Default)]
pub(super) struct CallTimer(Mutex<TimerState>);

#[derive(Debug, Default)]
struct TimerState {
    pending_since: Option<Instant>,
    calls: u64,
    total: Duration,
}

/// One consistent reading of a [`CallTimer`].
#[derive(Clone, Copy, Debug)]
pub(super) struct CallTimes {
    /// The number of completed calls.
    pub(super) calls: u64,
    /// Their total duration.
    pub(super) total: Duration,
    /// The age of the call in progress, or zero.
    pub(super) pending: Duration,
}

impl CallTimer {
    pub(super) fn time<T>(&self, call: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.0.lock().pending_since = Some(began);

        let result = call();

        let mut state = self.0.lock();
        state.pending_since = None;
        state.calls += 1;
        state.total += began.elapsed();
        result
    }

    pub(super) fn read(&self) -> CallTimes {
        let state = self.0.lock();
        let pending = match state.pending_since {
            Some(since) => since.elapsed(),
            None => Duration::ZERO,
        };
        CallTimes { calls: state.calls, total: state.total, pending }
    }
}

/// The start times of calls that run at the same time. On a hung disk, reads of cached pages still complete, so only
/// the age of the oldest call shows the fault.
#[derive(Debug, Default)]
pub(super) struct PendingCalls(Mutex<Vec<Instant>>);

impl PendingCalls {
    pub(super) fn track<T>(&self, call: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.0.lock().push(began);

        let result = call();

        let mut pending = self.0.lock();
        let index = pending.iter().position(|time| *time == began).expect("invariant: only this call removes its time");
        pending.swap_remove(index);
        result
    }

    /// Returns zero if no call is in progress.
    pub(super) fn oldest_age(&self) -> Duration {
        let pending = self.0.lock();
        match pending.iter().min() {
            Some(oldest) => oldest.elapsed(),
            None => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_completes_does_not_hide_an_older_one() {
        let calls = PendingCalls::default();
        calls.track(|| {
            let before = Instant::now();
            calls.track(|| ());

            let lower_bound = before.elapsed();
            assert!(calls.oldest_age() >= lower_bound && !calls.oldest_age().is_zero());
        });
        assert_eq!(calls.oldest_age(), Duration::ZERO);
    }
}
