//! Recovery of the commit log when a directory is opened.
//!
//! The batches that are not in tables are numbered without gaps across all segments. Every record states up to which batch
//! everything was on disk when the record was written. So a gap has one of two causes. If any record states that the
//! missing batches were on disk, they are lost, which is damage. Otherwise they were never acknowledged as durable: the log
//! ends there, and the rest is cut off.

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

/// The result of the recovery.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) end: LogEnd,
    /// True if batches that were on disk cannot be read.
    pub(super) is_damaged: bool,
}

/// Passes every write after batch `flushed` to `apply`, oldest first. All of them are on disk when this returns.
///
/// # Errors
/// [`EngineError::Unopenable`]: the disk returned an error, or the log has content of an unknown format.
pub(super) fn recover(dir: &Path, flushed: u64, mut apply: impl FnMut(u64, Write)) -> Result<Recovered, EngineError> {
    let ids = segment::list(dir).map_err(|error| unopenable(dir, &error))?;
    let next_id = ids.last().map_or(1, |last| last + 1);
    // Determined at the first gap. Most logs have no gap and are read only once.
    let mut durable = None;
    let (mut last, mut is_damaged) = (flushed, false);
    let (mut before, mut log) = (None::<RecoveredSegment>, KeptSegments::default());
    for (at, &id) in ids.iter().enumerate() {
        let (path, bytes) = read(dir, id)?;
        let mut was_on_disk = |batch| {
            let known = durable.map_or_else(|| durable_of(dir, &ids[at..]), Ok)?;
            durable = Some(known);
            Ok(batch <= known)
        };
        let content = SegmentReader::new(&path, &bytes, id).replay(last, &mut was_on_disk, &mut apply)?;
        last = last.max(content.last);
        if content.is_damaged {
            tracing::error!(path = %path.display(), "commit log damaged: batches that were on disk cannot be read");
            damaged_files::keep(&path);
            // The missing batches may have been at the end of the previous segment, where damage looks like a torn
            // write.
            before.iter().filter(|before| before.has_rest()).for_each(|before| damaged_files::keep(&before.path));
            is_damaged = true;
        }
        if let Some(before) = before.replace(RecoveredSegment { id, path, bytes, content, last }) {
            log.take(before)?;
        }
    }
    before.map_or(Ok(()), |before| log.take(before))?;
    if let Some(RecoveredSegment { path, bytes, content, .. }) = log.newest {
        rewrite_end(&path, &bytes, &content).map_err(|error| unopenable(&path, &error))?;
    }
    Ok(Recovered { end: LogEnd { next_id, last, closed: log.closed }, is_damaged })
}

/// A segment that has been read.
struct RecoveredSegment {
    id: u64,
    path: PathBuf,
    bytes: Vec<u8>,
    content: SegmentContent,
    /// Number of the last batch up to the end of this segment.
    last: u64,
}

impl RecoveredSegment {
    /// True if anything other than zeros follows the last record: a torn write, or the old records of a reused file.
    fn has_rest(&self) -> bool {
        self.bytes.get(self.content.end..).is_some_and(|rest| rest.iter().any(|&byte| byte != 0))
    }
}

/// The segments that are kept.
#[derive(Default)]
struct KeptSegments {
    closed: VecDeque<ClosedSegment>,
    newest: Option<RecoveredSegment>,
}

impl KeptSegments {
    fn take(&mut self, segment: RecoveredSegment) -> Result<(), EngineError> {
        let RecoveredSegment { id, path, content: found, last, .. } = &segment;
        if segment.has_rest() {
            cut(path, found.end).map_err(|error| unopenable(path, &error))?;
        }
        if found.end == START {
            remove(path);
            return Ok(());
        }
        self.closed.push_back(ClosedSegment { id: *id, last: *last, bytes: found.end as u64 });
        self.newest = Some(segment);
        Ok(())
    }
}

fn read(dir: &Path, id: u64) -> Result<(PathBuf, Vec<u8>), EngineError> {
    let path = segment::path(dir, id);
    let bytes = fs::read(&path).map_err(|error| unopenable(&path, &error))?;
    Ok((path, bytes))
}

/// Returns the number of the batch up to which everything was on disk. Each record states this for the batches before
/// it, so all records are read.
fn durable_of(dir: &Path, ids: &[u64]) -> Result<u64, EngineError> {
    let mut durable = 0;
    for &id in ids {
        let (path, bytes) = read(dir, id)?;
        let reader = SegmentReader::new(&path, &bytes, id);
        durable = reader.records(START).map(|(_, record)| record.numbers.durable).fold(durable, u64::max);
    }
    Ok(durable)
}

/// Truncates a segment durably where the log ends. The rest may contain valid records, and the numbers of their batches
/// will be used again.
fn cut(path: &Path, end: usize) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.set_len(end as u64)?;
    file.sync_all()
}

/// Removes a segment without records. It was prepared and never used.
fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "an unused commit log segment cannot be removed");
    }
}

/// Writes the end of the log again, because the previous process may not have synced it. After a failed sync, the
/// kernel treats the pages as written.
fn rewrite_end(path: &Path, bytes: &[u8], found: &SegmentContent) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&bytes[found.unsynced_from..found.end], found.unsynced_from as u64)?;
    file.sync_all()
}

/// The content of a segment.
#[derive(Debug)]
pub(super) struct SegmentContent {
    /// Number of the last batch; 0 if there is none.
    last: u64,
    /// Offset at which the log ends in this file.
    end: usize,
    /// Data after this offset may not be on disk.
    unsynced_from: usize,
    is_damaged: bool,
}

pub(super) struct SegmentReader<'a> {
    path: &'a Path,
    bytes: &'a [u8],
    header: Option<Header>,
}

const START: usize = RECORDS_START as usize;

impl<'a> SegmentReader<'a> {
    pub(super) fn new(path: &'a Path, bytes: &'a [u8], id: u64) -> Self {
        Self { path, bytes, header: Header::decode(bytes, id) }
    }

    /// Passes the writes of all batches after `last` to `apply`. `was_on_disk` returns whether a missing batch was on
    /// disk.
    pub(super) fn replay(
        &self,
        mut last: u64,
        was_on_disk: &mut impl FnMut(u64) -> Result<bool, EngineError>,
        apply: &mut impl FnMut(u64, Write),
    ) -> Result<SegmentContent, EngineError> {
        let mut found = SegmentContent { last: 0, end: START, unsynced_from: START, is_damaged: false };
        if self.header.is_none() {
            // An interrupted creation leaves no header and no records. With other content, the header is damaged.
            found.is_damaged = self.bytes.get(START..).is_some_and(|rest| rest.iter().any(|&byte| byte != 0));
        }
        let (mut ends, mut durable) = (Vec::new(), 0);
        for (start, record) in self.records(START) {
            let numbers = record.numbers;
            if numbers.first > last + 1 {
                if !was_on_disk(last + 1)? {
                    break;
                }
                found.is_damaged = true;
            }
            if numbers.last() > last {
                let replayed = record.replay(|sequence, write| {
                    if sequence > last {
                        apply(sequence, write);
                    }
                });
                replayed.map_err(|reason| unopenable(self.path, &reason))?;
                last = numbers.last();
            }
            found.last = numbers.last();
            found.end = start + record.bytes();
            ends.push((numbers.last(), found.end));
            durable = numbers.durable;
        }
        found.unsynced_from = ends.iter().rfind(|(last, _)| *last <= durable).map_or(START, |(_, end)| *end);
        Ok(found)
    }

    /// Returns all intact records from offset `at` on, with their offsets.
    fn records(&self, mut at: usize) -> impl Iterator<Item = (usize, Record<'a>)> {
        let (bytes, salt) = (self.bytes, self.header.map(|header| header.salt));
        std::iter::from_fn(move || {
            let salt = salt?;
            loop {
                let start = at + memmem::find(bytes.get(at..)?, &MAGIC)?;
                at = start + 1;
                if let Some(record) = Record::read(&bytes[start..], RecordPosition { salt, offset: start as u64 }) {
                    at = start + record.bytes();
                    return Some((start, record));
                }
            }
        })
    }
}
