//! Picks sample keys from a table. The background work that frees disk space looks them up in newer tables, to estimate
//! how much of this table is overwritten or deleted.
//!
//! The samples are chosen by byte, not by row, because the estimate is about disk space. A row that is twice as large
//! is twice as likely to be picked.
//!
//! A table's index has two levels: the *top* leads to the *parts*, which lead to the blocks of rows. Each part is
//! stored after the blocks to which it leads. `place(entry)` is the offset and length of an entry's block.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::block::Block;
use super::{Table, TableKind, values};
use crate::disk::row::{IoMode, ReadError};

/// The block of the previous sample. The next sample often falls into the same one.
struct LastBlock {
    offset: u64,
    block: Block,
}

impl Table {
    /// Divides the file into `count` slices of equal size, and returns the key of the row at a pseudo-random byte of
    /// each. So the key of a large row may come several times. The result is the same in every call.
    pub(in crate::disk) fn sample(&self, count: u64) -> Result<Vec<Bytes>, ReadError> {
        // All rows lie before the last part of the index.
        let top = self.top()?;
        let rows_end = top.place(top.rows() - 1).offset;
        let slice_bytes = rows_end.div_ceil(count).max(1);

        let mut keys = Vec::new();
        let mut last_block = None;
        for slice in 0..count {
            let offset_in_slice = xxh3_64_with_seed(&slice.to_le_bytes(), self.info.id) % slice_bytes;
            let offset = slice * slice_bytes + offset_in_slice;
            keys.push(self.key_at_offset(top, offset, &mut last_block)?);
        }
        Ok(keys)
    }

    /// Returns the key of the row that is stored at about this offset of the file.
    fn key_at_offset(&self, top: &Block, offset: u64, last_block: &mut Option<LastBlock>) -> Result<Bytes, ReadError> {
        let part_number = entry_reaching(top, offset);
        let part = self.index_part(top, part_number, IoMode::Blocking)?;
        let block_number = entry_reaching(&part, offset);

        // A table of large values has one row in each block, and its index has the key. So no value has to be read.
        if self.kind == TableKind::Values {
            let (key, _) = values::entry(&part, block_number);
            return Ok(key);
        }

        let place = part.place(block_number);
        let block = match last_block.take() {
            Some(last) if last.offset == place.offset => last.block,
            _ => {
                // The range of keys to report as lost if the block is damaged.
                let bounds = || self.block_bounds(top, part_number, &part, block_number);
                self.read_block(place, IoMode::Blocking, bounds)?
            }
        };

        // The block may be compressed, so the offset is scaled to its uncompressed size.
        let offset_in_stored = offset.saturating_sub(place.offset);
        let offset_in_content = offset_in_stored * block.bytes() as u64 / u64::from(place.len);
        let key = Bytes::copy_from_slice(block.key(block.row_at(offset_in_content)));

        *last_block = Some(LastBlock { offset: place.offset, block });
        Ok(key)
    }
}

/// Returns the first entry of an index whose block ends after `offset`, or else the last entry.
fn entry_reaching(index: &Block, offset: u64) -> usize {
    let first = index.first_row(|entry| index.place(entry).end() > offset);
    first.min(index.rows() - 1)
}
