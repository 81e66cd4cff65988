//! Samples of the keys of a table, from which its garbage is estimated.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::block::Block;
use super::{Table, TableKind, values};
use crate::disk::row::{IoMode, ReadError};

impl Table {
    /// Divides the table into `count` parts of equal size, and returns the key of the row at a random byte of each. So a
    /// large row may come several times. The result is the same each time. Reads no value of a value table.
    pub(in crate::disk) fn sample(&self, count: u64) -> Result<Vec<Bytes>, ReadError> {
        let top = self.top()?;
        let width = top.place(top.rows() - 1).offset.div_ceil(count).max(1);
        let mut last_read: Option<(u64, Block)> = None;
        let key_in = |number: u64| {
            let offset = number * width + xxh3_64_with_seed(&number.to_le_bytes(), self.info.id) % width;
            let (part_at, _) = reaching(top, offset);
            let part = self.part(top, part_at, IoMode::Blocking)?;
            let (at, within) = reaching(&part, offset);
            if self.kind == TableKind::Values {
                return Ok(values::entry(&part, at).0);
            }
            let place = part.place(at);
            let block = match last_read.take() {
                Some((read, block)) if read == place.offset => block,
                _ => self.block(place, IoMode::Blocking, || self.key_bounds(top, part_at, &part, at))?,
            };
            let row = block.row_at(within * block.bytes() as u64 / u64::from(place.len));
            let key = Bytes::copy_from_slice(block.key(row));
            last_read = Some((place.offset, block));
            Ok(key)
        };
        (0..count).map(key_in).collect()
    }
}

/// Returns the first row of an index whose block ends after `offset`, or else the last one, and the offset in that block.
fn reaching(index: &Block, offset: u64) -> (usize, u64) {
    let ends_after = |at| index.place(at).offset + u64::from(index.place(at).len) > offset;
    let at = index.first_row(ends_after).min(index.rows() - 1);
    (at, offset.saturating_sub(index.place(at).offset))
}
