//! The engine on disk: an LSM tree with a commit log, memtables, and tables in levels.
//!
//! This file opens and closes the engine, and implements [`Engine`] by calling its submodules. The state that all
//! threads share is in `core`. The design is in `docs/internals/engine.md`, and the file formats
//! are in `docs/internals/formats.md`.
//!
//! # Life of a batch
//! 1. [`DiskEngine::submit`](Engine::submit) claims disk space for the batch (`space`) and queues it.
//! 2. The `writer` thread takes a *group* of batches from the queue. The `log` appends the group as one `record` to its
//!    current file, a `segment`, and syncs it. Only a bulk transfer from another node may bypass the log (`copies`).
//! 3. The writer inserts the batches into the `memtable`s, makes them visible to readers, and calls `done`.
//! 4. The flush thread writes full memtables as `table`s (`background`). Large `values` get tables of their own.
//! 5. The `table_set` writes a new `manifest`, the file that lists all tables. Log segments whose batches are all in
//!    tables are then removed.
//! 6. The compaction threads merge tables (`background`). They do not copy the large values.
//!
//! At the next start, `recovery` reads the batches that are not in tables back from the log.
//!
//! - A *batch* is a list of writes that are applied together. It gets a *sequence number*, and is *published* once
//!   readers can see it. Its callback, `done`, receives the result.
//! - A *keyspace* is one of four separate maps: objects, names, hints and metadata.
//! - A large value is kept apart from its key. Its *summary* is a small extract that stays beside the key, so that some
//!   reads need not load the value.
//! - The *table set* is the engine's record of its memtables and tables, which `table_set.now()` returns.
//! - The *generation* counts write failures. A batch that was built before the last failure is rejected, because it may
//!   depend on the failed write.
//! - The *reserve* is free disk space that new values should leave, so that deletes can still be written.
//!
//! # When a file call fails
//! These rules protect acknowledged data:
//! - A file is created under a unique name, and written once under that name. Only the file of a log segment is reused,
//!   with another name and another seed for its checksums (`spares`).
//! - A file is removed only after the manifest that named it is durably gone.
//! - A failure is reported only after everything that the failed write may have left on disk is durably gone. If that
//!   is impossible, the process ends, and the next start reads what is on disk.
//! - A checksum mismatch is damage, limited to one block. An I/O error is returned to the caller and says nothing about
//!   the data. Only a block that cannot be read for minutes counts as damaged (`damage`).

mod background;
mod call_timer;
mod checkpoint;
mod contents;
mod copies;
mod core;
mod damage;
mod damaged_files;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod gaps;
mod levels;
mod log;
mod manifest;
mod memtable;
mod merge_iterator;
mod record;
mod recovery;
mod replay;
mod row;
mod scrub;
mod segment;
mod signal;
mod space;
mod spares;
mod table;
mod table_set;
#[cfg(test)]
mod tests;
mod values;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam_channel::{Sender, bounded};
use parking_lot::Mutex;

use self::background::Erasure;
use self::core::{Core, PinnedSnapshot, ScanLimits};
use self::files::unopenable;
use self::log::Log;
use self::row::{IoMode, ReadError};
use self::scrub::Scrub;
use self::space::{BatchPurpose, SpaceClaim};
use self::table_set::{TableSet, log_dir};
use self::writer::{Command, QueuedBatch};
use super::{
    Batch, BatchCallback, Damage, Durability, Engine, EngineError, EngineOptions, EngineStatus, ErasureError,
    FlushObserver, KEY_BYTES_MAX, Keyspace, NeedsValue, Order, PinnedObjects, Replay, Rows, SCAN_BYTES_MAX, ScanPart,
    ScrubProgress, SizeInSummary, Summarize, ValueOrSummary,
};

/// The engine on disk. The caller must ensure that a directory is opened only once at a time.
pub struct DiskEngine {
    core: Arc<Core>,
    /// The queue of the writer thread.
    queue: Sender<Command>,
    /// The progress of the scrub, which reads all tables to find damage.
    scrub: Mutex<Scrub>,
    /// The erasure in progress, between two calls of [`Engine::erase`]. An erasure rewrites files until they no longer
    /// contain replaced or removed rows.
    erasure: Mutex<Option<Erasure>>,
    /// The objects that were read back from the log at the start, with their old values in the tables. The engine's
    /// caller, the *store*, [takes](Engine::take_replay) them to update its Merkle trees.
    replay: Mutex<Option<Replay>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for DiskEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskEngine").field("log", &self.core.log.dir()).finish_non_exhaustive()
    }
}

impl DiskEngine {
    /// Opens the engine in `dir`, and creates `dir` if it does not exist. All acknowledged writes are readable
    /// afterwards, except in the ranges that [`damage`](Engine::damage) lists.
    ///
    /// # Errors
    /// [`EngineError::Unopenable`]: an option is out of range, or the disk returned an error. [`EngineError::Damaged`]:
    /// no manifest is intact, so it is unknown which tables exist.
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self, EngineError> {
        let engine = Self::open_with_summaries(dir, options, |_, _| None)?;

        // The *replay* lists the objects that were read back from the log, and this caller has no use for it. It holds
        // on to the current tables, whose files could not be removed while it exists.
        drop(engine.take_replay());
        Ok(engine)
    }

    /// Like [`open`](Self::open), with a function that summarises each value that is
    /// [kept apart](Engine::keep_values_apart) from its key. The caller must [take the replay](Engine::take_replay).
    pub fn open_with_summaries(dir: &Path, options: &EngineOptions, summarize: Summarize) -> Result<Self, EngineError> {
        options.validate()?;
        std::fs::create_dir_all(dir).map_err(|error| unopenable(dir, &error))?;

        let volume_bytes = space::of_file_system(dir).map_or(u64::MAX, |space| space.total_bytes);
        // On a small volume, this lowers the sizes of memtables and tables.
        let options = options.fitted_to(volume_bytes);

        check_format(dir)?;
        let (table_set, flushed) = TableSet::open(dir, options.cache_bytes)?;

        // The tables have the batches up to `flushed`. The later ones go from the log back into the memtables.
        let memtables = Arc::clone(table_set.now().active());
        // The `&[]` says that no scan is running, so no older version of a row need be kept.
        let insert = |sequence, write| memtables.insert(sequence, write, &[]);
        let recovered = recovery::recover(&log_dir(dir), flushed, insert)?;
        if recovered.is_damaged {
            // The lost batches may have had any key, so this lists all keys as damaged.
            table_set.shared.damages.note_log_damage();
        }

        let published = recovered.end.last;
        let replay = replay::of(&table_set.now(), flushed);
        let (wake_syncer, syncer_wakeups) = bounded(1);
        let log = Log::new(dir, options.log_segment_bytes, recovered.end, wake_syncer);

        let core = Arc::new(Core::new(options, table_set, log.shared(), published, summarize));
        core.measure_space();
        // Notes whether a flush of the recovered memtables would fit on the disk.
        core.space.check_overdraft();

        Self::start(core, log, syncer_wakeups, replay).map_err(|error| unopenable(dir, &error))
    }

    /// Creates an empty engine whose batches have the numbers after `sequence`. `dir` must not exist.
    pub fn create_after(dir: &Path, sequence: u64, options: &EngineOptions) -> Result<Self, EngineError> {
        table_set::begin(dir, sequence)?;
        Self::open(dir, options)
    }

    fn check_open(&self) -> Result<(), EngineError> {
        if self.core.closed.load(Ordering::SeqCst) { Err(EngineError::Closed) } else { Ok(()) }
    }
}

/// Refuses a directory in the old engine format 1, which is the only format with a file named `FORMAT`.
fn check_format(dir: &Path) -> Result<(), EngineError> {
    let file = dir.join("FORMAT");
    if file.exists() {
        let reason = "the engine uses format 1 and must be migrated first, which a node does when it starts";
        return Err(unopenable(&file, &reason));
    }
    Ok(())
}

/// False if no row can have this key, because `submit` refuses its length.
fn is_possible_key(key: &[u8]) -> bool {
    !key.is_empty() && key.len() <= KEY_BYTES_MAX
}

impl Engine for DiskEngine {
    // The methods named `_from_memory` never wait for the disk. They return `None` instead, and the caller then uses
    // the variant without that suffix.
    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        if let Err(closed) = self.check_open() {
            return Some(Err(closed));
        }
        if !is_possible_key(key) {
            return Some(Ok(None));
        }

        match self.core.get(keyspace, key, IoMode::NonBlocking) {
            Err(ReadError::NeedsDisk) => None,
            found => Some(found.map_err(EngineError::from)),
        }
    }

    // The approximate length of an object. For a large one, `size_in` takes it from the summary.
    fn size_from_memory(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        self.check_open().ok()?;
        self.core.table_set.now().size(key, size_in, IoMode::NonBlocking)
    }

    fn size(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        self.check_open().ok()?;
        self.core.table_set.now().size(key, size_in, IoMode::Blocking)
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.check_open()?;
        if !is_possible_key(key) {
            return Ok(None);
        }
        Ok(self.core.get(keyspace, key, IoMode::Blocking)?)
    }

    fn get_summary(&self, key: &[u8]) -> Result<Option<ValueOrSummary>, EngineError> {
        self.check_open()?;
        Ok(self.core.get_summary(key, IoMode::Blocking)?)
    }

    fn get_summary_from_memory(&self, key: &[u8]) -> Option<Result<Option<ValueOrSummary>, EngineError>> {
        if let Err(closed) = self.check_open() {
            return Some(Err(closed));
        }

        match self.core.get_summary(key, IoMode::NonBlocking) {
            Err(ReadError::NeedsDisk) => None,
            found => Some(found.map_err(EngineError::from)),
        }
    }

    fn prefetch(&self, keys: &[Bytes], needs_value: NeedsValue) {
        // Loads these objects into the page cache. `needs_value` decides from a summary whether to load the large
        // value.
        let contents = Arc::clone(&self.core.table_set.now());
        contents.prefetch(keys, needs_value);
    }

    fn scan_bytes(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Rows, EngineError> {
        self.check_open()?;
        let limits = ScanLimits { rows: limit, bytes: bytes_max, examined: usize::MAX };
        let part = self.core.scan(keyspace, from, to, Order::Ascending, limits)?;
        Ok(part.rows)
    }

    fn scan_part(
        &self,
        keyspace: Keyspace,
        from: &[u8],
        to: &[u8],
        order: Order,
        limit: usize,
        examined_max: usize,
    ) -> Result<ScanPart, EngineError> {
        self.check_open()?;
        // A scan has to step over removed rows. `examined_max` bounds that work, so the part may be short.
        let limits = ScanLimits { rows: limit, bytes: SCAN_BYTES_MAX, examined: examined_max };
        self.core.scan(keyspace, from, Some(to), order, limits)
    }

    fn scan_summaries(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, ValueOrSummary)>, EngineError> {
        self.check_open()?;
        let limits = ScanLimits { rows: limit, bytes: SCAN_BYTES_MAX, examined: usize::MAX };
        self.core.scan_summaries(from, to, limits)
    }

    fn pin_objects(&self) -> Result<Box<dyn PinnedObjects>, EngineError> {
        self.check_open()?;
        Ok(Box::new(PinnedSnapshot::take(Arc::clone(&self.core))))
    }

    fn observe_flushes(&self, observer: Arc<dyn FlushObserver>) {
        // Only the first call has an effect.
        let _ = self.core.observer.set(observer);
    }

    fn request_flush(&self) {
        self.core.wants_flush.store(true, Ordering::Relaxed);
    }

    fn take_replay(&self) -> Option<Replay> {
        self.replay.lock().take()
    }

    fn keep_values_apart(&self) {
        self.core.keeps_values_apart.store(true, Ordering::SeqCst);
    }

    fn summarize_with(&self, summarize: Summarize) {
        *self.core.summarize.lock() = summarize;
    }

    fn set_reserve(&self, bytes: u64) {
        self.core.space.set_reserve(bytes);
    }

    fn is_short_of_space(&self) -> bool {
        self.core.space.is_short()
    }

    fn has_room_for_deletes(&self) -> bool {
        self.core.space.has_room_for_deletes()
    }

    fn generation(&self) -> u64 {
        self.core.generation.load(Ordering::SeqCst)
    }

    fn submit(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        let bytes = super::check_batch(&batch)?;
        // The three `submit` methods queue a batch for the writer, and *claim* disk space for it:
        //
        // - `submit` is for deletes and bookkeeping, which may use the reserve (`Upkeep`).
        // - `submit_values` is for new values, which must leave most of the reserve free (`Values`).
        // - `submit_copy` is the same for rows that are copied from another node in bulk.
        let claim = SpaceClaim::new(&batch, bytes, BatchPurpose::Upkeep);
        self.enqueue(QueuedBatch { batch, generation, durability, is_copy: false, bytes, claim, done })
    }

    fn submit_values(
        &self,
        generation: u64,
        batch: Batch,
        durability: Durability,
        done: BatchCallback,
    ) -> Result<(), EngineError> {
        let bytes = super::check_batch(&batch)?;
        let claim = SpaceClaim::new(&batch, bytes, BatchPurpose::Values);
        self.enqueue(QueuedBatch { batch, generation, durability, is_copy: false, bytes, claim, done })
    }

    fn submit_copy(&self, generation: u64, batch: Batch, done: BatchCallback) -> Result<(), EngineError> {
        let bytes = super::check_batch(&batch)?;
        let claim = SpaceClaim::new(&batch, bytes, BatchPurpose::Values);

        // A *copy*, a batch of rows from another node, may bypass the log. An empty batch must not: it leaves no trace
        // in a table, so only the log can account for its sequence number.
        let is_copy = !batch.is_empty();
        let durability = Durability::Interval;
        self.enqueue(QueuedBatch { batch, generation, durability, is_copy, bytes, claim, done })
    }

    fn damage(&self) -> Vec<Damage> {
        self.core.table_set.damages()
    }

    fn give_up(&self, damage: &Damage) {
        // The store allows the engine to drop these unreadable rows. Wake the background threads, which do that.
        if self.core.table_set.shared.damages.give_up(damage) {
            self.core.signal.request();
        }
    }

    fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        self.check_open()?;
        self.scrub.lock().step(&self.core, bytes_max)
    }

    fn erase(&self, bytes_max: u64) -> Result<u64, ErasureError> {
        // Takes one step of an *erasure*, which rewrites files until they have no replaced or removed rows. The result
        // is an estimate of the bytes that are left.
        let mut in_progress = self.erasure.lock();
        self.check_open()?;

        let mut erasure = match in_progress.take() {
            Some(erasure) => erasure,
            None => {
                // The writer begins to flush all batches so far, and stops reusing the log files that have them.
                let log_cut = self.ask_writer(Command::CutLog)?;
                Erasure::new(&self.core, log_cut)?
            }
        };

        // An erasure that has finished or failed is not put back, so the next call begins a new one.
        let left_bytes = erasure.step(&self.core, bytes_max)?;
        if left_bytes > 0 {
            *in_progress = Some(erasure);
        }
        Ok(left_bytes)
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.ask_writer(|reply| Command::Checkpoint(dir.to_owned(), reply))
    }

    fn status(&self) -> EngineStatus {
        let core = &self.core;
        let contents = core.table_set.now();
        // A message for the operator, if tables cannot be written or damage awaits repair.
        let trouble = core.trouble();
        let syncs = core.log.syncs.read();

        EngineStatus {
            batches_total: core.counters.batches.load(Ordering::Relaxed),
            groups_total: core.counters.groups.load(Ordering::Relaxed),
            log_bytes_total: core.log.bytes_total.load(Ordering::Relaxed),
            fsyncs_total: syncs.calls,
            fsync_time_total: syncs.total,
            log_wait: syncs.pending.max(core.log.writes.read().pending),
            read_wait: core.table_set.shared.reads.oldest_age(),
            flushes_total: core.counters.flushes.load(Ordering::Relaxed),
            compactions_total: core.counters.compactions.load(Ordering::Relaxed),
            stall_ms_total: core.counters.stall_us.load(Ordering::Relaxed) / 1_000,
            memtable_bytes: contents.memtable_bytes(),
            log_bytes: core.log.bytes(),
            table_bytes: contents.table_bytes(),
            queue_len: self.queue.len(),
            failing: core.failing.load(Ordering::Relaxed) || trouble.is_some(),
            last_write_failed: core.failing.load(Ordering::Relaxed),
            trouble,
            published: core.published.load(Ordering::Relaxed),
            flushed: core.table_set.released.load(Ordering::Relaxed),
        }
    }

    fn published(&self) -> u64 {
        self.core.published.load(Ordering::Acquire)
    }

    fn backlog(&self) -> usize {
        self.queue.len()
    }

    fn end_threads(&self) {
        // If the engine is already closed, there is nothing to do. Any other error has no recipient.
        let _ = self.close();
    }

    fn close(&self) -> Result<(), EngineError> {
        let was_closed = self.core.closed.swap(true, Ordering::SeqCst);
        if was_closed {
            return Err(EngineError::Closed);
        }

        // `entering` counts the callers that may have found the engine open, and are about to queue a command. A
        // command behind `Close` would never get a response, so wait for them.
        while self.core.entering.load(Ordering::SeqCst) > 0 {
            thread::yield_now();
        }

        // If a `done` callback drops the last reference to the engine, this runs on the writer's thread, which cannot
        // wait for itself. The writer then ends when its queue is empty.
        let threads = std::mem::take(&mut *self.threads.lock());
        let is_on_engine_thread = threads.iter().any(|handle| handle.thread().id() == thread::current().id());
        if is_on_engine_thread {
            return Ok(());
        }

        let _ = self.queue.send(Command::Close);
        for handle in threads {
            if handle.join().is_err() {
                return Err(EngineError::Write("an engine thread panicked".to_owned()));
            }
        }

        // An erasure writes tables on its caller's thread. Taking the lock waits for its current step.
        drop(self.erasure.lock());

        self.core.log.remove_unused_files();
        if let Err(error) = self.core.table_set.persist_given_up_log_damage() {
            tracing::warn!(%error, "the manifest cannot be written; the next start reports damage that was given up");
        }

        // Both numbers are sequence numbers of batches. A copy that has bypassed the log is published at once, but
        // counts as written only once it is in a table. So a difference means that the last flush has not stored such
        // copies.
        let has_lost_copies = self.core.log.written() < self.published();
        if has_lost_copies {
            return Err(EngineError::Write("the last copied rows could not be written to tables".to_owned()));
        }
        Ok(())
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        self.end_threads();
    }
}
