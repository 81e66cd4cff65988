//! Iteration over the rows of a table in key order, with read-ahead.

use bytes::Bytes;

use super::block::{Block, BlockHandle};
use super::{Table, TableContent};
use crate::disk::row::{IoMode, ReadError, Row};

/// Iterates over the rows of a table. Waits for the disk. After an error it continues with the next block.
pub(in crate::disk) struct Rows<'a> {
    table: &'a Table,
    from: &'a [u8],
    to: Option<&'a [u8]>,
    ahead: ReadAhead<'a>,
    next_part: usize,
    /// The current part of the index, and the position of the next block in it.
    part: Option<(Block, usize)>,
    /// The current block, and the position of the next row in it.
    block: Option<(Block, usize)>,
}

impl Table {
    /// Returns the rows with `from <= key < to`. The file is read in steps of about `ahead` bytes.
    pub(in crate::disk) fn rows<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>, ahead: usize) -> Rows<'a> {
        let next_part = self.content.as_ref().map_or(0, |content| content.top.upper_bound(from));
        let ahead = ReadAhead { table: self, bytes: ahead, start: 0, read: Bytes::new() };
        Rows { table: self, from, to, ahead, next_part, part: None, block: None }
    }
}

impl Rows<'_> {
    /// Returns the next block, and the position of its first row in the range.
    fn next_block(&mut self) -> Option<Result<(Block, usize), ReadError>> {
        let table = self.table;
        let Some(TableContent { top, .. }) = &table.content else {
            let is_first = std::mem::replace(&mut self.next_part, 1) == 0;
            return is_first.then(|| Err(table.damaged(&table.info.first, &table.info.last)));
        };
        loop {
            if let Some((part, next)) = &mut self.part
                && *next < part.rows()
            {
                let at = *next;
                *next += 1;
                let (part_at, part) = (self.next_part - 1, part.clone());
                let block = self.ahead.block(&part, at, || table.key_bounds(top, part_at, &part, at));
                let first = |block: &Block| block.lower_bound(self.from);
                return Some(block.map(|block| (first(&block), block)).map(|(row, block)| (block, row)));
            }
            if self.next_part == top.rows() {
                return None;
            }
            self.next_part += 1;
            match table.part(top, self.next_part - 1, IoMode::Blocking) {
                Ok(part) => self.part = Some((part.clone(), part.upper_bound(self.from))),
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Row, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((block, next)) = &mut self.block
                && *next < block.rows()
            {
                let at = *next;
                if self.to.is_some_and(|to| block.key(at) >= to) {
                    return None;
                }
                *next += 1;
                return Some(Ok(block.row(at)));
            }
            match self.next_block()? {
                Ok(block) => self.block = Some(block),
                Err(error) => {
                    self.block = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// Reads the file in steps that are larger than a block.
struct ReadAhead<'a> {
    table: &'a Table,
    bytes: usize,
    /// Offset of `read` in the file.
    start: u64,
    read: Bytes,
}

impl ReadAhead<'_> {
    /// Returns the block to which row `at` of a part of the index leads.
    fn block(
        &mut self,
        part: &Block,
        at: usize,
        keys: impl FnOnce() -> (Vec<u8>, Vec<u8>),
    ) -> Result<Block, ReadError> {
        let place = part.place(at);
        if let Some(stored) = self.buffered(place).or_else(|| self.fetch(place, whole_blocks(part, at, self.bytes)))
            && let Some(block) = Block::open(&stored, self.table.info.id, place)
        {
            return Ok(block);
        }
        // The block is read again on its own, because the error may concern only the bytes after it.
        self.table.block(place, IoMode::Blocking, keys)
    }

    fn buffered(&self, place: BlockHandle) -> Option<Bytes> {
        let from = usize::try_from(place.offset.checked_sub(self.start)?).ok()?;
        let to = from + place.len as usize;
        (to <= self.read.len()).then(|| self.read.slice(from..to))
    }

    fn fetch(&mut self, place: BlockHandle, len: usize) -> Option<Bytes> {
        let left = usize::try_from(self.table.info.bytes.checked_sub(place.offset)?).unwrap_or(usize::MAX);
        self.read = self.table.content.as_ref()?.file.read(place.offset, len.min(left), IoMode::Blocking).ok()?;
        self.start = place.offset;
        self.buffered(place)
    }
}

/// Returns the length of the blocks from row `at` of the index on that fit into `bytes_max`, and at least that of the first
/// one. A block that is read only in part would be read again.
fn whole_blocks(part: &Block, at: usize, bytes_max: usize) -> usize {
    let mut bytes = part.place(at).len as usize;
    for next in at + 1..part.rows() {
        let with_next = bytes + part.place(next).len as usize;
        if with_next > bytes_max {
            break;
        }
        bytes = with_next;
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::super::block::{BlockBuilder, Codec};
    use super::*;

    #[test]
    fn a_step_ends_with_a_block() {
        let (mut index, mut stored) = (BlockBuilder::default(), Vec::new());
        for (key, offset, len) in [(b"a", 0, 17), (b"b", 17, 17), (b"c", 34, 5), (b"d", 39, 40)] {
            index.add(key, Some(&BlockHandle { offset, len }.encode()));
        }
        let place = index.finish(Codec::Plain, 1, 0, &mut stored);
        let part = Block::open(&stored.into(), 1, place).unwrap();
        assert_eq!([0, 1, 2, 3].map(|at| whole_blocks(&part, at, 32)), [17, 22, 5, 40]);
    }
}
