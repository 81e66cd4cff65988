//! An [`Engine`] that keeps its rows in memory, for the simulator, models and tests.
//!
//! It gives the same guarantees as the disk engine, but has no threads or files. A test controls what a real disk
//! leaves to chance: when a batch finishes ([`MemoryEngine::hold`]), which batch fails ([`MemoryEngine::fail_next`]),
//! which rows are damaged ([`MemoryEngine::damage_row`]), and what a crash loses ([`MemoryEngine::crash`]).
//!
//! Each *batch* of writes has a callback, `done`, which receives its result. Labels such as E6 refer to the invariants
//! in `lib.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    Batch, BatchCallback, Damage, Durability, Engine, EngineError, EngineStatus, Keyspace, Rows, Summarize,
    ValueOrSummary, Write,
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
    state: Mutex<MemoryState>,
    /// The number of write failures so far. A caller reads it before building a batch, and submits it with the batch.
    /// The batch is rejected if a write has failed in between (E6).
    generation: AtomicU64,
    /// Makes a *summary*: a short extract of a large value, which some reads accept in its place.
    summarize: Mutex<Option<Summarize>>,
}

#[derive(Default)]
struct MemoryState {
    is_short_of_space: bool,
    /// The rows of each keyspace.
    maps: [BTreeMap<Bytes, Bytes>; 4],
    queue: VecDeque<WaitingBatch>,
    /// True if batches wait in the queue until the test finishes them.
    is_held: bool,
    /// The errors with which the next batches fail, one for each batch.
    failures: VecDeque<EngineError>,
    /// The error for batches that were already in the queue when a batch failed.
    last_failure: Option<EngineError>,
    /// Rows whose reads fail as if a checksum did not match.
    damaged: BTreeSet<(Keyspace, Bytes)>,
    /// Rows that are missing because of damage to the commit log.
    lost: BTreeSet<(Keyspace, Bytes)>,
    refuses_reads: bool,
    /// The writes that a power loss reverts, latest write last.
    unsynced: Vec<UnsyncedWrite>,
    status: EngineStatus,
    closed: bool,
}

/// What is needed to revert a write.
struct UnsyncedWrite {
    keyspace: Keyspace,
    key: Bytes,
    previous_value: Option<Bytes>,
}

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
        self.state.lock().is_held = true;
    }

    /// Finishes all waiting batches. Further batches finish at once.
    pub fn release(&self) {
        self.state.lock().is_held = false;
        while self.step() {}
    }

    /// Finishes the oldest waiting batch. Returns false if there is none.
    pub fn step(&self) -> bool {
        let mut state = self.state.lock();
        let Some(pending) = state.queue.pop_front() else {
            return false;
        };
        let result = self.finish(&mut state, pending.generation, pending.batch, pending.durability);

        // The callback may submit another batch, which needs the lock.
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

    /// Sets the result of [`Engine::is_short_of_space`].
    pub fn set_short_of_space(&self, is_short: bool) {
        self.state.lock().is_short_of_space = is_short;
    }

    /// Makes a row unreadable until it is written again, or `give_up` drops it.
    pub fn damage_row(&self, keyspace: Keyspace, key: &[u8]) {
        self.state.lock().damaged.insert((keyspace, Bytes::copy_from_slice(key)));
    }

    /// Removes a row as damage to the commit log does. Only [`Engine::damage`] reports the loss.
    pub fn lose(&self, keyspace: Keyspace, key: &[u8]) {
        let MemoryState { maps, lost, .. } = &mut *self.state.lock();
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

        // Leak the callbacks. Some send a response when they are dropped, which a crashed process could not do.
        for pending in state.queue.drain(..) {
            std::mem::forget(pending.done);
        }
        drop(state);

        self.left_by(loss)
    }

    /// Returns the engine that the next process would find after a crash now. This one keeps working.
    #[must_use]
    pub fn left_by(&self, loss: CrashLoss) -> Self {
        let state = self.state.lock();
        let mut next = state.on_disk();

        if loss == CrashLoss::Power {
            for write in state.unsynced.iter().rev() {
                let map = &mut next.maps[write.keyspace as usize];
                set_or_remove(map, &write.key, write.previous_value.clone());
            }
        }

        Self { state: Mutex::new(next), ..Self::default() }
    }

    /// Returns a copy of the disk at this moment, like a snapshot of its volume. This engine keeps working.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self { state: Mutex::new(self.state.lock().on_disk()), ..Self::default() }
    }

    /// Applies a batch that has left the queue, or fails it. Returns the result for its `done` callback.
    fn finish(
        &self,
        state: &mut MemoryState,
        generation: u64,
        batch: Batch,
        durability: Durability,
    ) -> Result<(), EngineError> {
        // A batch that was built before a write failure may depend on the failed write (E6).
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

        // A sync also makes all earlier batches durable (E7).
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

impl MemoryState {
    /// Returns the state that another process would find.
    fn on_disk(&self) -> Self {
        Self {
            maps: self.maps.clone(),
            damaged: self.damaged.clone(),
            lost: self.lost.clone(),
            status: EngineStatus { published: self.status.published, ..EngineStatus::default() },
            ..Self::default()
        }
    }

    fn apply(&mut self, write: Write) {
        let Write { keyspace, key, value } = write;
        let previous_value = set_or_remove(&mut self.maps[keyspace as usize], &key, value);

        self.damaged.remove(&(keyspace, key.clone()));
        self.unsynced.push(UnsyncedWrite { keyspace, key, previous_value });
    }

    fn check_open(&self) -> Result<(), EngineError> {
        if self.closed { Err(EngineError::Closed) } else { Ok(()) }
    }

    /// Fails if the engine is closed, or if the test makes all reads fail.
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

/// Sets a row, or removes it if `value` is `None`. Returns its previous value.
fn set_or_remove(map: &mut BTreeMap<Bytes, Bytes>, key: &Bytes, value: Option<Bytes>) -> Option<Bytes> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}

/// Turns an injected read error into `None`, for the `*_from_memory` methods. In the disk engine, those never touch the
/// disk, and so cannot meet such an error. `None` tells the caller to read from the disk.
fn unless_disk_refused<T>(result: Result<T, EngineError>) -> Option<Result<T, EngineError>> {
    match result {
        Err(EngineError::Read(_)) => None,
        other => Some(other),
    }
}

/// The result of [`Engine::pin_objects`]: a copy of all objects.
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
        unless_disk_refused(self.get(keyspace, key))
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

    fn get_summary(&self, key: &[u8]) -> Result<Option<ValueOrSummary>, EngineError> {
        let Some(value) = self.get(Keyspace::Objects, key)? else { return Ok(None) };

        // Simulations have hardly any large values. So that callers meet both kinds of result, every value of even
        // length counts as large.
        let counts_as_large = value.len() % 2 == 0;
        let summarize = *self.summarize.lock();

        if counts_as_large
            && let Some(summarize) = summarize
            && let Some(summary) = summarize(&value, usize::MAX)
        {
            return Ok(Some(ValueOrSummary::Summary(summary.into())));
        }
        Ok(Some(ValueOrSummary::Value(value)))
    }

    fn get_summary_from_memory(&self, key: &[u8]) -> Option<Result<Option<ValueOrSummary>, EngineError>> {
        unless_disk_refused(self.get_summary(key))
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

        let start = Bound::Included(from);
        let end = to.map_or(Bound::Unbounded, Bound::Excluded);
        let mut page = Rows::new();
        let mut bytes = 0;

        for (key, value) in state.maps[keyspace as usize].range::<[u8], _>((start, end)) {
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

        let mut state = self.state.lock();
        state.check_open()?;
        if generation != self.generation() {
            return Err(super::stale());
        }
        if state.queue.len() >= QUEUE_LEN_MAX {
            return Err(EngineError::Busy);
        }

        state.queue.push_back(WaitingBatch { generation, batch, durability, done });
        let is_held = state.is_held;
        drop(state);

        if !is_held {
            while self.step() {}
        }
        Ok(())
    }

    fn damage(&self) -> Vec<Damage> {
        let state = self.state.lock();
        let rows = state.damaged.iter().chain(&state.lost);
        rows.map(|(keyspace, key)| Damage::of_row(*keyspace, key.clone())).collect()
    }

    fn give_up(&self, damage: &Damage) {
        let MemoryState { damaged, lost, maps, .. } = &mut *self.state.lock();
        lost.retain(|(keyspace, key)| !damage.covers(*keyspace, key));

        let given_up = damaged.extract_if(.., |(keyspace, key)| damage.covers(*keyspace, key));
        for (keyspace, key) in given_up {
            maps[keyspace as usize].remove(&key);
        }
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
