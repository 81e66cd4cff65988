//! Asks the disk for blocks of tables that will be read soon.
//!
//! A loop that reads many keys would wait for the disk once for each. So `contents/prefetch.rs` first uses the methods
//! here to find the blocks of all those keys, and passes them to [`request_blocks`], which has the kernel load them
//! into its page cache in parallel. All this is only advice. Errors are ignored, because the real read reports them.
//!
//! A table's index has two levels. Its *top* is always in memory, and leads to the *parts*, which lead to the blocks of
//! rows. The engine's own *block cache* holds only parts; rows are cached by the kernel.

use std::ops::Range;

use super::block::Block;
use super::{BlockHandle, KeyHash, Table};
use crate::disk::row::IoMode;

/// Blocks with at most this much between them are read together. The extra bytes cost less CPU time than another read.
/// They are also cheaper on a network volume, whose limits typically count one read as much as 40 KiB of throughput.
const GAP_BYTES_MAX: u64 = 32 << 10;
/// The kernel cuts a longer request down to its read-ahead limit, which is 128 KiB by default.
const JOINED_BYTES_MAX: u64 = 128 << 10;

/// A block, and the table that has it.
pub(in crate::disk) type TableBlock<'a> = (&'a Table, BlockHandle);

/// Asks the disk for those of the blocks that are not cached, and does not wait for them. Returns the last block that
/// it has asked for, so that the caller can wait for it.
pub(in crate::disk) fn request_blocks(mut blocks: Vec<TableBlock<'_>>) -> Option<TableBlock<'_>> {
    blocks.sort_unstable_by_key(|(table, block)| table.block_id(*block));
    blocks.dedup_by_key(|(table, block)| table.block_id(*block));
    blocks.retain(|(table, block)| !table.is_cached(*block));

    for blocks_of_table in blocks.chunk_by(|(one, _), (other, _)| one.info.id == other.info.id) {
        let (table, _) = blocks_of_table[0];
        // A table has no `content` if it is too damaged to be read.
        let Some(content) = &table.content else { continue };

        for read in joined(blocks_of_table.iter().map(|(_, block)| *block)) {
            content.file.begin_read(read.start, read.end - read.start);
        }
    }
    blocks.last().copied()
}

/// Returns the byte ranges to read for these blocks, which must be sorted. Blocks that are near each other share a
/// range.
fn joined(blocks: impl Iterator<Item = BlockHandle>) -> Vec<Range<u64>> {
    let mut reads: Vec<Range<u64>> = Vec::new();

    for block in blocks {
        if let Some(read) = reads.last_mut()
            && block.offset <= read.end + GAP_BYTES_MAX
            && block.end() - read.start <= JOINED_BYTES_MAX
        {
            read.end = block.end();
        } else {
            reads.push(block.offset..block.end());
        }
    }
    reads
}

impl Table {
    /// False if the table's key range or its Bloom filter rules out the key. Reads nothing.
    pub(in crate::disk) fn may_have(&self, key: &[u8], hash: KeyHash) -> bool {
        let filter = self.content.as_ref().and_then(|content| content.filter.as_ref());
        self.spans(key) && filter.is_none_or(|filter| filter.may_have(hash))
    }

    /// Returns the part of the index that leads to the key, unless the block cache has it.
    pub(in crate::disk) fn missing_index_part(&self, key: &[u8]) -> Option<BlockHandle> {
        let top = self.top_if_spanning(key)?;
        // The first entry with a greater key leads to `key`. `place` is the position of that entry's block.
        let part = top.place(top.upper_bound(key));

        let is_cached = self.shared.index_parts.contains_key(&self.block_id(part));
        if is_cached { None } else { Some(part) }
    }

    /// Returns the block in which the key would be. Waits for the disk to read the index.
    pub(in crate::disk) fn block_of(&self, key: &[u8]) -> Option<BlockHandle> {
        let top = self.top_if_spanning(key)?;
        let part = self.index_part(top, top.upper_bound(key), IoMode::Blocking).ok()?;
        Some(part.place(part.upper_bound(key)))
    }

    /// Waits until the beginning of a block is in the page cache.
    pub(in crate::disk) fn wait_for(&self, block: BlockHandle) {
        if let Some(content) = &self.content {
            let _ = content.file.read(block.offset, 1, IoMode::Blocking);
        }
    }

    /// Returns the top of the index, if it is intact and the key is within the table's range.
    fn top_if_spanning(&self, key: &[u8]) -> Option<&Block> {
        let content = self.content.as_ref()?;
        if self.spans(key) { Some(&content.top) } else { None }
    }

    /// True if the page cache has the block.
    fn is_cached(&self, block: BlockHandle) -> bool {
        self.content.as_ref().is_some_and(|content| content.file.is_in_memory(block.offset, block.len as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes and returns KiB.
    fn reads(blocks: &[(u64, u32)]) -> Vec<(u64, u64)> {
        let blocks = blocks.iter().map(|&(offset, len)| BlockHandle { offset: offset << 10, len: len << 10 });
        Vec::from_iter(joined(blocks).into_iter().map(|read| (read.start >> 10, read.end >> 10)))
    }

    #[test]
    fn only_near_blocks_are_read_together() {
        assert_eq!(reads(&[(0, 4), (4, 4), (40, 4), (77, 4)]), [(0, 44), (77, 81)]);
    }

    #[test]
    fn joining_never_makes_a_read_longer_than_the_kernel_allows() {
        assert_eq!(
            reads(&[(0, 100), (124, 4), (128, 4), (132, 500), (632, 4)]),
            [(0, 128), (128, 132), (132, 632), (632, 636)]
        );
    }
}
