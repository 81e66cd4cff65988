//! Encodes and decodes the rows in which hints are stored (`docs/internals/formats.md`).
//!
//! ```text
//! key:   target node (16 bytes, big-endian) ‖ row key of the object, which begins with its token (8 bytes)
//! value: format (1 byte) ‖ time in µs since 1970 (8 bytes) ‖ checksum of both (8 bytes) ‖ envelope
//! ```
//!
//! The time and the checksum are little-endian. The envelope has its own checksum.
//!
//! The *target* is the node that the hint is kept for. The time is when the oldest write in the hint was stored.

use bytes::Bytes;
use rondo_ring::{NodeId, Token};
use xxhash_rust::xxh3::xxh3_64;

use crate::Key;
use crate::versions::Object;

const FORMAT: u8 = 1;
/// The length of the format and the time, which the header's checksum covers.
const CHECKSUMMED_BYTES: usize = 9;
const HEADER_BYTES: usize = CHECKSUMMED_BYTES + size_of::<u64>();
const TARGET_BYTES: usize = size_of::<NodeId>();

/// The row key of a hint: target (16 bytes, big-endian) ‖ row key of the object.
pub(super) fn hint_key(target: NodeId, row: &[u8]) -> Bytes {
    [&target.0.to_be_bytes(), row].concat().into()
}

/// The range of a target's rows that follow `after`: the first key, and the end, which is exclusive.
pub(super) fn bounds(target: NodeId, after: Option<&[u8]>) -> (Vec<u8>, Option<Vec<u8>>) {
    let from = match after {
        Some(after) => [&target.0.to_be_bytes(), after, &[0]].concat(),
        None => target.0.to_be_bytes().to_vec(),
    };
    (from, target.0.checked_add(1).map(|next| next.to_be_bytes().to_vec()))
}

/// The target and the object's key in a hint's row key. `None` if it is invalid.
pub(super) fn target_and_key(row: &Bytes) -> Option<(NodeId, Key)> {
    let target = target_of(row)?;
    let key = Key::from_row(row.slice(TARGET_BYTES..)).ok()?;
    Some((target, key))
}

/// The target in a hint's row key. The rest of the key is not checked.
pub(super) fn target_of(row: &[u8]) -> Option<NodeId> {
    let target = row.first_chunk()?;
    Some(NodeId(u128::from_be_bytes(*target)))
}

/// The token in a hint's row key. The rest of the key is not checked.
pub(super) fn token_of(row: &[u8]) -> Option<Token> {
    let token = row.get(TARGET_BYTES..)?.first_chunk()?;
    Some(Token(u64::from_be_bytes(*token)))
}

/// A stored hint.
#[derive(Clone, Debug)]
pub(in crate::store) struct StoredHint {
    /// The time when the oldest write in the hint was stored, in µs since 1970.
    pub(super) since_us: u64,
    pub(super) envelope: Bytes,
    pub(super) object: Object,
}

impl StoredHint {
    /// The length of the row's value.
    pub(super) fn value_bytes(&self) -> usize {
        HEADER_BYTES + self.envelope.len()
    }
}

/// Encodes the value of a hint's row.
pub(super) fn encode(since_us: u64, envelope: &[u8]) -> Bytes {
    let mut value = Vec::with_capacity(HEADER_BYTES + envelope.len());
    value.push(FORMAT);
    value.extend_from_slice(&since_us.to_le_bytes());
    value.extend_from_slice(&xxh3_64(&value).to_le_bytes());
    value.extend_from_slice(envelope);
    value.into()
}

/// The time in the header of a stored hint. `None` if the header is damaged or has another format.
pub(super) fn since_us(value: &[u8]) -> Option<u64> {
    let header = value.get(..HEADER_BYTES)?;
    let (checksummed, checksum) = header.split_at(CHECKSUMMED_BYTES);
    if checksummed[0] != FORMAT || checksum != xxh3_64(checksummed).to_le_bytes() {
        return None;
    }

    let time = checksummed[1..].try_into().expect("the time has eight bytes");
    Some(u64::from_le_bytes(time))
}

/// Decodes a stored hint. `None` if it is damaged.
pub(super) fn decode(value: &Bytes) -> Option<StoredHint> {
    let since_us = since_us(value)?;
    let envelope = value.slice(HEADER_BYTES..);
    let object = Object::decode(&envelope).ok()?;
    Some(StoredHint { since_us, envelope, object })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::{ActorId, CausalContext, Dot, Metadata, Sibling};

    fn envelope() -> Bytes {
        let mut object = Object::default();
        let dot = Dot { actor: ActorId(1), counter: 2 };
        let sibling = Sibling { dot, value: Some("v".into()), metadata: Metadata::default() };
        object.update(&CausalContext::default(), sibling);
        object.encode()
    }

    /// The format must stay as documented in `docs/internals/formats.md`: a hint stored by an earlier build must still
    /// be delivered.
    #[test]
    fn the_format_is_the_documented_one() {
        let value = encode(0x0102_0304_0506_0708, b"envelope");
        let sum = xxh3_64(&value[..9]).to_le_bytes();
        assert_eq!(value[..9], [1, 8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!((&value[9..17], &value[17..]), (&sum[..], &b"envelope"[..]));
        let key = Key::new("b", "k").unwrap();
        let row = hint_key(NodeId(0xab), key.row());
        assert_eq!((row[15], &row[16..]), (0xab, &key.row()[..]));
        assert_eq!(target_and_key(&row), Some((NodeId(0xab), key.clone())));
        assert_eq!(token_of(&row), Some(key.token()));
    }

    #[test]
    fn any_changed_byte_makes_it_unreadable() {
        let value = encode(77, &envelope());
        assert_eq!(decode(&value).unwrap().since_us, 77);
        for at in 0..value.len() {
            let mut changed = value.to_vec();
            changed[at] ^= 1;
            assert!(decode(&changed.into()).is_none(), "byte {at}");
        }
        assert!(decode(&Bytes::new()).is_none() && target_and_key(&Bytes::from_static(b"short")).is_none());
    }

    #[test]
    fn a_targets_rows_are_one_range() {
        let (from, to) = bounds(NodeId(7), None);
        let row = hint_key(NodeId(7), b"x");
        assert!(from[..] <= row[..] && row[..] < to.unwrap()[..]);
        let (behind, _) = bounds(NodeId(7), Some(b"x"));
        assert!(row[..] < behind[..] && behind[..] < hint_key(NodeId(7), b"x\0\0")[..]);
        assert_eq!(bounds(NodeId(u128::MAX), None).1, None);
    }
}
