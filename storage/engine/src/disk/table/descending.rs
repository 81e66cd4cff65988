//! Iterates over the rows of a table from the highest key to the lowest, for scans in descending order.
//!
//! The iteration walks backwards through three nested lists: the top of the table's index, the part of the index to
//! which each entry leads, and the block of rows to which each entry of that part leads. It reads a block at a time.

use super::Table;
use super::block::Block;
use crate::disk::row::{IoMode, ReadError, RowSource};

impl Table {
    /// Returns the rows with `from <= key < to`, the highest key first. Waits for the disk. After an error it continues
    /// with the block before.
    pub(in crate::disk) fn rows_descending<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> RowSource<'a> {
        // This fails if the table is too damaged to be read at all.
        let top = match self.top() {
            Ok(top) => top,
            Err(error) => return only_error(error),
        };

        let rows = entries_below(top, to).flat_map(move |part_number| self.rows_of_part(top, part_number, to));
        Box::new(rows.take_while(move |row| match row {
            Ok(row) => *row.key >= *from,
            Err(_) => true,
        }))
    }

    /// Returns the rows below `to` to which one part of the index leads, the highest key first.
    fn rows_of_part<'a>(&'a self, top: &'a Block, part_number: usize, to: Option<&'a [u8]>) -> RowSource<'a> {
        let part = match self.index_part(top, part_number, IoMode::Blocking) {
            Ok(part) => part,
            Err(error) => return only_error(error),
        };

        Box::new(entries_below(&part, to).flat_map(move |block_number| {
            // The keys that the block may hold, which `read_block` reports as lost if the block is damaged.
            let bounds = || self.block_bounds(top, part_number, &part, block_number);
            match self.read_block(part.place(block_number), IoMode::Blocking, bounds) {
                Ok(block) => rows_of_block(block, to),
                Err(error) => only_error(error),
            }
        }))
    }
}

/// Returns the rows of a block that are below `to`, the highest key first.
fn rows_of_block(block: Block, to: Option<&[u8]>) -> RowSource<'static> {
    let end = match to {
        Some(to) => block.lower_bound(to),
        None => block.rows(),
    };
    Box::new((0..end).rev().map(move |row| Ok(block.row(row))))
}

/// Returns the numbers of the entries of an index that can lead to keys below `to`, the last one first.
fn entries_below(index: &Block, to: Option<&[u8]>) -> impl Iterator<Item = usize> + use<> {
    let end = match to {
        // An entry's key is greater than all keys to which it leads. So the first entry at or above `to`, which
        // `lower_bound` finds, can still lead to keys below `to`.
        Some(to) => index.rows().min(index.lower_bound(to) + 1),
        None => index.rows(),
    };
    (0..end).rev()
}

fn only_error<'a>(error: ReadError) -> RowSource<'a> {
    Box::new(std::iter::once(Err(error)))
}
