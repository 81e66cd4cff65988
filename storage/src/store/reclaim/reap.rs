//! Removes the rows of deleted and expired objects, once every owner has seen all that they have
//! ([`StableContext`](crate::store::StableContext), S7). No owner waits for another: one that still offers the row, or what it
//! had replaced, is refused.
//!
//! An index in [`Keyspace::Meta`] names the dead rows. A pass looks through those of one partition whenever the
//! partition's stable context has grown.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use smallvec::{SmallVec, smallvec};

use crate::Key;
use crate::engine::{Durability, Keyspace, Write};
use crate::store::buckets::generations::Writer;
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::{IndexChange, IndexEntries, dead_row, row_of_dead};
use crate::store::scan::{IoMode, bounds};
use crate::store::status::add_one;
use crate::store::write::{Cause, QueuedRow, StoredState, digest_of};
use crate::store::{Inner, Rebuild, StoreError};

/// The number of rows per step.
const PAGE_ROWS: usize = 256;
/// Pause in seconds after a failure.
const PAUSE_SECONDS: u64 = 10;

/// The progress through the dead rows of one partition.
#[derive(Debug, Default)]
pub(in crate::store) struct ReapPass {
    partition: Option<PartitionId>,
    /// The dead row after which the next page begins.
    after: Option<Bytes>,
    /// The page whose writes are queued, and the engine's generation before them.
    queued: Option<(EarlierWrites, u64)>,
    /// After a failure, the next pass begins at this second.
    next_pass: u64,
}

impl Inner {
    /// Looks through the next page of dead rows.
    pub(in crate::store) fn reap_step(self: &Arc<Self>) -> Rebuild {
        let (Some(serving), Some(mut pass)) = (self.serving.get(), self.reaping.try_lock()) else {
            return Rebuild::Waiting;
        };
        if pass.queued.is_some_and(|(earlier, _)| !self.in_flight.are_done(earlier)) {
            return Rebuild::Waiting;
        }
        let now = self.seconds.now();
        if now < pass.next_pass {
            return Rebuild::Finished;
        }
        let Some(partition) = pass.partition.or_else(|| serving.stable.take_due()) else { return Rebuild::Finished };
        pass.partition = Some(partition);
        let has_failed = pass.queued.take().is_some_and(|(_, generation)| generation != self.engine.generation());
        match self.reap_page(&mut pass, partition) {
            Ok(true) if !has_failed => {}
            Ok(false) if !has_failed => *pass = ReapPass::default(),
            result => {
                if let Err(error) = result {
                    tracing::debug!(%error, "dead rows are removed later");
                }
                serving.stable.set_due(partition);
                *pass = ReapPass { next_pass: now + PAUSE_SECONDS, ..ReapPass::default() };
            }
        }
        Rebuild::Advanced
    }

    /// Queues the removals of the next page. Returns whether there was one.
    fn reap_page(self: &Arc<Self>, pass: &mut ReapPass, partition: PartitionId) -> Result<bool, StoreError> {
        self.check_space(AllowedWrites::Deletes)?;
        let serving = self.serving.get().ok_or(StoreError::NotBegun)?;
        let (first, last) = serving.trees.partitions().tokens(partition);
        let (from, to) = bounds(first, last, pass.after.as_deref());
        let (from, generation) = (dead_row(&from), self.engine.generation());
        // All tokens are followed by the end of the index.
        let to = to.map_or_else(|| dead_row(&[u8::MAX; 9]), |to| dead_row(&to));
        let dead = self.engine.scan(Keyspace::Meta, &from, Some(&to), PAGE_ROWS)?;
        let Some((last, _)) = dead.last() else { return Ok(false) };
        for (entry, _) in &dead {
            match Key::from_row(row_of_dead(entry)) {
                Ok(key) => self.reap(&key, entry)?,
                Err(_) => self.remove_entry(entry, generation)?,
            }
        }
        (pass.after, pass.queued) = (Some(row_of_dead(last)), Some((self.in_flight.earlier(), generation)));
        Ok(true)
    }

    fn reap(self: &Arc<Self>, key: &Key, entry: &Bytes) -> Result<(), StoreError> {
        let (access, state) = self.admit(key, Writer::Background, None, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Found { envelope, object, .. } = state else {
            return self.remove_entry(entry, access.session.generation);
        };
        if object.has_value() && !object.is_dead(self.clock.now_us()) {
            return self.remove_entry(entry, access.session.generation);
        }
        if !self.serving.get().ok_or(StoreError::NotBegun)?.stable.of(key).can_reap(&object) {
            return Ok(());
        }
        let index = IndexChange { before: Some(IndexEntries::of(&object)), after: IndexEntries::default() };
        let (replaced, hints) = (digest_of(&envelope), SmallVec::new());
        let row = QueuedRow {
            replaced,
            object: Bytes::new(),
            durability: Durability::Interval,
            hints,
            index,
            cause: Cause::Upkeep,
        };
        self.commit(access, key, row, Box::new(|_| ()))?;
        add_one(&self.counters.reaped);
        Ok(())
    }

    /// Adds an entry of the index that is missing, because it was lost or is older than the index. One for a row that is
    /// alive by now does no harm.
    pub(in crate::store) fn add_dead_row(&self, row: &Bytes) {
        let entry = dead_row(row);
        if let Ok(None) = self.engine.get(Keyspace::Meta, &entry) {
            let row = Write { keyspace: Keyspace::Meta, key: entry, value: Some(Bytes::new()) };
            // If this fails, the next scan adds it.
            let done = Box::new(|_| ());
            let _ = self.engine.submit(self.engine.generation(), smallvec![row], Durability::Interval, done);
        }
    }
}
