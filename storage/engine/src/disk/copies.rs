//! Decides which copies bypass the commit log (E7, `docs/decisions/0049-copies-bypass-the-log.md`).
//!
//! A copy that bypasses the log is on disk only after a flush, and the next other write has to wait for that flush. So the
//! log is bypassed only by a long run of copies, while no client writes.

use std::time::{Duration, Instant};

use super::writer::QueuedBatch;
use crate::{EngineOptions, Keyspace};

/// Copies take the log for this long after a write of an object or a hint. The next one is likely to follow.
const CLIENTS_STAY_FOR: Duration = Duration::from_secs(10);
/// A run of copies takes the log until it has filled this fraction of the memtables. A short run needs no flush of its own.
const RUNS_PER_MEMTABLE: u64 = 16;

/// The copies since the last other write.
#[derive(Debug)]
pub(super) struct CopyRun {
    bytes: u64,
    bytes_min: u64,
    last_client_write: Option<Instant>,
}

impl CopyRun {
    pub(super) fn new(options: &EngineOptions) -> Self {
        Self { bytes: 0, bytes_min: options.memtable_bytes / RUNS_PER_MEMTABLE, last_client_write: None }
    }

    /// Takes the next group. Returns true if it bypasses the log.
    pub(super) fn bypasses_log(&mut self, group: &[QueuedBatch], now: Instant) -> bool {
        let mut others = group.iter().filter(|queued| !queued.is_copy).peekable();
        if others.peek().is_some() {
            let mut writes = others.flat_map(|queued| &queued.batch);
            if writes.any(|write| write.keyspace != Keyspace::Meta) {
                self.last_client_write = Some(now);
            }
            self.bytes = 0;
            return false;
        }
        let is_long = self.bytes >= self.bytes_min;
        self.bytes += group.iter().map(|queued| queued.bytes).sum::<u64>();
        is_long && self.last_client_write.is_none_or(|last| now >= last + CLIENTS_STAY_FOR)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use smallvec::SmallVec;

    use super::*;
    use crate::disk::space::{Claim, Purpose};
    use crate::{Durability, Write};

    fn queued(keyspace: Keyspace, is_copy: bool) -> QueuedBatch {
        let batch = SmallVec::from([Write { keyspace, key: Bytes::from_static(b"key"), value: None }]);
        let (durability, done) = (Durability::Interval, Box::new(|_| ()));
        let claim = Claim::new(&batch, 2 << 20, Purpose::Values);
        QueuedBatch { batch, generation: 0, durability, is_copy, bytes: 2 << 20, claim, done }
    }

    #[test]
    fn only_a_long_run_of_copies_without_clients_bypasses_the_log() {
        let (mut run, start) = (CopyRun::new(&EngineOptions::default()), Instant::now());
        let copy = || queued(Keyspace::Objects, true);
        let three_copies = |run: &mut CopyRun, now| [(); 3].map(|()| run.bypasses_log(&[copy()], now));
        assert_eq!(three_copies(&mut run, start), [false, false, true]);

        assert!(!run.bypasses_log(&[copy(), queued(Keyspace::Meta, false)], start));
        assert_eq!(three_copies(&mut run, start), [false, false, true], "the node's own metadata is no client");

        assert!(!run.bypasses_log(&[queued(Keyspace::Objects, false)], start));
        assert_eq!(three_copies(&mut run, start + CLIENTS_STAY_FOR / 2), [false; 3]);
        assert_eq!(three_copies(&mut run, start + CLIENTS_STAY_FOR), [true; 3]);
    }
}
