//! Encodes and decodes *blocks*, the units in which a table is read and verified. A block has rows in key order under
//! one checksum. The table's index consists of blocks too, in which each row's value is the position of another block.
//!
//! ```text
//! block:    header (checksum, length of the content, codec), content (plain or compressed)
//! content:  the rows, the offset of each row (4 bytes each), the number of rows (4 bytes)
//! row:      length of the key (2 bytes), value field (4 bytes), key, value
//! ```
//!
//! The value field is 0 for a removed key, and otherwise the length of the value plus one. Its highest bit marks a
//! reference to a large value. `docs/internals/formats.md` has the details.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::record::{u32_at, u64_at};
use super::super::row::Row;

// The header of a block begins with the checksum, which covers everything after itself.
const CHECKSUM_BYTES: usize = 8;
const CONTENT_LEN_AT: usize = 8;
const CODEC_AT: usize = 12;
pub(super) const HEADER_BYTES: usize = 16;

// The header of a row begins with the length of the key.
const VALUE_FIELD_AT: usize = 2;
const ROW_HEADER_BYTES: usize = 6;

/// The size of a row's offset, and of the number of rows.
const OFFSET_BYTES: usize = 4;
/// This bit of the value field is set if the value is a reference.
const REFERENCE: u32 = 1 << 31;
/// Each byte of LZ4 data expands to at most this many bytes.
const LZ4_RATIO_MAX: usize = 255;

/// How the content of a block is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) enum Codec {
    Plain = 0,
    Lz4 = 1,
}

/// The position of a block in its table, also called its *place*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::disk) struct BlockHandle {
    pub(super) offset: u64,
    /// The length on disk, including the header.
    pub(in crate::disk) len: u32,
}

impl BlockHandle {
    pub(super) const BYTES: usize = 12;

    pub(super) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.offset.to_le_bytes());
        bytes[8..].copy_from_slice(&self.len.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Self {
        Self { offset: u64_at(bytes, 0), len: u32_at(bytes, 8) }
    }

    /// The offset at which the block ends.
    pub(super) fn end(self) -> u64 {
        self.offset + u64::from(self.len)
    }

    /// The seed of the checksum. It makes a block valid only at its own place in its own table.
    fn seed(self, table_id: u64) -> u64 {
        table_id.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ self.offset
    }
}

/// Collects the rows of one block.
#[derive(Debug, Default)]
pub(super) struct BlockBuilder {
    content: Vec<u8>,
    /// The offset of each row in `content`.
    offsets: Vec<u32>,
}

impl BlockBuilder {
    /// Adds a row. Rows must be added in key order. A `value` of `None` marks the key as removed.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.push(key, value, 0);
    }

    /// Like [`add`](Self::add), for a row that may be a reference.
    pub(super) fn add_row(&mut self, row: &Row) {
        let flags = if row.is_reference { REFERENCE } else { 0 };
        self.push(&row.key, row.value.as_deref(), flags);
    }

    fn push(&mut self, key: &[u8], value: Option<&[u8]>, flags: u32) {
        let offset = u32::try_from(self.content.len()).expect("invariant: a block is far below 4 GiB");
        self.offsets.push(offset);

        let key_len = u16::try_from(key.len()).expect("invariant: the engine checked the key's length");
        let value_field = match value {
            Some(value) => u32::try_from(value.len() + 1).expect("invariant: the engine checked the value's length"),
            None => 0,
        };

        self.content.extend_from_slice(&key_len.to_le_bytes());
        self.content.extend_from_slice(&(value_field | flags).to_le_bytes());
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value.unwrap_or_default());
    }

    /// Returns the size of the rows so far.
    pub(super) fn len(&self) -> usize {
        self.content.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Appends the block to `out`, and starts the next one. `out` holds the bytes of the table from `out_offset` on.
    pub(super) fn finish(&mut self, codec: Codec, table_id: u64, out_offset: u64, out: &mut Vec<u8>) -> BlockHandle {
        for offset in &self.offsets {
            self.content.extend_from_slice(&offset.to_le_bytes());
        }
        let count = u32::try_from(self.offsets.len()).expect("invariant: each row has more than one byte");
        self.content.extend_from_slice(&count.to_le_bytes());

        let place = seal(&self.content, codec, table_id, out_offset, out);

        self.content.clear();
        self.offsets.clear();
        place
    }
}

/// Appends `content` with a block header to `out`, which holds the bytes of the table from `out_offset` on.
pub(super) fn seal(content: &[u8], codec: Codec, table_id: u64, out_offset: u64, out: &mut Vec<u8>) -> BlockHandle {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    match codec {
        Codec::Plain => out.extend_from_slice(content),
        Codec::Lz4 => out.extend_from_slice(&lz4_flex::block::compress(content)),
    }

    let stored = &mut out[start..];
    let content_len = u32::try_from(content.len()).expect("invariant: a block is far below 4 GiB");
    stored[CONTENT_LEN_AT..CODEC_AT].copy_from_slice(&content_len.to_le_bytes());
    stored[CODEC_AT] = codec as u8;

    let len = u32::try_from(stored.len()).expect("invariant: a block is far below 4 GiB");
    let place = BlockHandle { offset: out_offset + start as u64, len };

    let checksum = xxh3_64_with_seed(&stored[CHECKSUM_BYTES..], place.seed(table_id));
    stored[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    place
}

/// The uncompressed length that the header of a block states.
pub(super) fn content_len(header: &[u8]) -> usize {
    u32_at(header, CONTENT_LEN_AT) as usize
}

/// The reverse of [`seal`]. Returns the uncompressed content of a block, or `None` if the block is damaged.
pub(super) fn unseal(stored: &Bytes, table_id: u64, place: BlockHandle) -> Option<Bytes> {
    if stored.len() < HEADER_BYTES {
        return None;
    }
    if xxh3_64_with_seed(&stored[CHECKSUM_BYTES..], place.seed(table_id)) != u64_at(stored, 0) {
        return None;
    }

    let content_len = content_len(stored);
    let body = stored.slice(HEADER_BYTES..);
    if stored[CODEC_AT] == Codec::Plain as u8 {
        return if body.len() == content_len { Some(body) } else { None };
    }

    // No memory is allocated for a length to which the stored bytes cannot expand.
    if content_len.div_ceil(LZ4_RATIO_MAX) > body.len() {
        return None;
    }
    lz4_flex::block::decompress(&body, content_len).ok().map(Bytes::from)
}

/// The rows of a verified block. They are numbered from 0, and each is known to lie within the content. The keys and
/// values that the methods return share the memory of the block.
#[derive(Clone, Debug)]
pub(super) struct Block {
    content: Bytes,
    rows: usize,
}

impl Block {
    /// Returns `None` if the checksum does not match, or if the content is not that of a block.
    pub(super) fn open(stored: &Bytes, table_id: u64, place: BlockHandle) -> Option<Self> {
        let content = unseal(stored, table_id, place)?;

        let count_at = content.len().checked_sub(OFFSET_BYTES)?;
        let rows = u32_at(&content, count_at) as usize;
        let rows_end = count_at.checked_sub(OFFSET_BYTES * rows)?;

        // The checksum does not prove that the content is valid, because memory can fail before it is computed.
        let block = Self { content, rows };
        let is_valid = (0..rows).all(|row| block.row_ends_by(row, rows_end));
        if is_valid { Some(block) } else { None }
    }

    /// True if the whole row lies before the offset `rows_end`.
    fn row_ends_by(&self, row: usize, rows_end: usize) -> bool {
        let start = self.row_start(row);
        let Some(from_start) = self.content[..rows_end].get(start..) else { return false };
        let Some(header) = from_start.first_chunk::<ROW_HEADER_BYTES>() else { return false };

        let [key_len_low, key_len_high, value_field @ ..] = *header;
        let key_len = usize::from(u16::from_le_bytes([key_len_low, key_len_high]));
        let value_len = value_len(u32::from_le_bytes(value_field)).unwrap_or(0);
        start + ROW_HEADER_BYTES + key_len + value_len <= rows_end
    }

    /// The number of rows.
    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    /// The uncompressed size.
    pub(super) fn bytes(&self) -> usize {
        self.content.len()
    }

    /// The offset of a row in the content.
    fn row_start(&self, row: usize) -> usize {
        let offsets_start = self.content.len() - OFFSET_BYTES * (self.rows + 1);
        u32_at(&self.content, offsets_start + OFFSET_BYTES * row) as usize
    }

    fn key_range(&self, row: usize) -> Range<usize> {
        let start = self.row_start(row);
        let key_len = usize::from(u16::from_le_bytes([self.content[start], self.content[start + 1]]));

        let key_start = start + ROW_HEADER_BYTES;
        key_start..key_start + key_len
    }

    fn value_field(&self, row: usize) -> u32 {
        u32_at(&self.content, self.row_start(row) + VALUE_FIELD_AT)
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        &self.content[self.key_range(row)]
    }

    pub(super) fn key_bytes(&self, row: usize) -> Bytes {
        self.content.slice(self.key_range(row))
    }

    /// Returns `None` if the row marks a removed key.
    pub(super) fn value(&self, row: usize) -> Option<Bytes> {
        let start = self.key_range(row).end;
        let len = value_len(self.value_field(row))?;
        Some(self.content.slice(start..start + len))
    }

    pub(super) fn row(&self, row: usize) -> Row {
        let is_reference = self.value_field(row) & REFERENCE != 0;
        Row { key: self.key_bytes(row), value: self.value(row), is_reference }
    }

    /// Returns the last row that begins at or before this byte of the content.
    pub(super) fn row_at(&self, byte: u64) -> usize {
        let first_later_row = self.first_row(|row| self.row_start(row) as u64 > byte);
        first_later_row.saturating_sub(1)
    }

    /// Returns the block to which a row of an index leads.
    pub(super) fn place(&self, row: usize) -> BlockHandle {
        BlockHandle::decode(&self.value(row).expect("invariant: each row of an index has a place"))
    }

    /// Returns the first row whose key is not less than `key`.
    pub(super) fn lower_bound(&self, key: &[u8]) -> usize {
        self.first_row(|row| self.key(row) >= key)
    }

    /// Returns the first row whose key is greater than `key`.
    pub(super) fn upper_bound(&self, key: &[u8]) -> usize {
        self.first_row(|row| self.key(row) > key)
    }

    /// Finds the first row that meets a condition by binary search, so all later rows must meet it too. Returns the
    /// number of rows if none does.
    pub(super) fn first_row(&self, condition: impl Fn(usize) -> bool) -> usize {
        let mut low: usize = 0;
        let mut high = self.rows;

        while low < high {
            let middle = low.midpoint(high);
            if condition(middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        low
    }
}

/// Returns the length that the value field of a row states, or `None` if the row marks a removed key.
fn value_len(value_field: u32) -> Option<usize> {
    let len_plus_one = (value_field & !REFERENCE) as usize;
    len_plus_one.checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: u64 = 7;

    fn built(codec: Codec, start: u64) -> (Bytes, BlockHandle) {
        let (mut builder, mut out) = (BlockBuilder::default(), Vec::new());
        builder.add(b"apple", Some(b"green"));
        builder.add(b"fig", None);
        builder.add(b"pear", Some(b""));
        let place = builder.finish(codec, TABLE, start, &mut out);
        assert!(builder.is_empty());
        (out.into(), place)
    }

    #[test]
    fn rows_read_back_and_are_found() {
        for codec in [Codec::Plain, Codec::Lz4] {
            let (stored, place) = built(codec, 100);
            assert_eq!((place.offset, place.len as usize), (100, stored.len()));
            let block = Block::open(&stored, TABLE, place).unwrap();
            let rows = (0..block.rows()).map(|row| (block.key_bytes(row), block.value(row)));
            let expected = [("apple", Some("green")), ("fig", None), ("pear", Some(""))];
            assert!(rows.eq(expected.map(|(key, value)| (Bytes::from(key), value.map(Bytes::from)))));
            let found = [&b"a"[..], b"apple", b"b", b"fig", b"pear", b"z"];
            assert_eq!(found.map(|key| block.lower_bound(key)), [0, 0, 1, 1, 2, 3]);
            assert_eq!(found.map(|key| block.upper_bound(key)), [0, 1, 1, 2, 3, 3]);
        }
    }

    #[test]
    fn a_flipped_bit_a_cut_and_another_place_are_noticed() {
        for codec in [Codec::Plain, Codec::Lz4] {
            let (stored, place) = built(codec, 0);
            for bit in 0..stored.len() * 8 {
                let mut damaged = stored.to_vec();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(Block::open(&damaged.into(), TABLE, place).is_none(), "bit {bit}");
            }
            for len in 0..stored.len() {
                assert!(Block::open(&stored.slice(..len), TABLE, place).is_none(), "cut at {len}");
            }
            assert!(Block::open(&stored, TABLE + 1, place).is_none());
            assert!(Block::open(&stored, TABLE, BlockHandle { offset: 1, ..place }).is_none());
        }
    }
}
