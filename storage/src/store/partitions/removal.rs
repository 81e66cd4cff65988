//! Removes the rows of a partition that this node does not own (S6): what a new replica still has of an earlier time, and
//! what an old replica has after another node has taken over.
//!
//! Each row is removed under the lock of its key, like any other write. Nothing is recorded about the progress. After a
//! crash the removal begins again, and finds what is left.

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
    /// The buckets whose rows go. `None`: all.
    buckets: Option<BucketFilter>,
    /// The row after which the next page begins.
    after: Option<Bytes>,
    /// Whether the partition's stable context is forgotten: what is removed was not replaced.
    has_forgotten: bool,
    /// True if this pass over the partition has found rows. Then another pass looks for rows that are still there, or
    /// again.
    has_found: bool,
    queued: Option<QueuedPage>,
}

/// A page of rows whose removal is queued.
struct QueuedPage {
    earlier: EarlierWrites,
    generation: u64,
}

impl Partitions<'_> {
    /// Begins to remove all rows of a partition. Call it only while the installed topology does not make this node a
    /// replica, since a write that arrives meanwhile may be removed as well. A node that becomes a replica again removes
    /// its old rows before it installs the topology that says so.
    ///
    /// If this node may have coordinated writes of the partition, it goes on as another storage instance (S2).
    pub fn remove(&self, partition: PartitionId) -> PartitionRemoval {
        PartitionRemoval {
            core: self.core.clone(),
            partition,
            buckets: None,
            after: None,
            has_forgotten: false,
            has_found: false,
            queued: None,
        }
    }

    /// Like [`remove`](Self::remove), but if `buckets` is given, only their rows go. The stable
    /// context then stays. It does not apply to buckets that this node does not own.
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
        if !std::mem::replace(&mut self.has_forgotten, true) && self.buckets.is_none() {
            Stability { core: &self.core }.forget(self.partition)?;
            // Even without rows, another pass waits until that is done.
            self.has_found = true;
            self.queued = Some(QueuedPage { earlier: self.core.writes.in_flight.earlier(), generation });
        }
        let rows = self.next_rows()?;
        let Some(last) = rows.last().cloned() else {
            self.after = None;
            return Ok(if std::mem::take(&mut self.has_found) { Rebuild::Advanced } else { Rebuild::Finished });
        };
        // A row that is not the row of a key cannot be read either, and is left.
        let keys = rows.into_iter().filter_map(|row| Key::from_row(row).ok());
        for key in keys.filter(|key| self.buckets.as_ref().is_none_or(|goes| goes(key.bucket()))) {
            self.has_found = true;
            self.remove_row(&key)?;
        }
        self.after = Some(last);
        self.queued = Some(QueuedPage { earlier: self.core.writes.in_flight.earlier(), generation });
        Ok(Rebuild::Advanced)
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
        let (access, state) = self.core.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        let (replaced, before) = match state {
            StoredState::Nothing => return Ok(()),
            StoredState::Found { envelope, object, .. } => (digest_of(&envelope), Some(IndexEntries::of(&object))),
            StoredState::Head(head) => (ReplacedRow::Digest(head.digest), Some(IndexEntries::of(&head.object))),
            StoredState::Unreadable => (ReplacedRow::Unreadable, None),
        };
        // Before the key is unlocked, because the next dot for it must not cover those that are removed here (S2).
        self.core.dots.forget_instance(serving, &[self.partition]);
        let (object, durability, hints) = (Bytes::new(), Durability::Fsync, SmallVec::new());
        let index = IndexChange { before, after: IndexEntries::default() };
        self.core.commit(
            access,
            key,
            QueuedRow { replaced, object, durability, hints, index, cause: Cause::Upkeep },
            Box::new(|_| ()),
        )
    }
}
