//! The two kinds of fields of Protocol Buffers that etcd's messages have: numbers, and bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::Result;

const NUMBER: u8 = 0;
const BYTES: u8 = 2;

/// Appends a field of bytes.
pub(super) fn field(message: &mut BytesMut, tag: u8, value: &[u8]) {
    message.put_u8(tag << 3 | BYTES);
    put_varint(message, value.len() as u64);
    message.put_slice(value);
}

/// Appends a field with a number.
pub(super) fn number(message: &mut BytesMut, tag: u8, value: u64) {
    message.put_u8(tag << 3 | NUMBER);
    put_varint(message, value);
}

fn put_varint(message: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        message.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    message.put_u8(value as u8);
}

fn take_varint(input: &mut Bytes) -> Result<u64> {
    let length = 1 + input.iter().take(10).position(|byte| *byte < 0x80).ok_or("a number has no end")?;
    Ok(input.split_to(length).iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// The fields of a message, each with its tag.
#[derive(Default)]
pub(super) struct Message {
    numbers: Vec<(u64, u64)>,
    bytes: Vec<(u64, Bytes)>,
}

impl Message {
    pub(super) fn read(mut input: Bytes) -> Result<Self> {
        let mut message = Self::default();
        while input.has_remaining() {
            let (head, value) = (take_varint(&mut input)?, take_varint(&mut input)?);
            match head as u8 & 7 {
                NUMBER => message.numbers.push((head >> 3, value)),
                BYTES if value <= input.len() as u64 => message.bytes.push((head >> 3, input.split_to(value as usize))),
                _ => return Err("a message has a field that cannot be read".into()),
            }
        }
        Ok(message)
    }

    /// A number that is 0 is not sent.
    pub(super) fn number(&self, tag: u64) -> u64 {
        self.numbers.iter().find(|(its, _)| *its == tag).map_or(0, |(_, value)| *value)
    }

    pub(super) fn all(&self, tag: u64) -> impl Iterator<Item = Bytes> {
        self.bytes.iter().filter(move |(its, _)| *its == tag).map(|(_, value)| value.clone())
    }

    pub(super) fn first(&self, tag: u64) -> Result<Bytes> {
        self.all(tag).next().ok_or_else(|| format!("a message lacks its field {tag}").into())
    }
}
