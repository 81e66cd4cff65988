//! An engine in memory, for simulation and models. It has the contract of the disk engine. A test decides when a commit
//! finishes, when one fails, what is damaged, and what a crash loses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    Batch, BatchCallback, Damage, Durability, Engine, EngineError, EngineStatus, Keyspace, Rows, Scanned, Summarize,
    Write,
};

/// Maximum number of waiting batches while the engine is held.
const QUEUE_LEN_MAX: usize = 65_536;

/// What a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashLoss {
    /// Only the process ends. Every finished write survives.
    Process,
    /// The machine loses power. Writes with [`Durability::Interval`] after the last one with [`Durability::Fsync`] are
    /// lost too.
    Power,
}

/// An engine in memory. Every batch finishes inside its `submit`, unless [`MemoryEngine::hold`] was called.
#[derive(Default)]
pub struct MemoryEngine {
    state: Mutex<State>,
    generation: AtomicU64,
    summarize: Mutex<Option<Summarize>>,
}

#[derive(Default)]
struct State {
    is_short_of_space: bool,
    maps: [BTreeMap<Bytes, Bytes>; 4],
    queue: VecDeque<WaitingBatch>,
    held: bool,
    failures: VecDeque<EngineError>,
    last_failure: Option<EngineError>,
    damaged: BTreeSet<(Keyspace, Bytes)>,
    /// Rows that are missing because of damage to the commit log.
    lost: BTreeSet<(Keyspace, Bytes)>,
    refuses_reads: bool,
    /// Previous values of the rows that a power loss reverts, latest write last.
    unsynced: Vec<Undo>,
    status: EngineStatus,
    closed: bool,
}

type Undo = (Keyspace, Bytes, Option<Bytes>);

struct WaitingBatch {
    generation: u64,
    batch: Batch,
    durability: Durability,
    done: BatchCallback,
}

impl std::fmt::Debug for MemoryEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryEngine").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl MemoryEngine {
    /// Creates an empty engine.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes further batches wait for [`MemoryEngine::step`] or [`MemoryEngine::release`].
    pub fn hold(&self) {
        self.state.lock().held = true;
    }

    /// Finishes all waiting batches. Further batches finish at once.
    pub fn release(&self) {
        self.state.lock().held = false;
        while self.step() {}
    }

    /// Finishes the oldest waiting batch. Returns false if there is none.
    pub fn step(&self) -> bool {
        let mut state = self.state.lock();
        let Some(pending) = state.queue.pop_front() else {
            return false;
        };
        let result = self.finish(&mut state, pending.generation, pending.batch, pending.durability);
        // A `done` callback may submit another batch.
        drop(state);
        (pending.done)(result);
        true
    }

    /// Returns the number of waiting batches.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.state.lock().queue.len()
    }

    /// Makes the next batch fail with `error`. Several calls make several batches fail.
    pub fn fail_next(&self, error: EngineError) {
        self.state.lock().failures.push_back(error);
    }

    /// Pretends that the free space is below the reserve, or no longer is.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.state.lock().is_short_of_space = is_short;
    }

    /// Makes a row unreadable until it is written again or given up.
    pub fn damage_row(&self, keyspace: Keyspace, key: &[u8]) {
        self.state.lock().damaged.insert((keyspace, Bytes::copy_from_slice(key)));
    }

    /// Removes a row as damage to the commit log does. Only [`Engine::damage`] reports the loss.
    pub fn lose(&self, keyspace: Keyspace, key: &[u8]) {
        let State { maps, lost, .. } = &mut *self.state.lock();
        maps[keyspace as usize].remove(key);
        lost.insert((keyspace, Bytes::copy_from_slice(key)));
    }

    /// Makes all reads fail with [`EngineError::Read`]. The data stays unchanged.
    pub fn refuse_reads(&self) {
        self.state.lock().refuses_reads = true;
    }

    /// Makes reads succeed again.
    pub fn answer_reads(&self) {
        self.state.lock().refuses_reads = false;
    }

    /// Removes all rows, as if the disk had been replaced.
    pub fn wipe(&self) {
        self.state.lock().maps = Default::default();
    }

    /// Closes this engine and returns the one that the next process finds after a crash. Waiting batches never finish,
    /// and their `done` is never called.
    #[must_use]
    pub fn crash(&self, loss: CrashLoss) -> Self {
        let mut state = self.state.lock();
        state.closed = true;
        // Forget the callbacks instead of dropping them: a callback that reacts to its drop would answer for a dead
        // process.
        state.queue.drain(..).for_each(|pending| std::mem::forget(pending.done));
        drop(state);
        self.left_by(loss)
    }

    /// Returns the engine that the next process would find after a crash now. This one keeps working.
    #[must_use]
    pub fn left_by(&self, loss: CrashLoss) -> Self {
        let state = self.state.lock();
        let mut next = state.on_disk();
        if loss == CrashLoss::Power {
            for (keyspace, key, before) in state.unsynced.iter().rev() {
                restore(&mut next.maps[*keyspace as usize], key, before.clone());
            }
        }
        Self { state: Mutex::new(next), ..Self::default() }
    }

    /// Returns a copy of the disk at this moment, like a snapshot of its volume. This engine keeps working.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self { state: Mutex::new(self.state.lock().on_disk()), ..Self::default() }
    }

    fn finish(
        &self,
        state: &mut State,
        generation: u64,
        batch: Batch,
        durability: Durability,
    ) -> Result<(), EngineError> {
        if generation != self.generation() {
            return Err(state.last_failure.clone().unwrap_or_else(super::stale));
        }
        if let Some(error) = state.failures.pop_front() {
            self.generation.fetch_add(1, Ordering::SeqCst);
            state.last_failure = Some(error.clone());
            state.status.failing = true;
            return Err(error);
        }
        for write in batch {
            state.apply(write);
        }
        if durability == Durability::Fsync {
            state.unsynced.clear();
            state.status.fsyncs_total += 1;
        }
        state.status.failing = false;
        state.status.batches_total += 1;
        state.status.groups_total += 1;
        state.status.published += 1;
        Ok(())
    }
}

impl State {
    /// Returns the state that another process would find.
    fn on_disk(&self) -> Self {
        let status = EngineStatus { published: self.status.published, ..EngineStatus::default() };
        let (maps, damaged, lost) = (self.maps.clone(), self.damaged.clone(), self.lost.clone());
        Self { maps, damaged, lost, status, ..Self::default() }
    }

    fn apply(&mut self, write: Write) {
        let before = restore(&mut self.maps[write.keyspace as usize], &write.key, write.value);
        self.damaged.remove(&(write.keyspace, write.key.clone()));
        self.unsynced.push((write.keyspace, write.key, before));
    }

    fn check_open(&self) -> Result<(), EngineError> {
        if self.closed { Err(EngineError::Closed) } else { Ok(()) }
    }

    fn check_disk(&self) -> Result<(), EngineError> {
        self.check_open()?;
        if self.refuses_reads { Err(EngineError::Read("injected".to_owned())) } else { Ok(()) }
    }

    fn check_readable(&self, keyspace: Keyspace, key: &Bytes) -> Result<(), EngineError> {
        if self.damaged.contains(&(keyspace, key.clone())) {
            return Err(EngineError::Damaged("injected".to_owned()));
        }
        Ok(())
    }
}

fn restore(map: &mut BTreeMap<Bytes, Bytes>, key: &Bytes, value: Option<Bytes>) -> Option<Bytes> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}

/// A copy of the objects.
struct Pinned(BTreeMap<Bytes, Bytes>);

impl super::PinnedObjects for Pinned {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.0.get(key).cloned())
    }
}

impl Engine for MemoryEngine {
    fn pin_objects(&self) -> Result<Box<dyn super::PinnedObjects>, EngineError> {
        let state = self.state.lock();
        state.check_disk()?;
        Ok(Box::new(Pinned(state.maps[Keyspace::Objects as usize].clone())))
    }

    fn is_short_of_space(&self) -> bool {
        self.state.lock().is_short_of_space
    }

    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        Some(self.get(keyspace, key)).filter(|found| !matches!(found, Err(EngineError::Read(_))))
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let state = self.state.lock();
        state.check_disk()?;
        if !state.damaged.is_empty() {
            state.check_readable(keyspace, &Bytes::copy_from_slice(key))?;
        }
        Ok(state.maps[keyspace as usize].get(key).cloned())
    }

    fn summarize_with(&self, summarize: Summarize) {
        *self.summarize.lock() = Some(summarize);
    }

    fn get_summary(&self, key: &[u8]) -> Result<Option<Scanned>, EngineError> {
        let Some(value) = self.get(Keyspace::Objects, key)? else { return Ok(None) };

        // Simulations have hardly any large values. So half of all values count as large, and callers meet both results.
        let summarize = self.summarize.lock().filter(|_| value.len() % 2 == 0);
        match summarize.and_then(|summarize| summarize(&value, usize::MAX)) {
            Some(summary) => Ok(Some(Scanned::Summary(summary.into()))),
            None => Ok(Some(Scanned::Value(value))),
        }
    }

    fn get_summary_from_memory(&self, key: &[u8]) -> Option<Result<Option<Scanned>, EngineError>> {
        Some(self.get_summary(key)).filter(|found| !matches!(found, Err(EngineError::Read(_))))
    }

    fn scan_bytes(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Rows, EngineError> {
        let state = self.state.lock();
        state.check_disk()?;
        if limit == 0 || to.is_some_and(|to| to <= from) {
            return Ok(Rows::new());
        }
        let bounds = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        let (mut page, mut bytes) = (Rows::new(), 0);
        for (key, value) in state.maps[keyspace as usize].range::<[u8], _>(bounds) {
            state.check_readable(keyspace, key)?;
            bytes += value.len();
            page.push((key.clone(), value.clone()));
            if page.len() == limit || bytes >= bytes_max {
                break;
            }
        }
        Ok(page)
    }

    fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    fn submit(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        super::check_batch(&batch)?;
        let held = {
            let mut state = self.state.lock();
            state.check_open()?;
            if generation != self.generation() {
                return Err(super::stale());
            }
            if state.queue.len() >= QUEUE_LEN_MAX {
                return Err(EngineError::Busy);
            }
            state.queue.push_back(WaitingBatch { generation, batch, durability, done });
            state.held
        };
        while !held && self.step() {}
        Ok(())
    }

    fn damage(&self) -> Vec<Damage> {
        let row = |(keyspace, key): &(Keyspace, Bytes)| Damage::of_row(*keyspace, key.clone());
        let state = self.state.lock();
        state.damaged.iter().chain(&state.lost).map(row).collect()
    }

    fn give_up(&self, damage: &Damage) {
        let State { damaged, lost, maps, .. } = &mut *self.state.lock();
        lost.retain(|(keyspace, key)| !damage.covers(*keyspace, key));
        damaged.retain(|(keyspace, key)| {
            let is_given_up = damage.covers(*keyspace, key);
            if is_given_up {
                maps[*keyspace as usize].remove(key);
            }
            !is_given_up
        });
    }

    /// Always fails: there are no files to link.
    fn checkpoint(&self, _dir: &Path) -> Result<(), EngineError> {
        Err(EngineError::Write("the in-memory engine has no files to link".to_owned()))
    }

    fn status(&self) -> EngineStatus {
        let state = self.state.lock();
        let memtable_bytes: usize = state.maps.iter().flatten().map(|(key, value)| key.len() + value.len()).sum();
        EngineStatus {
            memtable_bytes: memtable_bytes as u64,
            queue_len: state.queue.len(),
            last_write_failed: state.status.failing,
            ..state.status.clone()
        }
    }

    fn published(&self) -> u64 {
        self.state.lock().status.published
    }

    fn backlog(&self) -> usize {
        self.state.lock().queue.len()
    }

    fn close(&self) -> Result<(), EngineError> {
        self.release();
        let mut state = self.state.lock();
        state.check_open()?;
        state.closed = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
