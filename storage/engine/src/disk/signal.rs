//! Lets the writer thread and the background threads, which flush memtables and merge tables, wait for each other.
//!
//! A background thread sleeps in [`Signal::wait_for_work`] until another thread calls [`Signal::request`]. It reports
//! the start and the end of each step of its work. When the background threads are too far behind, the writer sleeps in
//! [`Signal::wait_for_room`], and learns from those reports whether the work is progressing, has failed or hangs.
//!
//! Requests are counted under a mutex, so that no wake-up is missed. Every wait also has a timeout.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::files::end_process;
use crate::{EngineError, Keyspace};

/// The kinds of background work. Each kind fails and recovers independently. A `Keyspace` is one of the engine's four
/// separate maps, each with its own tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackgroundWork {
    /// Writes full memtables to tables.
    Flush,
    /// Merges tables into deeper levels.
    Merge(Keyspace),
    /// Rewrites tables to free the space of replaced and removed rows.
    Reclaim(Keyspace),
}

impl BackgroundWork {
    const KINDS: usize = 1 + 2 * Keyspace::ALL.len();

    /// Returns a distinct number below [`KINDS`](Self::KINDS) for each kind.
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
/// While a step of background work is running, the writer waits this many times as long before it ends the process.
const BUSY_FACTOR: u32 = 10;

/// The progress of the background work. It is printed in the message with which a stalled engine ends the process.
#[derive(Debug, Default)]
struct State {
    /// How often the background threads have been asked to look for work.
    requests: u64,
    /// The number of steps that have succeeded.
    finished: u64,
    /// For each kind of work, whether a step is running.
    busy: [bool; BackgroundWork::KINDS],
    /// For each kind of work, the error of its last step.
    failures: [Option<EngineError>; BackgroundWork::KINDS],
}

/// The meeting point of the writer and the background threads.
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

    /// Waits for a new request, for at most a second. `seen` is the number of requests that the calling thread knows
    /// of, and is updated. Returns true if the thread must end.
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

    /// Makes the writer wait until `blocked_by`, which names the work that it needs, returns `None`. Returns the time
    /// waited.
    ///
    /// Ends the process if no background work finishes within `limit`, or [`BUSY_FACTOR`] times as long while a step is
    /// running. The cluster recovers from a node that is down, but not from one that hangs.
    ///
    /// # Errors
    /// The failure of the work that `blocked_by` returned.
    pub(super) fn wait_for_room(
        &self,
        limit: Duration,
        blocked_by: impl Fn() -> Option<BackgroundWork>,
    ) -> Result<Duration, EngineError> {
        let started = Instant::now();
        let mut last_progress = started;
        let mut finished_seen = None;

        loop {
            let Some(work) = blocked_by() else { return Ok(started.elapsed()) };

            let mut state = self.state.lock();
            if let Some(failure) = &state.failures[work.index()] {
                return Err(failure.clone());
            }

            // Any step that succeeds counts as progress, whatever its kind.
            if finished_seen != Some(state.finished) {
                last_progress = Instant::now();
                finished_seen = Some(state.finished);
            }

            let is_step_running = state.busy.contains(&true);
            let stall_limit = if is_step_running { limit * BUSY_FACTOR } else { limit };
            if last_progress.elapsed() > stall_limit {
                let waited = last_progress.elapsed();
                end_process(&format!("writes waited {waited:?} for flushes and compactions: {state:?}"));
            }

            // Wake the background threads, and wait for them.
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
