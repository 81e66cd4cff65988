//! Decides when the writer may skip the commit log (`docs/internals/engine.md#bulk-copies`).
//!
//! A *copy* is a batch of rows that arrives in bulk from another node, such as in a partition transfer. It needs no
//! durability of its own, so it can go straight to the memtables, and is then on disk only after a flush.
//!
//! That has a price. If a write survives a crash, all earlier batches must survive too (E7). So the next ordinary write
//! has to wait until the unlogged copies are flushed. The log is therefore bypassed only by a long run of copies, and
//! only while no client writes.

use std::time::{Duration, Instant};

use super::writer::QueuedBatch;
use crate::{EngineOptions, Keyspace};

/// Copies are logged for this long after a client's write, because another one is likely to follow.
const CLIENTS_STAY_FOR: Duration = Duration::from_secs(10);
/// A run of copies is logged until it reaches the size of the memtables divided by this. So a short run needs no flush
/// of its own.
const LONG_RUN_DIVISOR: u64 = 16;

/// Tracks the copies since the last batch that was not a copy.
#[derive(Debug)]
pub(super) struct CopyRun {
    /// The size of these copies.
    bytes: u64,
    /// The size from which the run counts as long.
    long_run_bytes: u64,
    last_client_write: Option<Instant>,
}

impl CopyRun {
    pub(super) fn new(options: &EngineOptions) -> Self {
        Self { bytes: 0, long_run_bytes: options.memtable_bytes / LONG_RUN_DIVISOR, last_client_write: None }
    }

    /// Notes the next group of batches that the writer commits together. Returns true if it may bypass the log.
    pub(super) fn bypasses_log(&mut self, group: &[QueuedBatch], now: Instant) -> bool {
        let has_only_copies = group.iter().all(|queued| queued.is_copy);
        if !has_only_copies {
            if group.iter().any(is_client_write) {
                self.last_client_write = Some(now);
            }
            self.bytes = 0;
            return false;
        }

        let is_long_run = self.bytes >= self.long_run_bytes;
        self.bytes += group.iter().map(|queued| queued.bytes).sum::<u64>();

        let are_clients_idle = self.last_client_write.is_none_or(|last| now >= last + CLIENTS_STAY_FOR);
        is_long_run && are_clients_idle
    }
}

/// True unless the batch is a copy, or has only the node's own metadata.
fn is_client_write(queued: &QueuedBatch) -> bool {
    !queued.is_copy && queued.batch.iter().any(|write| write.keyspace != Keyspace::Meta)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use smallvec::SmallVec;

    use super::*;
    use crate::disk::space::{BatchPurpose, SpaceClaim};
    use crate::{Durability, Write};

    fn queued(keyspace: Keyspace, is_copy: bool) -> QueuedBatch {
        let batch = SmallVec::from([Write { keyspace, key: Bytes::from_static(b"key"), value: None }]);
        let (durability, done) = (Durability::Interval, Box::new(|_| ()));
        let claim = SpaceClaim::new(&batch, 2 << 20, BatchPurpose::Values);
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
