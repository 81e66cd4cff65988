//! A record of the commit log: a group of batches under one checksum. `docs/internals/formats.md` describes the bytes.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Batch, Keyspace, Write};

/// The first bytes of every record. They make the search for the next record cheap.
pub(super) const MAGIC: [u8; 4] = *b"RREC";
/// Length of the header, which precedes the payload.
pub(super) const HEADER_BYTES: usize = 48;
/// Length of the part of the header that its own checksum covers.
const HEADER_COVERED: usize = 40;
/// Header of a write: keyspace, kind, key length, value length.
const WRITE_HEADER_BYTES: usize = 8;

const KIND_REMOVE: u8 = 0;
const KIND_SET: u8 = 1;

/// The position of a record, which seeds its checksums. The salt is a random number of the segment, so that bytes sent
/// by a client are never a valid record.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordPosition {
    pub(super) salt: u64,
    pub(super) offset: u64,
}

impl RecordPosition {
    fn seed(self) -> u64 {
        // The multiplier is odd, so distinct offsets give distinct seeds.
        self.salt ^ self.offset.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }
}

/// Starts a record in `buffer`. [`push_batch`] adds the batches.
pub(super) fn begin(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(HEADER_BYTES, 0);
}

/// Adds a batch. This is the only time that a value is copied on its way to the disk.
pub(super) fn push_batch(buffer: &mut Vec<u8>, batch: &Batch) {
    let count = u32::try_from(batch.len()).expect("invariant: the size of a batch is limited");
    buffer.extend_from_slice(&count.to_le_bytes());
    for write in batch {
        let key_len = u16::try_from(write.key.len()).expect("invariant: submit checked the key's length");
        let value = write.value.as_deref();
        let value_len =
            u32::try_from(value.map_or(0, <[u8]>::len)).expect("invariant: submit checked the value's length");
        buffer.extend_from_slice(&[write.keyspace as u8, if value.is_some() { KIND_SET } else { KIND_REMOVE }]);
        buffer.extend_from_slice(&key_len.to_le_bytes());
        buffer.extend_from_slice(&value_len.to_le_bytes());
        buffer.extend_from_slice(&write.key);
        buffer.extend_from_slice(value.unwrap_or_default());
    }
}

/// The batch numbers of a record. Batches are numbered across all segments. The log leaves out only those in tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchNumbers {
    /// Number of the first batch.
    pub(super) first: u64,
    pub(super) batches: u32,
    /// Every batch up to this number was on disk when the record was written.
    pub(super) durable: u64,
}

impl BatchNumbers {
    /// Returns false for numbers that no log can have: those of no batch, or above 64 bits.
    fn are_possible(self) -> bool {
        self.batches > 0 && self.first.checked_add(self.batches.into()).is_some()
    }

    /// Returns the number of the last batch.
    pub(super) fn last(self) -> u64 {
        self.first + u64::from(self.batches) - 1
    }
}

/// Fills in the header.
pub(super) fn seal(buffer: &mut [u8], place: RecordPosition, numbers: BatchNumbers) {
    let (header, payload) = buffer.split_at_mut(HEADER_BYTES);
    let payload_len = u32::try_from(payload.len()).expect("invariant: a group is far below 4 GiB");
    header[..4].copy_from_slice(&MAGIC);
    header[4..8].copy_from_slice(&payload_len.to_le_bytes());
    header[8..16].copy_from_slice(&numbers.first.to_le_bytes());
    header[16..24].copy_from_slice(&numbers.durable.to_le_bytes());
    header[24..28].copy_from_slice(&numbers.batches.to_le_bytes());
    header[28..32].fill(0);
    header[32..40].copy_from_slice(&xxh3_64_with_seed(payload, place.seed()).to_le_bytes());
    let checksum = xxh3_64_with_seed(&header[..HEADER_COVERED], place.seed());
    header[40..48].copy_from_slice(&checksum.to_le_bytes());
}

/// A record whose checksums match.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) numbers: BatchNumbers,
    payload: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns the record at the start of `bytes`, if it is complete and belongs to `place`. The header is checked
    /// first. Otherwise bytes that look like headers could make a search read the rest of the file once for each of
    /// them.
    pub(super) fn read(bytes: &'a [u8], place: RecordPosition) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        if header[..4] != MAGIC || xxh3_64_with_seed(&header[..HEADER_COVERED], place.seed()) != u64_at(header, 40) {
            return None;
        }
        let payload = bytes.get(HEADER_BYTES..HEADER_BYTES + u32_at(header, 4) as usize)?;
        let numbers =
            BatchNumbers { first: u64_at(header, 8), durable: u64_at(header, 16), batches: u32_at(header, 24) };
        let is_whole = numbers.are_possible() && xxh3_64_with_seed(payload, place.seed()) == u64_at(header, 32);
        is_whole.then_some(Self { numbers, payload })
    }

    /// Length in the file.
    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }

    /// Passes every write to `apply` in order, with the number of its batch. Keys and values are copied, so that they
    /// do not keep the whole segment in memory.
    ///
    /// # Errors
    /// The payload is invalid although its checksum matches, so another program wrote it.
    pub(super) fn replay(&self, mut apply: impl FnMut(u64, Write)) -> Result<(), String> {
        let mut rest = self.payload;
        for sequence in self.numbers.first..=self.numbers.last() {
            for _ in 0..u32_at(take(&mut rest, 4)?, 0) {
                apply(sequence, take_write(&mut rest)?);
            }
        }
        if rest.is_empty() { Ok(()) } else { Err(format!("{} bytes follow the last batch", rest.len())) }
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], String> {
    let (head, tail) = rest.split_at_checked(len).ok_or_else(|| "a batch ends early".to_owned())?;
    *rest = tail;
    Ok(head)
}

fn take_write(rest: &mut &[u8]) -> Result<Write, String> {
    let header = take(rest, WRITE_HEADER_BYTES)?;
    let keyspace = *Keyspace::ALL
        .get(usize::from(header[0]))
        .ok_or_else(|| format!("keyspace {} is not known to this version", header[0]))?;
    let key_len = usize::from(u16::from_le_bytes([header[2], header[3]]));
    let value_len = u32_at(header, 4) as usize;
    let key = Bytes::copy_from_slice(take(rest, key_len)?);
    let value = Bytes::copy_from_slice(take(rest, value_len)?);
    match header[1] {
        KIND_SET => Ok(Write { keyspace, key, value: Some(value) }),
        KIND_REMOVE => Ok(Write { keyspace, key, value: None }),
        kind => Err(format!("kind {kind} of a write is not known to this version")),
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("invariant: four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("invariant: eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: RecordPosition = RecordPosition { salt: 3, offset: 4_096 };
    const NUMBERS: BatchNumbers = BatchNumbers { first: 7, batches: 2, durable: 5 };

    fn sample() -> Vec<u8> {
        let set =
            Write { keyspace: Keyspace::Objects, key: Bytes::from_static(b"k"), value: Some(Bytes::from_static(b"v")) };
        let remove = Write { keyspace: Keyspace::Names, key: Bytes::from_static(b"gone"), value: None };
        let mut buffer = Vec::new();
        begin(&mut buffer);
        push_batch(&mut buffer, &Batch::from_vec(vec![set]));
        push_batch(&mut buffer, &Batch::from_vec(vec![remove]));
        seal(&mut buffer, PLACE, NUMBERS);
        buffer
    }

    #[test]
    fn a_record_reads_back_at_its_place_and_nowhere_else() {
        let buffer = sample();
        let record = Record::read(&buffer, PLACE).unwrap();
        let mut seen = Vec::new();
        record.replay(|sequence, write| seen.push((sequence, write.keyspace, write.key, write.value))).unwrap();
        let set = (7, Keyspace::Objects, Bytes::from_static(b"k"), Some(Bytes::from_static(b"v")));
        assert_eq!(seen, [set, (8, Keyspace::Names, Bytes::from_static(b"gone"), None)]);
        assert_eq!((record.numbers, record.numbers.last(), record.bytes()), (NUMBERS, 8, buffer.len()));
        assert!(Record::read(&buffer, RecordPosition { salt: 4, ..PLACE }).is_none());
        assert!(Record::read(&buffer, RecordPosition { offset: 4_097, ..PLACE }).is_none());
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let buffer = sample();
        for bit in 0..buffer.len() * 8 {
            let mut damaged = buffer.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::read(&damaged, PLACE).is_none(), "bit {bit}");
        }
        for len in 0..buffer.len() {
            assert!(Record::read(&buffer[..len], PLACE).is_none(), "cut at {len}");
        }
    }
}
