//! Lines on their way to stderr. A thread writes them, so that a reader that stalls cannot stop the node.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Further lines are dropped while this many bytes wait.
const QUEUED_BYTES_MAX: u64 = 1 << 20;
/// A caller waits for its line, so that a crash loses none. All callers together wait this long in each [`PERIOD`].
const PATIENCE: Duration = Duration::from_millis(200);
const PERIOD: Duration = Duration::from_secs(10);
/// A write that takes longer has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The queue between the threads that log and the one that writes.
#[derive(Default)]
pub(crate) struct LineQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<u8>,
    queued_bytes_total: u64,
    written_bytes_total: u64,
    dropped_total: u64,
    writing_since: Option<Instant>,
    period_began: Option<Instant>,
    waited: Duration,
}

impl LineQueue {
    /// Writes lines for as long as the process lives.
    pub(super) fn write_to(&self, mut to: impl Write) -> ! {
        let mut state = self.state.lock();
        loop {
            self.changed.wait_while(&mut state, |state| state.lines.is_empty());
            let lines = std::mem::take(&mut state.lines);
            state.writing_since = Some(Instant::now());
            if MutexGuard::unlocked(&mut state, || to.write_all(&lines)).is_err() {
                state.dropped_total += lines.iter().filter(|byte| **byte == b'\n').count() as u64;
            }
            state.writing_since = None;
            state.written_bytes_total += lines.len() as u64;
            self.changed.notify_all();
        }
    }

    fn push(&self, line: &[u8]) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let waiting_bytes = state.queued_bytes_total - state.written_bytes_total;
        if waiting_bytes >= QUEUED_BYTES_MAX {
            state.dropped_total += 1;
            return;
        }
        if waiting_bytes == 0 && state.period_began.is_none_or(|began| now >= began + PERIOD) {
            (state.period_began, state.waited) = (Some(now), Duration::ZERO);
        }
        state.lines.extend_from_slice(line);
        state.queued_bytes_total += line.len() as u64;
        self.changed.notify_all();
        if let Some(patience) = PATIENCE.checked_sub(state.waited) {
            self.wait(&mut state, patience);
            state.waited += now.elapsed();
        }
    }

    /// Returns whether the lines that are queued by now were written in time.
    fn wait(&self, state: &mut MutexGuard<'_, State>, limit: Duration) -> bool {
        let upto = state.queued_bytes_total;
        !self.changed.wait_while_for(state, |state| state.written_bytes_total < upto, limit).timed_out()
    }

    /// Waits for the queued lines. Returns false if the reader has stalled.
    pub(crate) fn finish(&self) -> bool {
        self.wait(&mut self.state.lock(), STALLED_AFTER)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.state.lock().writing_since.is_some_and(|since| since.elapsed() > STALLED_AFTER)
    }

    pub(crate) fn dropped_total(&self) -> u64 {
        self.state.lock().dropped_total
    }
}

impl Write for &LineQueue {
    /// The log writes each line with one call.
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
