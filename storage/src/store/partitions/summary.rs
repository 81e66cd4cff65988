//! What a Merkle tree needs of an object. The engine keeps it with the key of a large value, so that a start after a crash
//! does not read the values. Bytes: `docs/internals/formats.md`.

use bytes::Bytes;

use crate::engine::Scanned;
use crate::store::rows::index::{Counters, counters_of};
use crate::versions::{ActorId, Object};

const VERSION: u8 = 1;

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
        let (object, digest) = (Object::decode(envelope).ok()?, Object::digest(envelope)?);
        let content = match object.intent() {
            Some(_) => Content::Intent,
            None if object.has_value() => Content::Value,
            None => Content::Nothing,
        };
        Some(Self { digest, content, counters: counters_of(&object).collect() })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[VERSION, content], numbers) = bytes.split_first_chunk()? else { return None };
        let content = *[Content::Nothing, Content::Value, Content::Intent].get(usize::from(content))?;
        let (digest, counters) = numbers.as_chunks().0.split_first()?;
        let counter = |&[actor, counter]: &[_; 2]| (ActorId(u64::from_le_bytes(actor)), u64::from_le_bytes(counter));
        let counters = counters.as_chunks().0.iter().map(counter).collect();
        Some(Self { digest: u64::from_le_bytes(*digest), content, counters })
    }
}

/// Encodes the summary of an envelope. `None` if the envelope is damaged.
pub(in crate::store) fn summarize(envelope: &Bytes) -> Option<Vec<u8>> {
    let Summary { digest, content, counters } = Summary::of_envelope(envelope)?;
    let numbers = std::iter::once(digest).chain(counters.iter().flat_map(|(actor, counter)| [actor.0, *counter]));
    Some([VERSION, content as u8].into_iter().chain(numbers.flat_map(u64::to_le_bytes)).collect())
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
            assert_eq!(Summary::of(&Scanned::Summary(summarize(&envelope).unwrap().into())), Some(whole));
            assert_eq!(summarize(&envelope.slice(1..)), None);
        }
    }
}
