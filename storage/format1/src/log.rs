//! The commit log: the writes that are in no table yet.
//!
//! A segment says where the one before it ends, and a record says how much of its segment was on disk before it. A gap
//! before such a place is damage. Any other gap is a write that was cut short and never acknowledged: the log ends there.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::input::{Input, InputFile, ids_in};
use crate::rows::Source;
use crate::{Damage, Keyspace, ReadError, Version};

const HEADER_BYTES: u64 = 48;
const RECORDS_START: u64 = 4_096;
/// By their numbers in the log. The second one has the names.
const KEYSPACES: [Option<Keyspace>; 4] = [Some(Keyspace::Objects), None, Some(Keyspace::Hints), Some(Keyspace::Meta)];

pub(crate) struct Log {
    dir: PathBuf,
    /// By keyspace: its tables have all writes up to this sequence number.
    flushed: [u64; 3],
    /// By keyspace: the last write of each key.
    writes: [BTreeMap<Box<[u8]>, LoggedWrite>; 3],
    pub(crate) last_sequence: u64,
    pub(crate) last_segment: u64,
}

/// A write whose value stays on disk until it is needed.
struct LoggedWrite {
    sequence: u64,
    segment: u64,
    offset: u64,
    /// `None` for a removal.
    len: Option<u32>,
}

impl Log {
    pub(crate) fn read(dir: &Path, flushed: [u64; 3], damage: &Damage) -> Result<Self, ReadError> {
        let ids = ids_in(dir, |name| u64::from_str_radix(name.strip_suffix(".log")?, 16).ok())?;
        let (last_sequence, last_segment) = (flushed.into_iter().fold(0, u64::max), ids.last().map_or(0, |id| *id));
        if (ids.is_empty() && last_sequence > 0) || ids.windows(2).any(|pair| pair[0] + 1 != pair[1]) {
            damage.note(dir, "a segment is missing");
        }
        let mut log = Self { dir: dir.into(), flushed, writes: Default::default(), last_sequence, last_segment };
        ids.into_iter().try_for_each(|id| log.read_segment(id, damage))?;
        Ok(log)
    }

    pub(crate) fn versions(&self, keyspace: Keyspace) -> Source<'_> {
        Box::new(self.writes[keyspace as usize].iter().map(|(key, write)| {
            Ok(Version { key: Bytes::copy_from_slice(key), sequence: write.sequence, value: self.value(write)? })
        }))
    }

    /// The size of the keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.writes.iter().flatten().map(|(key, write)| key.len() as u64 + write.len.map_or(0, u64::from)).sum()
    }

    fn value(&self, write: &LoggedWrite) -> Result<Option<Bytes>, ReadError> {
        let Some(len) = write.len else { return Ok(None) };
        let (path, mut value) = (self.path(write.segment), vec![0; len as usize]);
        File::open(&path)
            .and_then(|file| file.read_exact_at(&mut value, write.offset))
            .map_err(ReadError::at(&path))?;
        Ok(Some(value.into()))
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:016x}.log"))
    }

    fn header(&self, id: u64) -> Result<Option<Header>, ReadError> {
        let Some(file) = InputFile::open(&self.path(id))? else { return Ok(None) };
        Ok(file.read(0, HEADER_BYTES)?.and_then(|bytes| Header::decode(&bytes, id)))
    }

    fn read_segment(&mut self, id: u64, damage: &Damage) -> Result<(), ReadError> {
        let path = self.path(id);
        match self.header(id)? {
            Some(header) => self.last_sequence = self.last_sequence.max(header.floor),
            None => damage.note(&path, "the header is damaged"),
        }
        let declared_end = self.header(id.wrapping_add(1))?.map(|next| next.previous_end);
        let mut bytes = fs::read(&path).map_err(ReadError::at(&path))?;
        bytes.truncate(declared_end.map_or(usize::MAX, |end| end as usize));
        let durable = declared_end.or_else(|| records(&bytes, id).map(|record| record.durable_to).max()).unwrap_or(0);
        let damaged = |at| damage.note(&path, &format!("the record at byte {at} is damaged"));
        let mut end = RECORDS_START;
        for record in records(&bytes, id) {
            if record.start > end && end >= durable {
                break;
            }
            if self.replay(&record, id).is_none() || record.start > end {
                damaged(end);
            }
            end = record.end;
        }
        if end < durable {
            damaged(end);
        }
        Ok(())
    }

    fn replay(&mut self, record: &Record, segment: u64) -> Option<()> {
        let mut input = Input(record.batches);
        while !input.0.is_empty() {
            let sequence = input.number(8)?;
            self.last_sequence = self.last_sequence.max(sequence);
            for _write in 0..input.number(4)? {
                let (keyspace, is_set) = (*KEYSPACES.get(input.number(1)? as usize)?, input.number(1)? == 1);
                let (key_len, len) = (input.number(2)?, input.number(4)?);
                let (key, offset) = (input.take(key_len)?, record.end - input.0.len() as u64);
                input.take(len)?;
                if let Some(keyspace) = keyspace.filter(|&keyspace| sequence > self.flushed[keyspace as usize]) {
                    let write = LoggedWrite { sequence, segment, offset, len: is_set.then_some(len as u32) };
                    self.writes[keyspace as usize].insert(key.into(), write);
                }
            }
        }
        Some(())
    }
}

struct Header {
    /// No batch before this segment has a higher sequence number.
    floor: u64,
    previous_end: u64,
}

impl Header {
    fn decode(bytes: &[u8], id: u64) -> Option<Self> {
        let (covered, checksum) = bytes.split_last_chunk()?;
        let mut input = Input(covered);
        input.magic(b"RONDOLOG\x01\0\0\0\0\0\0\0")?;
        (input.number(8)? == id && xxh3_64(covered) == u64::from_le_bytes(*checksum)).then_some(())?;
        Some(Self { floor: input.number(8)?, previous_end: input.number(8)? })
    }
}

struct Record<'a> {
    start: u64,
    end: u64,
    durable_to: u64,
    batches: &'a [u8],
}

impl<'a> Record<'a> {
    /// The checksum depends on the place, so nothing counts that a reused file had before.
    fn decode(segment: &'a [u8], id: u64, start: u64) -> Option<Self> {
        let mut input = Input(segment.get(start as usize..)?);
        input.magic(b"RREC")?;
        let (len, checksum) = (input.number(4)?, input.number(8)?);
        let mut covered = Input(input.take(24 + len)?);
        (xxh3_64_with_seed(covered.0, id.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ start) == checksum).then_some(())?;
        let (durable_to, _last_sequence_and_count) = (covered.number(8)?, covered.take(16)?);
        Some(Self { start, end: (segment.len() - input.0.len()) as u64, durable_to, batches: covered.0 })
    }
}

/// All intact records of a segment, also those after a gap.
fn records(segment: &[u8], id: u64) -> impl Iterator<Item = Record<'_>> {
    let first_from = move |from: u64| {
        let mut starts = memchr::memmem::find_iter(segment.get(from as usize..)?, b"RREC");
        starts.find_map(|at| Record::decode(segment, id, from + at as u64))
    };
    std::iter::successors(first_from(RECORDS_START), move |before| first_from(before.end))
}
