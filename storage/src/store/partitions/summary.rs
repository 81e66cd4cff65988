//! What the engine keeps with the key of a large value, so that the value need not be read. Bytes: `docs/internals/formats.md`.
//!
//! A summary has one of two formats. The short one has only what a Merkle tree needs. The other has the row's [`Head`].

use bytes::Bytes;

use crate::engine::Scanned;
use crate::store::rows::index::{Counters, counters_of};
use crate::versions::{ActorId, Object};

const SHORT_FORMAT: u8 = 1;
const HEAD_FORMAT: u8 = 2;

/// A row without its values and their metadata.
#[derive(Debug)]
pub(in crate::store) struct Head {
    /// The digest of the whole envelope.
    pub(in crate::store) digest: u64,
    /// The length of the whole envelope.
    pub(in crate::store) bytes: usize,
    /// The result of [`Object::summary`].
    pub(in crate::store) object: Object,
}

impl Head {
    /// Whether a summary has a head.
    pub(in crate::store) fn is_in(summary: &[u8]) -> bool {
        summary.first() == Some(&HEAD_FORMAT)
    }

    /// The length of the whole envelope, if the summary has a head.
    pub(in crate::store) fn bytes_in(summary: &Bytes) -> Option<usize> {
        Self::decode(summary).map(|head| head.bytes)
    }

    /// `None` if the summary has no head.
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

/// What a Merkle tree needs of a row.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct Summary {
    pub(in crate::store) digest: u64,
    pub(in crate::store) content: Content,
    pub(in crate::store) counters: Counters,
}

/// What a row has, as far as the entries beside it depend on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Content {
    Nothing = 0,
    Value = 1,
    /// With a value or without one. Only from cluster version 9 on.
    Intent = 2,
}

impl Summary {
    /// `None` if the row is damaged.
    pub(in crate::store) fn of(scanned: &Scanned) -> Option<Self> {
        match scanned {
            Scanned::Value(envelope) => Self::of_envelope(envelope),
            Scanned::Summary(bytes) => Self::decode(bytes),
        }
    }

    fn of_envelope(envelope: &Bytes) -> Option<Self> {
        Some(Self::of_object(&Object::decode(envelope).ok()?, Object::digest(envelope)?))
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

        let (&[SHORT_FORMAT, content], numbers) = bytes.split_first_chunk()? else { return None };
        let content = *[Content::Nothing, Content::Value, Content::Intent].get(usize::from(content))?;
        let (digest, counters) = numbers.as_chunks().0.split_first()?;
        let counter = |&[actor, counter]: &[_; 2]| (ActorId(u64::from_le_bytes(actor)), u64::from_le_bytes(counter));
        let counters = counters.as_chunks().0.iter().map(counter).collect();
        Some(Self { digest: u64::from_le_bytes(*digest), content, counters })
    }
}

/// Encodes the short summary of an envelope. `None` if the envelope is damaged, or the summary too long.
pub(in crate::store) fn summarize(envelope: &Bytes, bytes_max: usize) -> Option<Vec<u8>> {
    let Summary { digest, content, counters } = Summary::of_envelope(envelope)?;

    let mut summary = vec![SHORT_FORMAT, content as u8];
    summary.extend(digest.to_le_bytes());
    for (actor, counter) in counters {
        summary.extend(actor.0.to_le_bytes());
        summary.extend(counter.to_le_bytes());
    }

    (summary.len() <= bytes_max).then_some(summary)
}

/// Like [`summarize`], but with the head if that fits. Releases before 0.6.0 would take such a summary for damage.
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
            let whole = Summary::of(&Scanned::Value(envelope.clone())).unwrap();
            for summarize in [summarize, summarize_with_head] {
                assert_eq!(Summary::decode(&summarize(&envelope, usize::MAX).unwrap().into()).as_ref(), Some(&whole));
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
