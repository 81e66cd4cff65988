//! Builds and removes indexes in the background, one page at a time, and each index in turn.
//!
//! A step queues its entries and then the new progress, under one generation of the engine. So the progress is on disk only if
//! the entries are (E6, E7), and the work goes on from there after a crash. It takes effect in memory only once it is written.
//! The next step waits for the writes that began before that, because they have followed the previous phase.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use super::entries::{Indexing, Maintained};
use super::progress::{self, IndexId, Phase, Progress};
use super::{LocalIndexes, concerns_indexes};
use crate::Key;
use crate::engine::{Batch, Durability, Engine, EngineError, Keyspace, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::rows::index::{dead_row, row_of_dead};
use crate::store::rows::prefetch::prefetch;
use crate::store::write::StoredState;
use crate::store::{Indexes, IoMode, Rebuild, RowPart, StoreCore, StoreError};

/// The number of keys that get their entries in one step.
const KEYS_PER_STEP: usize = 512;
/// A step also ends with the key that brings its entries to this number. With long arrays, they would fill the writer's queue.
const ENTRIES_PER_STEP: usize = 4_096;
/// The number of names that one step counts, and of entries that it removes. Neither reads an object.
const NAMES_PER_STEP: usize = 8_192;

/// The state between two steps.
#[derive(Default)]
pub(in crate::store) struct Upkeep {
    /// The index of the last step.
    last: Option<IndexId>,
    /// The writes for which the next step waits.
    earlier: Option<EarlierWrites>,
    /// The progress that is among them, and the generation in which it was queued.
    queued: Option<(u64, Option<Progress>)>,
}

/// What an index needs next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Reset,
    Removal,
    Build,
}

impl Indexes<'_> {
    /// Does the next step, on a thread that may wait for the disk. [`Rebuild::Advanced`] follows a full page, after which the
    /// caller may pause. After an error, and once it is finished, call it again in a second.
    pub fn advance(&self) -> Result<Rebuild, StoreError> {
        let (store, mut upkeep) = (self.core, self.upkeep.lock());
        if store.serving.get().is_none() {
            return Ok(Rebuild::Finished);
        }
        if upkeep.earlier.is_some_and(|earlier| !store.writes.in_flight.are_done(earlier)) {
            return Ok(Rebuild::Waiting);
        }
        if let (Some((generation, progress)), Some(id)) = (upkeep.queued.take(), &upkeep.last) {
            if store.engine.generation() != generation {
                return Err(EngineError::Write("a write failed during the step".into()).into());
            }
            match progress.as_ref().map(|progress| progress.phase) {
                Some(Phase::Ready) => store.indexes.departures.begin(&id.head(), store.clock.steady()),
                _ => store.indexes.departures.remove(&id.head()),
            }
            store.indexes.install(id, progress);
            upkeep.earlier = Some(store.writes.in_flight.earlier());
            return Ok(Rebuild::Waiting);
        }
        let Some((id, progress, need)) = store.indexes.next_index(&*store.engine, upkeep.last.as_ref())? else {
            return Ok(Rebuild::Finished);
        };
        let generation = store.engine.generation();
        upkeep.last = Some(id.clone());
        let step = Step { store, id: &id, progress: &progress, generation };
        let next = match need {
            Need::Reset => Some(Progress::default()),
            Need::Removal => Some(step.clear()?).filter(|next| next.phase == Phase::Clearing),
            Need::Build => Some(step.build()?),
        };
        // After a reset the engine may drop damaged rows, which it records apart from its log.
        let durability = if need == Need::Reset { Durability::Fsync } else { Durability::Interval };
        store.write_entries(SmallVec::from([id.note(next.as_ref())]), generation, durability)?;
        let was_full = next.as_ref().is_some_and(|next| !next.after.is_empty());
        (upkeep.earlier, upkeep.queued) = (Some(store.writes.in_flight.earlier()), Some((generation, next)));
        Ok(if was_full { Rebuild::Advanced } else { Rebuild::Waiting })
    }
}

impl LocalIndexes {
    /// The first index after `last` that needs something.
    fn next_index(
        &self,
        engine: &dyn Engine,
        last: Option<&IndexId>,
    ) -> Result<Option<(IndexId, Progress, Need)>, StoreError> {
        let is_damaged = engine.damage().iter().any(concerns_indexes);
        if !is_damaged && self.table.lock().is_incomplete {
            let found = progress::read_all(engine)?;
            let mut table = self.table.lock();
            table.held.extend(found.into_keys().map(|id| (id, Progress::default())));
            table.is_incomplete = false;
        }
        let table = self.table.lock();
        let need = |(id, progress): (&IndexId, &Progress)| {
            let is_wanted = table.wanted.as_ref().map(|wanted| wanted.contains(id));
            let need = match (progress.phase, is_wanted) {
                (Phase::Clearing, _) if is_damaged => return None,
                (Phase::Clearing, Some(false)) => Need::Removal,
                _ if is_damaged => Need::Reset,
                (_, Some(false)) => Need::Reset,
                (Phase::Ready, _) | (_, None) => return None,
                (_, Some(true)) => Need::Build,
            };
            Some((id.clone(), progress.clone(), need))
        };
        let later = table.held.range((last.map_or(Unbounded, Excluded), Unbounded));
        Ok(later.chain(&table.held).find_map(need))
    }
}

/// One page of the work on an index. Each function returns the progress after it.
struct Step<'a> {
    store: &'a Arc<StoreCore>,
    id: &'a IndexId,
    progress: &'a Progress,
    generation: u64,
}

impl Step<'_> {
    fn build(&self) -> Result<Progress, StoreError> {
        let (bucket, progress) = (&self.id.bucket, self.progress);
        let names = [bucket.as_bytes(), &[0]].concat();
        match progress.phase {
            Phase::Clearing => self.clear(),
            Phase::Counting => {
                let (rows, next) = self.read(Keyspace::Names, &names, NAMES_PER_STEP)?;
                Ok(Progress { total: progress.total + rows.len() as u64, ..next })
            }
            Phase::Named => {
                let key = |name: &Bytes| Key::new(bucket, std::str::from_utf8(&name[names.len()..]).ok()?).ok();
                let (count, next) = self.add_entries(Keyspace::Names, &names, key)?;
                Ok(Progress { done: progress.done + count as u64, ..next })
            }
            Phase::Unnamed if self.store.buckets.gate(bucket).holds_documents() && !self.store.indexes.are_lean() => {
                let key = |row: &Bytes| Key::from_row(row_of_dead(row)).ok().filter(|key| key.bucket() == bucket);
                self.add_entries(Keyspace::Meta, &dead_row(&[]), key).map(|(_, next)| next)
            }
            Phase::Unnamed | Phase::Ready => Ok(progress.next_phase()),
        }
    }

    fn clear(&self) -> Result<Progress, StoreError> {
        self.store.check_space(AllowedWrites::Deletes)?;
        let (rows, next) = self.read(Keyspace::Names, &self.id.head(), NAMES_PER_STEP)?;
        self.write(rows.into_iter().map(|key| Write { keyspace: Keyspace::Names, key, value: None }).collect())?;
        Ok(next)
    }

    /// Indexes the keys that the next rows with a prefix name. Also returns the number of these rows.
    fn add_entries(
        &self,
        keyspace: Keyspace,
        prefix: &[u8],
        key_of: impl Fn(&Bytes) -> Option<Key>,
    ) -> Result<(usize, Progress), StoreError> {
        let index = Indexing::new([Maintained::new(self.id, false)].into(), self.store.indexes.are_lean());
        let ((rows, next), mut entries) = (self.read(keyspace, prefix, KEYS_PER_STEP)?, 0);

        let keys: Vec<Key> = rows.iter().filter_map(&key_of).collect();
        prefetch(&*self.store.engine, keys.iter().map(Key::row), RowPart::Whole);

        for (count, row) in (1..).zip(&rows) {
            if let Some(key) = key_of(row).filter(|_| !mutant("builds no index")) {
                entries += self.add_entries_of(&key, &index)?;
            }
            if entries >= ENTRIES_PER_STEP {
                return Ok((count, Progress { after: row.to_vec(), ..*self.progress }));
            }
        }
        Ok((rows.len(), next))
    }

    /// Returns their number. The key is locked until they are queued, so they come before those of its next write.
    fn add_entries_of(&self, key: &Key, index: &Indexing) -> Result<usize, StoreError> {
        self.store.check_space(AllowedWrites::Everything)?;
        let access = self.store.access(key, Epoch::ANY, IoMode::Blocking)?;
        let StoredState::Found { object, .. } = self.store.stored_state(&access, key, IoMode::Blocking)? else {
            return Ok(0);
        };
        reached("keys indexed by a build");
        let entries = index.between(key, [None, Some(&object)], false);
        let count = entries.len();
        self.write(entries).map(|()| count)
    }

    fn write(&self, entries: Batch) -> Result<(), StoreError> {
        if entries.is_empty() {
            Ok(())
        } else {
            self.store.write_entries(entries, self.generation, Durability::Interval)
        }
    }

    /// Reads the keys of the next rows with a prefix. The phase ends with a page that is not full.
    fn read(&self, keyspace: Keyspace, prefix: &[u8], count: usize) -> Result<(Vec<Bytes>, Progress), StoreError> {
        let after = &self.progress.after;
        let from = if after.is_empty() { prefix.to_vec() } else { [after, &[0][..]].concat() };
        // A token can begin with eight such bytes, but then a bucket follows.
        let to = [prefix, &[u8::MAX; 9]].concat();
        let rows = self.store.engine.scan(keyspace, &from, Some(&to), count);
        let keys = Vec::from_iter(
            rows.map_err(|error| self.store.counters.damaged_or(error))?.into_iter().map(|(key, _)| key),
        );
        let next = match keys.get(count - 1) {
            Some(last) => Progress { after: last.to_vec(), ..*self.progress },
            None => self.progress.next_phase(),
        };
        Ok((keys, next))
    }
}
