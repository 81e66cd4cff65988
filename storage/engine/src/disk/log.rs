//! The commit log: one checksummed record per group, and one `fdatasync` per group that asks for it.
//!
//! The writer thread owns [`Log`]. Other threads use [`LogShared`].
//!
//! After a failed sync, it is unknown what is on disk: the kernel reports the failure once and then treats the pages as
//! written. So the process ends, and the next start reads the log ([`recovery`](super::recovery)).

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
use super::catalogue::log_dir;
use super::files::{end_process, retry_or_end};
use super::record::{self, BatchNumbers, RecordPosition};
use super::segment::{self, NewSegment, PAGE_BYTES, RECORDS_START, Segment};
use super::spares::{self, Spares};
use crate::Durability;

/// Zeros in a segment make each sync cheaper, by about the time that the disk needs for this many of them.
const ZEROS_PER_SYNC: u64 = 256 << 10;
/// The same for batches of [`LARGE_BATCH_BYTES`] and more. Their values are written only once more, so zeros would add half
/// to all that the disk writes.
const ZEROS_PER_LARGE_SYNC: u64 = 32 << 10;
const LARGE_BATCH_BYTES: u64 = 4 << 10;

/// A segment that takes no more records.
#[derive(Debug)]
pub(super) struct ClosedSegment {
    pub(super) id: u64,
    /// Number of its last batch.
    pub(super) last: u64,
    pub(super) bytes: u64,
}

/// How much of the log is written and how much is on disk, as batch numbers.
#[derive(Debug)]
struct LogProgress {
    /// The segment that takes records. `None`: nothing was written since the start.
    file: Option<Arc<File>>,
    bytes: u64,
    written: u64,
    durable: u64,
}

/// The segment after the current one. Only one is prepared at a time, so that segments are numbered in the order of
/// their batches.
#[derive(Debug)]
struct NextSegment {
    id: u64,
    segment: Option<NewSegment>,
}

impl NextSegment {
    fn create(&mut self, dir: &Path, spares: &Spares) -> io::Result<NewSegment> {
        // A number is used only once, even if the file cannot be created.
        self.id += 1;
        match spares.take() {
            Some(spare) => NewSegment::reuse(dir, self.id - 1, &spare).inspect_err(|_| spares::remove(&spare)),
            None => NewSegment::create(dir, self.id - 1),
        }
    }
}

/// The part of the log that other threads use.
#[derive(Debug)]
pub(super) struct LogShared {
    dir: PathBuf,
    segment_bytes: u64,
    progress: Mutex<LogProgress>,
    pub(super) closed: Mutex<VecDeque<ClosedSegment>>,
    next: Mutex<NextSegment>,
    spares: Spares,
    /// Whether the last segment was synced so often that zeros in the next one pay off. Otherwise they would halve the
    /// speed of large writes, such as the copies of a node that joins.
    needs_zeros: AtomicBool,
    /// Held during a sync. If two syncs ran at the same time, only one of them would see a failure.
    one_sync: Mutex<()>,
    pub(super) syncs: CallTimer,
    /// Times the writer's other calls, in which a disk can hang before any sync begins.
    pub(super) writes: CallTimer,
    pub(super) bytes_total: AtomicU64,
}

/// The end of the log when it was opened.
#[derive(Debug)]
pub(super) struct LogEnd {
    /// All existing segments have lower numbers.
    pub(super) next_id: u64,
    /// Number of the last batch. It is on disk.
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

    /// Returns the number of the last batch that was written or skipped.
    pub(super) fn written(&self) -> u64 {
        self.progress.lock().written
    }

    /// Prepares the next part of the next segment. Returns true if more is left to prepare.
    ///
    /// # Errors
    /// The disk returned an error. The file is removed.
    pub(super) fn prepare_next(&self) -> io::Result<bool> {
        let mut next = self.next.lock();
        let mut segment = match next.segment.take() {
            Some(segment) => segment,
            None => next.create(&self.dir, &self.spares)?,
        };
        let zeros = if self.needs_zeros.load(Ordering::Relaxed) { self.segment_bytes } else { 0 };
        let more = segment.prepare(&self.dir, zeros)?;
        next.segment = Some(segment);
        Ok(more)
    }

    /// Removes the next segment and the spares when the engine is closed.
    pub(super) fn give_up_unused(&self) {
        self.next.lock().segment = None;
        self.spares.shrink_to(0);
    }

    /// Gives up the next segment and the spares, which may contain old records, and never reuses the files of the segments so
    /// far. Returns the number of the first segment after them.
    pub(super) fn stop_reusing_files(&self) -> u64 {
        let mut next = self.next.lock();
        next.segment = None;
        self.spares.keep_only_from(next.id);
        next.id
    }

    /// True if the file of a segment with a lower number may be left.
    pub(super) fn has_files_before(&self, id: u64) -> bool {
        let has_any = |dir| match segment::list(dir) {
            Ok(ids) => ids.first().is_some_and(|&first| first < id),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        // In the order in which a file moves.
        has_any(&self.dir) || has_any(self.spares.dir())
    }

    /// Returns the next segment, even if it is only partly prepared.
    fn take_next(&self) -> io::Result<Segment> {
        let mut next = self.next.lock();
        let segment = match next.segment.take() {
            Some(segment) => segment,
            None => next.create(&self.dir, &self.spares)?,
        };
        segment.begin(&self.dir)
    }

    /// Syncs everything written so far, or ends the process.
    pub(super) fn sync(&self) {
        self.sync_if(|progress| progress.durable < progress.written, File::sync_data);
    }

    fn sync_if(&self, is_needed: impl FnOnce(&LogProgress) -> bool, sync: fn(&File) -> io::Result<()>) {
        let _one = self.one_sync.lock();
        let (file, written) = {
            let progress = self.progress.lock();
            let Some(file) = progress.file.clone().filter(|_| is_needed(&progress)) else { return };
            (file, progress.written)
        };
        if let Err(error) = self.syncs.time(|| sync(&file)) {
            // `one_sync` is still held, so no other thread can mistake its own sync for a success.
            end_process(&format!("cannot sync the commit log: {error}"));
        }
        self.progress.lock().durable = written;
    }

    /// Removes the segments whose batches are all in tables, which are the batches up to `flushed`. Their files become spares.
    pub(super) fn release(&self, flushed: u64) {
        while let Some(released) = self.take_oldest(flushed) {
            self.spares.retire(&self.dir, released.id, self.segment_bytes);
        }
    }

    /// Removes the spares that exceed `demand_bytes`, or that do not fit into `bytes_max` together with the log.
    pub(super) fn trim_spares(&self, demand_bytes: u64, bytes_max: u64) {
        let room_bytes = bytes_max.saturating_sub(self.bytes());
        self.spares.shrink_to(demand_bytes.min(room_bytes) / self.segment_bytes);
    }

    fn take_oldest(&self, flushed: u64) -> Option<ClosedSegment> {
        let mut closed = self.closed.lock();
        if closed.front()?.last <= flushed { closed.pop_front() } else { None }
    }
}

/// The part of the log that belongs to the writer.
#[derive(Debug)]
pub(super) struct Log {
    shared: Arc<LogShared>,
    /// `None` until the first record, so that a start without writes adds no segment.
    current: Option<Segment>,
    /// Offset of the next record.
    offset: u64,
    /// Number of the last batch.
    last: u64,
    /// The number of syncs before the current segment.
    syncs_before: u64,
    /// Number of the last batch before the current segment.
    last_before: u64,
    syncer: Sender<()>,
}

impl Log {
    /// Continues the log of the engine in `dir` after the end that recovery found. The log syncer ends when `syncer` is dropped.
    pub(super) fn new(dir: &Path, segment_bytes: u64, end: LogEnd, syncer: Sender<()>) -> Self {
        let shared = LogShared {
            dir: log_dir(dir),
            segment_bytes: segment_bytes.next_multiple_of(PAGE_BYTES),
            progress: Mutex::new(LogProgress { file: None, bytes: 0, written: end.last, durable: end.last }),
            closed: Mutex::new(end.closed),
            next: Mutex::new(NextSegment { id: end.next_id, segment: None }),
            spares: Spares::open(dir),
            needs_zeros: AtomicBool::new(true),
            one_sync: Mutex::default(),
            syncs: CallTimer::default(),
            writes: CallTimer::default(),
            bytes_total: AtomicU64::new(0),
        };
        Self {
            shared: Arc::new(shared),
            current: None,
            offset: 0,
            last: end.last,
            syncs_before: 0,
            last_before: end.last,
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

    /// Writes the record in `buffer` and returns the number of its first batch. With [`Durability::Fsync`] the record
    /// is on disk when this returns.
    ///
    /// # Errors
    /// The record is not in the log, neither now nor after a crash.
    pub(super) fn append(&mut self, buffer: &mut Vec<u8>, batches: u32, durability: Durability) -> io::Result<u64> {
        let len = buffer.len() as u64;
        let segment = self.segment_for(len)?;
        let numbers = BatchNumbers { first: self.last + 1, batches, durable: self.shared.progress.lock().durable };
        record::seal(buffer, RecordPosition { salt: segment.header.salt, offset: self.offset }, numbers);
        let end = (self.offset + len).next_multiple_of(PAGE_BYTES);
        buffer.resize(usize::try_from(end - self.offset).expect("invariant: a group fits into memory"), 0);
        if let Err(error) = self.shared.writes.time(|| segment.file.write_all_at(buffer, self.offset)) {
            self.remove_record(&segment.file);
            return Err(error);
        }
        self.offset += len;
        self.last = numbers.last();
        {
            let mut progress = self.shared.progress.lock();
            (progress.written, progress.bytes) = (self.last, self.offset);
        }
        self.shared.bytes_total.fetch_add(len, Ordering::Relaxed);
        if durability == Durability::Fsync {
            self.shared.sync();
        }
        Ok(numbers.first)
    }

    /// Returns the number of the last batch that was written or skipped.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Leaves out the batches up to `last`. They must be in tables that the manifest names, so no start looks for them here.
    pub(super) fn skip_to(&mut self, last: u64) {
        self.shared.sync();
        let mut progress = self.shared.progress.lock();
        (self.last, progress.written, progress.durable) = (last, last, last);
    }

    /// Removes a record whose write failed. It may be complete on disk, so it must be durably gone before the failure
    /// is reported.
    fn remove_record(&self, file: &File) {
        retry_or_end("remove a failed record from the commit log", || file.set_len(self.offset));
        // There is only one attempt: a second sync would not report the failure of the first.
        self.shared.sync_if(|_| true, File::sync_all);
    }

    fn segment_for(&mut self, len: u64) -> io::Result<Segment> {
        let is_full = self.offset > RECORDS_START && self.offset + len > self.shared.segment_bytes;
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
        // Records in the next segment state that everything before them is on disk.
        self.shared.sync();
        if let Some(left) = self.current.replace(next.clone()) {
            let closed = ClosedSegment { id: left.header.id, last: self.last, bytes: self.offset };
            self.shared.closed.lock().push_back(closed);
            let syncs_total = self.shared.syncs.read().calls;
            let syncs = syncs_total - std::mem::replace(&mut self.syncs_before, syncs_total);
            let batches = self.last - std::mem::replace(&mut self.last_before, self.last);
            let per_sync =
                if batches * LARGE_BATCH_BYTES <= self.offset { ZEROS_PER_LARGE_SYNC } else { ZEROS_PER_SYNC };
            self.shared.needs_zeros.store(syncs * per_sync >= self.offset, Ordering::Relaxed);
        }
        self.offset = RECORDS_START;
        let mut progress = self.shared.progress.lock();
        (progress.file, progress.bytes) = (Some(Arc::clone(&next.file)), self.offset);
        drop(progress);
        self.wake_syncer();
        Ok(next)
    }
}
