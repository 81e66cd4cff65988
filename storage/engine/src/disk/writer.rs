//! The writer thread. It logs the queued batches as one record with at most one `fdatasync` (group commit), inserts
//! them into the memtables, publishes them and calls `done`. While the disk is busy, the next group accumulates.
//!
//! Some [`copies`](super::copies) bypass the log. Nothing is logged after them before they are flushed (E7).

mod queue;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use super::checkpoint;
use super::copies::CopyRun;
use super::core::{Core, WAITING_MAX};
use super::files::write_error;
use super::log::Log;
use super::memtable::Memtables;
use super::record;
use super::signal::BackgroundWork;
use super::space::{Claim, MEASUREMENTS_PER_MEMTABLE};
use crate::{Batch, BatchCallback, Durability, EngineError, Keyspace, Write, stale};

/// Maximum number of batches in a group.
const GROUP_BATCHES_MAX: usize = 1_024;
/// Size of the keys and values at which a group is full.
const GROUP_BYTES_MAX: u64 = 4 << 20;
/// Capacity of the record buffer that is kept after a large group.
const BUFFER_BYTES_KEPT: usize = 8 << 20;
/// A start flushes the memtables if it finds more log segments than this. Each start with writes adds one.
const SEGMENTS_AT_START_MAX: usize = 4;
/// Maximum number of memtable sets that wait for the flush while copies bypass the log. The next other write waits for all.
const COPIES_WAITING_MAX: usize = 2;
/// An idle engine flushes memtables of at least this size.
const IDLE_FLUSH_BYTES_MIN: u64 = 1 << 20;

/// A key of [`Keyspace::Meta`] that never has a value.
const UNUSED_KEY: &str = "engine/unused";

/// A command in the writer's queue.
pub(super) enum Command {
    Batch(QueuedBatch),
    /// Nothing was written for a while. Memtables above a minimum size are flushed to free their memory.
    Idle,
    /// A flush would free space on the disk.
    Flush,
    /// The flush does not fit, but it would together with the active memtables, because they replace its rows.
    ShrinkFlush,
    Checkpoint(PathBuf, Reply<()>),
    CutLog(Reply<LogCut>),
    Close,
}

/// Takes the result of a command.
pub(super) type Reply<T> = Sender<Result<T, EngineError>>;

/// The point at which an erasure begins. The batches before it are being flushed, and their files will not be reused.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogCut {
    pub(super) last_batch: u64,
    /// The files of this and later segments have only later batches.
    pub(super) first_segment: u64,
}

/// A batch in the queue.
pub(super) struct QueuedBatch {
    pub(super) batch: Batch,
    pub(super) generation: u64,
    pub(super) durability: Durability,
    pub(super) is_copy: bool,
    pub(super) bytes: u64,
    pub(super) claim: Claim,
    pub(super) done: BatchCallback,
}

pub(super) struct Writer {
    core: Arc<Core>,
    log: Log,
    receiver: Receiver<Command>,
    /// A command that was taken from the queue and is not part of the current group.
    next: Option<Command>,
    active: Arc<Memtables>,
    /// Bytes written to the log before the active memtables were started.
    log_before: u64,
    /// The claims that were settled since the writer last measured the free space.
    unmeasured_bytes: u64,
    copies: CopyRun,
    group: Vec<QueuedBatch>,
    buffer: Vec<u8>,
    /// The error for batches of an earlier generation.
    last_failure: EngineError,
}

impl Writer {
    pub(super) fn new(core: Arc<Core>, log: Log, receiver: Receiver<Command>) -> Self {
        Self {
            active: Arc::clone(core.catalogue.now().active()),
            copies: CopyRun::new(&core.options),
            core,
            log,
            receiver,
            next: None,
            log_before: 0,
            unmeasured_bytes: 0,
            group: Vec::with_capacity(GROUP_BATCHES_MAX),
            // Unused room takes no memory, but each buffer that is outgrown stays resident for a while.
            buffer: Vec::with_capacity(BUFFER_BYTES_KEPT),
            last_failure: stale(),
        }
    }

    /// Processes the queue until the engine is closed.
    pub(super) fn run(mut self) {
        // The flush also records damage of the log in the manifest.
        if self.core.log.closed.lock().len() > SEGMENTS_AT_START_MAX || self.core.catalogue.shared.damages.has_log() {
            self.rotate();
        }
        while let Some(command) = self.next.take().or_else(|| self.receiver.recv().ok()) {
            match command {
                Command::Batch(first) => {
                    self.gather(first);
                    let claimed_bytes = self.group.iter().map(|pending| pending.claim.bytes).sum();
                    self.commit();
                    self.settle(claimed_bytes);
                }
                Command::Idle => self.flush_above(IDLE_FLUSH_BYTES_MIN),
                Command::Flush => self.flush_above(0),
                Command::ShrinkFlush => self.rotate_beyond_limit(),
                Command::Checkpoint(dir, reply) => {
                    // The caller may no longer be waiting.
                    let _ = reply.send(self.checkpoint(&dir));
                }
                Command::CutLog(reply) => {
                    let _ = reply.send(self.cut_log());
                }
                Command::Close => break,
            }
            if self.is_closed() {
                break;
            }
        }
        // `close` reports it if copies are lost.
        let _ = self.flush_copies();
        self.core.log.sync();
    }

    /// True if the engine is closed and the queue is empty. If a `done` callback closed the engine, on this thread, no
    /// `Close` command follows.
    fn is_closed(&self) -> bool {
        self.core.closed.load(Ordering::SeqCst)
            && self.core.entering.load(Ordering::SeqCst) == 0
            && self.next.is_none()
            && self.receiver.is_empty()
    }

    /// Fills the group from the queue. Any other command ends the group and is processed next.
    fn gather(&mut self, first: QueuedBatch) {
        let mut bytes = first.bytes;
        self.group.push(first);
        while self.group.len() < GROUP_BATCHES_MAX && bytes < GROUP_BYTES_MAX {
            match self.receiver.try_recv() {
                Ok(Command::Batch(pending)) => {
                    bytes += pending.bytes;
                    self.group.push(pending);
                }
                Ok(other) => {
                    self.next = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn commit(&mut self) {
        self.fail_stale();
        if self.group.is_empty() {
            return;
        }
        let first = if self.copies.bypasses_log(&self.group, Instant::now()) {
            self.make_room_for_copies().map(|()| self.published() + 1)
        } else {
            self.flush_copies().and_then(|()| self.make_room()).and_then(|()| self.write_record())
        };
        match first {
            Err(error) => self.fail(&error),
            Ok(first) => self.apply(first),
        }
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
    }

    fn settle(&mut self, claimed_bytes: u64) {
        self.core.space.settle(claimed_bytes);

        self.unmeasured_bytes += claimed_bytes;
        if self.unmeasured_bytes >= self.core.options.memtable_bytes / MEASUREMENTS_PER_MEMTABLE {
            self.unmeasured_bytes = 0;
            self.core.measure_space();
        }
    }

    /// Fails the batches that were built before a write failure, because they may depend on the failed write.
    fn fail_stale(&mut self) {
        let generation = self.core.generation.load(Ordering::SeqCst);
        if self.group.iter().all(|pending| pending.generation == generation) {
            return;
        }
        let group = std::mem::take(&mut self.group);
        let (current, stale): (Vec<_>, Vec<_>) = group.into_iter().partition(|it| it.generation == generation);
        self.group = current;
        for pending in stale {
            (pending.done)(Err(self.last_failure.clone()));
        }
    }

    fn fail(&mut self, error: &EngineError) {
        self.core.generation.fetch_add(1, Ordering::SeqCst);
        self.core.failing.store(true, Ordering::Relaxed);
        tracing::warn!(%error, batches = self.group.len(), "writes failed");
        self.last_failure = error.clone();
        for pending in self.group.drain(..) {
            (pending.done)(Err(error.clone()));
        }
    }

    /// Writes the group to the log. Returns the number of its first batch.
    fn write_record(&mut self) -> Result<u64, EngineError> {
        record::begin(&mut self.buffer);
        self.group.iter().for_each(|pending| record::push_batch(&mut self.buffer, &pending.batch));
        let batches = u32::try_from(self.group.len()).expect("invariant: a group is bounded");
        let is_durable = self.group.iter().any(|pending| pending.durability == Durability::Fsync);
        let durability = if is_durable { Durability::Fsync } else { Durability::Interval };
        let first = self.log.append(&mut self.buffer, batches, durability).map_err(|error| write_error(&error))?;
        if !is_durable && !self.core.syncer_has_work.swap(true, Ordering::SeqCst) {
            self.log.wake_syncer();
        }
        Ok(first)
    }

    /// Inserts the group into the memtables and publishes it batch by batch, so that a reader waits for one batch at
    /// most. Then calls the callbacks.
    fn apply(&mut self, first: u64) {
        for (sequence, pending) in (first..).zip(&mut self.group) {
            let mut gaps = self.core.gaps.lock();
            let snapshots = self.core.snapshots.lock();
            // If a batch writes a key twice, the later write counts.
            for write in pending.batch.drain(..) {
                if write.keyspace == Keyspace::Names && write.value.is_some() {
                    gaps.fill(&write.key);
                }
                let at = write.keyspace as usize;
                self.active.insert(sequence, write, &snapshots[at]);
            }
            self.core.published.store(sequence, Ordering::Release);
        }
        self.core.failing.store(false, Ordering::Relaxed);
        self.core.counters.groups.fetch_add(1, Ordering::Relaxed);
        self.core.counters.batches.fetch_add(self.group.len() as u64, Ordering::Relaxed);
        for pending in self.group.drain(..) {
            (pending.done)(Ok(()));
        }
    }

    /// Rotates the memtables if they are full, or if their part of the log is too long because the same keys are
    /// written repeatedly. Waits if the background threads are behind.
    fn make_room(&mut self) -> Result<(), EngineError> {
        let options = &self.core.options;
        let logged = self.core.log.bytes_total.load(Ordering::Relaxed) - self.log_before;
        if self.active.bytes() < options.memtable_bytes && logged < options.log_bytes_max / 2 {
            let pause = self.core.pause();
            if !pause.is_zero() {
                std::thread::sleep(pause);
                self.count_stall(pause);
            }
            return Ok(());
        }
        let waited = self.wait_while(Core::blocked_by)?;
        self.count_stall(waited);
        self.rotate();
        Ok(())
    }

    /// Like `make_room`, with a lower limit.
    fn make_room_for_copies(&mut self) -> Result<(), EngineError> {
        if self.active.bytes() >= self.core.options.memtable_bytes {
            self.wait_while(|core| flushing(core, COPIES_WAITING_MAX))?;
        }
        self.make_room()
    }

    /// Waits until the copies that have bypassed the log are in tables.
    fn flush_copies(&mut self) -> Result<(), EngineError> {
        let published = self.published();
        if self.log.last() < published {
            let for_room = self.wait_while(Core::blocked_by)?;
            self.rotate();
            self.count_stall(for_room + self.wait_while(|core| flushing(core, 1))?);
            self.log.skip_to(published);
        }
        Ok(())
    }

    fn wait_while(&self, work: fn(&Core) -> Option<BackgroundWork>) -> Result<Duration, EngineError> {
        let limit = Duration::from_millis(self.core.options.stall_limit_ms);
        self.core.signal.wait_for_room(limit, || work(&self.core))
    }

    fn published(&self) -> u64 {
        self.core.published.load(Ordering::Relaxed)
    }

    fn count_stall(&self, waited: Duration) {
        let micros = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
        self.core.counters.stall_us.fetch_add(micros, Ordering::Relaxed);
    }

    fn rotate(&mut self) {
        if !self.active.is_empty() {
            let published = self.published();
            if let Some(row) = self.core.observer.get().and_then(|observer| observer.closed(published)) {
                let at = row.keyspace as usize;
                self.active.insert(published, row, &self.core.snapshots.lock()[at]);
            }
            self.active = self.core.catalogue.rotate();
            self.log_before = self.core.log.bytes_total.load(Ordering::Relaxed);
            self.core.signal.request();
        }
    }

    fn flush_above(&mut self, bytes_min: u64) {
        if self.active.bytes() >= bytes_min && self.core.blocked_by().is_none() {
            self.rotate();
        }
    }

    /// Adds one set of memtables to a flush that is stuck, even if the usual number waits already.
    fn rotate_beyond_limit(&mut self) {
        if self.core.catalogue.now().waiting().len() <= WAITING_MAX {
            self.rotate();
        }
    }

    fn cut_log(&mut self) -> Result<LogCut, EngineError> {
        self.flush_copies()?;
        self.wait_while(Core::blocked_by)?;

        let first_segment = self.core.log.stop_reusing_files();
        self.log.rotate().map_err(|error| write_error(&error))?;

        // An empty batch leaves no trace in a memtable. Without a row under its number, its segment would outlast the flush.
        let last_batch = self.published();
        let in_memtables = self.core.catalogue.now().memtables.iter().map(|it| it.highest_sequence()).max();
        let in_tables = self.core.catalogue.released.load(Ordering::Acquire);
        if in_memtables.unwrap_or(0).max(in_tables) < last_batch {
            let nothing = Write { keyspace: Keyspace::Meta, key: UNUSED_KEY.into(), value: None };
            self.active.insert(last_batch, nothing, &[]);
        }

        self.rotate();
        Ok(LogCut { last_batch, first_segment })
    }

    /// Runs on the writer's thread, so that no batch is written meanwhile.
    fn checkpoint(&mut self, dir: &Path) -> Result<(), EngineError> {
        self.flush_copies()?;
        self.log.rotate().map_err(|error| write_error(&error))?;
        checkpoint::link(&self.core, dir).map_err(|error| write_error(&error))
    }
}

/// Returns the flush if at least this many sets of memtables wait for it.
fn flushing(core: &Core, sets: usize) -> Option<BackgroundWork> {
    (core.catalogue.now().waiting().len() >= sets).then_some(BackgroundWork::Flush)
}
