//! Doors to the decoders of a table, for the fuzz targets (docs/internals/fuzzing.md). Nothing else uses them.

use bytes::Bytes;

use super::block::{Block, BlockBuilder, BlockHandle, Codec};
use super::filter::{Filter, KeyHash};

/// Encodes rows as the block at the beginning of table 0.
pub fn build_block(rows: &[(&[u8], Option<&[u8]>)], is_compressed: bool) -> Vec<u8> {
    let (mut builder, mut encoded) = (BlockBuilder::default(), Vec::new());
    rows.iter().for_each(|(key, value)| builder.add(key, *value));
    builder.finish(if is_compressed { Codec::Lz4 } else { Codec::Plain }, 0, 0, &mut encoded);
    encoded
}

/// Reads every row of such a block, and encodes them again. `None` if the block is damaged.
pub fn read_block(stored: &Bytes) -> Option<Vec<u8>> {
    let block = Block::open(stored, 0, BlockHandle { offset: 0, len: stored.len() as u32 })?;
    let rows: Vec<_> = (0..block.rows()).map(|row| (block.key_bytes(row), block.value(row))).collect();
    // In a wrong order, a search finds another row, but it stays in the block.
    rows.iter().for_each(|(key, _)| assert!(block.lower_bound(key).max(block.upper_bound(key)) <= rows.len()));
    let rows: Vec<_> = rows.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
    Some(build_block(&rows, false))
}

/// Asks a filter with these bytes for a key. `None` if the filter is damaged.
pub fn filter(bits: Bytes, key: &[u8]) -> Option<bool> {
    Some(Filter::of(bits)?.may_have(KeyHash::of(key)))
}
