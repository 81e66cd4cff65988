//! Coordination of the writer and the background threads. A counter under a mutex ensures that no wake-up is missed,
//! and every wait has a timeout.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::files::end_process;
use crate::{EngineError, Keyspace};

/// The kinds of background work. Each kind fails and recovers independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackgroundWork {
    Flush,
    Merge(Keyspace),
    Reclaim(Keyspace),
}

impl BackgroundWork {
    const KINDS: usize = 1 + 2 * Keyspace::ALL.len();

    fn index(self) -> usize {
        match self {
            Self::Flush => 0,
            Self::Merge(keyspace) => 1 + keyspace as usize,
            Self::Reclaim(keyspace) => 1 + Keyspace::ALL.len() + keyspace as usize,
        }
    }
}

/// A background thread checks for work after this time, even without a request.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A waiting writer checks for room this often.
const WRITER_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Factor by which the stall limit grows while background work is running.
const BUSY_FACTOR: u32 = 10;

#[derive(Debug, Default)]
struct State {
    requests: u64,
    finished: u64,
    busy: [bool; BackgroundWork::KINDS],
    failures: [Option<EngineError>; BackgroundWork::KINDS],
}

#[derive(Debug, Default)]
pub(super) struct Signal {
    state: Mutex<State>,
    changed: Condvar,
    stop: AtomicBool,
}

impl Signal {
    /// Wakes the background threads.
    pub(super) fn request(&self) {
        self.state.lock().requests += 1;
        self.changed.notify_all();
    }

    /// Ends the background threads.
    pub(super) fn stop(&self) {
        // The lock ensures that a thread that is about to wait sees the change.
        let state = self.state.lock();
        self.stop.store(true, Ordering::SeqCst);
        drop(state);
        self.changed.notify_all();
    }

    /// Waits for a request later than `seen`, for at most a second. Returns true if the thread must end.
    pub(super) fn wait_for_work(&self, seen: &mut u64) -> bool {
        let mut state = self.state.lock();
        if state.requests == *seen && !self.is_stopping() {
            self.changed.wait_for(&mut state, CHECK_INTERVAL);
        }
        *seen = state.requests;
        self.is_stopping()
    }

    /// True if the background threads must end.
    pub(super) fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    /// Records the start of a step.
    pub(super) fn begin(&self, work: BackgroundWork) {
        self.state.lock().busy[work.index()] = true;
    }

    /// Records the end of a step. A failure is kept until work of the same kind succeeds.
    pub(super) fn finish(&self, work: BackgroundWork, failure: Option<EngineError>) {
        let mut state = self.state.lock();
        state.busy[work.index()] = false;
        if failure.is_none() {
            state.finished += 1;
        }
        state.failures[work.index()] = failure;
        drop(state);
        self.changed.notify_all();
    }

    /// Forgets the failure of work that is no longer due.
    pub(super) fn forget_failure(&self, work: BackgroundWork) {
        self.state.lock().failures[work.index()] = None;
    }

    /// Returns a current failure of the background work, if any.
    pub(super) fn failure(&self) -> Option<EngineError> {
        self.state.lock().failures.iter().flatten().next().cloned()
    }

    /// Waits until `blocked_by` returns `None`. Returns the time waited. Ends the process if no background work
    /// finishes for longer than `limit`.
    ///
    /// # Errors
    /// The failure of the work that `blocked_by` returned.
    pub(super) fn wait_for_room(
        &self,
        limit: Duration,
        blocked_by: impl Fn() -> Option<BackgroundWork>,
    ) -> Result<Duration, EngineError> {
        let started = Instant::now();
        let (mut moved, mut finished) = (started, None);
        loop {
            let Some(work) = blocked_by() else { return Ok(started.elapsed()) };
            let mut state = self.state.lock();
            if let Some(failure) = &state.failures[work.index()] {
                return Err(failure.clone());
            }
            if finished != Some(state.finished) {
                (moved, finished) = (Instant::now(), Some(state.finished));
            }
            let factor = if state.busy.contains(&true) { BUSY_FACTOR } else { 1 };
            if moved.elapsed() > limit * factor {
                end_process(&format!("writes waited {:?} for flushes and compactions: {state:?}", moved.elapsed()));
            }
            state.requests += 1;
            self.changed.notify_all();
            self.changed.wait_for(&mut state, WRITER_CHECK_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_made_before_the_wait_is_seen() {
        let signal = Signal::default();
        signal.request();
        let (mut seen, started) = (0, Instant::now());
        assert!(!signal.wait_for_work(&mut seen));
        assert!(started.elapsed() < CHECK_INTERVAL / 2, "the wait ran into its timeout");
        assert_eq!(seen, 1);
    }

    #[test]
    fn a_waiting_writer_is_told_why_there_is_no_room() {
        let signal = Signal::default();
        signal.finish(BackgroundWork::Flush, Some(EngineError::DiskFull));
        signal.finish(BackgroundWork::Merge(Keyspace::Hints), Some(EngineError::Damaged("elsewhere".to_owned())));
        let waited = signal.wait_for_room(Duration::from_secs(5), || Some(BackgroundWork::Flush));
        assert_eq!(waited, Err(EngineError::DiskFull));
        signal.finish(BackgroundWork::Flush, None);
        signal.finish(BackgroundWork::Merge(Keyspace::Hints), None);
        assert_eq!(signal.failure(), None);
    }
}
