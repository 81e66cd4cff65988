//! The engine on disk: a commit log, memtables, and tables in levels.
//!
//! Life of a batch: [`DiskEngine::submit`](Engine::submit) queues it. The `writer` collects a group, and the `log`
//! writes the group as one `record` and syncs it. The writer then inserts the batches into the `memtable`s, publishes
//! them and calls `done`. The flush thread writes full memtables as `table`s, and the compaction threads merge tables
//! (`background`). A new `manifest` names the tables (`catalogue`), and the log segments that are no longer needed are
//! removed. Large `values` get tables of their own, which merges do not copy. `recovery` reads the log back. Long runs of
//! `copies` bypass the log. Design: `docs/decisions/0028-a-table-layer-of-our-own.md`. File formats: `docs/internals/formats.md`.
//!
//! These rules protect acknowledged data when any file call fails:
//! - A file is created under a unique name, and written once under it. Only the file of a log segment gets a second life,
//!   with another name and salt (`spares`).
//! - A file is removed only after the manifest that named it is durably gone.
//! - A failure is reported only after everything that the failed write may have left on disk is durably gone. If that
//!   is impossible, the process ends, and the next start reads what is on disk.
//! - A checksum mismatch is damage, limited to one block. An I/O error is returned to the caller and says nothing about
//!   the data. Only a block that cannot be read for minutes counts as damaged (`damage`).

mod background;
mod call_timer;
mod catalogue;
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
#[cfg(test)]
mod tests;
mod values;
mod writer;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;

use self::background::Erasure;
use self::catalogue::{Catalogue, log_dir};
use self::core::{Core, Pinned, ScanLimits};
use self::files::unopenable;
use self::log::Log;
use self::row::{IoMode, ReadError};
use self::scrub::Scrub;
use self::space::{Claim, Purpose};
use self::writer::{Command, QueuedBatch, Writer};
use super::{
    Batch, BatchCallback, Damage, Durability, Engine, EngineError, EngineOptions, EngineStatus, ErasureError,
    FlushObserver, KEY_BYTES_MAX, Keyspace, NeedsValue, Order, PinnedObjects, Replay, Rows, SCAN_BYTES_MAX, ScanPart,
    Scanned, ScrubProgress, SizeInSummary, Summarize,
};

/// The engine on disk. The caller must ensure that a directory is opened only once at a time.
pub struct DiskEngine {
    core: Arc<Core>,
    queue: Sender<Command>,
    scrub: Mutex<Scrub>,
    erasure: Mutex<Option<Erasure>>,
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
        Self::open_with_summaries(dir, options, |_, _| None).inspect(|engine| drop(engine.take_replay()))
    }

    /// Like [`open`](Self::open). A value that is [kept apart](Engine::keep_values_apart) leaves its summary with its key.
    /// The caller must [take the replay](Engine::take_replay).
    pub fn open_with_summaries(dir: &Path, options: &EngineOptions, summarize: Summarize) -> Result<Self, EngineError> {
        options.validate()?;
        std::fs::create_dir_all(dir).map_err(|error| unopenable(dir, &error))?;
        let options = &options.fitted_to(space::of(dir).map_or(u64::MAX, |(_, total)| total));
        check_format(dir)?;
        let (catalogue, flushed) = Catalogue::open(dir, options.cache_bytes)?;
        let replayed = Arc::clone(catalogue.now().active());
        let insert = |sequence, write| replayed.insert(sequence, write, &[]);
        let recovered = recovery::recover(&log_dir(dir), flushed, insert)?;
        if recovered.is_damaged {
            catalogue.shared.damages.note_log();
        }
        let (published, replay) = (recovered.end.last, replay::of(&catalogue.now(), flushed));
        let (wake_syncer, woken) = bounded(1);
        let log = Log::new(dir, options.log_segment_bytes, recovered.end, wake_syncer);
        let core = Arc::new(Core::new(options.clone(), catalogue, log.shared(), published, summarize));
        core.measure_space();
        core.space.check_overdraft();
        Self::start(core, log, woken, replay).map_err(|error| unopenable(dir, &error))
    }

    /// Creates an empty engine whose batches have the numbers after `sequence`. `dir` must not exist.
    pub fn create_after(dir: &Path, sequence: u64, options: &EngineOptions) -> Result<Self, EngineError> {
        catalogue::begin(dir, sequence)?;
        Self::open(dir, options)
    }

    fn start(core: Arc<Core>, log: Log, woken: Receiver<()>, replay: Replay) -> std::io::Result<Self> {
        let (queue, commands) = bounded(core.options.queue_len);
        let writer = Writer::new(Arc::clone(&core), log, commands);
        let (scrub, replay, threads) = (Mutex::default(), Mutex::new(Some(replay)), Mutex::default());
        let erasure = Mutex::default();
        let engine = Self { core: Arc::clone(&core), queue: queue.clone(), scrub, erasure, replay, threads };
        let last = StopBackgroundOnDrop(Arc::clone(&core));
        engine.spawn("engine-writer", move || {
            let _last = last;
            writer.run();
        })?;
        let shared = Arc::clone(&core);
        engine.spawn("engine-flush", move || background::flush_loop(&shared))?;
        let shared = Arc::clone(&core);
        engine.spawn("engine-compact", move || background::merge_loop(&shared, &[Keyspace::Objects]))?;
        let (shared, others) = (Arc::clone(&core), [Keyspace::Names, Keyspace::Hints, Keyspace::Meta]);
        engine.spawn("engine-compact", move || background::merge_loop(&shared, &others))?;
        engine.spawn("engine-log", move || log::syncer::run(&core, &woken, &queue))?;
        engine.core.signal.request();
        Ok(engine)
    }

    fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        self.threads.lock().push(thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }

    fn check_open(&self) -> Result<(), EngineError> {
        if self.core.closed.load(Ordering::SeqCst) { Err(EngineError::Closed) } else { Ok(()) }
    }
}

/// Refuses a directory of format 1. Only this format has a file `FORMAT`.
fn check_format(dir: &Path) -> Result<(), EngineError> {
    let file = dir.join("FORMAT");
    if file.exists() {
        return Err(unopenable(
            &file,
            &"the engine uses format 1 and must be migrated first, which a node does when it starts",
        ));
    }
    Ok(())
}

impl Engine for DiskEngine {
    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        if let Err(closed) = self.check_open() {
            return Some(Err(closed));
        }
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Some(Ok(None));
        }
        match self.core.get(keyspace, key, IoMode::NonBlocking) {
            Err(ReadError::NeedsDisk) => None,
            found => Some(found.map_err(EngineError::from)),
        }
    }

    fn size_from_memory(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        self.check_open().ok()?;
        self.core.catalogue.now().size(key, size_in, IoMode::NonBlocking)
    }

    fn size(&self, key: &[u8], size_in: SizeInSummary) -> Option<usize> {
        self.check_open().ok()?;
        self.core.catalogue.now().size(key, size_in, IoMode::Blocking)
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.check_open()?;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        Ok(self.core.get(keyspace, key, IoMode::Blocking)?)
    }

    fn get_summary(&self, key: &[u8]) -> Result<Option<Scanned>, EngineError> {
        self.check_open()?;
        Ok(self.core.get_summary(key, IoMode::Blocking)?)
    }

    fn get_summary_from_memory(&self, key: &[u8]) -> Option<Result<Option<Scanned>, EngineError>> {
        if let Err(closed) = self.check_open() {
            return Some(Err(closed));
        }

        match self.core.get_summary(key, IoMode::NonBlocking) {
            Err(ReadError::NeedsDisk) => None,
            found => Some(found.map_err(EngineError::from)),
        }
    }

    fn prefetch(&self, keys: &[Bytes], needs_value: NeedsValue) {
        let contents = Arc::clone(&self.core.catalogue.now());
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
        Ok(self.core.scan(keyspace, from, to, Order::Ascending, limits)?.rows)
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
        let limits = ScanLimits { rows: limit, bytes: SCAN_BYTES_MAX, examined: examined_max };
        self.core.scan(keyspace, from, Some(to), order, limits)
    }

    fn scan_summaries(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Scanned)>, EngineError> {
        self.check_open()?;
        self.core.scan_summaries(from, to, ScanLimits { rows: limit, bytes: SCAN_BYTES_MAX, examined: usize::MAX })
    }

    fn pin_objects(&self) -> Result<Box<dyn PinnedObjects>, EngineError> {
        self.check_open()?;
        Ok(Box::new(Pinned::take(Arc::clone(&self.core))))
    }

    fn observe_flushes(&self, observer: Arc<dyn FlushObserver>) {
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
        let claim = Claim::new(&batch, bytes, Purpose::Upkeep);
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
        let claim = Claim::new(&batch, bytes, Purpose::Values);
        self.enqueue(QueuedBatch { batch, generation, durability, is_copy: false, bytes, claim, done })
    }

    fn submit_copy(&self, generation: u64, batch: Batch, done: BatchCallback) -> Result<(), EngineError> {
        let (bytes, durability) = (super::check_batch(&batch)?, Durability::Interval);
        // An empty batch leaves no trace in a table, so only the log can account for its number.
        let is_copy = !batch.is_empty();
        let claim = Claim::new(&batch, bytes, Purpose::Values);
        self.enqueue(QueuedBatch { batch, generation, durability, is_copy, bytes, claim, done })
    }

    fn damage(&self) -> Vec<Damage> {
        self.core.catalogue.damages()
    }

    fn give_up(&self, damage: &Damage) {
        if self.core.catalogue.shared.damages.give_up(damage) {
            self.core.signal.request();
        }
    }

    fn scrub(&self, bytes_max: u64) -> Result<ScrubProgress, EngineError> {
        self.check_open()?;
        self.scrub.lock().step(&self.core, bytes_max)
    }

    fn erase(&self, bytes_max: u64) -> Result<u64, ErasureError> {
        let mut current = self.erasure.lock();
        self.check_open()?;
        let mut erasure = match current.take() {
            Some(erasure) => erasure,
            None => Erasure::new(&self.core, self.ask_writer(Command::CutLog)?)?,
        };

        let left_bytes = erasure.step(&self.core, bytes_max)?;
        *current = (left_bytes > 0).then_some(erasure);
        Ok(left_bytes)
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.ask_writer(|reply| Command::Checkpoint(dir.to_owned(), reply))
    }

    fn status(&self) -> EngineStatus {
        let (counters, contents, trouble) = (&self.core.counters, self.core.catalogue.now(), self.core.trouble());
        let of = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let syncs = self.core.log.syncs.read();
        EngineStatus {
            batches_total: of(&counters.batches),
            groups_total: of(&counters.groups),
            log_bytes_total: of(&self.core.log.bytes_total),
            fsyncs_total: syncs.calls,
            fsync_time_total: syncs.total,
            log_wait: syncs.pending.max(self.core.log.writes.read().pending),
            read_wait: self.core.catalogue.shared.reads.oldest_age(),
            flushes_total: of(&counters.flushes),
            compactions_total: of(&counters.compactions),
            stall_ms_total: of(&counters.stall_us) / 1_000,
            memtable_bytes: contents.memtable_bytes(),
            log_bytes: self.core.log.bytes(),
            table_bytes: contents.table_bytes(),
            queue_len: self.queue.len(),
            failing: self.core.failing.load(Ordering::Relaxed) || trouble.is_some(),
            last_write_failed: self.core.failing.load(Ordering::Relaxed),
            trouble,
            published: of(&self.core.published),
            flushed: of(&self.core.catalogue.released),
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
        if self.core.closed.swap(true, Ordering::SeqCst) {
            return Err(EngineError::Closed);
        }
        // No command may enter the queue after `Close`, because it would never be answered.
        while self.core.entering.load(Ordering::SeqCst) > 0 {
            thread::yield_now();
        }
        let threads = std::mem::take(&mut *self.threads.lock());
        if threads.iter().any(|handle| handle.thread().id() == thread::current().id()) {
            // The last handle was dropped in a `done` callback, on the writer's own thread. That thread ends when the
            // queue is empty.
            return Ok(());
        }
        let _ = self.queue.send(Command::Close);
        for handle in threads {
            if handle.join().is_err() {
                return Err(EngineError::Write("an engine thread panicked".to_owned()));
            }
        }
        // An erasure writes tables on its caller's thread.
        drop(self.erasure.lock());
        self.core.log.give_up_unused();
        if let Err(error) = self.core.catalogue.note_given_up() {
            tracing::warn!(%error, "the manifest cannot be written; the next start reports damage that was given up");
        }
        if self.core.log.written() < self.published() {
            return Err(EngineError::Write("the last copied rows could not be written to tables".to_owned()));
        }
        Ok(())
    }
}

/// Stops the background threads after the writer has ended. The batches that are still queued when the engine closes
/// may have to wait for a flush.
struct StopBackgroundOnDrop(Arc<Core>);

impl Drop for StopBackgroundOnDrop {
    fn drop(&mut self) {
        self.0.signal.stop();
    }
}

impl Drop for DiskEngine {
    fn drop(&mut self) {
        self.end_threads();
    }
}
