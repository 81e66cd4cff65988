//! A *table* (SSTable) is an immutable file of rows in key order. This file opens tables and looks up single keys.
//!
//! The rows are stored in *blocks* of about 4 KiB, each with its own checksum. They are found through an index of two
//! levels, whose pieces are blocks too:
//!
//! ```text
//! top of the index  →  a part of the index  →  a block of rows
//! (in memory)          (in the block cache)    (in the kernel's page cache)
//! ```
//!
//! Each entry of the index has the position of a block, and a key that is greater than all keys in that block. So the
//! first entry whose key is greater than the wanted key leads to it. With the entries `c`, `m` and `t`, the key `fig`
//! can only be in the block of `m`. A footer, which takes up the last few bytes of the table's file, locates the top of
//! the index and the Bloom filter. `docs/internals/formats.md` describes the bytes.
//!
//! If a block is damaged, the read fails, and reports the keys that the block may have held to the engine's list of
//! damage. The other blocks stay readable.

mod block;
mod descending;
mod file;
mod filter;
pub(super) mod fuzzing;
mod requests;
mod rows;
mod sample;
mod shared_values;
#[cfg(test)]
pub(super) mod tests;
mod values;
mod writer;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use block::{Block, unseal};
pub(super) use block::{BlockHandle, Codec};
use file::TableFile;
use filter::Filter;
pub(super) use filter::KeyHash;
pub(super) use requests::{TableBlock, request_blocks};
use shared_values::SharedValues;
pub(super) use writer::{TableWriter, WriteBack};

use super::call_timer::PendingCalls;
use super::damage::{Damages, FailedReads};
use super::record::{u32_at, u64_at};
use super::row::{IoMode, ReadError, Row};
use crate::Keyspace;

const MAGIC: [u8; 8] = *b"RONDOTAB";
const VERSION: u32 = 1;
/// The size at which a block of rows or a part of the index is full.
const BLOCK_BYTES: usize = 4 << 10;
/// What an entry of the block cache takes in addition to its block.
const CACHE_OVERHEAD_BYTES: u64 = 128;

/// Identifies a block within the engine: the id of its table, and its offset in the file.
type BlockId = (u64, u64);

/// The entry of a table in the manifest, the file that lists the tables in use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableInfo {
    /// Names the file. Never reused in a directory.
    pub(super) id: u64,
    /// The lowest key.
    pub(super) first: Vec<u8>,
    /// The highest key.
    pub(super) last: Vec<u8>,
    /// The length of the file.
    pub(super) bytes: u64,
    /// The number of rows, including removals.
    pub(super) rows: u64,
    /// The number of rows that mark a removed key.
    pub(super) removals: u64,
}

/// How a table is usually read, which decides whether it has a Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableKind {
    /// One key at a time. A Bloom filter in memory tells which keys the table does not have.
    PointLookups,
    /// In ranges, for which a filter is useless.
    RangeScans,
    /// A value table, with one large value in each block. It needs no filter, because it is read only through
    /// references in other tables, which lead to keys that it has.
    Values,
}

impl TableKind {
    pub(super) fn of(keyspace: Keyspace) -> Self {
        if keyspace == Keyspace::Objects { Self::PointLookups } else { Self::RangeScans }
    }

    fn has_filter(self) -> bool {
        self == Self::PointLookups
    }
}

pub(super) fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.table"))
}

/// The end of a table. It has a fixed length, and locates the filter and the top of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Footer {
    filter: BlockHandle,
    top: BlockHandle,
}

impl Footer {
    const BYTES: usize = 48;

    // The footer begins with the magic. These are its other fields.
    const VERSION_FIELD: Range<usize> = 8..12;
    const FILTER_FIELD: Range<usize> = 16..28;
    const TOP_FIELD: Range<usize> = 28..40;
    const CHECKSUM_AT: usize = 40;

    fn encode(self, table_id: u64) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..MAGIC.len()].copy_from_slice(&MAGIC);
        bytes[Self::VERSION_FIELD].copy_from_slice(&VERSION.to_le_bytes());
        bytes[Self::FILTER_FIELD].copy_from_slice(&self.filter.encode());
        bytes[Self::TOP_FIELD].copy_from_slice(&self.top.encode());

        let checksum = xxh3_64_with_seed(&bytes[..Self::CHECKSUM_AT], table_id);
        bytes[Self::CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Returns `None` if the footer is damaged, belongs to another table, or has an unknown format.
    fn decode(bytes: &[u8], table_id: u64) -> Option<Self> {
        if bytes.len() != Self::BYTES {
            return None;
        }
        if u64_at(bytes, Self::CHECKSUM_AT) != xxh3_64_with_seed(&bytes[..Self::CHECKSUM_AT], table_id) {
            return None;
        }
        if !bytes.starts_with(&MAGIC) || u32_at(bytes, Self::VERSION_FIELD.start) != VERSION {
            return None;
        }

        let filter = BlockHandle::decode(&bytes[Self::FILTER_FIELD]);
        let top = BlockHandle::decode(&bytes[Self::TOP_FIELD]);
        Some(Self { filter, top })
    }
}

/// State shared by all tables of an engine.
pub(super) struct TablesShared {
    /// The block cache. It holds only parts of indexes, because rows are cached by the kernel's page cache.
    index_parts: Cache<BlockId, Block, BlockWeighter>,
    /// The engine's list of damage: the key ranges that cannot be read.
    pub(super) damages: Damages,
    /// The reads that are in progress and may wait for the disk.
    pub(super) reads: Arc<PendingCalls>,
    /// The blocks whose last read gave an I/O error.
    failed_reads: FailedReads,
    /// The very large values that readers hold now, so that concurrent readers share one copy.
    values: SharedValues,
}

#[derive(Clone)]
struct BlockWeighter;

impl Weighter<BlockId, Block> for BlockWeighter {
    fn weight(&self, _: &BlockId, part: &Block) -> u64 {
        CACHE_OVERHEAD_BYTES + part.bytes() as u64
    }
}

impl TablesShared {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let expected_parts = usize::try_from(cache_bytes / BLOCK_BYTES as u64).unwrap_or(usize::MAX);
        Self {
            index_parts: Cache::with_weighter(expected_parts, cache_bytes, BlockWeighter),
            damages: Damages::default(),
            reads: Arc::default(),
            failed_reads: FailedReads::default(),
            values: SharedValues::default(),
        }
    }
}

/// A table that is open for reading.
pub(super) struct Table {
    pub(super) info: TableInfo,
    keyspace: Keyspace,
    kind: TableKind,
    shared: Arc<TablesShared>,
    has_damage: AtomicBool,
    /// `None` if no row can be read: the file is missing, or its footer, filter or top of the index is damaged.
    content: Option<TableContent>,
}

/// The file of a table, and what is always kept in memory.
struct TableContent {
    file: TableFile,
    /// The top of the index.
    top: Block,
    filter: Option<Filter>,
}

/// The lowest and the highest key that a block may have. These keys become unknown if the block is damaged.
struct KeyBounds {
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Table {
    /// Opens the table that `info` describes. A damaged table opens too, and its reads report the damage.
    ///
    /// # Errors
    /// The disk returned an error, which says nothing about the table.
    pub(super) fn open(
        dir: &Path,
        info: TableInfo,
        keyspace: Keyspace,
        kind: TableKind,
        shared: &Arc<TablesShared>,
    ) -> Result<Self, ReadError> {
        let content = match TableContent::open(&path(dir, info.id), &info, kind, shared) {
            Ok(content) => Some(content),
            Err(ReadError::Damaged(_)) => None,
            Err(error) => return Err(error),
        };

        let table =
            Self { info, keyspace, kind, shared: Arc::clone(shared), has_damage: AtomicBool::new(false), content };
        if !table.is_whole() {
            table.report_all_damaged();
        }
        Ok(table)
    }

    /// True if the footer, the filter and the top of the index are intact.
    pub(super) fn is_whole(&self) -> bool {
        self.content.is_some()
    }

    /// True if a read has found damage. Unlike the engine's list of damage, this stays so after the table was replaced.
    pub(super) fn has_damage(&self) -> bool {
        self.has_damage.load(Ordering::SeqCst)
    }

    /// True if the key is between the first and the last key of the table.
    pub(super) fn spans(&self, key: &[u8]) -> bool {
        *self.info.first <= *key && *key <= *self.info.last
    }

    /// True if the table may have a key from `first` to `last`, both included.
    pub(super) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        *self.info.first <= *last && *first <= *self.info.last
    }

    /// Returns the row of the key in this table, which may mark the key as removed. `hash` must be the hash of the key.
    /// `mode` says whether the read may wait for the disk, or must fail if a block is not cached.
    pub(super) fn get(&self, key: &[u8], hash: KeyHash, mode: IoMode) -> Result<Option<Row>, ReadError> {
        if !self.spans(key) {
            return Ok(None);
        }

        let TableContent { top, filter, .. } = self.intact_content()?;
        if filter.as_ref().is_some_and(|filter| !filter.may_have(hash)) {
            return Ok(None);
        }

        // `upper_bound` finds the first entry whose key is greater, and `lower_bound` the first that is not less.
        // The index always has a greater entry, because the table spans the key. An entry's `place` is the offset and
        // length of its block.
        let part_number = top.upper_bound(key);
        let part = self.index_part(top, part_number, mode)?;

        let block_number = part.upper_bound(key);
        let bounds = || self.block_bounds(top, part_number, &part, block_number);
        let block = self.read_block(part.place(block_number), mode, bounds)?;

        let row = block.lower_bound(key);
        let is_found = row < block.rows() && block.key(row) == key;
        if is_found { Ok(Some(block.row(row))) } else { Ok(None) }
    }

    /// Fails, and reports the damage, if no row of the table can be read.
    fn intact_content(&self) -> Result<&TableContent, ReadError> {
        self.content.as_ref().ok_or_else(|| self.report_all_damaged())
    }

    /// Returns the top of the index. Fails like [`intact_content`](Self::intact_content).
    fn top(&self) -> Result<&Block, ReadError> {
        Ok(&self.intact_content()?.top)
    }

    /// Returns the part of the index to which an entry of the top leads, from the block cache if possible.
    fn index_part(&self, top: &Block, part_number: usize, mode: IoMode) -> Result<Block, ReadError> {
        let place = top.place(part_number);
        let block_id = self.block_id(place);
        if let Some(part) = self.shared.index_parts.get(&block_id) {
            return Ok(part);
        }

        let bounds = || KeyBounds { first: self.start_of_part(top, part_number), last: top.key(part_number).to_vec() };
        let part = self.read_block(place, mode, bounds)?;

        self.shared.index_parts.insert(block_id, part.clone());
        Ok(part)
    }

    /// Reads and verifies the block at `place` in the file. If it is damaged, `bounds` gives the keys to report.
    fn read_block(
        &self,
        place: BlockHandle,
        mode: IoMode,
        bounds: impl FnOnce() -> KeyBounds,
    ) -> Result<Block, ReadError> {
        let content = self.content.as_ref().expect("invariant: a place comes from the index of this table");
        let failed_reads = &self.shared.failed_reads;
        let block_id = self.block_id(place);

        let intact_block = match content.file.read(place.offset, place.len as usize, mode) {
            Ok(stored) => {
                failed_reads.forget(block_id);
                Block::open(&stored, self.info.id, place)
            }
            Err(ReadError::Damaged(_)) => None,
            // An I/O error counts as damage once it has lasted for minutes. `is_permanent` also records this failure.
            Err(ReadError::Disk(_)) if failed_reads.is_permanent(block_id) => None,
            Err(error) => return Err(error),
        };

        let Some(block) = intact_block else {
            let KeyBounds { first, last } = bounds();
            return Err(self.report_damage(&first, &last));
        };
        Ok(block)
    }

    fn block_id(&self, place: BlockHandle) -> BlockId {
        (self.info.id, place.offset)
    }

    /// Returns a lower bound for the keys to which a part of the index leads.
    fn start_of_part(&self, top: &Block, part_number: usize) -> Vec<u8> {
        if part_number == 0 { self.info.first.clone() } else { top.key(part_number - 1).to_vec() }
    }

    /// Returns the keys that a block of rows may have. They lie between the previous entry of the index and its own.
    fn block_bounds(&self, top: &Block, part_number: usize, part: &Block, block_number: usize) -> KeyBounds {
        let first =
            if block_number == 0 { self.start_of_part(top, part_number) } else { part.key(block_number - 1).to_vec() };
        KeyBounds { first, last: part.key(block_number).to_vec() }
    }

    /// Records that no row of the table can be read, and returns the error for the reader.
    fn report_all_damaged(&self) -> ReadError {
        self.report_damage(&self.info.first, &self.info.last)
    }

    /// Records that the keys from `first` to `last` cannot be read, and returns the error for the reader.
    fn report_damage(&self, first: &[u8], last: &[u8]) -> ReadError {
        self.has_damage.store(true, Ordering::SeqCst);
        self.shared.damages.note(self.info.id, self.keyspace, first, last);
        ReadError::Damaged(format!("checksum mismatch in table {:x}", self.info.id))
    }
}

impl TableContent {
    fn open(path: &Path, info: &TableInfo, kind: TableKind, shared: &TablesShared) -> Result<Self, ReadError> {
        let file = TableFile::open(path, shared.reads.clone()).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ReadError::Damaged(format!("{} is missing", path.display())),
            _ => ReadError::Disk(format!("{}: {error}", path.display())),
        })?;
        let read = |place: BlockHandle| file.read(place.offset, place.len as usize, IoMode::Blocking);
        let damaged = || ReadError::Damaged(format!("the footer, filter or index of {} is damaged", path.display()));

        let footer_offset = info.bytes.checked_sub(Footer::BYTES as u64).ok_or_else(damaged)?;
        let stored_footer = file.read(footer_offset, Footer::BYTES, IoMode::Blocking)?;
        let footer = Footer::decode(&stored_footer, info.id).ok_or_else(damaged)?;

        let stored_top = read(footer.top)?;
        let top = Block::open(&stored_top, info.id, footer.top).ok_or_else(damaged)?;

        let filter = if kind.has_filter() {
            let stored_filter = read(footer.filter)?;
            // `unseal` verifies the checksum of a block, and returns its content.
            let bits = unseal(&stored_filter, info.id, footer.filter).ok_or_else(damaged)?;
            Some(Filter::of(bits).ok_or_else(damaged)?)
        } else {
            None
        };

        Ok(Self { file, top, filter })
    }
}
