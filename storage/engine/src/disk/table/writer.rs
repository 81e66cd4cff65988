//! Writes a table from rows in key order, for a flush or a compaction.
//!
//! The rows are collected into blocks, and the index of the blocks has two levels. Each finished block gets an entry in
//! the current *part* of the index. A full part is written as a block too, and gets an entry in the *top* of the index:
//!
//! ```text
//! rows 1 | rows 2 | part A | rows 3 | rows 4 | part B | Bloom filter | top | footer
//!
//! part A -> rows 1, rows 2      top    -> part A, part B
//! part B -> rows 3, rows 4      footer -> Bloom filter, top
//! ```
//!
//! Blocks are encoded into a buffer, which is written to the file in larger pieces. `BlockBuilder::finish` and `seal`
//! append a block to that buffer, and return its offset and length in the file, a `BlockHandle`. They take
//! `written_bytes` to compute the offset, and the table's id as a seed of the checksum.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;

use super::block::{BlockBuilder, BlockHandle, Codec, seal};
use super::filter::{Filter, KeyHash};
use super::{BLOCK_BYTES, Footer, TableInfo, TableKind, path};
use crate::disk::row::{Row, key_after};

/// The number of bytes that are passed to the kernel at once.
const WRITE_BYTES: usize = 256 << 10;
/// The number of bytes that are synced at once. A sync of a whole table would delay the syncs of the commit log.
const SYNC_BYTES: u64 = 2 << 20;
/// After 16 blocks in a row that have not shrunk by an eighth, compression is tried on only every 16th block.
const COMPRESSION_ATTEMPTS: usize = 16;

/// How a table gets to the disk while it is written, in pieces of [`SYNC_BYTES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) enum WriteBack {
    /// The writer waits for the sync of each piece. The commit log then never waits behind more than one piece.
    Gently,
    /// The disk writes each piece while the next ones are encoded.
    AtFullSpeed,
}

/// The part of the index that is being filled.
#[derive(Debug, Default)]
struct IndexPart {
    builder: BlockBuilder,
    last_key: Vec<u8>,
}

/// A table that is being written. If it is not finished, the caller removes its file.
#[derive(Debug)]
pub(in crate::disk) struct TableWriter {
    info: TableInfo,
    kind: TableKind,
    codec: Codec,
    /// The number of blocks since the last one that has shrunk.
    incompressible_blocks: usize,
    pub(in crate::disk) write_back: WriteBack,

    file: File,
    /// The encoded blocks that follow the first `written_bytes` of the file.
    buffer: Vec<u8>,
    written_bytes: u64,
    /// How much of the file has been synced. With `AtFullSpeed`, its write-back has only been started.
    synced_bytes: u64,

    /// The block of rows that is being filled.
    block: BlockBuilder,
    part: IndexPart,
    top: BlockBuilder,
    /// The key of the previous row.
    last_key: Bytes,
    /// The hashes of all keys, if the table gets a Bloom filter.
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
            incompressible_blocks: 0,
            write_back: WriteBack::Gently,
            file: File::create_new(path(dir, id))?,
            buffer: Vec::with_capacity(WRITE_BYTES + BLOCK_BYTES),
            written_bytes: 0,
            synced_bytes: 0,
            block: BlockBuilder::default(),
            part: IndexPart::default(),
            top: BlockBuilder::default(),
            last_key: Bytes::new(),
            hashes: Vec::new(),
        })
    }

    /// Adds the next row. Its key must be greater than the key of the previous row.
    ///
    /// # Errors
    /// The disk returned an error. The caller must remove the file.
    pub(in crate::disk) fn add(&mut self, row: &Row) -> io::Result<()> {
        let fits = self.block.len() + row.payload_bytes() <= BLOCK_BYTES;
        if !fits && !self.block.is_empty() {
            self.end_block(separator(&self.last_key, &row.key))?;
        }

        self.block.add_row(row);
        if self.kind.has_filter() {
            self.hashes.push(KeyHash::of(&row.key));
        }

        if self.info.rows == 0 {
            self.info.first = row.key.to_vec();
        }
        self.info.rows += 1;
        if row.value.is_none() {
            self.info.removals += 1;
        }

        self.last_key = row.key.clone();
        Ok(())
    }

    /// Like [`add`](Self::add), for a *value table*: a table of large values, each in a block of its own. Returns the
    /// position of that block, by which rows of other tables refer to the value.
    pub(in crate::disk) fn add_in_own_block(&mut self, row: &Row) -> io::Result<BlockHandle> {
        self.add(row)?;
        self.end_block_after_last_key()
    }

    pub(in crate::disk) fn id(&self) -> u64 {
        self.info.id
    }

    pub(in crate::disk) fn kind(&self) -> TableKind {
        self.kind
    }

    /// Returns the length of the file so far, including the unfinished block.
    pub(in crate::disk) fn bytes(&self) -> u64 {
        self.written_bytes + (self.buffer.len() + self.block.len()) as u64
    }

    /// Writes the remaining data and syncs the file. Its name is durable only after a sync of the directory.
    ///
    /// # Errors
    /// The disk returned an error. The caller must remove the file.
    pub(in crate::disk) fn finish(mut self) -> io::Result<TableInfo> {
        // In a value table, each row has already ended its block.
        if self.kind != TableKind::Values {
            self.end_block_after_last_key()?;
        }
        self.end_index_part();

        let id = self.info.id;
        let filter_bits = if self.kind.has_filter() { Filter::build(&self.hashes) } else { Vec::new() };
        // The filter's block is written even if it is empty.
        let filter = seal(&filter_bits, Codec::Plain, id, self.written_bytes, &mut self.buffer);
        let top = self.top.finish(Codec::Plain, id, self.written_bytes, &mut self.buffer);
        self.buffer.extend_from_slice(&Footer { filter, top }.encode(id));

        self.write_buffer()?;
        self.file.sync_all()?;

        self.info.last = self.last_key.to_vec();
        self.info.bytes = self.written_bytes;
        Ok(self.info)
    }

    /// Ends the current block when the next key is not known. Its index key is the lowest key after its last one.
    fn end_block_after_last_key(&mut self) -> io::Result<BlockHandle> {
        self.end_block(&key_after(&self.last_key))
    }

    /// Ends the current block, and enters it into the index. `index_key` must be greater than every key of the block,
    /// and not greater than the next key.
    fn end_block(&mut self, index_key: &[u8]) -> io::Result<BlockHandle> {
        let place = self.encode_block();

        self.part.builder.add(index_key, Some(&place.encode()));
        self.part.last_key = index_key.to_vec();
        if self.part.builder.len() >= BLOCK_BYTES {
            self.end_index_part();
        }

        if self.buffer.len() >= WRITE_BYTES {
            self.write_buffer()?;
        }
        Ok(place)
    }

    /// Appends the current block to the buffer. While the data does not compress, most blocks are not even tried.
    fn encode_block(&mut self) -> BlockHandle {
        let tries_codec = self.incompressible_blocks < COMPRESSION_ATTEMPTS
            || self.incompressible_blocks.is_multiple_of(COMPRESSION_ATTEMPTS);
        let codec = if tries_codec { self.codec } else { Codec::Plain };

        let plain_bytes = self.block.len();
        let place = self.block.finish(codec, self.info.id, self.written_bytes, &mut self.buffer);

        let has_shrunk = place.len as usize <= plain_bytes / 8 * 7;
        if has_shrunk {
            self.incompressible_blocks = 0;
        } else {
            self.incompressible_blocks += 1;
        }
        place
    }

    /// Appends the current part of the index to the buffer, and enters it into the top of the index.
    fn end_index_part(&mut self) {
        if self.part.builder.is_empty() {
            return;
        }

        let place = self.part.builder.finish(Codec::Plain, self.info.id, self.written_bytes, &mut self.buffer);
        self.top.add(&self.part.last_key, Some(&place.encode()));
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.written_bytes += self.buffer.len() as u64;
        self.buffer.clear();

        if self.written_bytes - self.synced_bytes >= SYNC_BYTES {
            match self.write_back {
                WriteBack::Gently => self.file.sync_data()?,
                WriteBack::AtFullSpeed => rondo_platform::begin_write_back(&self.file, self.synced_bytes),
            }
            self.synced_bytes = self.written_bytes;
        }
        Ok(())
    }
}

/// Returns the shortest key that is greater than `last` and not greater than `next`, such as `apr` between `apple` and
/// `apricot`. Short keys keep the index small.
fn separator<'a>(last: &[u8], next: &'a [u8]) -> &'a [u8] {
    let common_len = last.iter().zip(next).take_while(|(last, next)| last == next).count();
    &next[..next.len().min(common_len + 1)]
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
