//! The building blocks of messages between nodes: numbers, lengths, byte strings and keys.
//!
//! `put_x` appends an `x` to the output. `take_x` removes one from the front of the input, and returns an error if the
//! input is too short or the field exceeds its limit. Numbers are little-endian, and lengths are LEB128 in at most five
//! bytes. Decoded bytes are slices of the receive buffer, never copies.

use bytes::{Buf, Bytes};
use rondo_storage::Key;
use rondo_storage::key::KeyError;
use rondo_storage::versions::EnvelopeError;

/// The reason why bytes from a peer are not a valid message. Nothing was done.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum WireError {
    /// The message has the format of another release.
    #[error("peer message has format {0}; this release reads {VERSION}")]
    Version(u8),
    /// The message ends too early.
    #[error("peer message is truncated")]
    Short,
    /// A length is above its limit.
    #[error("peer message with a {what} of length {len}; the maximum is {max}")]
    TooLong {
        /// The field with this length.
        what: &'static str,
        /// The length in the message.
        len: usize,
        /// The limit of the field.
        max: usize,
    },
    /// A field has an invalid value.
    #[error("peer message with an invalid {0}")]
    Value(&'static str),
    /// The key is invalid.
    #[error("peer message: {0}")]
    Key(#[from] KeyError),
    /// A causal context or an object is invalid.
    #[error("peer message: {0}")]
    Context(#[from] EnvelopeError),
}

/// The format version of the messages.
pub const VERSION: u8 = 1;
/// The maximum length of an object or value, in bytes. It is the most that the storage engine accepts.
pub const OBJECT_BYTES_MAX: usize = rondo_storage::engine::VALUE_BYTES_MAX;
/// The maximum length of a metadata text, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 16 << 10;
/// The maximum length of an encoded context, in bytes.
pub(crate) const CONTEXT_BYTES_MAX: usize = 64 << 10;
/// The maximum length of an encoded key: its token, its bucket, a separator and its name.
const ROW_BYTES_MAX: usize = 8 + Key::BUCKET_BYTES_MAX + 1 + Key::KEY_BYTES_MAX;

/// Each byte of a length has seven bits of the number, lowest first. This bit is set if another byte follows.
const CONTINUES: u8 = 0x80;

pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    let mut rest = len as u32;
    while rest >= u32::from(CONTINUES) {
        out.push(rest as u8 | CONTINUES);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// Writes the length, and then the bytes.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(crate) fn put_key(out: &mut Vec<u8>, key: &Key) {
    put_bytes(out, key.row());
}

pub(crate) fn take_u8(input: &mut Bytes) -> Result<u8, WireError> {
    input.try_get_u8().map_err(|_| WireError::Short)
}

pub(crate) fn take_u16(input: &mut Bytes) -> Result<u16, WireError> {
    input.try_get_u16_le().map_err(|_| WireError::Short)
}

pub(crate) fn take_u32(input: &mut Bytes) -> Result<u32, WireError> {
    input.try_get_u32_le().map_err(|_| WireError::Short)
}

pub(crate) fn take_u64(input: &mut Bytes) -> Result<u64, WireError> {
    input.try_get_u64_le().map_err(|_| WireError::Short)
}

fn take_len(input: &mut Bytes) -> Result<usize, WireError> {
    let mut len = 0_u64;
    for shift in [0, 7, 14, 21, 28] {
        let byte = take_u8(input)?;
        len |= u64::from(byte & !CONTINUES) << shift;
        if byte & CONTINUES == 0 {
            return usize::try_from(len).map_err(|_| WireError::Value("length"));
        }
    }

    Err(WireError::Value("length"))
}

/// Takes the number of items or bytes that follow, and checks it against `max`. `what` names the field in the error.
pub(crate) fn take_count(input: &mut Bytes, what: &'static str, max: usize) -> Result<usize, WireError> {
    let len = take_len(input)?;
    if len > max {
        return Err(WireError::TooLong { what, len, max });
    }
    Ok(len)
}

/// Takes a string of at most `max` bytes. `what` names the field in the error.
pub(crate) fn take_bytes(input: &mut Bytes, what: &'static str, max: usize) -> Result<Bytes, WireError> {
    let len = take_count(input, what, max)?;
    if len > input.len() {
        return Err(WireError::Short);
    }
    Ok(input.split_to(len))
}

pub(crate) fn take_key(input: &mut Bytes) -> Result<Key, WireError> {
    let row = take_bytes(input, "key", ROW_BYTES_MAX)?;
    Ok(Key::from_row(row)?)
}
