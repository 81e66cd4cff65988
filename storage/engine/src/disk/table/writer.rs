//! Writes a table from rows in key order.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;

use super::block::{BlockBuilder, BlockHandle, Codec, seal};
use super::filter::{Filter, KeyHash};
use super::{Footer, TableInfo, TableKind, path};
use crate::disk::row::Row;

/// Size at which a block of rows or a part of the index is full.
const BLOCK_BYTES: usize = 4 << 10;
/// Number of bytes that are passed to the kernel at once.
const WRITE_BYTES: usize = 256 << 10;
/// Number of bytes that are synced at once. A sync of a whole table would delay the syncs of the commit log.
const SYNC_BYTES: u64 = 2 << 20;

/// After this many blocks in a row that have not shrunk by an eighth, only one in this many is compressed.
const ATTEMPTS: usize = 16;

/// How a table gets to the disk while it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) enum WriteBack {
    /// The writer waits for each part. The commit log then never waits behind more than one.
    Gently,
    /// The disk takes each part while the next ones are encoded.
    AtFullSpeed,
}

/// The part of the index that is being filled.
#[derive(Debug, Default)]
struct Index {
    builder: BlockBuilder,
    /// The last key in the part.
    last: Vec<u8>,
}

/// A table that is being written. If it is not finished, the caller removes its file.
#[derive(Debug)]
pub(in crate::disk) struct TableWriter {
    info: TableInfo,
    kind: TableKind,
    codec: Codec,
    /// The number of blocks since the last one that has shrunk.
    incompressible: usize,
    pub(in crate::disk) write_back: WriteBack,
    file: File,
    /// Data that is not written yet.
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    block: BlockBuilder,
    part: Index,
    top: BlockBuilder,
    last: Bytes,
    hashes: Vec<KeyHash>,
}

impl TableWriter {
    /// Creates the file, which must not exist.
    ///
    /// # Errors
    /// The file could not be created.
    pub(in crate::disk) fn create(dir: &Path, id: u64, kind: TableKind, codec: Codec) -> io::Result<Self> {
        Ok(Self {
            info: TableInfo { id, ..TableInfo::default() },
            kind,
            codec,
            incompressible: 0,
            write_back: WriteBack::Gently,
            file: File::create_new(path(dir, id))?,
            buffer: Vec::with_capacity(WRITE_BYTES + BLOCK_BYTES),
            written: 0,
            synced: 0,
            block: BlockBuilder::default(),
            part: Index::default(),
            top: BlockBuilder::default(),
            last: Bytes::new(),
            hashes: Vec::new(),
        })
    }

    /// Adds the next row. Its key must be greater than that of the previous row.
    ///
    /// # Errors
    /// The disk returned an error. The caller must remove the file.
    pub(in crate::disk) fn add(&mut self, row: &Row) -> io::Result<()> {
        let row_bytes = row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        if !self.block.is_empty() && self.block.len() + row_bytes > BLOCK_BYTES {
            self.end_block(separator(&self.last, &row.key))?;
        }
        if self.info.rows == 0 {
            self.info.first = row.key.to_vec();
        }
        self.block.add_row(row);
        if self.kind.has_filter() {
            self.hashes.push(KeyHash::of(&row.key));
        }
        self.info.rows += 1;
        self.info.removals += u64::from(row.value.is_none());
        self.last = row.key.clone();
        Ok(())
    }

    /// Like [`add`](Self::add), for a value table. Returns the block of the row.
    pub(in crate::disk) fn add_alone(&mut self, row: &Row) -> io::Result<BlockHandle> {
        self.add(row)?;
        self.end_last_block()
    }

    pub(in crate::disk) fn id(&self) -> u64 {
        self.info.id
    }

    pub(in crate::disk) fn kind(&self) -> TableKind {
        self.kind
    }

    /// Returns the length of the file so far, including the unfinished block.
    pub(in crate::disk) fn bytes(&self) -> u64 {
        self.written + (self.buffer.len() + self.block.len()) as u64
    }

    /// Writes the remaining data and syncs the file. Its name is durable only after a sync of the directory.
    ///
    /// # Errors
    /// The disk returned an error. The caller must remove the file.
    pub(in crate::disk) fn finish(mut self) -> io::Result<TableInfo> {
        if self.kind != TableKind::Values {
            self.end_last_block()?;
        }
        self.end_part();
        let (table, start) = (self.info.id, self.written);
        let filter = if self.kind.has_filter() { Filter::build(&self.hashes) } else { Vec::new() };
        let filter = seal(&filter, Codec::Plain, table, start, &mut self.buffer);
        let top = self.top.finish(Codec::Plain, table, start, &mut self.buffer);
        self.buffer.extend_from_slice(&Footer { filter, top }.encode(table));
        self.write()?;
        self.file.sync_all()?;
        self.info.last = self.last.to_vec();
        self.info.bytes = self.written;
        Ok(self.info)
    }

    /// Ends the current block right behind its last key.
    fn end_last_block(&mut self) -> io::Result<BlockHandle> {
        self.end_block(&[&self.last[..], &[0]].concat())
    }

    /// Ends the current block. `until` is greater than every key of the block, and not greater than the next key.
    fn end_block(&mut self, until: &[u8]) -> io::Result<BlockHandle> {
        let is_attempted = self.incompressible < ATTEMPTS || self.incompressible.is_multiple_of(ATTEMPTS);
        let (codec, plain_bytes) = (if is_attempted { self.codec } else { Codec::Plain }, self.block.len());
        let place = self.block.finish(codec, self.info.id, self.written, &mut self.buffer);
        self.incompressible = if place.len as usize <= plain_bytes / 8 * 7 { 0 } else { self.incompressible + 1 };
        self.part.builder.add(until, Some(&place.encode()));
        self.part.last = until.to_vec();
        if self.part.builder.len() >= BLOCK_BYTES {
            self.end_part();
        }
        if self.buffer.len() >= WRITE_BYTES {
            self.write()?;
        }
        Ok(place)
    }

    fn end_part(&mut self) {
        if self.part.builder.is_empty() {
            return;
        }
        let place: BlockHandle = self.part.builder.finish(Codec::Plain, self.info.id, self.written, &mut self.buffer);
        self.top.add(&self.part.last, Some(&place.encode()));
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        if self.written - self.synced >= SYNC_BYTES {
            match self.write_back {
                WriteBack::Gently => self.file.sync_data()?,
                WriteBack::AtFullSpeed => rondo_platform::begin_write_back(&self.file, self.synced),
            }
            self.synced = self.written;
        }
        Ok(())
    }
}

/// Returns the shortest key that is greater than `last` and not greater than `next`.
fn separator<'a>(last: &[u8], next: &'a [u8]) -> &'a [u8] {
    let common = last.iter().zip(next).take_while(|(last, next)| last == next).count();
    &next[..next.len().min(common + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_separator_is_short_and_between_its_keys() {
        let keys: [(&[u8], &[u8], &[u8]); 4] =
            [(b"apple", b"banana", b"b"), (b"a", b"ab", b"ab"), (b"abc", b"abd", b"abd"), (b"a1xyz", b"a2", b"a2")];
        for (last, next, between) in keys {
            assert_eq!(separator(last, next), between);
            assert!(last < between && between <= next);
        }
    }
}
