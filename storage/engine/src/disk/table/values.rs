//! Reads from a *value table*: a table that holds the large values of objects, apart from the ordinary tables, so that
//! merges need not copy them.
//!
//! The object's row in an ordinary table has a reference with the *place* (offset and length) of the value's block, so
//! a reader usually calls `value_at`. If the value has since been rewritten into another table, that place is out of
//! date, and the reader calls `value_of`, which looks the key up in the table's index.
//!
//! The index has two levels: the *top* leads to the *parts*, which lead to the blocks. As in every table, an entry's
//! key is greater than all keys below it, so a lookup follows `upper_bound(key)`, the first entry with a greater key.
//!
//! In a value table, each block has exactly one row, and its entry has the smallest such key: the row's key with a zero
//! byte appended. For the keys `a` and `c`, the entries are `a\0` and `c\0`. A lookup of `b` finds `c\0`, and knows
//! without reading a block that `b` is absent.

use bytes::Bytes;

use super::block::{self, Block, BlockHandle};
use super::shared_values::SHARED_BYTES;
use super::{KeyBounds, Table};
use crate::disk::row::{IoMode, ReadError};

/// The key of a value, and the block that holds it.
type ValueEntry = (Bytes, BlockHandle);

impl Table {
    /// Returns the value in a block, which must belong to this key. Concurrent readers share a very large value.
    pub(in crate::disk) fn value_at(&self, key: &[u8], place: BlockHandle, mode: IoMode) -> Result<Bytes, ReadError> {
        if place.len as usize <= SHARED_BYTES {
            return self.read_value(key, place, mode);
        }
        // If another reader holds this value, its bytes are returned, so that the value is in memory only once.
        self.shared.values.get_or_read(self.block_id(place), mode, || self.read_value(key, place, mode))
    }

    fn read_value(&self, key: &[u8], place: BlockHandle, mode: IoMode) -> Result<Bytes, ReadError> {
        // Fail if the whole table is unreadable. If the place comes from a reference, no lookup has checked that yet.
        self.intact_content()?;

        // The keys to report as lost if the block is damaged.
        let bounds = || KeyBounds { first: key.to_vec(), last: key.to_vec() };
        let block = self.read_block(place, mode, bounds)?;

        if block.rows() == 1
            && block.key(0) == key
            && let Some(value) = block.value(0)
        {
            return Ok(value);
        }
        // The block is not this key's value. This records the key as damaged, and returns the error for it.
        Err(self.report_damage(key, key))
    }

    /// Returns the value of a key, if the table has it.
    pub(in crate::disk) fn value_of(&self, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        let Some(place) = self.place_of(key, mode)? else { return Ok(None) };
        self.value_at(key, place, mode).map(Some)
    }

    /// The uncompressed length of the block with a value. Only its header is read, so the checksum is not verified.
    pub(in crate::disk) fn size_at(&self, place: BlockHandle, mode: IoMode) -> Option<usize> {
        let file = &self.content.as_ref()?.file;

        // The value is usually read next. `begin_read` makes the operating system fetch the whole block in the
        // background, so that one request to the disk serves both the header and the value.
        if mode == IoMode::Blocking && place.len as usize <= SHARED_BYTES {
            file.begin_read(place.offset, place.len.into());
        }

        let header = file.read(place.offset, block::HEADER_BYTES, mode).ok()?;
        Some(block::content_len(&header))
    }

    /// Returns the block with a key's value, if the table has it.
    pub(in crate::disk) fn place_of(&self, key: &[u8], mode: IoMode) -> Result<Option<BlockHandle>, ReadError> {
        // Within the table's key range, `upper_bound` always finds an entry.
        if !self.spans(key) {
            return Ok(None);
        }

        let top = self.top()?;
        let part = self.index_part(top, top.upper_bound(key), mode)?;

        let (found_key, place) = entry(&part, part.upper_bound(key));
        if found_key == key { Ok(Some(place)) } else { Ok(None) }
    }

    /// Returns the keys in order, each with the place of its value. Waits for the disk. After an error it continues
    /// with the next part of the index.
    pub(in crate::disk) fn entries(&self) -> impl Iterator<Item = Result<ValueEntry, ReadError>> {
        // A table without an intact index counts as one unreadable part, so that it gives exactly one error.
        let part_count = self.top().map_or(1, Block::rows);
        (0..part_count).flat_map(|part_number| self.entries_of_part(part_number))
    }

    fn entries_of_part(&self, part_number: usize) -> Vec<Result<ValueEntry, ReadError>> {
        let part = self.top().and_then(|top| self.index_part(top, part_number, IoMode::Blocking));
        match part {
            Ok(part) => (0..part.rows()).map(|row| Ok(entry(&part, row))).collect(),
            Err(error) => vec![Err(error)],
        }
    }
}

/// Decodes a row of a value table's index.
pub(super) fn entry(part: &Block, row: usize) -> ValueEntry {
    // The index has the key with a zero byte appended.
    let mut key = part.key_bytes(row);
    key.truncate(key.len().saturating_sub(1));
    (key, part.place(row))
}
