//! A block of a table: a header with two checksums, then entries, an end mark and a trailer, plain or compressed.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::input::{Input, InputFile};
use crate::{ReadError, Version};

const HEADER_BYTES: u64 = 33;
const TRAILER_BYTES: usize = 31;
/// A block has 4 KiB of rows and one more, whose value has at most 64 MiB.
const CONTENT_BYTES_MAX: u64 = 65 << 20;
const END_MARK: u64 = 255;

/// A block whose checksums match.
pub(crate) struct Block {
    /// False for the blocks that follow the rows: index, filter and summary.
    pub(crate) has_rows: bool,
    /// The offset of the next block.
    pub(crate) end: u64,
    content: Bytes,
}

struct Header {
    kind: u64,
    checksum: u128,
    stored_bytes: u64,
    content_bytes: u64,
}

impl Header {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (covered, own_checksum) = bytes.split_last_chunk()?;
        let mut input = Input(covered);
        input.magic(b"LSM\x03")?;
        let (kind, checksum) = (input.number(1)?, input.checksum()?);
        let (stored_bytes, content_bytes) = (input.number(4)?, input.number(4)?);
        let is_intact = xxh3_128(covered) as u32 == u32::from_le_bytes(*own_checksum);
        let fits = stored_bytes.max(content_bytes) <= CONTENT_BYTES_MAX;
        (is_intact && fits).then_some(Self { kind, checksum, stored_bytes, content_bytes })
    }

    /// The summary of a table names its compression, but may be damaged. The first byte tells it too: that of an entry
    /// is below 16, and that of LZ4 has the number of literals, at least one, in its upper half.
    fn content(&self, stored: Vec<u8>) -> Option<Vec<u8>> {
        (xxh3_128(&stored) == self.checksum).then_some(())?;
        if *stored.first()? < 16 {
            Some(stored)
        } else {
            lz4_flex::block::decompress(&stored, self.content_bytes as usize).ok()
        }
    }
}

impl Block {
    /// Returns `None` if the block is damaged.
    pub(crate) fn read(file: &InputFile, offset: u64) -> Result<Option<Self>, ReadError> {
        let Some(header) = file.read(offset, HEADER_BYTES)?.as_deref().and_then(Header::decode) else {
            return Ok(None);
        };
        let start = offset + HEADER_BYTES;
        let content = file.read(start, header.stored_bytes)?.and_then(|stored| header.content(stored));
        let (has_rows, end) = (header.kind == 0, start + header.stored_bytes);
        Ok(content.map(|content| Self { has_rows, end, content: content.into() }))
    }

    /// The entries of a block of rows, or of a summary. Every so many have a whole key. The others share a prefix with
    /// the last whole one.
    pub(crate) fn versions(&self) -> Option<Vec<Version>> {
        let interval = usize::from(self.content.last_chunk::<TRAILER_BYTES>()?[0]);
        let (mut input, mut versions, mut whole) = (Input(&self.content), Vec::new(), &[][..]);
        loop {
            let has_value = match input.number(1)? {
                0 => true,
                1 => false,
                END_MARK => return Some(versions),
                _ => return None,
            };
            let sequence = input.varint()?;
            let key = if versions.len().checked_rem(interval)? == 0 {
                whole = input.counted()?;
                whole.to_vec()
            } else {
                [Input(whole).take(input.varint()?)?, input.counted()?].concat()
            };
            // A copy, because a slice would keep the whole block in memory.
            let value = if has_value { Some(Bytes::copy_from_slice(input.counted()?)) } else { None };
            versions.push(Version { key: key.into(), sequence, value });
        }
    }

    /// The first offset after `offset` in a block of the index.
    pub(crate) fn offset_after(&self, offset: u64) -> Option<u64> {
        let mut input = Input(&self.content);
        while input.number(1)? != END_MARK {
            let (found, _len, _sequence, _key) = (input.varint()?, input.varint()?, input.varint()?, input.counted()?);
            if found > offset {
                return Some(found);
            }
        }
        None
    }
}
