//! Encodes and decodes the records of the commit log. A record holds a group of batches that were committed together.
//!
//! The writer thread builds a record with [`begin`] and [`push_batch`], and the log completes it with [`seal`]. At a
//! start, recovery decodes it with [`Record::read`]. All numbers are little-endian (see also
//! `docs/internals/formats.md`):
//!
//! ```text
//! record = header (see `field`), batch...
//! batch  = number of writes (u32), write...
//! write  = keyspace (u8), kind (u8), key length (u16), value length (u32), key, value
//! ```
//!
//! A *batch* is a list of writes that are applied together. A write sets or removes (its *kind*) one key in a
//! *keyspace*, which is one of the engine's four separate maps.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{Batch, Keyspace, Write};

/// The first bytes of every record. They make the search for the next record cheap.
pub(super) const MAGIC: [u8; 4] = *b"RREC";
/// Length of the header, which precedes the payload.
pub(super) const HEADER_BYTES: usize = 48;
/// Length of the number of writes, with which a batch begins.
const BATCH_HEADER_BYTES: usize = 4;
/// Length of the header of a write: keyspace, kind, key length, value length.
const WRITE_HEADER_BYTES: usize = 8;

/// The positions of the fields in a record's header.
mod field {
    use std::ops::Range;

    pub(super) const MAGIC: Range<usize> = 0..4;
    pub(super) const PAYLOAD_LEN: Range<usize> = 4..8;
    pub(super) const FIRST_BATCH: Range<usize> = 8..16;
    pub(super) const DURABLE_BATCH: Range<usize> = 16..24;
    pub(super) const BATCHES: Range<usize> = 24..28;
    pub(super) const UNUSED: Range<usize> = 28..32;
    pub(super) const PAYLOAD_CHECKSUM: Range<usize> = 32..40;
    /// Covers all fields before it.
    pub(super) const HEADER_CHECKSUM: Range<usize> = 40..48;
}

const KIND_REMOVE: u8 = 0;
const KIND_SET: u8 = 1;

/// The position of a record. It seeds the record's checksums, so the same bytes are not valid anywhere else.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordPosition {
    /// A random number in the header of the log file (the *segment*). Clients do not know it, so they cannot store a
    /// value that recovery would mistake for a record.
    pub(super) salt: u64,
    /// The offset of the record in its segment.
    pub(super) offset: u64,
}

impl RecordPosition {
    fn seed(self) -> u64 {
        // The multiplier is odd, so distinct offsets give distinct seeds.
        self.salt ^ self.offset.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    fn checksum(self, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.seed())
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
        let kind = if write.value.is_some() { KIND_SET } else { KIND_REMOVE };
        let value = write.value.as_deref().unwrap_or_default();
        let key_len = u16::try_from(write.key.len()).expect("invariant: submit checked the key's length");
        let value_len = u32::try_from(value.len()).expect("invariant: submit checked the value's length");

        buffer.extend_from_slice(&[write.keyspace as u8, kind]);
        buffer.extend_from_slice(&key_len.to_le_bytes());
        buffer.extend_from_slice(&value_len.to_le_bytes());
        buffer.extend_from_slice(&write.key);
        buffer.extend_from_slice(value);
    }
}

/// The sequence numbers of a record's batches. Batches are numbered consecutively across all segments. The log skips a
/// number only if that batch is already in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchNumbers {
    /// Number of the first batch.
    pub(super) first: u64,
    /// How many batches the record has.
    pub(super) batches: u32,
    /// Every batch up to this number was on disk when the record was written. If such a batch is missing at a start,
    /// recovery knows that the log is damaged, and that it was not just cut short by a crash.
    pub(super) durable: u64,
}

impl BatchNumbers {
    /// False if no log can have these numbers, because the record has no batch or the numbers overflow.
    fn are_possible(self) -> bool {
        self.batches > 0 && self.first.checked_add(self.batches.into()).is_some()
    }

    /// Returns the number of the last batch.
    pub(super) fn last(self) -> u64 {
        self.first + u64::from(self.batches) - 1
    }
}

/// Completes the record in `buffer` by filling in its header.
pub(super) fn seal(buffer: &mut [u8], position: RecordPosition, numbers: BatchNumbers) {
    let (header, payload) = buffer.split_at_mut(HEADER_BYTES);
    let payload_len = u32::try_from(payload.len()).expect("invariant: a group is far below 4 GiB");

    header[field::MAGIC].copy_from_slice(&MAGIC);
    header[field::PAYLOAD_LEN].copy_from_slice(&payload_len.to_le_bytes());
    header[field::FIRST_BATCH].copy_from_slice(&numbers.first.to_le_bytes());
    header[field::DURABLE_BATCH].copy_from_slice(&numbers.durable.to_le_bytes());
    header[field::BATCHES].copy_from_slice(&numbers.batches.to_le_bytes());
    header[field::UNUSED].fill(0);

    let payload_checksum = position.checksum(payload);
    header[field::PAYLOAD_CHECKSUM].copy_from_slice(&payload_checksum.to_le_bytes());

    let header_checksum = position.checksum(&header[..field::HEADER_CHECKSUM.start]);
    header[field::HEADER_CHECKSUM].copy_from_slice(&header_checksum.to_le_bytes());
}

/// A record whose checksums match.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) numbers: BatchNumbers,
    payload: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns the record at the start of `bytes`, if it is intact and was written at `position`.
    pub(super) fn read(bytes: &'a [u8], position: RecordPosition) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        if header[field::MAGIC] != MAGIC {
            return None;
        }

        // The header is verified before the payload. Recovery tries every occurrence of `MAGIC` as a record, and a
        // value full of false headers could otherwise make it hash the rest of the file once for each of them.
        let header_checksum = position.checksum(&header[..field::HEADER_CHECKSUM.start]);
        if header_checksum != u64_at(header, field::HEADER_CHECKSUM.start) {
            return None;
        }

        let numbers = BatchNumbers {
            first: u64_at(header, field::FIRST_BATCH.start),
            durable: u64_at(header, field::DURABLE_BATCH.start),
            batches: u32_at(header, field::BATCHES.start),
        };
        if !numbers.are_possible() {
            return None;
        }

        let payload_len = u32_at(header, field::PAYLOAD_LEN.start) as usize;
        let payload = bytes.get(HEADER_BYTES..HEADER_BYTES + payload_len)?;
        if position.checksum(payload) != u64_at(header, field::PAYLOAD_CHECKSUM.start) {
            return None;
        }

        Some(Self { numbers, payload })
    }

    /// Returns the record's length in the file.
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
            let batch_header = take(&mut rest, BATCH_HEADER_BYTES)?;
            let writes = u32_at(batch_header, 0);
            for _ in 0..writes {
                apply(sequence, take_write(&mut rest)?);
            }
        }

        if !rest.is_empty() {
            return Err(format!("{} bytes follow the last batch", rest.len()));
        }
        Ok(())
    }
}

/// Removes the first `len` bytes from `rest`, and returns them.
fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], String> {
    let (head, tail) = rest.split_at_checked(len).ok_or_else(|| "a batch ends early".to_owned())?;
    *rest = tail;
    Ok(head)
}

/// Removes the first write from `rest`, and decodes it.
fn take_write(rest: &mut &[u8]) -> Result<Write, String> {
    let header = take(rest, WRITE_HEADER_BYTES)?;
    let keyspace_number = header[0];
    let kind = header[1];
    let key_len = usize::from(u16::from_le_bytes([header[2], header[3]]));
    let value_len = u32_at(header, 4) as usize;

    let Some(&keyspace) = Keyspace::ALL.get(usize::from(keyspace_number)) else {
        return Err(format!("keyspace {keyspace_number} is not known to this version"));
    };

    let key = Bytes::copy_from_slice(take(rest, key_len)?);
    let value = Bytes::copy_from_slice(take(rest, value_len)?);

    match kind {
        KIND_SET => Ok(Write { keyspace, key, value: Some(value) }),
        KIND_REMOVE => Ok(Write { keyspace, key, value: None }),
        _ => Err(format!("kind {kind} of a write is not known to this version")),
    }
}

/// Reads the little-endian `u32` at offset `at`.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("invariant: four bytes"))
}

/// Reads the little-endian `u64` at offset `at`.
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
