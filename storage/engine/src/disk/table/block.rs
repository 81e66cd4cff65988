//! Blocks: rows in key order under one checksum. A table is read block by block. `docs/internals/formats.md` describes the bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::record::{u32_at, u64_at};
use super::super::row::Row;

/// Header of a block: checksum, length of the content, codec, padding.
pub(super) const HEADER_BYTES: usize = 16;
/// The checksum covers everything from this offset on.
const COVERED_FROM: usize = 8;
/// Header of a row: length of the key, length of the value plus one.
const ROW_HEADER_BYTES: usize = 6;
/// This bit of the length of a value is set if the value is a reference.
const REFERENCE: u32 = 1 << 31;
/// How many bytes each byte of LZ4 stands for at most.
const LZ4_RATIO_MAX: usize = 255;

/// How the content of a block is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) enum Codec {
    Plain = 0,
    Lz4 = 1,
}

/// The position of a block in its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::disk) struct BlockHandle {
    pub(super) offset: u64,
    /// Length on disk, including the header.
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

    /// The seed makes a block valid only at its own place in its own table.
    fn seed(self, table: u64) -> u64 {
        table.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ self.offset
    }
}

/// Collects the rows of one block.
#[derive(Debug, Default)]
pub(super) struct BlockBuilder {
    rows: Vec<u8>,
    offsets: Vec<u32>,
}

impl BlockBuilder {
    /// Adds a row. Rows must be added in key order. `None`: the row was removed.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.push(key, value, 0);
    }

    pub(super) fn add_row(&mut self, row: &Row) {
        self.push(&row.key, row.value.as_deref(), if row.is_reference { REFERENCE } else { 0 });
    }

    fn push(&mut self, key: &[u8], value: Option<&[u8]>, flags: u32) {
        self.offsets.push(u32::try_from(self.rows.len()).expect("invariant: a block is far below 4 GiB"));
        let key_len = u16::try_from(key.len()).expect("invariant: the engine checked the key's length");
        let value_len = value.map_or(0, |value| value.len() + 1);
        let value_len = u32::try_from(value_len).expect("invariant: the engine checked the value's length");
        self.rows.extend_from_slice(&key_len.to_le_bytes());
        self.rows.extend_from_slice(&(value_len | flags).to_le_bytes());
        self.rows.extend_from_slice(key);
        self.rows.extend_from_slice(value.unwrap_or_default());
    }

    /// Returns the size of the rows so far.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Appends the block to `out` and starts the next one. `out` holds the bytes of the table from `start` on.
    pub(super) fn finish(&mut self, codec: Codec, table: u64, start: u64, out: &mut Vec<u8>) -> BlockHandle {
        for offset in &self.offsets {
            self.rows.extend_from_slice(&offset.to_le_bytes());
        }
        let count = u32::try_from(self.offsets.len()).expect("invariant: each row has more than one byte");
        self.rows.extend_from_slice(&count.to_le_bytes());
        let place = seal(&self.rows, codec, table, start, out);
        self.rows.clear();
        self.offsets.clear();
        place
    }
}

/// Appends `content` with its header to `out`, which holds the bytes of the table from `start` on.
pub(super) fn seal(content: &[u8], codec: Codec, table: u64, start: u64, out: &mut Vec<u8>) -> BlockHandle {
    let begin = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    match codec {
        Codec::Plain => out.extend_from_slice(content),
        Codec::Lz4 => out.extend_from_slice(&lz4_flex::block::compress(content)),
    }
    let content_len = u32::try_from(content.len()).expect("invariant: a block is far below 4 GiB");
    let stored = &mut out[begin..];
    stored[8..12].copy_from_slice(&content_len.to_le_bytes());
    stored[12] = codec as u8;
    let len = u32::try_from(stored.len()).expect("invariant: a block is far below 4 GiB");
    let place = BlockHandle { offset: start + begin as u64, len };
    let checksum = xxh3_64_with_seed(&stored[COVERED_FROM..], place.seed(table));
    stored[..8].copy_from_slice(&checksum.to_le_bytes());
    place
}

/// The uncompressed length that the header of a block states.
pub(super) fn content_len(header: &[u8]) -> usize {
    u32_at(header, 8) as usize
}

/// Returns the content of a block if its checksum matches. Nothing is allocated for a length that the stored bytes cannot
/// have.
pub(super) fn unseal(stored: &Bytes, table: u64, place: BlockHandle) -> Option<Bytes> {
    let covered = stored.get(COVERED_FROM..).filter(|_| stored.len() >= HEADER_BYTES)?;
    if xxh3_64_with_seed(covered, place.seed(table)) != u64_at(stored, 0) {
        return None;
    }
    let (content_len, content) = (content_len(stored), stored.slice(HEADER_BYTES..));
    if stored[12] == Codec::Plain as u8 {
        return (content.len() == content_len).then_some(content);
    }
    if content_len.div_ceil(LZ4_RATIO_MAX) > content.len() {
        return None;
    }
    lz4_flex::block::decompress(&content, content_len).ok().map(Bytes::from)
}

/// The rows of a block whose checksum matched. Each of them is within the content.
#[derive(Clone, Debug)]
pub(super) struct Block {
    content: Bytes,
    rows: usize,
}

impl Block {
    /// Returns `None` if the checksum does not match, or if the content is not that of a block. Memory can fail before a
    /// checksum is computed.
    pub(super) fn open(stored: &Bytes, table: u64, place: BlockHandle) -> Option<Self> {
        let content = unseal(stored, table, place)?;
        let rows = content.len().checked_sub(4).map(|at| u32_at(&content, at) as usize)?;
        let rows_end = content.len().checked_sub(4 * (rows + 1))?;
        let block = Self { content, rows };
        (0..rows).all(|row| block.has_row(row, rows_end)).then_some(block)
    }

    /// Whether a row is within the content before `rows_end`.
    fn has_row(&self, row: usize, rows_end: usize) -> bool {
        let start = self.start(row);
        let Some(header) = self.content[..rows_end].get(start..).and_then(|row| row.first_chunk::<ROW_HEADER_BYTES>())
        else {
            return false;
        };
        let [low, high, value_len @ ..] = *header;
        let value_len = ((u32::from_le_bytes(value_len) & !REFERENCE) as usize).saturating_sub(1);
        start + ROW_HEADER_BYTES + usize::from(u16::from_le_bytes([low, high])) + value_len <= rows_end
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn bytes(&self) -> usize {
        self.content.len()
    }

    fn start(&self, row: usize) -> usize {
        let offsets = self.content.len() - 4 * (self.rows + 1);
        u32_at(&self.content, offsets + 4 * row) as usize
    }

    fn key_range(&self, row: usize) -> std::ops::Range<usize> {
        let start = self.start(row);
        let len = usize::from(u16::from_le_bytes([self.content[start], self.content[start + 1]]));
        start + ROW_HEADER_BYTES..start + ROW_HEADER_BYTES + len
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        &self.content[self.key_range(row)]
    }

    /// Shares the memory of the block.
    pub(super) fn key_bytes(&self, row: usize) -> Bytes {
        self.content.slice(self.key_range(row))
    }

    /// Shares the memory of the block. `None`: the row was removed.
    pub(super) fn value(&self, row: usize) -> Option<Bytes> {
        let (header, key) = (self.start(row), self.key_range(row));
        let len = ((u32_at(&self.content, header + 2) & !REFERENCE) as usize).checked_sub(1)?;
        Some(self.content.slice(key.end..key.end + len))
    }

    /// Shares the memory of the block.
    pub(super) fn row(&self, row: usize) -> Row {
        let is_reference = u32_at(&self.content, self.start(row) + 2) & REFERENCE != 0;
        Row { key: self.key_bytes(row), value: self.value(row), is_reference }
    }

    /// Returns the last row that begins at or before this byte of the content.
    pub(super) fn row_at(&self, byte: u64) -> usize {
        self.first_row(|row| self.start(row) as u64 > byte).saturating_sub(1)
    }

    /// Returns the block that a row of an index refers to.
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

    /// Returns the first row for which `holds`. It must hold for all later rows too.
    pub(super) fn first_row(&self, holds: impl Fn(usize) -> bool) -> usize {
        let (mut low, mut high) = (0, self.rows);
        while low < high {
            let middle = low.midpoint(high);
            if holds(middle) { high = middle } else { low = middle + 1 }
        }
        low
    }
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
