//! Reads the commit log of format 1, the storage format of Rondo's first release, for the migration to the present one.
//! It collects the writes that are in no SSTable yet, separately for each *keyspace* (objects, hints and metadata).
//!
//! The log is a series of numbered files, the *segments*. A segment has a header and then *records*. Each record holds
//! batches of writes under one checksum. The fields are, with their sizes in bytes:
//!
//! ```text
//! header  magic 16, segment id 8, sequence_before 8, previous_end 8, checksum 8
//! record  magic 4, length of the batches 4, checksum 8, durable_to 8, last sequence 8, batch count 8, batches
//! batch   sequence number 8, write count 4, writes
//! write   keyspace 1, has a value 1, key length 2, value length 4, key, value
//! ```
//!
//! Bytes that form no valid record are treated according to whether that part of the segment was durable:
//! - In the durable part, they are damage. It is noted in `Damage`, and the records after it are still read.
//! - Beyond it, they are an unacknowledged write that a crash cut short, so the log ends there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::input::{Input, InputFile, ids_in};
use crate::rows::Source;
use crate::{Damage, Keyspace, ReadError, Version};

const SEGMENT_HEADER_BYTES: u64 = 48;
/// The offset of the first record in a segment.
const RECORDS_START: u64 = 4_096;
const RECORD_MAGIC: &[u8] = b"RREC";
/// The length of the three numbers between the checksum of a record and its batches.
const RECORD_FIELDS_BYTES: u64 = 24;
/// The keyspaces by their numbers in the log. Number 1 is the keyspace `names`, which is not read.
const KEYSPACES: [Option<Keyspace>; 4] = [Some(Keyspace::Objects), None, Some(Keyspace::Hints), Some(Keyspace::Meta)];

/// An index in memory of the writes that only the log has.
pub(crate) struct Log {
    dir: PathBuf,
    /// For each keyspace, the sequence number up to which its tables have all writes.
    flushed: [u64; 3],
    /// For each keyspace, the last write of each key.
    writes: [BTreeMap<Box<[u8]>, LoggedWrite>; 3],
    /// The highest sequence number in the log or the tables.
    pub(crate) last_sequence: u64,
    /// The id of the newest segment, or 0 if there is none.
    pub(crate) last_segment: u64,
}

/// A write whose value stays on disk until it is needed.
struct LoggedWrite {
    sequence: u64,
    segment: u64,
    /// The offset of the value in the segment.
    offset: u64,
    /// The length of the value, or `None` for a removal.
    len: Option<u32>,
}

impl Log {
    /// Reads all segments in `dir`, and keeps the writes that are newer than their keyspace's entry in `flushed`.
    pub(crate) fn read(dir: &Path, flushed: [u64; 3], damage: &Damage) -> Result<Self, ReadError> {
        let ids = ids_in(dir, |name| u64::from_str_radix(name.strip_suffix(".log")?, 16).ok())?;
        let last_sequence = flushed.into_iter().fold(0, u64::max);
        let last_segment = ids.last().copied().unwrap_or(0);

        let has_tables_but_no_log = ids.is_empty() && last_sequence > 0;
        let skips_an_id = ids.windows(2).any(|pair| pair[0] + 1 != pair[1]);
        if has_tables_but_no_log || skips_an_id {
            damage.note(dir, "a segment is missing");
        }

        let mut log = Self { dir: dir.into(), flushed, writes: Default::default(), last_sequence, last_segment };
        for id in ids {
            log.read_segment(id, damage)?;
        }
        Ok(log)
    }

    /// Returns the last write of each key, in key order. Each value is read from the disk when its turn comes.
    pub(crate) fn versions(&self, keyspace: Keyspace) -> Source<'_> {
        let versions = self.writes[keyspace as usize].iter().map(|(key, write)| {
            let value = self.read_value(write)?;
            Ok(Version { key: Bytes::copy_from_slice(key), sequence: write.sequence, value })
        });
        Box::new(versions)
    }

    /// The size of the keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        let writes = self.writes.iter().flatten();
        writes.map(|(key, write)| key.len() as u64 + write.len.map_or(0, u64::from)).sum()
    }

    /// Returns `None` for a removal.
    fn read_value(&self, write: &LoggedWrite) -> Result<Option<Bytes>, ReadError> {
        let Some(len) = write.len else { return Ok(None) };

        let path = self.segment_path(write.segment);
        let file = File::open(&path).map_err(ReadError::at(&path))?;

        let mut value = vec![0; len as usize];
        file.read_exact_at(&mut value, write.offset).map_err(ReadError::at(&path))?;
        Ok(Some(value.into()))
    }

    fn segment_path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:016x}.log"))
    }

    /// Returns `None` if the segment is missing or its header is damaged.
    fn read_header(&self, id: u64) -> Result<Option<SegmentHeader>, ReadError> {
        let Some(file) = InputFile::open(&self.segment_path(id))? else { return Ok(None) };
        let bytes = file.read(0, SEGMENT_HEADER_BYTES)?;
        Ok(bytes.and_then(|bytes| SegmentHeader::decode(&bytes, id)))
    }

    fn read_segment(&mut self, id: u64, damage: &Damage) -> Result<(), ReadError> {
        let path = self.segment_path(id);
        match self.read_header(id)? {
            Some(header) => self.last_sequence = self.last_sequence.max(header.sequence_before),
            None => damage.note(&path, "the header is damaged"),
        }

        let next_header = self.read_header(id.wrapping_add(1))?;
        let mut segment = fs::read(&path).map_err(ReadError::at(&path))?;

        // The next segment's header says where this segment ends. Without that header, rely on the records: each says
        // how much of its segment was on disk when it was written.
        let durable_end = match next_header {
            Some(next) => {
                segment.truncate(next.previous_end as usize);
                next.previous_end
            }
            None => records(&segment, id).map(|record| record.durable_to).max().unwrap_or(0),
        };

        self.replay_segment(&segment, id, durable_end, damage);
        Ok(())
    }

    /// Replays the records of a segment whose bytes before `durable_end` were on disk.
    fn replay_segment(&mut self, segment: &[u8], id: u64, durable_end: u64, damage: &Damage) {
        let path = self.segment_path(id);
        let note_damage = |at| damage.note(&path, &format!("the record at byte {at} is damaged"));

        let mut expected_start = RECORDS_START;
        for record in records(segment, id) {
            let follows_invalid_bytes = record.start > expected_start;

            // Beyond the durable part, invalid bytes are a write that was cut short, and the log ends before them.
            if follows_invalid_bytes && expected_start >= durable_end {
                break;
            }

            let is_malformed = self.replay_record(&record, id).is_none();
            if is_malformed || follows_invalid_bytes {
                note_damage(expected_start);
            }
            expected_start = record.end;
        }

        // The last records of the durable part are missing.
        if expected_start < durable_end {
            note_damage(expected_start);
        }
    }

    /// Adds a record's writes to the index. Returns `None` if it is malformed, but keeps the writes read so far.
    fn replay_record(&mut self, record: &Record, segment: u64) -> Option<()> {
        let mut input = Input(record.batches);

        while !input.0.is_empty() {
            // `number(n)` consumes a little-endian number of `n` bytes.
            let sequence = input.number(8)?;
            self.last_sequence = self.last_sequence.max(sequence);

            let write_count = input.number(4)?;
            for _write in 0..write_count {
                let keyspace = *KEYSPACES.get(input.number(1)? as usize)?;
                let has_value = input.number(1)? == 1;
                let key_len = input.number(2)?;
                let value_len = input.number(4)?;
                let key = input.take(key_len)?;

                // `input.0` is the unread rest of the record, and the value is at its beginning.
                let offset = record.end - input.0.len() as u64;
                input.take(value_len)?;

                if let Some(keyspace) = keyspace
                    && sequence > self.flushed[keyspace as usize]
                {
                    let len = if has_value { Some(value_len as u32) } else { None };
                    self.writes[keyspace as usize].insert(key.into(), LoggedWrite { sequence, segment, offset, len });
                }
            }
        }
        Some(())
    }
}

struct SegmentHeader {
    /// No batch before this segment has a higher sequence number.
    sequence_before: u64,
    /// The offset at which the previous segment ends.
    previous_end: u64,
}

impl SegmentHeader {
    /// Returns `None` if the header is damaged or belongs to another segment.
    fn decode(bytes: &[u8], id: u64) -> Option<Self> {
        let (fields, checksum) = bytes.split_last_chunk()?;

        let mut input = Input(fields);
        input.expect_magic(b"RONDOLOG\x01\0\0\0\0\0\0\0")?;
        let stored_id = input.number(8)?;
        if stored_id != id || xxh3_64(fields) != u64::from_le_bytes(*checksum) {
            return None;
        }

        let sequence_before = input.number(8)?;
        let previous_end = input.number(8)?;
        Some(Self { sequence_before, previous_end })
    }
}

/// A record whose checksum matches. Its offsets count from the beginning of the segment.
struct Record<'a> {
    start: u64,
    end: u64,
    /// The segment was on disk up to this offset when the record was written.
    durable_to: u64,
    batches: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns `None` if no intact record begins at `start`.
    fn decode(segment: &'a [u8], id: u64, start: u64) -> Option<Self> {
        let mut input = Input(segment.get(start as usize..)?);
        input.expect_magic(RECORD_MAGIC)?;
        let batches_len = input.number(4)?;
        let checksum = input.number(8)?;
        let mut body = Input(input.take(RECORD_FIELDS_BYTES + batches_len)?);
        let end = (segment.len() - input.0.len()) as u64;

        // The engine reused the files of old segments. The seed depends on the segment's id and the offset, so records
        // that are left over from a file's earlier use fail the checksum.
        let seed = id.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ start;
        if xxh3_64_with_seed(body.0, seed) != checksum {
            return None;
        }

        let durable_to = body.number(8)?;
        let _last_sequence = body.number(8)?;
        let _batch_count = body.number(8)?;
        Some(Self { start, end, durable_to, batches: body.0 })
    }
}

/// Returns all intact records of a segment, including those after invalid bytes.
fn records(segment: &[u8], id: u64) -> impl Iterator<Item = Record<'_>> {
    let first = find_record(segment, id, RECORDS_START);
    std::iter::successors(first, move |previous| find_record(segment, id, previous.end))
}

/// Returns the first intact record that begins at or after `from`.
fn find_record(segment: &[u8], id: u64, from: u64) -> Option<Record<'_>> {
    let rest = segment.get(from as usize..)?;
    let mut possible_starts = memchr::memmem::find_iter(rest, RECORD_MAGIC);
    possible_starts.find_map(|at| Record::decode(segment, id, from + at as u64))
}
