//! Reads of a value table. Each block has one row, and its key in the index is the key of that row with a zero appended.
//! So the index tells which values the table has.

use bytes::Bytes;

use super::Table;
use super::block::{self, Block, BlockHandle};
use super::shared_values::SHARED_BYTES;
use crate::disk::row::{IoMode, ReadError};

impl Table {
    /// Returns the value in a block.
    pub(in crate::disk) fn value_at(&self, key: &[u8], place: BlockHandle, mode: IoMode) -> Result<Bytes, ReadError> {
        let read = || self.read_value(key, place, mode);
        if place.len as usize <= SHARED_BYTES {
            return read();
        }
        self.shared.values.get_or_read((self.info.id, place.offset), mode, read)
    }

    fn read_value(&self, key: &[u8], place: BlockHandle, mode: IoMode) -> Result<Bytes, ReadError> {
        self.top()?;
        let block = self.block(place, mode, || (key.to_vec(), key.to_vec()))?;
        let value = (block.rows() == 1 && block.key(0) == key).then(|| block.value(0)).flatten();
        value.ok_or_else(|| self.damaged(key, key))
    }

    /// Returns the value of a key, if the table has it.
    pub(in crate::disk) fn value_of(&self, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        self.place_of(key, mode)?.map(|place| self.value_at(key, place, mode)).transpose()
    }

    /// The uncompressed length of the block with a value. Only its header is read, so the checksum is not verified.
    pub(in crate::disk) fn size_at(&self, place: BlockHandle, mode: IoMode) -> Option<usize> {
        let file = &self.content.as_ref()?.file;

        // The value is usually read next, and one request to the disk can fetch both.
        if mode == IoMode::Blocking && place.len as usize <= SHARED_BYTES {
            file.begin_read(place.offset, place.len.into());
        }

        let header = file.read(place.offset, block::HEADER_BYTES, mode).ok()?;
        Some(block::content_len(&header))
    }

    /// Returns the block with a key's value, if the table has it.
    pub(in crate::disk) fn place_of(&self, key: &[u8], mode: IoMode) -> Result<Option<BlockHandle>, ReadError> {
        if !self.spans(key) {
            return Ok(None);
        }
        let top = self.top()?;
        let part = self.part(top, top.upper_bound(key), mode)?;
        let (found, place) = entry(&part, part.upper_bound(key));
        Ok((found == key).then_some(place))
    }

    /// Returns the keys in order, each with the place of its value. Waits for the disk. After an error it continues with
    /// the next part of the index.
    pub(in crate::disk) fn entries(&self) -> impl Iterator<Item = Result<(Bytes, BlockHandle), ReadError>> {
        let parts = 0..self.top().map_or(1, Block::rows);
        parts.flat_map(|at| match self.top().and_then(|top| self.part(top, at, IoMode::Blocking)) {
            Ok(part) => (0..part.rows()).map(|at| Ok(entry(&part, at))).collect(),
            Err(error) => vec![Err(error)],
        })
    }
}

pub(super) fn entry(part: &Block, at: usize) -> (Bytes, BlockHandle) {
    let mut key = part.key_bytes(at);
    key.truncate(key.len().saturating_sub(1));
    (key, part.place(at))
}
