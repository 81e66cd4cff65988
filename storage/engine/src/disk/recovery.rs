//! Reads the commit log back when the engine is opened, and repairs its end.
//!
//! The log is a sequence of files (*segments*) with checksummed *records*, each of which holds one or more batches. The
//! batches that are not in tables have consecutive sequence numbers across all segments. If a number is missing, there
//! are two possible causes:
//! - **A crash.** Records that were not synced can reach the disk in any order, so a later one may survive an earlier
//!   one. None of them was acknowledged as durable. The log ends at the gap, and the rest is cut off.
//! - **Damage.** The missing batches were on disk and are lost. Recovery reports that, and goes on after the gap.
//!
//! To tell them apart, every record states up to which batch everything was on disk when the record was written
//! (`durable`). A gap is damage if any record states that the first missing batch was on disk. For example:
//!
//! ```text
//! [ batches 1-4 ]  [ unreadable ]  [ batches 7-9, durable: 4 ]   crash:  the log ends at 4
//! [ batches 1-4 ]  [ unreadable ]  [ batches 7-9, durable: 6 ]   damage: 5 and 6 are lost, 7-9 are applied
//! ```
//!
//! Recovery also makes the last records durable, because the previous process may not have synced them, and removes the
//! segments that have no records.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use memchr::memmem;

use super::damaged_files;
use super::files::unopenable;
use super::log::{ClosedSegment, LogEnd};
use super::record::{MAGIC, Record, RecordPosition};
use super::segment::{self, Header, RECORDS_START};
use crate::{EngineError, Write};

/// The offset of the first record in a segment.
const START: usize = RECORDS_START as usize;

/// The result of the recovery.
#[derive(Debug)]
pub(super) struct Recovered {
    /// Where the log continues: the next segment's id, the last batch's number, and the segments that are still needed.
    pub(super) end: LogEnd,
    /// True if batches that were on disk cannot be read.
    pub(super) is_damaged: bool,
}

/// Passes every write after batch `flushed`, the last one that is in tables, to `apply`, oldest first and with its
/// batch's sequence number. All of them are on disk when this returns.
///
/// # Errors
/// [`EngineError::Unopenable`]: the disk returned an error, or the log has content of an unknown format.
pub(super) fn recover(dir: &Path, flushed: u64, mut apply: impl FnMut(u64, Write)) -> Result<Recovered, EngineError> {
    let ids = segment::list(dir).map_err(|error| unopenable(dir, &error))?;
    let next_id = ids.last().map_or(1, |last| last + 1);

    // The last batch that is in the tables or has been applied.
    let mut last_batch = flushed;
    let mut is_damaged = false;
    let mut last_durable = LastDurableBatch { dir, known: None };
    let mut kept = KeptSegments::default();

    // A segment is truncated only after the next one has been read. Its unreadable end may look like a torn write
    // until the next segment shows it to be damage, and `report_damage` must then copy the whole file.
    let mut previous: Option<RecoveredSegment> = None;

    for (index, &id) in ids.iter().enumerate() {
        let (path, bytes) = read_segment(dir, id)?;
        // A record speaks only of batches before it, so only this segment and later ones can tell about a gap here.
        let mut was_on_disk = |batch| Ok(batch <= last_durable.find_in(&ids[index..])?);
        let content = SegmentReader::new(&path, &bytes, id).replay(last_batch, &mut was_on_disk, &mut apply)?;
        last_batch = last_batch.max(content.last_batch);

        if content.is_damaged {
            report_damage(&path, previous.as_ref());
            is_damaged = true;
        }

        let segment = RecoveredSegment { id, path, bytes, content, last_batch };
        if let Some(finished) = previous.replace(segment) {
            kept.trim_and_add(finished)?;
        }
    }

    if let Some(finished) = previous {
        kept.trim_and_add(finished)?;
    }
    // The log syncs a segment before it begins the next, so only the newest can have records that were not synced.
    if let Some(newest) = kept.newest {
        newest.rewrite_unsynced_records().map_err(|error| unopenable(&newest.path, &error))?;
    }

    let end = LogEnd { next_id, last: last_batch, closed: kept.closed };
    Ok(Recovered { end, is_damaged })
}

/// Logs that the segment at `path` has revealed damage, and keeps copies of the affected files for examination.
fn report_damage(path: &Path, previous: Option<&RecoveredSegment>) {
    tracing::error!(path = %path.display(), "commit log damaged: batches that were on disk cannot be read");
    damaged_files::keep(path);

    // The missing batches may have been at the end of the previous segment, where damage looks like a torn write.
    if let Some(previous) = previous
        && previous.has_trailing_data()
    {
        damaged_files::keep(&previous.path);
    }
}

/// The sequence number up to which all batches were on disk, according to the records. It is looked up only at the
/// first gap, so a log without gaps is read only once.
struct LastDurableBatch<'a> {
    dir: &'a Path,
    known: Option<u64>,
}

impl LastDurableBatch<'_> {
    /// Returns the number. The first call reads every record of the segments `ids` to find it. Later calls ignore
    /// `ids`: they are about later gaps, so the first call has read their segments too.
    fn find_in(&mut self, ids: &[u64]) -> Result<u64, EngineError> {
        if let Some(known) = self.known {
            return Ok(known);
        }

        let mut durable = 0;
        for &id in ids {
            let (path, bytes) = read_segment(self.dir, id)?;
            for (_, record) in SegmentReader::new(&path, &bytes, id).records() {
                durable = durable.max(record.numbers.durable);
            }
        }

        self.known = Some(durable);
        Ok(durable)
    }
}

/// A segment that has been read.
struct RecoveredSegment {
    id: u64,
    path: PathBuf,
    /// The whole file.
    bytes: Vec<u8>,
    content: SegmentContent,
    /// How far the whole recovery had come at the end of this segment. Unlike `content.last_batch`, this includes the
    /// batches in the tables and in earlier segments.
    last_batch: u64,
}

impl RecoveredSegment {
    /// True if anything other than zeros follows the last record: a torn write, or the old records of a reused file.
    fn has_trailing_data(&self) -> bool {
        has_data_from(&self.bytes, self.content.end)
    }

    /// Truncates the file durably where the log ends. Valid records may follow behind a gap that a crash has left. A
    /// later start must not find them, because their sequence numbers will be used again.
    fn truncate(&self) -> io::Result<()> {
        let file = File::options().write(true).open(&self.path)?;
        file.set_len(self.content.end as u64)?;
        file.sync_all()
    }

    /// Makes the last records durable, which the previous process may not have synced. A sync alone is not enough:
    /// after a failed sync, the kernel treats the pages as written. So the records are written again.
    fn rewrite_unsynced_records(&self) -> io::Result<()> {
        let SegmentContent { unsynced_from, end, .. } = self.content;

        let file = File::options().write(true).open(&self.path)?;
        file.write_all_at(&self.bytes[unsynced_from..end], unsynced_from as u64)?;
        file.sync_all()
    }
}

/// The segments that remain part of the log.
#[derive(Default)]
struct KeptSegments {
    /// All of them, oldest first.
    closed: VecDeque<ClosedSegment>,
    /// The last of them, with its bytes.
    newest: Option<RecoveredSegment>,
}

impl KeptSegments {
    /// Cuts off what follows the last record of a segment, and adds the segment. One without records is removed
    /// instead.
    fn trim_and_add(&mut self, segment: RecoveredSegment) -> Result<(), EngineError> {
        if segment.has_trailing_data() {
            segment.truncate().map_err(|error| unopenable(&segment.path, &error))?;
        }

        let has_records = segment.content.end != START;
        if !has_records {
            remove_unused(&segment.path);
            return Ok(());
        }

        let closed = ClosedSegment { id: segment.id, last: segment.last_batch, bytes: segment.content.end as u64 };
        self.closed.push_back(closed);
        self.newest = Some(segment);
        Ok(())
    }
}

/// Returns the path and all bytes of a segment.
fn read_segment(dir: &Path, id: u64) -> Result<(PathBuf, Vec<u8>), EngineError> {
    let path = segment::path(dir, id);
    let bytes = fs::read(&path).map_err(|error| unopenable(&path, &error))?;
    Ok((path, bytes))
}

/// Removes a segment without records, such as one that was prepared and never used.
fn remove_unused(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "an unused commit log segment cannot be removed");
    }
}

/// True if any byte from `offset` on is not zero.
fn has_data_from(bytes: &[u8], offset: usize) -> bool {
    bytes.get(offset..).is_some_and(|rest| rest.iter().any(|&byte| byte != 0))
}

/// What [`SegmentReader::replay`] has found in a segment.
#[derive(Debug)]
pub(super) struct SegmentContent {
    /// The sequence number of the segment's last batch, or 0 if it has none.
    last_batch: u64,
    /// The offset after the last record that belongs to the log. `START` if there is none.
    end: usize,
    /// The records from this offset on may not be on disk.
    unsynced_from: usize,
    is_damaged: bool,
}

/// Where a record ends, as a sequence number and as an offset.
struct RecordEnd {
    last_batch: u64,
    offset: usize,
}

/// Decodes the bytes of one segment.
pub(super) struct SegmentReader<'a> {
    /// Used only in error messages.
    path: &'a Path,
    bytes: &'a [u8],
    /// `None` if the header is missing or damaged. No record can be verified then.
    header: Option<Header>,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(path: &'a Path, bytes: &'a [u8], id: u64) -> Self {
        Self { path, bytes, header: Header::decode(bytes, id) }
    }

    /// Passes the writes of all batches after `last_applied` to `apply`. `was_on_disk` tells whether a missing batch
    /// was on disk.
    pub(super) fn replay(
        &self,
        mut last_applied: u64,
        was_on_disk: &mut impl FnMut(u64) -> Result<bool, EngineError>,
        apply: &mut impl FnMut(u64, Write),
    ) -> Result<SegmentContent, EngineError> {
        // An interrupted creation leaves neither a header nor records. If the file has other data, its header is
        // damaged.
        let is_header_damaged = self.header.is_none() && has_data_from(self.bytes, START);

        let mut content =
            SegmentContent { last_batch: 0, end: START, unsynced_from: START, is_damaged: is_header_damaged };
        let mut record_ends = Vec::new();
        let mut durable = 0;

        for (offset, record) in self.records() {
            // The sequence numbers of the record's first and last batch, and of the last batch that was on disk when
            // the record was written (`durable`).
            let numbers = record.numbers;

            // At a gap that a crash has left, the log ends. If the missing batch was on disk, the gap is damage.
            let expected = last_applied + 1;
            if numbers.first > expected {
                if !was_on_disk(expected)? {
                    break;
                }
                content.is_damaged = true;
            }

            if numbers.last() > last_applied {
                self.apply_batches_after(last_applied, &record, apply)?;
                last_applied = numbers.last();
            }

            content.last_batch = numbers.last();
            content.end = offset + record.bytes();
            record_ends.push(RecordEnd { last_batch: content.last_batch, offset: content.end });
            durable = numbers.durable;
        }

        // `durable` is that of the last record. The records with later batches may never have been synced. If that is
        // all of them, `unsynced_from` stays at `START`.
        if let Some(last_synced) = record_ends.iter().rfind(|end| end.last_batch <= durable) {
            content.unsynced_from = last_synced.offset;
        }
        Ok(content)
    }

    /// Passes the writes of a record to `apply`, except those of the batches up to `last_applied`.
    fn apply_batches_after(
        &self,
        last_applied: u64,
        record: &Record<'_>,
        apply: &mut impl FnMut(u64, Write),
    ) -> Result<(), EngineError> {
        let replayed = record.replay(|sequence, write| {
            if sequence > last_applied {
                apply(sequence, write);
            }
        });
        replayed.map_err(|reason| unopenable(self.path, &reason))
    }

    /// Returns all intact records, with their offsets.
    fn records(&self) -> impl Iterator<Item = (usize, Record<'a>)> {
        let mut search_from = START;

        std::iter::from_fn(move || {
            let (offset, record) = self.find_record(search_from)?;
            search_from = offset + record.bytes();
            Some((offset, record))
        })
    }

    /// Returns the first intact record at or after `search_from`, with its offset. Searching for the magic bytes of a
    /// record finds the records behind a damaged one too.
    fn find_record(&self, mut search_from: usize) -> Option<(usize, Record<'a>)> {
        // A record's checksum depends on its offset and on the segment's *salt*, a random number. So the old records of
        // a reused file are not valid.
        let salt = self.header?.salt;

        loop {
            let rest = self.bytes.get(search_from..)?;
            let offset = search_from + memmem::find(rest, &MAGIC)?;

            let position = RecordPosition { salt, offset: offset as u64 };
            if let Some(record) = Record::read(&self.bytes[offset..], position) {
                return Some((offset, record));
            }
            search_from = offset + 1;
        }
    }
}
