//! The commit log, which keeps writes durable until a flush has written them to tables.
//!
//! A *batch* is a list of writes that are applied together. Batches have consecutive *sequence numbers*. The writer
//! thread commits batches in groups. Each group becomes one checksummed *record*, followed by one `fdatasync` if any of
//! its batches asks for that. Records are appended to numbered files, the *segments*:
//!
//! ```text
//!    closed          closed          current            next
//! [ batches 1-40 ][ batches 41-90 ][ batches 91-...  ][ zeros      ]
//! ```
//!
//! 1. The [`syncer`] thread prepares the next segment in advance. It reuses an old file (a *spare*) or creates one, and
//!    may fill it with zeros, because a sync is cheaper if the write has not made the file longer.
//! 2. The writer appends to the current segment until it is full, and then closes it.
//! 3. When the tables have all batches up to 40, the flush thread releases the first segment. Its file becomes a spare.
//!
//! The writer thread owns [`Log`]. Other threads use [`LogShared`].
//!
//! After a failed sync, it is unknown what is on disk: the kernel reports the failure once and then treats the pages as
//! written. So the process ends, and the next start reads the log ([`recovery`](super::recovery)).
//!
//! Bulk copies from other nodes may bypass the log, which then *skips* their numbers once they are in tables.

pub(super) mod syncer;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crossbeam_channel::Sender;
use parking_lot::Mutex;

use super::call_timer::CallTimer;
use super::files::{end_process, retry_or_end};
use super::record::{self, BatchNumbers, RecordPosition};
use super::segment::{self, NewSegment, PAGE_BYTES, RECORDS_START, Segment};
use super::spares::{self, Spares};
use super::table_set::log_dir;
use crate::Durability;

/// The break-even point of filling a segment with zeros. That costs one more write of the whole segment, and each sync
/// then saves about as much time as writing this many bytes takes. So a segment of 64 MiB needs 256 syncs to gain.
const ZEROS_PER_SYNC: u64 = 256 << 10;
/// Replaces [`ZEROS_PER_SYNC`] if the batches are large, so that eight times as many syncs are needed. The disk writes
/// a large value only twice, to the log and to a table, because merges do not copy it. Zeros would add half as much
/// again.
const ZEROS_PER_LARGE_SYNC: u64 = 32 << 10;
/// The average size from which the batches of a segment count as large.
const LARGE_BATCH_BYTES: u64 = 4 << 10;

/// A segment that takes no more records.
#[derive(Debug)]
pub(super) struct ClosedSegment {
    pub(super) id: u64,
    /// The sequence number of its last batch.
    pub(super) last: u64,
    pub(super) bytes: u64,
}

/// How much of the log is written, and how much is on disk.
#[derive(Debug)]
struct LogProgress {
    /// The file of the current segment. `None` if nothing has been written since the start.
    file: Option<Arc<File>>,
    /// The used length of that file.
    bytes: u64,
    /// The sequence number of the last batch that was written or [skipped](Log::skip_to).
    written: u64,
    /// All batches up to this sequence number are on disk.
    durable: u64,
}

/// The segment after the current one. Only one is prepared at a time, so that segments are numbered in the order of
/// their batches.
#[derive(Debug)]
struct NextSegment {
    /// The first id that no segment has had yet.
    unused_id: u64,
    /// The segment that is being prepared or is ready, if there is one.
    segment: Option<NewSegment>,
}

impl NextSegment {
    /// Takes the segment that is being prepared. If there is none, makes one from a spare or from a new file.
    fn take_or_create(&mut self, dir: &Path, spares: &Spares) -> io::Result<NewSegment> {
        if let Some(segment) = self.segment.take() {
            return Ok(segment);
        }

        // An id is used only once, even if the file cannot be created.
        let id = self.unused_id;
        self.unused_id += 1;

        let Some(spare) = spares.take() else { return NewSegment::create(dir, id) };
        let reused = NewSegment::reuse(dir, id, &spare);
        if reused.is_err() {
            spares::remove(&spare);
        }
        reused
    }
}

/// The part of the log that other threads use.
#[derive(Debug)]
pub(super) struct LogShared {
    dir: PathBuf,
    segment_bytes: u64,
    progress: Mutex<LogProgress>,
    /// The segments that are needed until their batches are in tables, oldest first.
    pub(super) closed: Mutex<VecDeque<ClosedSegment>>,
    next: Mutex<NextSegment>,
    spares: Spares,
    /// True if the last segment was synced so often that filling the next one with zeros pays off. With few syncs,
    /// zeros would halve the speed of large writes, such as the rows that a joining node copies.
    needs_zeros: AtomicBool,
    /// Held during a sync. If two syncs ran at the same time, only one of them would see a failure.
    sync_lock: Mutex<()>,
    /// Counts and times the syncs.
    pub(super) syncs: CallTimer,
    /// Times the writer's other file calls, in which a disk can hang before any sync begins.
    pub(super) writes: CallTimer,
    /// The size of all records that were written since the start.
    pub(super) bytes_total: AtomicU64,
}

/// The end of the log when it was opened.
#[derive(Debug)]
pub(super) struct LogEnd {
    /// The id for the next segment. All existing segments have lower ids.
    pub(super) next_id: u64,
    /// The sequence number of the last batch, which is on disk.
    pub(super) last: u64,
    /// Segments that are needed until their batches are in tables.
    pub(super) closed: VecDeque<ClosedSegment>,
}

impl LogShared {
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the size of the log in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.closed_bytes() + self.progress.lock().bytes
    }

    /// Returns the size of the segments that a flush would remove.
    pub(super) fn closed_bytes(&self) -> u64 {
        self.closed.lock().iter().map(|segment| segment.bytes).sum()
    }

    /// Returns the sequence number of the last batch that was written or [skipped](Log::skip_to).
    pub(super) fn written(&self) -> u64 {
        self.progress.lock().written
    }

    /// Takes one step in preparing the next segment, such as writing some of its zeros. Returns true if more steps are
    /// needed. The lock is free between the steps, so the writer can take the segment at any time.
    ///
    /// # Errors
    /// The disk returned an error. The file is removed.
    pub(super) fn prepare_next(&self) -> io::Result<bool> {
        let mut next = self.next.lock();
        let mut segment = next.take_or_create(&self.dir, &self.spares)?;

        // How much of the file to fill with zeros.
        let zeroed_bytes = if self.needs_zeros.load(Ordering::Relaxed) { self.segment_bytes } else { 0 };
        let has_more = segment.prepare(&self.dir, zeroed_bytes)?;

        next.segment = Some(segment);
        Ok(has_more)
    }

    /// Removes the next segment and the spares when the engine is closed.
    pub(super) fn remove_unused_files(&self) {
        // Dropping a `NewSegment` removes its file.
        self.next.lock().segment = None;
        self.spares.shrink_to(0);
    }

    /// Ensures that no existing file of the log is reused, because an [erasure](crate::Engine::erase) must rid the disk
    /// of deleted data, which old records contain. The next segment and the spares are removed now, and the other files
    /// when they are released.
    ///
    /// Returns the id of the first segment that will have a new file.
    pub(super) fn stop_reusing_files(&self) -> u64 {
        let mut next = self.next.lock();
        next.segment = None;
        self.spares.keep_only_from(next.unused_id);
        next.unused_id
    }

    /// True if the file of a segment before `id` may still exist, in the log or as a spare.
    pub(super) fn has_files_before(&self, id: u64) -> bool {
        // A file moves from the log to the spares. Looking in the same order finds one that moves meanwhile.
        may_have_segment_before(&self.dir, id) || may_have_segment_before(self.spares.dir(), id)
    }

    /// Returns the next segment, even if it is only partly prepared.
    fn take_next(&self) -> io::Result<Segment> {
        let mut next = self.next.lock();
        let segment = next.take_or_create(&self.dir, &self.spares)?;
        segment.begin(&self.dir)
    }

    /// Syncs everything written so far, or ends the process.
    pub(super) fn sync(&self) {
        self.sync_if(|progress| progress.durable < progress.written, File::sync_data);
    }

    /// Calls `sync` on the current segment if `is_needed` says so. Ends the process if the sync fails.
    fn sync_if(&self, is_needed: impl FnOnce(&LogProgress) -> bool, sync: fn(&File) -> io::Result<()>) {
        let _only_sync = self.sync_lock.lock();

        let progress = self.progress.lock();
        if !is_needed(&progress) {
            return;
        }
        let Some(file) = progress.file.clone() else { return };
        let written_before_sync = progress.written;
        drop(progress);

        if let Err(error) = self.syncs.time(|| sync(&file)) {
            // `sync_lock` is still held, so no other thread can mistake its own sync for a success.
            end_process(&format!("cannot sync the commit log: {error}"));
        }
        self.progress.lock().durable = written_before_sync;
    }

    /// Takes the segments out of the log that have no batch after `flushed`, the last batch in the tables. Their files
    /// become spares.
    pub(super) fn release(&self, flushed: u64) {
        while let Some(released) = self.take_oldest_if_flushed(flushed) {
            self.spares.retire(&self.dir, released.id, self.segment_bytes);
        }
    }

    fn take_oldest_if_flushed(&self, flushed: u64) -> Option<ClosedSegment> {
        self.closed.lock().pop_front_if(|oldest| oldest.last <= flushed)
    }

    /// Removes the spares that exceed `demand_bytes`, which is what the log is expected to write soon, or that do not
    /// fit into `bytes_max` together with the log.
    pub(super) fn trim_spares(&self, demand_bytes: u64, bytes_max: u64) {
        let room_bytes = bytes_max.saturating_sub(self.bytes());
        let spares_max = demand_bytes.min(room_bytes) / self.segment_bytes;
        self.spares.shrink_to(spares_max);
    }
}

/// True if `dir` has a segment with an id below `id`, or if it exists but cannot be listed.
fn may_have_segment_before(dir: &Path, id: u64) -> bool {
    match segment::list(dir) {
        Ok(ids) => ids.first().is_some_and(|&lowest| lowest < id),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// The part of the log that belongs to the writer.
#[derive(Debug)]
pub(super) struct Log {
    shared: Arc<LogShared>,
    /// `None` until the first record, so that a start without writes adds no segment.
    current: Option<Segment>,
    /// The offset of the next record in the current segment.
    offset: u64,
    /// The sequence number of the last batch that was written or skipped.
    last: u64,
    /// The number of syncs before the current segment began.
    syncs_before_segment: u64,
    /// The value of `last` when the current segment began.
    last_before_segment: u64,
    /// Wakes the syncer thread.
    syncer: Sender<()>,
}

impl Log {
    /// Continues the log of the engine in `dir` after the end that recovery found. The syncer thread ends when `syncer`
    /// is dropped.
    pub(super) fn new(dir: &Path, segment_bytes: u64, end: LogEnd, syncer: Sender<()>) -> Self {
        let shared = LogShared {
            dir: log_dir(dir),
            segment_bytes: segment_bytes.next_multiple_of(PAGE_BYTES),
            progress: Mutex::new(LogProgress { file: None, bytes: 0, written: end.last, durable: end.last }),
            closed: Mutex::new(end.closed),
            next: Mutex::new(NextSegment { unused_id: end.next_id, segment: None }),
            spares: Spares::open(dir),
            needs_zeros: AtomicBool::new(true),
            sync_lock: Mutex::default(),
            syncs: CallTimer::default(),
            writes: CallTimer::default(),
            bytes_total: AtomicU64::new(0),
        };

        Self {
            shared: Arc::new(shared),
            current: None,
            offset: 0,
            last: end.last,
            syncs_before_segment: 0,
            last_before_segment: end.last,
            syncer,
        }
    }

    /// Wakes the log syncer. If the channel is full, an earlier wake-up is still pending, which is enough.
    pub(super) fn wake_syncer(&self) {
        let _ = self.syncer.try_send(());
    }

    pub(super) fn shared(&self) -> Arc<LogShared> {
        Arc::clone(&self.shared)
    }

    /// Completes the header of the record in `buffer`, which holds this many `batches`, and writes the record. Returns
    /// the sequence number of its first batch. With [`Durability::Fsync`] the record is on disk when this returns.
    ///
    /// # Errors
    /// The record is not in the log, neither now nor after a crash.
    pub(super) fn append(&mut self, buffer: &mut Vec<u8>, batches: u32, durability: Durability) -> io::Result<u64> {
        let record_bytes = buffer.len() as u64;
        let segment = self.segment_for(record_bytes)?;

        // Each record states up to which batch the log is on disk, so that recovery can tell damage from a crash.
        let durable = self.shared.progress.lock().durable;
        let numbers = BatchNumbers { first: self.last + 1, batches, durable };
        let position = RecordPosition { salt: segment.header.salt, offset: self.offset };
        record::seal(buffer, position, numbers);

        // The write is padded to the end of a page, so that the kernel need not read the page before it changes a part
        // of it. The next record overwrites the padding.
        let padded_end = (self.offset + record_bytes).next_multiple_of(PAGE_BYTES);
        let padded_bytes = usize::try_from(padded_end - self.offset).expect("invariant: a group fits into memory");
        buffer.resize(padded_bytes, 0);

        if let Err(error) = self.shared.writes.time(|| segment.file.write_all_at(buffer, self.offset)) {
            self.remove_record(&segment.file);
            return Err(error);
        }

        self.offset += record_bytes;
        self.last = numbers.last();

        let mut progress = self.shared.progress.lock();
        progress.written = self.last;
        progress.bytes = self.offset;
        drop(progress);
        self.shared.bytes_total.fetch_add(record_bytes, Ordering::Relaxed);

        if durability == Durability::Fsync {
            self.shared.sync();
        }
        Ok(numbers.first)
    }

    /// Returns the sequence number of the last batch that was written or skipped.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Skips the sequence numbers up to `last`, whose batches have bypassed the log. Those batches must be in tables
    /// that the manifest names, so that no start looks for them in the log.
    pub(super) fn skip_to(&mut self, last: u64) {
        self.shared.sync();

        let mut progress = self.shared.progress.lock();
        self.last = last;
        progress.written = last;
        progress.durable = last;
    }

    /// Removes a record whose write failed. It may be complete on disk, so it must be durably gone before the failure
    /// is reported.
    fn remove_record(&self, file: &File) {
        retry_or_end("remove a failed record from the commit log", || file.set_len(self.offset));

        // The sync is not retried: a second sync would not report the failure of the first.
        self.shared.sync_if(|_| true, File::sync_all);
    }

    /// Returns the segment for a record of this size, and begins a new segment if necessary.
    fn segment_for(&mut self, record_bytes: u64) -> io::Result<Segment> {
        // An empty segment takes any record, even one that is larger than a segment should be.
        let has_records = self.offset > RECORDS_START;
        let is_full = has_records && self.offset + record_bytes > self.shared.segment_bytes;

        match &self.current {
            Some(segment) if !is_full => Ok(segment.clone()),
            _ => self.rotate(),
        }
    }

    /// Closes the current segment and begins the next one.
    ///
    /// # Errors
    /// The next segment could not be created. The log is unchanged.
    pub(super) fn rotate(&mut self) -> io::Result<Segment> {
        let next = self.shared.writes.time(|| self.shared.take_next())?;

        // Finish the current segment with a sync. A later sync covers only the new file, but counts all earlier batches
        // as durable.
        self.shared.sync();

        if let Some(previous) = self.current.replace(next.clone()) {
            let closed = ClosedSegment { id: previous.header.id, last: self.last, bytes: self.offset };
            self.shared.closed.lock().push_back(closed);
            self.decide_on_zeros(self.offset);
        }

        self.offset = RECORDS_START;
        let mut progress = self.shared.progress.lock();
        progress.file = Some(Arc::clone(&next.file));
        progress.bytes = self.offset;
        drop(progress);

        // The syncer prepares the segment after this one.
        self.wake_syncer();
        Ok(next)
    }

    /// Decides whether the next segment to be prepared is filled with zeros, by whether that would have paid off for
    /// the segment of `closed_bytes` that was just closed.
    fn decide_on_zeros(&mut self, closed_bytes: u64) {
        let syncs_total = self.shared.syncs.read().calls;
        let syncs = syncs_total - self.syncs_before_segment;
        self.syncs_before_segment = syncs_total;

        let batches = self.last - self.last_before_segment;
        self.last_before_segment = self.last;

        // The average batch has at least `LARGE_BATCH_BYTES`.
        let has_large_batches = batches * LARGE_BATCH_BYTES <= closed_bytes;
        let zeros_per_sync = if has_large_batches { ZEROS_PER_LARGE_SYNC } else { ZEROS_PER_SYNC };
        let zeros_pay_off = syncs * zeros_per_sync >= closed_bytes;
        self.shared.needs_zeros.store(zeros_pay_off, Ordering::Relaxed);
    }
}
