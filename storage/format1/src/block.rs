//! Decodes the blocks of an SSTable in format 1, the storage format of Rondo's first release.
//!
//! A block is a header followed by its content, which is stored plain or compressed with LZ4. The header has two
//! checksums: one of itself, and one of the stored content. The content is a list of entries, an end mark and a
//! trailer. What the entries are depends on the block:
//! - In a block of rows, each is a *version*: one write of a row, with its key, sequence number, and value or removal.
//! - In the table's *summary*, each is a field such as the lowest key, encoded like a version.
//! - In the table's index, each has the offset of a block of rows.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::input::{Input, InputFile};
use crate::{ReadError, Version};

const HEADER_BYTES: u64 = 33;
const TRAILER_BYTES: usize = 31;
/// A block has 4 KiB of rows and one more row, whose value is at most 64 MiB long.
const CONTENT_BYTES_MAX: u64 = 65 << 20;
/// The kind that the header states for a block of rows.
const KIND_ROWS: u64 = 0;

// The first byte of an entry.
const TAG_VALUE: u64 = 0;
const TAG_REMOVAL: u64 = 1;
const END_MARK: u64 = 255;

/// The first byte of LZ4 data has the number of literals in its upper four bits, and there is at least one literal.
const LZ4_FIRST_BYTE_MIN: u8 = 16;

/// A block whose checksums match.
pub(crate) struct Block {
    /// False for the blocks that follow the rows: index, filter and summary.
    pub(crate) has_rows: bool,
    /// The offset of the next block.
    pub(crate) end: u64,
    content: Bytes,
}

struct BlockHeader {
    kind: u64,
    /// The checksum of the content as it is stored.
    checksum: u128,
    stored_bytes: u64,
    /// The length of the content after decompression.
    content_bytes: u64,
}

impl BlockHeader {
    /// Returns `None` if the header is damaged.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, header_checksum) = bytes.split_last_chunk()?;

        let mut input = Input(fields);
        input.expect_magic(b"LSM\x03")?;
        // `number(n)` consumes a little-endian number of `n` bytes.
        let kind = input.number(1)?;
        let checksum = input.checksum()?;
        let stored_bytes = input.number(4)?;
        let content_bytes = input.number(4)?;

        if xxh3_128(fields) as u32 != u32::from_le_bytes(*header_checksum) {
            return None;
        }
        if stored_bytes.max(content_bytes) > CONTENT_BYTES_MAX {
            return None;
        }
        Some(Self { kind, checksum, stored_bytes, content_bytes })
    }

    /// Verifies the bytes that follow the header, and decompresses them. Returns `None` if they are damaged.
    fn unpack(&self, stored: Vec<u8>) -> Option<Vec<u8>> {
        if xxh3_128(&stored) != self.checksum {
            return None;
        }

        // The table's summary says whether blocks are compressed, but it may be damaged, so the first byte decides.
        // Plain content begins with the tag of an entry (0 or 1), and LZ4 data with a byte of 16 or more.
        let is_plain = *stored.first()? < LZ4_FIRST_BYTE_MIN;
        if is_plain {
            return Some(stored);
        }
        lz4_flex::block::decompress(&stored, self.content_bytes as usize).ok()
    }
}

impl Block {
    /// Returns `None` if the block is damaged.
    pub(crate) fn read(file: &InputFile, offset: u64) -> Result<Option<Self>, ReadError> {
        let Some(header) = file.read(offset, HEADER_BYTES)? else { return Ok(None) };
        let Some(header) = BlockHeader::decode(&header) else { return Ok(None) };

        let start = offset + HEADER_BYTES;
        let Some(stored) = file.read(start, header.stored_bytes)? else { return Ok(None) };
        let Some(content) = header.unpack(stored) else { return Ok(None) };

        let has_rows = header.kind == KIND_ROWS;
        let end = start + header.stored_bytes;
        Ok(Some(Self { has_rows, end, content: content.into() }))
    }

    /// Decodes the entries of a block of rows, or of a summary. Returns `None` if they are invalid.
    ///
    /// Keys are prefix-compressed. One entry in every `restart_interval` has a whole key. Each of the others has the
    /// length of the prefix that it shares with the last whole key, and then the rest of its key.
    pub(crate) fn versions(&self) -> Option<Vec<Version>> {
        let trailer = self.content.last_chunk::<TRAILER_BYTES>()?;
        let restart_interval = usize::from(trailer[0]);

        let mut input = Input(&self.content);
        let mut versions = Vec::new();
        let mut last_whole_key: &[u8] = &[];
        loop {
            let has_value = match input.number(1)? {
                TAG_VALUE => true,
                TAG_REMOVAL => false,
                END_MARK => return Some(versions),
                _ => return None,
            };
            let sequence = input.varint()?;

            let has_whole_key = versions.len().checked_rem(restart_interval)? == 0;
            let key = if has_whole_key {
                last_whole_key = input.length_prefixed()?;
                last_whole_key.to_vec()
            } else {
                let prefix_len = input.varint()?;
                let prefix = Input(last_whole_key).take(prefix_len)?;
                let rest = input.length_prefixed()?;
                [prefix, rest].concat()
            };

            // The value is copied, because a slice would keep the whole block in memory.
            let value = if has_value { Some(Bytes::copy_from_slice(input.length_prefixed()?)) } else { None };
            versions.push(Version { key: key.into(), sequence, value });
        }
    }

    /// Searches this block of the index for the first block of rows that begins after `offset`, and returns its offset.
    /// A scan uses this to get past a damaged block.
    pub(crate) fn offset_after(&self, offset: u64) -> Option<u64> {
        let mut input = Input(&self.content);

        while input.number(1)? != END_MARK {
            let block_offset = input.varint()?;
            let _block_len = input.varint()?;
            let _sequence = input.varint()?;
            let _key = input.length_prefixed()?;

            if block_offset > offset {
                return Some(block_offset);
            }
        }
        None
    }
}
