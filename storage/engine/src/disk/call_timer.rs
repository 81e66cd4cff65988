//! Times file calls, including one that has not returned. A hung disk completes no call, so a total alone would hide it.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Times calls that never overlap. Reading it does not wait for a call.
#[derive(Debug, Default)]
pub(super) struct CallTimer(Mutex<State>);

#[derive(Debug, Default)]
struct State {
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
        *state = State { pending_since: None, calls: state.calls + 1, total: state.total + began.elapsed() };
        result
    }

    pub(super) fn read(&self) -> CallTimes {
        let state = self.0.lock();
        let pending = state.pending_since.map_or(Duration::ZERO, |since| since.elapsed());
        CallTimes { calls: state.calls, total: state.total, pending }
    }
}

/// Tells the age of the oldest of many calls that run at once. On a hung disk, reads of cached pages still complete, so only that
/// age shows the fault.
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

    /// Zero if no call is in progress.
    pub(super) fn oldest_age(&self) -> Duration {
        self.0.lock().iter().min().map_or(Duration::ZERO, Instant::elapsed)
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
