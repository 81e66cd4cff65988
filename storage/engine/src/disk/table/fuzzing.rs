//! Public entry points to the encoders and decoders of a table's blocks and Bloom filter, for the fuzz targets in
//! `tests/decoders` (`tests/README.md#fuzzing`). Nothing else uses them.

use bytes::Bytes;

use super::block::{Block, BlockBuilder, BlockHandle, Codec};
use super::filter::{Filter, KeyHash};

// A block's checksum depends on its table and its offset. All blocks here have the same ones.
const TABLE_ID: u64 = 0;
const OFFSET: u64 = 0;

/// Encodes rows as the block at the beginning of table 0.
pub fn build_block(rows: &[(&[u8], Option<&[u8]>)], is_compressed: bool) -> Vec<u8> {
    let mut builder = BlockBuilder::default();
    for (key, value) in rows {
        builder.add(key, *value);
    }

    let codec = if is_compressed { Codec::Lz4 } else { Codec::Plain };
    let mut encoded = Vec::new();
    builder.finish(codec, TABLE_ID, OFFSET, &mut encoded);
    encoded
}

/// Reads every row of such a block, and encodes them again without compression. Returns `None` if the block is damaged.
pub fn read_block(stored: &Bytes) -> Option<Vec<u8>> {
    let place = BlockHandle { offset: OFFSET, len: stored.len() as u32 };
    let block = Block::open(stored, TABLE_ID, place)?;
    let rows: Vec<_> = (0..block.rows()).map(|row| (block.key_bytes(row), block.value(row))).collect();

    // If the keys are out of order, a search may find the wrong row, but it must stay within the block.
    for (key, _) in &rows {
        assert!(block.lower_bound(key).max(block.upper_bound(key)) <= rows.len());
    }

    let borrowed_rows: Vec<_> = rows.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
    Some(build_block(&borrowed_rows, false))
}

/// Looks a key up in the filter with these bytes. Returns `None` if the filter is damaged.
pub fn filter(bits: Bytes, key: &[u8]) -> Option<bool> {
    let filter = Filter::of(bits)?;
    Some(filter.may_have(KeyHash::of(key)))
}
