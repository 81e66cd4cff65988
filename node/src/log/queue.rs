//! The queue of log lines on their way to stderr.
//!
//! A write to stderr blocks if the program that reads it has stalled, and that must not stop the node. So a dedicated
//! thread does the writing. A thread that logs a line normally waits until the line is written, so that a crash loses
//! no lines. But the total time for such waits is limited, and if the queue is full, new lines are dropped.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Further lines are dropped while this many bytes wait.
const QUEUED_BYTES_MAX: u64 = 1 << 20;
/// How long all logging threads together may wait for their lines in one [`BUDGET_PERIOD`].
const WAIT_BUDGET: Duration = Duration::from_millis(200);
const BUDGET_PERIOD: Duration = Duration::from_secs(10);
/// A write to stderr that takes longer than this has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The queue between the threads that log and the thread that writes to stderr.
#[derive(Default)]
pub(crate) struct LineQueue {
    state: Mutex<QueueState>,
    /// Signalled when a line is queued, and when lines have been written.
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    /// The lines that the writing thread has not taken yet.
    lines: Vec<u8>,
    /// The bytes of all lines that were ever queued.
    queued_bytes_total: u64,
    /// The bytes that were ever written, or whose write failed. The rest of `queued_bytes_total` still waits.
    written_bytes_total: u64,
    /// The number of lines that were lost, because the queue was full or a write failed.
    dropped_total: u64,
    /// When the write in progress began, if there is one.
    writing_since: Option<Instant>,
    /// When the current [`BUDGET_PERIOD`] began.
    period_began: Option<Instant>,
    /// How much of the [`WAIT_BUDGET`] has been spent in the current period.
    waited: Duration,
}

impl LineQueue {
    /// Writes the queued lines to `output` for as long as the process lives.
    pub(super) fn write_to(&self, mut output: impl Write) -> ! {
        let mut state = self.state.lock();
        loop {
            self.changed.wait_while(&mut state, |state| state.lines.is_empty());
            let lines = std::mem::take(&mut state.lines);

            state.writing_since = Some(Instant::now());
            let has_failed = MutexGuard::unlocked(&mut state, || output.write_all(&lines)).is_err();
            state.writing_since = None;

            if has_failed {
                state.dropped_total += lines.iter().filter(|byte| **byte == b'\n').count() as u64;
            }
            state.written_bytes_total += lines.len() as u64;
            self.changed.notify_all();
        }
    }

    /// Queues a line, and waits until it is written or the budget for waiting is spent.
    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        let now = Instant::now();

        let waiting_bytes = state.queued_bytes_total - state.written_bytes_total;
        if waiting_bytes >= QUEUED_BYTES_MAX {
            state.dropped_total += 1;
            return;
        }

        // The budget is renewed only when the writing thread has caught up, so a stalled reader uses it up only once.
        if waiting_bytes == 0 && state.period_began.is_none_or(|began| now >= began + BUDGET_PERIOD) {
            state.period_began = Some(now);
            state.waited = Duration::ZERO;
        }

        state.lines.extend_from_slice(line);
        state.queued_bytes_total += line.len() as u64;
        self.changed.notify_all();

        if let Some(budget_left) = WAIT_BUDGET.checked_sub(state.waited) {
            self.wait_until_written(&mut state, budget_left);
            state.waited += now.elapsed();
        }
    }

    /// Waits until the lines queued so far are written. Returns false if that takes longer than `timeout`.
    fn wait_until_written(&self, state: &mut MutexGuard<'_, QueueState>, timeout: Duration) -> bool {
        let queued_bytes = state.queued_bytes_total;
        let result = self.changed.wait_while_for(state, |state| state.written_bytes_total < queued_bytes, timeout);
        !result.timed_out()
    }

    /// Waits for the queued lines before the process exits. Returns false if the reader of stderr has stalled.
    pub(crate) fn finish(&self) -> bool {
        self.wait_until_written(&mut self.state.lock(), STALLED_AFTER)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.state.lock().writing_since.is_some_and(|since| since.elapsed() > STALLED_AFTER)
    }

    pub(crate) fn dropped_total(&self) -> u64 {
        self.state.lock().dropped_total
    }
}

impl Write for &LineQueue {
    /// Each call passes one whole line.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_reader_lines_beyond_the_limit_are_dropped() {
        let queue = LineQueue::default();
        (0..1_030).for_each(|_| queue.push(&[b'x'; 1_024]));
        assert_eq!(queue.dropped_total(), 6);
    }
}
