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
