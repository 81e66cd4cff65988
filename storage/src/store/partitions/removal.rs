//! Removes the rows of a partition for which this node is not a replica (S6). Anti-entropy does that in two cases: on
//! an old replica after another node has taken over, and on a new replica that still has rows from an earlier time.
//!
//! The caller repeats `PartitionRemoval::advance`. Each call does three things:
//!
//! 1. It checks that the removals of the previous call are durable, and otherwise returns `Waiting`.
//! 2. It reads the next page of rows.
//! 3. It queues the removal of each row, under the lock of its key like any other write.
//!
//! At the end of the partition it begins another *pass*, until one finds nothing to remove. Its progress is not stored:
//! after a crash it begins again, and finds what is left.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use smallvec::SmallVec;

use super::merkle::ReplacedRow;
use crate::Key;
use crate::engine::{Durability, EngineError, Keyspace};
use crate::store::buckets::generations::Writer;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::{IndexChange, IndexEntries};
use crate::store::scan::{IoMode, bounds};
use crate::store::write::{Cause, QueuedRow, StoredState, digest_of};
use crate::store::{Partitions, Rebuild, Stability, StoreCore, StoreError};

/// The number of rows removed per step.
const PAGE_ROWS: usize = 256;

/// Tells whether the rows of a bucket are removed.
pub type BucketFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The removal of a partition, page by page. Dropped early, it leaves the remaining rows.
pub struct PartitionRemoval {
    core: Arc<StoreCore>,
    partition: PartitionId,
    /// The buckets whose rows are removed. `None` means all buckets.
    buckets: Option<BucketFilter>,
    /// The row after which the next page begins.
    after: Option<Bytes>,
    has_begun: bool,
    /// Whether the current pass has removed anything. If so, another pass checks that no row has remained or come back.
    needs_another_pass: bool,
    queued: Option<QueuedPage>,
}

/// A page of rows whose removal is queued for the engine.
struct QueuedPage {
    /// Stands for all writes that had begun when the page was queued, including the page's own.
    earlier: EarlierWrites,
    /// A number that changes whenever a write of the engine fails, as it was before the page was queued. It is
    /// unrelated to a bucket's generation.
    generation: u64,
}

impl Partitions<'_> {
    /// Begins to remove all rows of a partition. Call it only while this node is not a replica in its installed
    /// topology, since a write that arrives meanwhile may be removed as well. A node that becomes a replica again
    /// removes its old rows before it installs the topology that says so.
    ///
    /// If this node may have coordinated writes of the partition, it switches to a new storage instance (S2). Otherwise
    /// a write could be lost:
    ///
    /// 1. This node writes a key with its dot 5, and later removes the row.
    /// 2. It becomes a replica again, and writes the key with its dot 9, without having seen the earlier version.
    /// 3. A dot stands for all earlier writes of its instance to the key, so the other replicas would drop version 5.
    pub fn remove(&self, partition: PartitionId) -> PartitionRemoval {
        PartitionRemoval {
            core: self.core.clone(),
            partition,
            buckets: None,
            after: None,
            has_begun: false,
            needs_another_pass: false,
            queued: None,
        }
    }

    /// Like [`remove`](Self::remove), but if `buckets` is given, only the rows of those buckets are removed. The stable
    /// context then stays, because it does not apply to buckets for which this node is not a replica.
    pub fn remove_rows(&self, partition: PartitionId, buckets: Option<BucketFilter>) -> PartitionRemoval {
        PartitionRemoval { buckets, ..self.remove(partition) }
    }
}

impl PartitionRemoval {
    /// Removes the next page of rows, on a thread that may wait for the disk. Call it until it returns
    /// [`Rebuild::Finished`]: the partition is then empty, also after a crash. After an error, call it again later.
    pub fn advance(&mut self) -> Result<Rebuild, StoreError> {
        if let Some(page) = self.queued.take() {
            if !self.core.writes.in_flight.are_done(page.earlier) {
                self.queued = Some(page);
                return Ok(Rebuild::Waiting);
            }
            if self.core.engine.generation() != page.generation {
                return Err(EngineError::Write("some rows may not be removed yet".into()).into());
            }
        }

        let generation = self.core.engine.generation();
        let is_first_step = !self.has_begun;
        self.has_begun = true;

        if is_first_step && self.buckets.is_none() {
            // Forget the stable context first. It says that this node has seen certain writes, so the absence of their
            // rows would be taken to mean that they were deleted.
            Stability { core: &self.core }.forget(self.partition)?;

            // Forgetting it has queued a write. Even if the partition is empty, another call must follow and wait for
            // that write.
            self.needs_another_pass = true;
            self.await_queued_writes(generation);
        }

        let rows = self.next_rows()?;
        let Some(last) = rows.last().cloned() else { return Ok(self.end_pass()) };

        for row in rows {
            // A row that does not belong to a valid key cannot be read either, so it is left.
            let Ok(key) = Key::from_row(row) else { continue };
            if self.buckets.as_ref().is_none_or(|is_removed| is_removed(key.bucket())) {
                self.needs_another_pass = true;
                self.remove_row(&key)?;
            }
        }

        self.after = Some(last);
        self.await_queued_writes(generation);
        Ok(Rebuild::Advanced)
    }

    /// Makes the next step wait for the writes that are queued now, and check that none of them has failed.
    fn await_queued_writes(&mut self, generation: u64) {
        self.queued = Some(QueuedPage { earlier: self.core.writes.in_flight.earlier(), generation });
    }

    fn end_pass(&mut self) -> Rebuild {
        self.after = None;
        if std::mem::take(&mut self.needs_another_pass) { Rebuild::Advanced } else { Rebuild::Finished }
    }

    fn next_rows(&self) -> Result<Vec<Bytes>, StoreError> {
        let serving = self.core.serving()?;
        let (first, last) = serving.trees.partitions().tokens(self.partition);
        let (from, to) = bounds(first, last, self.after.as_deref());

        let rows = self.core.engine.scan(Keyspace::Objects, &from, to.as_deref(), PAGE_ROWS);
        let rows = rows.map_err(|error| self.core.counters.damaged_or(error))?;
        Ok(rows.into_iter().map(|(row, _)| row).collect())
    }

    fn remove_row(&self, key: &Key) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        // Locks the key and reads its row.
        let (access, state) = self.core.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;

        // `replaced` is what the Merkle tree must drop. `before` is the object's entries in the store's own indexes,
        // such as those for listings and expiry, which are removed too. A `Head` is a row read without its values.
        let (replaced, before) = match state {
            StoredState::Nothing => return Ok(()),
            StoredState::Found { envelope, object, .. } => (digest_of(&envelope), Some(IndexEntries::of(&object))),
            StoredState::Head(head) => (ReplacedRow::Digest(head.digest), Some(IndexEntries::of(&head.object))),
            StoredState::Unreadable => (ReplacedRow::Unreadable, None),
        };

        // Switch to a new storage instance if needed, before the key is unlocked. Otherwise the key's next dot could
        // cover the removed ones (S2).
        self.core.dots.replace_instance_if_used(serving, &[self.partition]);

        // An empty `object` removes the row. `Cause::Upkeep` keeps the removal from being reported to watches.
        let removal = QueuedRow {
            replaced,
            object: Bytes::new(),
            durability: Durability::Fsync,
            hints: SmallVec::new(),
            index: IndexChange { before, after: IndexEntries::default() },
            cause: Cause::Upkeep,
        };
        self.core.commit(access, key, removal, Box::new(|_| ()))
    }
}
