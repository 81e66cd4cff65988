//! Encodes the *summary* that the engine stores next to the key of a large row, so that many reads can skip the row
//! itself.
//!
//! The engine calls [`summarize`] or [`summarize_with_head`] for each large row that it writes to a table. Its scans
//! then return these few bytes in place of the row's *envelope*, the whole encoded object. So the scan that builds a
//! Merkle tree reads a digest and a few counters for a row of 1 MiB.
//!
//! A stored summary has one of two formats, told apart by its first byte (docs/internals/formats.md):
//!
//! - The short format is the byte 1, the [`Content`], the digest, and pairs of a storage instance and a counter. It
//!   decodes to a [`ScanFacts`], which is enough for a Merkle tree.
//! - The head format is the byte 2, the digest, the length of the envelope, and the object without its values. It
//!   decodes to a [`Head`], which also serves listings. A [`ScanFacts`] can be derived from it.
//!
//! A parameter called `summary` is the stored bytes, in either format.

use bytes::Bytes;

use crate::engine::ValueOrSummary;
use crate::store::rows::index::{Counters, counters_of};
use crate::versions::{ActorId, Object};

// The first byte of a summary.
const SHORT_FORMAT: u8 = 1;
const HEAD_FORMAT: u8 = 2;

/// A row without its values and their metadata.
#[derive(Debug)]
pub(in crate::store) struct Head {
    /// The digest of the whole envelope.
    pub(in crate::store) digest: u64,
    /// The length of the whole envelope.
    pub(in crate::store) bytes: usize,
    /// The object, with each value replaced by its length. [`Object::summary`] makes it.
    pub(in crate::store) object: Object,
}

impl Head {
    /// Whether a stored summary is in the head format.
    pub(in crate::store) fn is_in(summary: &[u8]) -> bool {
        summary.first() == Some(&HEAD_FORMAT)
    }

    /// The length of the whole envelope, if the summary has a head.
    pub(in crate::store) fn bytes_in(summary: &Bytes) -> Option<usize> {
        Self::decode(summary).map(|head| head.bytes)
    }

    /// Decodes a stored summary. `None` if it is in the short format, or damaged.
    pub(in crate::store) fn decode(summary: &Bytes) -> Option<Self> {
        let rest = summary.strip_prefix(&[HEAD_FORMAT])?;
        let (digest, rest) = rest.split_first_chunk()?;
        let (bytes, envelope) = rest.split_first_chunk()?;

        Some(Self {
            digest: u64::from_le_bytes(*digest),
            bytes: u32::from_le_bytes(*bytes) as usize,
            object: Object::decode(&summary.slice_ref(envelope)).ok()?,
        })
    }

    fn encode(envelope: &Bytes) -> Option<Vec<u8>> {
        let digest = Object::digest(envelope)?.to_le_bytes();
        let bytes = u32::try_from(envelope.len()).ok()?.to_le_bytes();
        let object = Object::decode(envelope).ok()?.summary().encode();

        Some([&[HEAD_FORMAT], &digest[..], &bytes, &object].concat())
    }
}

/// What the scan that builds a Merkle tree needs to know about a row.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct ScanFacts {
    /// The digest of the whole envelope.
    pub(in crate::store) digest: u64,
    pub(in crate::store) content: Content,
    /// The highest counter of each storage instance in the object's context.
    pub(in crate::store) counters: Counters,
}

/// What a row contains. A scan uses it to fill the store's index of rows to reap and its index of intents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Content {
    /// Neither a value nor an intent, as after a delete.
    Nothing = 0,
    Value = 1,
    /// A transaction's intent, with or without a value. It occurs only from cluster version 9 on.
    Intent = 2,
}

impl ScanFacts {
    /// Takes what a scan has returned for a row: its envelope or its stored summary. `None` if that is damaged.
    pub(in crate::store) fn of(scanned: &ValueOrSummary) -> Option<Self> {
        match scanned {
            ValueOrSummary::Value(envelope) => Self::of_envelope(envelope),
            ValueOrSummary::Summary(bytes) => Self::decode(bytes),
        }
    }

    fn of_envelope(envelope: &Bytes) -> Option<Self> {
        let object = Object::decode(envelope).ok()?;
        Some(Self::of_object(&object, Object::digest(envelope)?))
    }

    fn of_object(object: &Object, digest: u64) -> Self {
        let content = match object.intent() {
            Some(_) => Content::Intent,
            None if object.has_value() => Content::Value,
            None => Content::Nothing,
        };
        Self { digest, content, counters: counters_of(object).collect() }
    }

    /// Reads a summary of either format.
    pub(in crate::store) fn decode(bytes: &Bytes) -> Option<Self> {
        if let Some(head) = Head::decode(bytes) {
            return Some(Self::of_object(&head.object, head.digest));
        }

        let (&[SHORT_FORMAT, content], rest) = bytes.split_first_chunk()? else { return None };
        let content = *[Content::Nothing, Content::Value, Content::Intent].get(usize::from(content))?;

        // The rest consists of 8-byte numbers: the digest, and then pairs of a storage instance and its counter.
        let (numbers, _) = rest.as_chunks::<8>();
        let (digest, numbers) = numbers.split_first()?;
        let (pairs, _) = numbers.as_chunks::<2>();
        let counters = pairs
            .iter()
            .map(|&[actor, counter]| (ActorId(u64::from_le_bytes(actor)), u64::from_le_bytes(counter)))
            .collect();

        Some(Self { digest: u64::from_le_bytes(*digest), content, counters })
    }
}

/// Encodes the short summary of an envelope. `None` if the envelope is damaged, or the summary exceeds `bytes_max`.
pub(in crate::store) fn summarize(envelope: &Bytes, bytes_max: usize) -> Option<Vec<u8>> {
    let ScanFacts { digest, content, counters } = ScanFacts::of_envelope(envelope)?;

    let mut summary = vec![SHORT_FORMAT, content as u8];
    summary.extend(digest.to_le_bytes());
    for (actor, counter) in counters {
        summary.extend(actor.0.to_le_bytes());
        summary.extend(counter.to_le_bytes());
    }

    (summary.len() <= bytes_max).then_some(summary)
}

/// Encodes a summary in the head format, or in the short one if the head exceeds `bytes_max`. Releases before 0.6.0
/// would take the head format for damage, which is why [`summarize`] is also used alone.
pub(in crate::store) fn summarize_with_head(envelope: &Bytes, bytes_max: usize) -> Option<Vec<u8>> {
    match Head::encode(envelope) {
        Some(head) if head.len() <= bytes_max => Some(head),
        _ => summarize(envelope, bytes_max),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_says_what_its_envelope_does() {
        let hex = include_str!("../../../versions/tests/fixtures/envelope-v1.hex");
        for digits in hex.lines().filter(|line| !line.starts_with('#')) {
            let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
            let envelope: Bytes = (0..digits.len()).step_by(2).map(byte).collect();
            let whole = ScanFacts::of(&ValueOrSummary::Value(envelope.clone())).unwrap();
            for summarize in [summarize, summarize_with_head] {
                assert_eq!(ScanFacts::decode(&summarize(&envelope, usize::MAX).unwrap().into()).as_ref(), Some(&whole));
                assert_eq!(summarize(&envelope.slice(1..), usize::MAX), None);
                assert_eq!(summarize(&envelope, 9), None);
            }

            let summary = Bytes::from(summarize_with_head(&envelope, usize::MAX).unwrap());
            let head = Head::decode(&summary).unwrap();
            assert_eq!((head.bytes, head.object), (envelope.len(), Object::decode(&envelope).unwrap().summary()));
            assert!(!summarize_with_head(&envelope, summary.len() - 1).is_some_and(|shorter| Head::is_in(&shorter)));
        }
    }
}
