//! The writer thread, the only thread that appends to the commit log and inserts into the memtables.
//!
//! Callers put batches and other commands into its [`queue`]. The writer commits the batches in *groups* (group
//! commit):
//! 1. It takes the waiting batches from the queue. While the disk is busy with one group, the next one accumulates.
//! 2. It makes room in the memtables, and may have to wait for a flush ([`rotation`]).
//! 3. It logs the group as one record, with at most one `fdatasync`.
//! 4. It inserts each batch into the memtables and *publishes* it, which lets readers see it.
//! 5. It calls the `done` callback of each batch.
//!
//! There is one exception. Rows that a refill or a partition move brings from other nodes are called *copies*. Long
//! runs of them skip step 3 ([`copies`](super::copies)), and are durable only after a flush. A crash must not lose a
//! batch and keep a later one (E7). So before it logs the next batch, the writer flushes those copies (`flush_copies`).
//!
//! The other commands are rare. They start a flush, make a *checkpoint* (a snapshot of the engine's files), or cut the
//! log for an *erasure*, which rewrites the files until they contain no replaced or removed rows.
//!
//! The writer inserts into the *active* memtables. To *rotate* them is to hand them to the flush thread and start empty
//! ones. The log is a series of files, the *segments*; to rotate it is to close the current one.

mod queue;
mod rotation;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender};

use super::checkpoint;
use super::copies::CopyRun;
use super::core::Core;
use super::files::write_error;
use super::log::Log;
use super::memtable::Memtables;
use super::record;
use super::space::{MEASUREMENTS_PER_MEMTABLE, SpaceClaim};
use crate::{Batch, BatchCallback, Durability, EngineError, Keyspace, Write, stale};

/// Maximum number of batches in a group.
const GROUP_BATCHES_MAX: usize = 1_024;
/// Size of the keys and values at which a group is full.
const GROUP_BYTES_MAX: u64 = 4 << 20;
/// The record buffer shrinks back to this capacity after a large group.
const BUFFER_BYTES_KEPT: usize = 8 << 20;
/// A start flushes the memtables if it finds more log segments than this. Each start with writes adds one.
const SEGMENTS_AT_START_MAX: usize = 4;
/// An idle engine flushes memtables of at least this size.
const IDLE_FLUSH_BYTES_MIN: u64 = 1 << 20;

/// A key of [`Keyspace::Meta`] that never has a value.
const UNUSED_KEY: &str = "engine/unused";

/// A command in the writer's queue.
pub(super) enum Command {
    Batch(QueuedBatch),
    /// Nothing was written for a while. Memtables above a minimum size are flushed to free their memory.
    Idle,
    /// Flushes the memtables whatever their size, for example because that would free space on the disk.
    Flush,
    /// A flush is stuck because its memtables do not fit on the disk. Adds the active memtables to that flush. This can
    /// make it smaller, because the newer rows replace or remove older ones.
    ShrinkFlush,
    /// Creates a snapshot of the engine's files in this directory, with hard links.
    Checkpoint(PathBuf, Reply<()>),
    /// Begins an [erasure](crate::Engine::erase), by separating the batches so far from all later ones.
    CutLog(Reply<LogCut>),
    Close,
}

/// The channel on which the writer sends the result of a command.
pub(super) type Reply<T> = Sender<Result<T, EngineError>>;

/// The point at which an erasure begins. The batches before it are being flushed, and their log files will not be
/// reused.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogCut {
    /// The sequence number of the last batch before the cut.
    pub(super) last_batch: u64,
    /// The id of the first log segment after the cut. Its file and all later ones have only later batches.
    pub(super) first_segment: u64,
}

/// A batch in the queue.
pub(super) struct QueuedBatch {
    pub(super) batch: Batch,
    /// The number of write failures when the caller built the batch. After another failure, the batch is *stale*.
    pub(super) generation: u64,
    pub(super) durability: Durability,
    /// True if the rows are copied from another node, and may bypass the log.
    pub(super) is_copy: bool,
    /// The size of the keys and values.
    pub(super) bytes: u64,
    /// The disk space that was set aside for the batch when it was accepted.
    pub(super) claim: SpaceClaim,
    pub(super) done: BatchCallback,
}

/// The state of the writer thread.
pub(super) struct Writer {
    /// The state that all threads of the engine share. Its `table_set` lists the current memtables and tables.
    core: Arc<Core>,
    log: Log,
    receiver: Receiver<Command>,
    /// A command that was taken from the queue while a group was gathered. It is processed after that group.
    deferred: Option<Command>,
    /// The memtables that take new rows.
    active: Arc<Memtables>,
    /// The bytes that had been logged when the active memtables were started.
    logged_before_active: u64,
    /// The disk space claimed by the batches that were processed since the writer last measured the free space.
    unmeasured_bytes: u64,
    /// Decides whether a group may bypass the log: only in a long run of copies, while no client writes.
    copies: CopyRun,
    /// The batches that are being committed.
    group: Vec<QueuedBatch>,
    /// The log record of the group.
    buffer: Vec<u8>,
    /// The error for stale batches.
    last_failure: EngineError,
}

impl Writer {
    pub(super) fn new(core: Arc<Core>, log: Log, receiver: Receiver<Command>) -> Self {
        Self {
            active: Arc::clone(core.table_set.now().active()),
            copies: CopyRun::new(&core.options),
            core,
            log,
            receiver,
            deferred: None,
            logged_before_active: 0,
            unmeasured_bytes: 0,
            group: Vec::with_capacity(GROUP_BATCHES_MAX),
            // Starting large saves memory. Unused capacity takes no RAM, whereas a buffer that grew in steps would
            // leave its earlier allocations in RAM for a while.
            buffer: Vec::with_capacity(BUFFER_BYTES_KEPT),
            last_failure: stale(),
        }
    }

    /// Processes the queue until the engine is closed.
    pub(super) fn run(mut self) {
        // Start a flush in two cases. If there are many old segments, the flush frees them. If the recovery has found
        // damage in the log (`damages.has_log()`), the flush records that in the manifest, the file that lists all
        // tables.
        let has_many_segments = self.core.log.closed.lock().len() > SEGMENTS_AT_START_MAX;
        if has_many_segments || self.core.table_set.shared.damages.has_log() {
            self.rotate_memtables();
        }

        while let Some(command) = self.next_command() {
            match command {
                Command::Batch(first) => self.process_group(first),
                Command::Idle => self.flush_if_at_least(IDLE_FLUSH_BYTES_MIN),
                Command::Flush => self.flush_if_at_least(0),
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

        // If this fails, `DiskEngine::close` notices the lost copies and reports them.
        let _ = self.flush_copies();
        self.core.log.sync();
    }

    /// Waits for the next command. Returns `None` if the queue has no senders left.
    fn next_command(&mut self) -> Option<Command> {
        match self.deferred.take() {
            Some(command) => Some(command),
            None => self.receiver.recv().ok(),
        }
    }

    /// True if the engine is closed and no command is left. The writer cannot rely on [`Command::Close`], because none
    /// is sent if a `done` callback closes the engine on this thread.
    fn is_closed(&self) -> bool {
        if !self.core.closed.load(Ordering::SeqCst) {
            return false;
        }

        // A caller that found the engine open may be about to queue a command.
        if self.core.entering.load(Ordering::SeqCst) > 0 {
            return false;
        }

        self.deferred.is_none() && self.receiver.is_empty()
    }

    /// Commits `first` together with the batches that wait behind it.
    fn process_group(&mut self, first: QueuedBatch) {
        self.gather(first);
        let claimed_bytes = self.group.iter().map(|queued| queued.claim.bytes).sum();

        self.commit();
        self.settle_claims(claimed_bytes);
    }

    /// Fills the group from the queue. Any other command ends the group and is processed next.
    fn gather(&mut self, first: QueuedBatch) {
        let mut bytes = first.bytes;
        self.group.push(first);

        while self.group.len() < GROUP_BATCHES_MAX && bytes < GROUP_BYTES_MAX {
            match self.receiver.try_recv() {
                Ok(Command::Batch(queued)) => {
                    bytes += queued.bytes;
                    self.group.push(queued);
                }
                Ok(other) => {
                    self.deferred = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }

        // The group has left the queue, so callers may queue that much again.
        self.core.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Applies or fails every batch of the group, and leaves the group empty.
    fn commit(&mut self) {
        self.fail_stale_batches();
        if self.group.is_empty() {
            return;
        }

        match self.make_room_and_log() {
            Ok(first_sequence) => self.apply_group(first_sequence),
            Err(error) => self.fail_group(&error),
        }
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
    }

    /// Takes the steps of a commit that can fail. Returns the sequence number of the group's first batch.
    fn make_room_and_log(&mut self) -> Result<u64, EngineError> {
        if self.copies.bypasses_log(&self.group, Instant::now()) {
            self.make_room_for_copies()?;
            return Ok(self.published() + 1);
        }

        // First make any copies that have bypassed the log durable, or a crash could keep this group and lose them.
        self.flush_copies()?;

        self.make_room()?;
        self.write_record()
    }

    /// Reports that batches which claimed this much disk space have been applied or have failed.
    ///
    /// A batch *claims* an estimate of its space when it is accepted, so that the engine never accepts more than fits
    /// (E8). From time to time this function measures the free space, which replaces the estimates by the space really
    /// used.
    fn settle_claims(&mut self, claimed_bytes: u64) {
        self.core.space.settle(claimed_bytes);

        self.unmeasured_bytes += claimed_bytes;
        if self.unmeasured_bytes >= self.core.options.memtable_bytes / MEASUREMENTS_PER_MEMTABLE {
            self.unmeasured_bytes = 0;
            self.core.measure_space();
        }
    }

    /// Fails the batches that were built before a write failure, because they may depend on the failed write (E6).
    fn fail_stale_batches(&mut self) {
        let generation = self.core.generation.load(Ordering::SeqCst);
        let is_current = |queued: &QueuedBatch| queued.generation == generation;
        if self.group.iter().all(is_current) {
            return;
        }

        let group = std::mem::take(&mut self.group);
        let (current, stale): (Vec<_>, Vec<_>) = group.into_iter().partition(is_current);
        self.group = current;

        for queued in stale {
            (queued.done)(Err(self.last_failure.clone()));
        }
    }

    fn fail_group(&mut self, error: &EngineError) {
        // The generation rises before any caller learns of the failure, so every batch that is based on this group is
        // stale (E6).
        self.core.generation.fetch_add(1, Ordering::SeqCst);
        self.core.failing.store(true, Ordering::Relaxed);
        tracing::warn!(%error, batches = self.group.len(), "writes failed");
        self.last_failure = error.clone();

        for queued in self.group.drain(..) {
            (queued.done)(Err(error.clone()));
        }
    }

    /// Writes the group to the log. Returns the sequence number of its first batch.
    fn write_record(&mut self) -> Result<u64, EngineError> {
        record::begin(&mut self.buffer);
        for queued in &self.group {
            record::push_batch(&mut self.buffer, &queued.batch);
        }

        let batches = u32::try_from(self.group.len()).expect("invariant: a group is bounded");
        let needs_sync = self.group.iter().any(|queued| queued.durability == Durability::Fsync);
        let durability = if needs_sync { Durability::Fsync } else { Durability::Interval };
        let first = self.log.append(&mut self.buffer, batches, durability).map_err(|error| write_error(&error))?;

        // The syncer thread syncs the record later. It has to be woken only for the first unsynced record.
        if !needs_sync {
            let syncer_had_work = self.core.syncer_has_work.swap(true, Ordering::SeqCst);
            if !syncer_had_work {
                self.log.wake_syncer();
            }
        }
        Ok(first)
    }

    /// Inserts the group into the memtables and publishes it batch by batch, so that a reader waits for one batch at
    /// most. Then calls the callbacks.
    fn apply_group(&mut self, first_sequence: u64) {
        for (sequence, queued) in (first_sequence..).zip(&mut self.group) {
            // The keyspace `Names` has the keys in the order of listings. `gaps` are its ranges in which every row is
            // removed, and which scans skip. This lock and the next are held until the batch is published, so that no
            // scan begins in the middle of it.
            let mut gaps = self.core.gaps.lock();
            // The sequence numbers at which readers are reading. The memtables keep the older versions that they need.
            let snapshots = self.core.snapshots.lock();

            // The writes are inserted in order. If a batch writes a key twice, the later write counts.
            for write in queued.batch.drain(..) {
                // Split any gap around a new name, or scans would miss it.
                if write.keyspace == Keyspace::Names && write.value.is_some() {
                    gaps.fill(&write.key);
                }

                let keyspace_snapshots = &snapshots[write.keyspace as usize];
                self.active.insert(sequence, write, keyspace_snapshots);
            }

            self.core.published.store(sequence, Ordering::Release);
        }

        self.core.failing.store(false, Ordering::Relaxed);
        self.core.counters.groups.fetch_add(1, Ordering::Relaxed);
        self.core.counters.batches.fetch_add(self.group.len() as u64, Ordering::Relaxed);

        for queued in self.group.drain(..) {
            (queued.done)(Ok(()));
        }
    }

    /// Returns the sequence number of the last published batch.
    fn published(&self) -> u64 {
        self.core.published.load(Ordering::Relaxed)
    }

    /// Begins a new log segment in a new file, and starts a flush of all batches so far. After that flush, the earlier
    /// files of the log are removed, together with the replaced rows in them.
    fn cut_log(&mut self) -> Result<LogCut, EngineError> {
        self.flush_copies()?;
        // Wait until the flushes and merges leave room for another set of memtables.
        self.wait_while(Core::blocked_by)?;

        // Old log files are normally reused, and would keep their old records until those are overwritten.
        let first_segment = self.core.log.stop_reusing_files();
        self.log.rotate().map_err(|error| write_error(&error))?;

        // A segment is removed when the tables have reached its last sequence number. But an empty batch leaves no row
        // in a memtable. If the segment ends with the empty batch 50, the flush reaches only 49, and the segment stays.
        // In that case, a row without any effect carries the number 50 into the flush.
        let last_batch = self.published();
        let last_in_memtables = self.core.table_set.now().memtables.iter().map(|set| set.highest_sequence()).max();
        // Every batch up to `released` is in tables.
        let last_in_tables = self.core.table_set.released.load(Ordering::Acquire);
        let last_with_rows = last_in_memtables.unwrap_or(0).max(last_in_tables);
        if last_with_rows < last_batch {
            let no_op = Write { keyspace: Keyspace::Meta, key: UNUSED_KEY.into(), value: None };
            self.active.insert(last_batch, no_op, &[]);
        }

        self.rotate_memtables();
        Ok(LogCut { last_batch, first_segment })
    }

    /// Creates a checkpoint in `dir`. This runs on the writer's thread, so that no batch is written meanwhile.
    fn checkpoint(&mut self, dir: &Path) -> Result<(), EngineError> {
        // The checkpoint links only tables and closed log segments, so every batch must be in one of them.
        self.flush_copies()?;
        self.log.rotate().map_err(|error| write_error(&error))?;

        checkpoint::link(&self.core, dir).map_err(|error| write_error(&error))
    }
}
