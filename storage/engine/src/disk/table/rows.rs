//! Iterates over the rows of a table in key order, for scans, merges and the scrub, which checks tables for damage.
//!
//! The iterator keeps its position in three nested lists: the top of the table's index, the part of the index to which
//! the current entry leads, and the block of rows to which the current entry of that part leads. It reads several
//! blocks from the file at once ([`ReadAhead`]).
//!
//! Each entry of the index has the *place* (offset and length) of a block, and a key that is greater than all keys in
//! that block. So `upper_bound(key)`, the first entry with a greater key, leads to the block that would have `key`.

use bytes::Bytes;

use super::block::{Block, BlockHandle};
use super::{KeyBounds, Table, TableContent};
use crate::disk::row::{IoMode, ReadError, Row};

/// Iterates over the rows of a table. Waits for the disk. After an error it continues with the next block.
pub(in crate::disk) struct TableRows<'a> {
    table: &'a Table,
    from: &'a [u8],
    to: Option<&'a [u8]>,
    read_ahead: ReadAhead<'a>,
    /// The next entry of the top of the index.
    next_part: usize,
    /// The current part of the index.
    part: Option<BlockCursor>,
    /// The current block of rows.
    block: Option<BlockCursor>,
}

/// A block, and the number of the next row to take from it.
struct BlockCursor {
    block: Block,
    next: usize,
}

impl BlockCursor {
    fn has_next(&self) -> bool {
        self.next < self.block.rows()
    }
}

impl Table {
    /// Returns the rows with `from <= key < to`. The file is read in pieces of about `read_bytes`.
    pub(in crate::disk) fn rows<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        read_bytes: usize,
    ) -> TableRows<'a> {
        let next_part = match &self.content {
            Some(content) => content.top.upper_bound(from),
            None => 0,
        };

        let read_ahead = ReadAhead { table: self, read_bytes, buffer_offset: 0, buffer: Bytes::new() };
        TableRows { table: self, from, to, read_ahead, next_part, part: None, block: None }
    }
}

impl TableRows<'_> {
    /// Reads the next block of rows, and positions a cursor at its first row in the range. Returns `None` at the end of
    /// the table.
    fn next_block(&mut self) -> Result<Option<BlockCursor>, ReadError> {
        let table = self.table;

        // A table without an intact index counts as one unreadable part, so that it gives exactly one error.
        let Some(TableContent { top, .. }) = &table.content else {
            if self.next_part > 0 {
                return Ok(None);
            }
            self.next_part = 1;
            return Err(table.report_all_damaged());
        };

        loop {
            if let Some(part) = &mut self.part
                && part.has_next()
            {
                let part_number = self.next_part - 1;
                let block_number = part.next;
                part.next += 1;

                // The range of keys to report as lost if the block is damaged.
                let bounds = || table.block_bounds(top, part_number, &part.block, block_number);
                let block = self.read_ahead.block(&part.block, block_number, bounds)?;
                return Ok(Some(BlockCursor { next: block.lower_bound(self.from), block }));
            }

            if self.next_part == top.rows() {
                return Ok(None);
            }

            // The position advances before the read, so that an unreadable part is skipped after its error.
            let part_number = self.next_part;
            self.next_part += 1;
            let part = table.index_part(top, part_number, IoMode::Blocking)?;
            self.part = Some(BlockCursor { next: part.upper_bound(self.from), block: part });
        }
    }
}

impl Iterator for TableRows<'_> {
    type Item = Result<Row, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(cursor) = &mut self.block
                && cursor.has_next()
            {
                let row = cursor.next;
                if self.to.is_some_and(|to| cursor.block.key(row) >= to) {
                    return None;
                }

                cursor.next += 1;
                return Some(Ok(cursor.block.row(row)));
            }

            match self.next_block() {
                Ok(Some(cursor)) => self.block = Some(cursor),
                Ok(None) => return None,
                Err(error) => {
                    self.block = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// Reads several consecutive blocks with one system call, and hands them out one at a time.
struct ReadAhead<'a> {
    table: &'a Table,
    /// How much to read at once.
    read_bytes: usize,
    /// The offset of `buffer` in the file.
    buffer_offset: u64,
    buffer: Bytes,
}

impl ReadAhead<'_> {
    /// Returns the block to which an entry of a part of the index leads. If the block is damaged, `bounds` is called to
    /// find out which keys to report.
    fn block(
        &mut self,
        part: &Block,
        block_number: usize,
        bounds: impl FnOnce() -> KeyBounds,
    ) -> Result<Block, ReadError> {
        let place = part.place(block_number);

        let mut stored = self.buffered(place);
        if stored.is_none() {
            let len = whole_blocks(part, block_number, self.read_bytes);
            stored = self.refill(place, len);
        }

        if let Some(stored) = stored
            && let Some(block) = Block::open(&stored, self.table.info.id, place)
        {
            return Ok(block);
        }

        // The block is read again on its own, because a failure of the larger read may concern only the bytes after it.
        // This read also reports any damage.
        self.table.read_block(place, IoMode::Blocking, bounds)
    }

    /// Returns the stored bytes of a block, if the buffer has all of them.
    fn buffered(&self, place: BlockHandle) -> Option<Bytes> {
        let start = usize::try_from(place.offset.checked_sub(self.buffer_offset)?).ok()?;
        let end = start + place.len as usize;
        if end <= self.buffer.len() { Some(self.buffer.slice(start..end)) } else { None }
    }

    /// Fills the buffer with `len` bytes, beginning with this block. Returns the stored bytes of the block, or `None`
    /// if the read fails.
    fn refill(&mut self, place: BlockHandle, len: usize) -> Option<Bytes> {
        let bytes_to_end = self.table.info.bytes.checked_sub(place.offset)?;
        let len = len.min(usize::try_from(bytes_to_end).unwrap_or(usize::MAX));

        let file = &self.table.content.as_ref()?.file;
        self.buffer = file.read(place.offset, len, IoMode::Blocking).ok()?;
        self.buffer_offset = place.offset;

        self.buffered(place)
    }
}

/// Returns how much to read from the block `first` of a part of the index on: as many whole blocks as fit into
/// `bytes_max`, and at least one. A block that is read only in part would have to be read again.
fn whole_blocks(part: &Block, first: usize, bytes_max: usize) -> usize {
    let mut bytes = part.place(first).len as usize;

    for next in first + 1..part.rows() {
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
