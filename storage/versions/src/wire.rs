//! The building blocks of this crate's binary formats: numbers, byte strings and contexts.
//!
//! Encoders write to a [`Sink`], and decoders read from a [`Reader`]. Each value has exactly one encoding, so that
//! equal states have equal bytes and replicas can compare digests (V5). The reader rejects every other encoding.
//!
//! A context is a sorted list of *ranges*. Each covers the counters of one actor (a storage instance) above `after`, up
//! to and including `upto`.

use bytes::Bytes;

use super::context::Range;
use super::{ActorId, CausalContext, EnvelopeError};

type Result<T> = std::result::Result<T, EnvelopeError>;

/// The smallest range in a context: a gap and a length.
const RANGE_BYTES_MIN: usize = 1 + 1;
/// The smallest actor in a context: its id, the number of its ranges, and one range.
const ACTOR_BYTES_MIN: usize = 8 + 1 + RANGE_BYTES_MIN;

/// A destination for encoded bytes. `Vec<u8>` stores them and `Length` counts them, so that the same code computes the
/// size of a buffer and fills it.
pub(crate) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    fn put_u8(&mut self, byte: u8) {
        self.put(&[byte]);
    }

    fn put_u64(&mut self, number: u64) {
        self.put(&number.to_le_bytes());
    }

    /// Writes a number as LEB128: seven bits per byte, least significant first, with the top bit set on all bytes but
    /// the last.
    fn put_varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.put_u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.put_u8(number as u8);
    }

    /// Writes the length, then the bytes.
    fn put_sized(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len() as u64);
        self.put(bytes);
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_u8(&mut self, byte: u8) {
        self.push(byte);
    }
}

/// Counts the bytes.
#[derive(Default)]
pub(crate) struct Length(pub(crate) usize);

impl Sink for Length {
    fn put(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn put_varint(&mut self, number: u64) {
        // Each byte holds seven bits. `| 1` makes 0 take one byte too.
        self.0 += (number | 1).ilog2() as usize / 7 + 1;
    }
}

/// Reads values from the front of a byte slice.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(EnvelopeError::Content("it ends too early"))?;
        self.rest = rest;
        Ok(head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    pub(crate) fn u64(&mut self) -> Result<u64> {
        let bytes = self.take(8)?.try_into().expect("`take(8)` returns 8 bytes");
        Ok(u64::from_le_bytes(bytes))
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u64> {
        // Most numbers are lengths and counts of one byte.
        if let [byte @ 0..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(u64::from(*byte));
        }
        self.long_varint()
    }

    fn long_varint(&mut self) -> Result<u64> {
        const BYTES_MAX: usize = 10;

        let mut number = 0;
        for (index, &byte) in self.rest.iter().take(BYTES_MAX).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return match byte {
                    // A last byte of zero would be a second encoding of a shorter number.
                    0 if index > 0 => Err(EnvelopeError::Content("an over-long number")),
                    // Nine bytes hold 63 bits, so the tenth may only have one.
                    2.. if index + 1 == BYTES_MAX => Err(EnvelopeError::Content("a number of more than 64 bits")),
                    _ => Ok(number),
                };
            }
        }

        // The number has no last byte. Either the input ends too early, which `take` reports, or the number is too
        // long.
        self.take(BYTES_MAX)?;
        Err(EnvelopeError::Content("a number of more than 64 bits"))
    }

    /// Reads a count of items that take at least `bytes_min` bytes each. A count that cannot fit in the rest of the
    /// input is an error, so nothing is allocated for it.
    pub(crate) fn count(&mut self, bytes_min: usize) -> Result<usize> {
        let count = self.varint()?;
        match usize::try_from(count) {
            Ok(count) if count <= self.rest.len() / bytes_min => Ok(count),
            _ => Err(EnvelopeError::Content("a count that exceeds the remaining bytes")),
        }
    }

    /// Reads a length, and then that many bytes.
    pub(crate) fn sized(&mut self) -> Result<&'a [u8]> {
        let len = self.count(1)?;
        self.take(len)
    }

    /// Like [`sized`](Self::sized), but returns a slice that shares the memory of `whole`, the buffer of this reader.
    pub(crate) fn sized_shared(&mut self, whole: &Bytes) -> Result<Bytes> {
        Ok(whole.slice_ref(self.sized()?))
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Fails unless all the input has been read.
    pub(crate) fn end(self) -> Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(EnvelopeError::Content("extra bytes at the end")) }
    }
}

/// Maps 0, -1, 1, -2, … to 0, 1, 2, 3, …, so that numbers near zero have short varints whatever their sign.
pub(crate) fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63) as u64
}

pub(crate) fn from_zigzag(zigzag: u64) -> i64 {
    (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)
}

/// Writes the number of actors. For each actor follow its id, the number of its ranges, and for each range the gap
/// since the end of the previous range and its length.
pub(crate) fn put_context(sink: &mut impl Sink, context: &CausalContext) {
    sink.put_varint(context.actor_count() as u64);
    for ranges in context.ranges().chunk_by(|a, b| a.actor == b.actor) {
        sink.put_u64(ranges[0].actor.0);
        sink.put_varint(ranges.len() as u64);

        let mut previous_end = 0;
        for range in ranges {
            sink.put_varint(range.after - previous_end);
            sink.put_varint(range.upto - range.after);
            previous_end = range.upto;
        }
    }
}

pub(crate) fn read_context(reader: &mut Reader<'_>) -> Result<CausalContext> {
    let mut context = CausalContext::default();
    let mut previous_actor = None;

    for _ in 0..reader.count(ACTOR_BYTES_MIN)? {
        let actor = ActorId(reader.u64()?);
        if previous_actor.is_some_and(|previous| previous >= actor) {
            return Err(EnvelopeError::Content("actors out of order"));
        }
        previous_actor = Some(actor);

        read_ranges(reader, actor, &mut context)?;
    }
    Ok(context)
}

fn read_ranges(reader: &mut Reader<'_>, actor: ActorId, context: &mut CausalContext) -> Result<()> {
    let count = reader.count(RANGE_BYTES_MIN)?;
    if count == 0 {
        return Err(EnvelopeError::Content("an actor without a range"));
    }
    if context.len() + count > CausalContext::RANGES_MAX {
        return Err(EnvelopeError::Content("a context with too many ranges"));
    }

    let mut previous_end = 0u64;
    for index in 0..count {
        let gap = reader.varint()?;
        let len = reader.varint()?;
        if len == 0 || (index > 0 && gap == 0) {
            return Err(EnvelopeError::Content("ranges that touch or are empty"));
        }

        let overflow = || EnvelopeError::Content("a counter of more than 64 bits");
        let after = previous_end.checked_add(gap).ok_or_else(overflow)?;
        let upto = after.checked_add(len).ok_or_else(overflow)?;
        context.push(Range { actor, after, upto });
        previous_end = upto;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_has_one_spelling() {
        for number in [0, 1, 127, 128, 16_383, 16_384, 1 << 51, u64::MAX - 1, u64::MAX] {
            let mut bytes = Vec::new();
            bytes.put_varint(number);
            let mut reader = Reader::new(&bytes);
            assert_eq!(reader.varint(), Ok(number));
            assert_eq!(reader.end(), Ok(()));
        }
    }

    #[test]
    fn over_long_and_over_large_numbers_are_refused() {
        for bytes in [&[0x80, 0x00][..], &[0xff, 0x80, 0x00], &[0xff; 11]] {
            assert!(Reader::new(bytes).varint().is_err(), "{bytes:x?}");
        }
        let mut above = vec![0xff; 9];
        above.push(0x02);
        assert_eq!(Reader::new(&above).varint(), Err(EnvelopeError::Content("a number of more than 64 bits")));
        assert!(Reader::new(&[0x80]).varint().is_err(), "cut in the middle");
    }

    #[test]
    fn a_count_is_held_against_what_is_left() {
        let mut bytes = Vec::new();
        bytes.put_varint(u64::MAX);
        assert!(Reader::new(&bytes).count(1).is_err());
        assert_eq!(Reader::new(&[2, 0, 0]).count(1), Ok(2));
        assert!(Reader::new(&[2, 0, 0]).count(2).is_err());
    }
}
