//! Builds and removes secondary indexes in the background. The node calls [`Indexes::advance`] repeatedly, and the
//! indexes take turns, one page of rows at a time.
//!
//! An index consists of *entries*, which are engine rows, and one row with its [`Progress`]: its phase, and the last
//! row that the phase has processed. A build goes through these phases:
//!
//! ```text
//! Clearing   removes old entries
//! Counting   counts the bucket's keys
//! Named      indexes the keys that have a value; from here on, clients' writes update the index too
//! Unnamed    indexes deleted and expired documents, unless the cluster version allows *lean* indexes without them
//! Ready      queries use the index
//! ```
//!
//! A *name* is the row by which listings find a key, and only a key with a value has one. So `Named` scans the names.
//! `Unnamed` has work only in a bucket of documents during an upgrade. An index that is dropped, or may be damaged, is
//! *reset* to `Clearing`.
//!
//! Each page goes through these steps:
//!
//! 1. Queue the page's entries and then the new progress, under the same *generation* of the engine. That number rises
//!    whenever a write fails, and all later writes under the old number fail too (E6, E7). So the progress is on disk
//!    only if the entries are, and the work can continue from there after a crash.
//! 2. Once the progress is written, put it into effect in memory. Clients' writes follow the new phase from then on.
//! 3. Wait for the writes that began before that. A write that began during `Counting`, for example, adds no entries,
//!    so `Named` must not scan its key before it has finished.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use super::entries::{Indexing, MaintainedIndex};
use super::progress::{self, IndexId, Phase, Progress};
use super::{IndexTable, LocalIndexes, concerns_indexes};
use crate::Key;
use crate::engine::{Batch, Durability, Engine, EngineError, Keyspace, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::{dead_row, row_of_dead};
use crate::store::rows::prefetch::prefetch;
use crate::store::write::StoredState;
use crate::store::{Indexes, IoMode, Rebuild, RowPart, StoreCore, StoreError};

/// The number of keys that get their entries in one page.
const KEYS_PER_PAGE: usize = 512;
/// A page also ends with the key that brings its entries to this number. Otherwise keys with long arrays would fill the
/// engine's write queue.
const ENTRIES_PER_PAGE: usize = 4_096;
/// The number of rows in a page that counts keys or removes entries. Neither reads an object, so the page is larger.
const CHEAP_ROWS_PER_PAGE: usize = 8_192;
/// Appended to a prefix, this is above all rows with that prefix. A row can continue with a token of eight 0xff bytes,
/// but the bucket name after it never begins with 0xff, so nine are enough.
const ABOVE_ALL_ROWS: [u8; 9] = [u8::MAX; 9];

/// The state between two calls of [`Indexes::advance`].
#[derive(Default)]
pub(in crate::store) struct Upkeep {
    /// The index that the last page belonged to.
    last_index: Option<IndexId>,
    /// The writes that must be done before the work continues.
    awaited: Option<EarlierWrites>,
    /// The progress of `last_index`, if it is queued for the disk and not yet in effect.
    queued: Option<QueuedProgress>,
}

struct QueuedProgress {
    /// The engine's generation when the progress was queued.
    generation: u64,
    /// `None` if the index is being removed, and has no entries left.
    progress: Option<Progress>,
}

/// What an index needs next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexTask {
    /// Go back to [`Phase::Clearing`].
    Reset,
    /// Remove the entries, and finally the progress row.
    Remove,
    /// Continue through the phases until the index is ready.
    Build,
}

impl Indexes<'_> {
    /// Does the next step, on a thread that may wait for the disk. The result says when to call again:
    ///
    /// - [`Rebuild::Advanced`]: a page is done, and its phase has more. The caller may pause first.
    /// - [`Rebuild::Waiting`]: shortly, once the queued writes are done.
    /// - [`Rebuild::Finished`] or an error: in a second.
    pub fn advance(&self) -> Result<Rebuild, StoreError> {
        let store = self.core;
        let mut upkeep = self.upkeep.lock();
        // The store has not begun to serve.
        if store.serving.get().is_none() {
            return Ok(Rebuild::Finished);
        }
        if upkeep.awaited.is_some_and(|awaited| !store.writes.in_flight.are_done(awaited)) {
            return Ok(Rebuild::Waiting);
        }

        // The progress of the previous page is written now. Put it into effect (step 2), and note the writes in flight,
        // which may still follow the old phase. The next call waits for them (step 3).
        if let Some(queued) = upkeep.queued.take()
            && let Some(id) = &upkeep.last_index
        {
            put_into_effect(store, id, queued)?;
            upkeep.awaited = Some(store.writes.in_flight.earlier());
            return Ok(Rebuild::Waiting);
        }

        // Queue the entries and the progress of the next page (step 1).
        let Some((id, progress, task)) = store.indexes.next_task(&*store.engine, upkeep.last_index.as_ref())? else {
            return Ok(Rebuild::Finished);
        };
        let generation = store.engine.generation();
        upkeep.last_index = Some(id.clone());

        let next = IndexPage { store, id: &id, progress: &progress, generation }.run(task)?;
        // `after` is the last row processed. It is empty when a new phase begins.
        let page_was_full = next.as_ref().is_some_and(|next| !next.after.is_empty());

        // A reset is synced, because of this rare sequence:
        //
        // 1. The engine finds damaged rows, so the indexes are reset.
        // 2. The engine drops those rows, and records that at once, outside its commit log.
        // 3. If a crash now undid the reset, an index with missing entries would count as ready.
        let durability = if task == IndexTask::Reset { Durability::Fsync } else { Durability::Interval };
        store.write_entries(SmallVec::from([id.progress_write(next.as_ref())]), generation, durability)?;
        upkeep.awaited = Some(store.writes.in_flight.earlier());
        upkeep.queued = Some(QueuedProgress { generation, progress: next });

        Ok(if page_was_full { Rebuild::Advanced } else { Rebuild::Waiting })
    }
}

/// Makes writes and queries follow the progress that has left the engine's queue. Fails if any write has failed since
/// it was queued, which raises the engine's generation, because the progress may then not be on disk.
fn put_into_effect(store: &StoreCore, id: &IndexId, queued: QueuedProgress) -> Result<(), StoreError> {
    if store.engine.generation() != queued.generation {
        return Err(EngineError::Write("a write failed during the step".into()).into());
    }

    let is_ready = queued.progress.as_ref().is_some_and(|progress| progress.phase == Phase::Ready);
    // A write can move a key into the part of the index that a running query has already read. So that the query does
    // not miss it, a ready index logs the entries that writes replace (`departures`).
    if is_ready {
        store.indexes.departures.begin_log(&id.prefix(), store.clock.steady());
    } else {
        store.indexes.departures.remove_log(&id.prefix());
    }

    store.indexes.install(id, queued.progress);
    Ok(())
}

impl LocalIndexes {
    /// Finds the next index that needs work. The search begins after `last` and wraps around.
    fn next_task(
        &self,
        engine: &dyn Engine,
        last: Option<&IndexId>,
    ) -> Result<Option<(IndexId, Progress, IndexTask)>, StoreError> {
        // Rarely, the engine has unreadable rows whose loss could make an index wrong.
        let is_damaged = engine.damage().iter().any(concerns_indexes);

        // Rare (`is_incomplete`): the progress rows were damaged when the store opened, so it did not know of those
        // indexes, and writes have not updated them. Now that the rows can be read, add the indexes to `held`, the list
        // of this disk's indexes. They start over from `Clearing`, the default progress.
        if !is_damaged && self.table.lock().is_incomplete {
            let stored = progress::read_all(engine)?;
            let mut table = self.table.lock();
            table.held.extend(stored.into_keys().map(|id| (id, Progress::default())));
            table.is_incomplete = false;
        }

        let table = self.table.lock();
        let after_last = table.held.range((last.map_or(Unbounded, Excluded), Unbounded));
        for (id, progress) in after_last.chain(&table.held) {
            let task = if is_damaged { task_during_damage(progress.phase) } else { table.task_for(id, progress.phase) };
            if let Some(task) = task {
                return Ok(Some((id.clone(), progress.clone(), task)));
            }
        }
        Ok(None)
    }
}

/// While the engine has damage that concerns indexes, every index is reset, and then waits until the damage is gone.
fn task_during_damage(phase: Phase) -> Option<IndexTask> {
    if phase == Phase::Clearing { None } else { Some(IndexTask::Reset) }
}

impl IndexTable {
    /// What an index needs in order to match the catalogue's indexes (`wanted`). It needs nothing while those are
    /// unknown.
    fn task_for(&self, id: &IndexId, phase: Phase) -> Option<IndexTask> {
        let is_wanted = self.wanted.as_ref()?.contains(id);
        match phase {
            Phase::Ready if is_wanted => None,
            _ if is_wanted => Some(IndexTask::Build),
            Phase::Clearing => Some(IndexTask::Remove),
            // Writes must stop adding entries before the entries can be removed.
            _ => Some(IndexTask::Reset),
        }
    }
}

/// One page of the work on an index.
struct IndexPage<'a> {
    store: &'a Arc<StoreCore>,
    id: &'a IndexId,
    /// The progress before this page.
    progress: &'a Progress,
    /// The engine's generation, under which all writes of the page are queued.
    generation: u64,
}

impl IndexPage<'_> {
    /// Queues the page's writes, and returns the progress after it. `None` if the index is now completely removed.
    fn run(&self, task: IndexTask) -> Result<Option<Progress>, StoreError> {
        match task {
            IndexTask::Reset => Ok(Some(Progress::default())),
            IndexTask::Remove => {
                let next = self.clear()?;
                // `clear` moves on to the next phase once it has removed the last entry.
                let may_have_entries = next.phase == Phase::Clearing;
                Ok(may_have_entries.then_some(next))
            }
            IndexTask::Build => Ok(Some(self.build()?)),
        }
    }

    fn build(&self) -> Result<Progress, StoreError> {
        let bucket = &self.id.bucket;
        let progress = self.progress;
        // Each key with a value has a row in `Keyspace::Names`, which consists of this prefix and the key.
        let names_prefix = [bucket.as_bytes(), &[0]].concat();

        match progress.phase {
            Phase::Clearing => self.clear(),
            Phase::Counting => {
                let (names, next) = self.read_row_keys(Keyspace::Names, &names_prefix, CHEAP_ROWS_PER_PAGE)?;
                Ok(Progress { total: progress.total + names.len() as u64, ..next })
            }
            Phase::Named => {
                let key_of = |name: &Bytes| {
                    let key = std::str::from_utf8(&name[names_prefix.len()..]).ok()?;
                    Key::new(bucket, key).ok()
                };
                let (count, next) = self.add_entries(Keyspace::Names, &names_prefix, key_of)?;
                Ok(Progress { done: progress.done + count as u64, ..next })
            }
            // Compatibility: an earlier release does not add the entries of an expired document again when it is
            // renewed, so such documents must keep them. Once the cluster version allows *lean* indexes, this is
            // skipped.
            Phase::Unnamed if self.store.buckets.gate(bucket).holds_documents() && !self.store.indexes.are_lean() => {
                // The deleted and expired keys of all buckets are listed together.
                let key_of = |row: &Bytes| Key::from_row(row_of_dead(row)).ok().filter(|key| key.bucket() == bucket);
                let (_, next) = self.add_entries(Keyspace::Meta, &dead_row(&[]), key_of)?;
                Ok(next)
            }
            Phase::Unnamed | Phase::Ready => Ok(progress.next_phase()),
        }
    }

    /// Removes the next entries of the index.
    fn clear(&self) -> Result<Progress, StoreError> {
        self.store.check_space(AllowedWrites::Deletes)?;
        let (entries, next) = self.read_row_keys(Keyspace::Names, &self.id.prefix(), CHEAP_ROWS_PER_PAGE)?;

        let removals = entries.into_iter().map(|key| Write { keyspace: Keyspace::Names, key, value: None });
        self.write(removals.collect())?;
        Ok(next)
    }

    /// Reads the next rows with a prefix, and indexes the key that `key_of` finds in each. Returns the number of rows
    /// processed, and the progress after them.
    fn add_entries(
        &self,
        keyspace: Keyspace,
        prefix: &[u8],
        key_of: impl Fn(&Bytes) -> Option<Key>,
    ) -> Result<(usize, Progress), StoreError> {
        let index = MaintainedIndex::new(self.id, self.progress.phase);
        let indexing = Indexing::new([index].into(), self.store.indexes.are_lean());
        let (rows, next) = self.read_row_keys(keyspace, prefix, KEYS_PER_PAGE)?;

        let keys: Vec<Key> = rows.iter().filter_map(&key_of).collect();
        prefetch(&*self.store.engine, keys.iter().map(Key::row), RowPart::Whole);

        let mut entries = 0;
        for (processed, row) in (1..).zip(&rows) {
            let Some(key) = key_of(row) else { continue };
            if mutant("builds no index") {
                continue;
            }

            entries += self.add_entries_of(&key, &indexing)?;
            if entries >= ENTRIES_PER_PAGE {
                return Ok((processed, Progress { after: row.to_vec(), ..*self.progress }));
            }
        }
        Ok((rows.len(), next))
    }

    /// Queues the entries of one key, and returns their number.
    fn add_entries_of(&self, key: &Key, indexing: &Indexing) -> Result<usize, StoreError> {
        self.store.check_space(AllowedWrites::Everything)?;

        // The key stays locked until its entries are queued, so that they come before the entries of its next write.
        let access = self.store.access(key, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Found { object, .. } = self.store.stored_state(&access, key, IoMode::Blocking)? else {
            return Ok(0);
        };
        reached("keys indexed by a build");

        let has_old_entries = false;
        // The difference between no object and this one is all of its entries.
        let entries = indexing.between(key, [None, Some(&object)], has_old_entries);
        let count = entries.len();
        self.write(entries)?;
        Ok(count)
    }

    fn write(&self, entries: Batch) -> Result<(), StoreError> {
        if entries.is_empty() {
            return Ok(());
        }
        self.store.write_entries(entries, self.generation, Durability::Interval)
    }

    /// Reads the row keys of the next `count` rows with a prefix. Also returns the progress after these rows.
    fn read_row_keys(
        &self,
        keyspace: Keyspace,
        prefix: &[u8],
        count: usize,
    ) -> Result<(Vec<Bytes>, Progress), StoreError> {
        let after = &self.progress.after;
        let from = if after.is_empty() { prefix.to_vec() } else { [after, &[0][..]].concat() };
        let to = [prefix, &ABOVE_ALL_ROWS].concat();

        let rows = self.store.engine.scan(keyspace, &from, Some(&to), count);
        let rows = rows.map_err(|error| self.store.counters.damaged_or(error))?;
        let keys = Vec::from_iter(rows.into_iter().map(|(key, _)| key));

        // A page that is not full ends the phase.
        let next = match keys.get(count - 1) {
            Some(last) => Progress { after: last.to_vec(), ..*self.progress },
            None => self.progress.next_phase(),
        };
        Ok((keys, next))
    }
}
