//! Iteration over the rows of a table from the highest key to the lowest, a block at a time.

use super::block::Block;
use super::{Table, TableContent};
use crate::disk::row::{IoMode, ReadError, Source};

impl Table {
    /// Returns the rows with `from <= key < to`, the highest key first. Waits for the disk. After an error it continues
    /// with the block before.
    pub(in crate::disk) fn rows_descending<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> Source<'a> {
        let Some(TableContent { top, .. }) = &self.content else {
            return failed(self.damaged(&self.info.first, &self.info.last));
        };
        let rows = entries_below(top, to).flat_map(move |part_at| self.rows_of_part(top, part_at, to));
        Box::new(rows.take_while(move |row| !row.as_ref().is_ok_and(|row| *row.key < *from)))
    }

    fn rows_of_part<'a>(&'a self, top: &'a Block, part_at: usize, to: Option<&'a [u8]>) -> Source<'a> {
        let part = match self.part(top, part_at, IoMode::Blocking) {
            Ok(part) => part,
            Err(error) => return failed(error),
        };
        Box::new(entries_below(&part, to).flat_map(move |at| {
            let block = self.block(part.place(at), IoMode::Blocking, || self.key_bounds(top, part_at, &part, at));
            block.map_or_else(failed, |block| rows_of_block(block, to))
        }))
    }
}

fn rows_of_block(block: Block, to: Option<&[u8]>) -> Source<'static> {
    let end = to.map_or(block.rows(), |to| block.lower_bound(to));
    Box::new((0..end).rev().map(move |at| Ok(block.row(at))))
}

/// The rows of an index that can lead to keys below `to`, the last one first.
fn entries_below(index: &Block, to: Option<&[u8]>) -> impl Iterator<Item = usize> + use<> {
    (0..to.map_or(index.rows(), |to| index.rows().min(index.lower_bound(to) + 1))).rev()
}

fn failed<'a>(error: ReadError) -> Source<'a> {
    Box::new(std::iter::once(Err(error)))
}
