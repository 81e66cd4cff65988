//! Tables: immutable files of rows in key order. Each table has an index of two levels. The top of the index is in
//! memory and leads to a part of the index, which leads to the block with the row. `docs/internals/formats.md` describes the
//! bytes.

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
/// Overhead of a part of the index in the cache.
const ENTRY_BYTES: u64 = 128;

/// The entry of a table in the manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TableInfo {
    /// Names the file. Never reused in a directory.
    pub(super) id: u64,
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    /// Length of the file.
    pub(super) bytes: u64,
    pub(super) rows: u64,
    /// Number of rows that mark a removed key.
    pub(super) removals: u64,
}

/// How the rows of a keyspace are usually read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableKind {
    /// One key at a time. A bloom filter in memory tells which keys a table does not have.
    OneByOne,
    /// In ranges, for which a filter is useless.
    InRanges,
    /// By references, which lead only to keys that the table has.
    Values,
}

impl TableKind {
    pub(super) fn of(keyspace: Keyspace) -> Self {
        if keyspace == Keyspace::Objects { Self::OneByOne } else { Self::InRanges }
    }

    fn has_filter(self) -> bool {
        self == Self::OneByOne
    }
}

pub(super) fn path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.table"))
}

/// The end of a table. It has a fixed length and locates the filter and the top of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Footer {
    filter: BlockHandle,
    top: BlockHandle,
}

impl Footer {
    const BYTES: usize = 48;

    fn encode(self, table: u64) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..28].copy_from_slice(&self.filter.encode());
        bytes[28..40].copy_from_slice(&self.top.encode());
        let checksum = xxh3_64_with_seed(&bytes[..40], table);
        bytes[40..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8], table: u64) -> Option<Self> {
        let is_whole = bytes.len() == Self::BYTES && u64_at(bytes, 40) == xxh3_64_with_seed(&bytes[..40], table);
        let is_known = is_whole && bytes[..8] == MAGIC && u32_at(bytes, 8) == VERSION;
        is_known.then(|| Self { filter: BlockHandle::decode(&bytes[16..28]), top: BlockHandle::decode(&bytes[28..40]) })
    }
}

/// State shared by all tables of an engine.
pub(super) struct TablesShared {
    /// The block cache. It holds parts of indexes. Rows are cached by the kernel's page cache.
    parts: Cache<(u64, u64), Block, Weight>,
    pub(super) damages: Damages,
    pub(super) reads: Arc<PendingCalls>,
    refusals: FailedReads,
    values: SharedValues,
}

#[derive(Clone)]
struct Weight;

impl Weighter<(u64, u64), Block> for Weight {
    fn weight(&self, _: &(u64, u64), part: &Block) -> u64 {
        ENTRY_BYTES + part.bytes() as u64
    }
}

impl TablesShared {
    pub(super) fn new(cache_bytes: u64) -> Self {
        let parts = usize::try_from(cache_bytes / (4 << 10)).unwrap_or(usize::MAX);
        Self {
            parts: Cache::with_weighter(parts, cache_bytes, Weight),
            damages: Damages::default(),
            reads: Arc::default(),
            refusals: FailedReads::default(),
            values: SharedValues::default(),
        }
    }
}

pub(super) struct Table {
    pub(super) info: TableInfo,
    keyspace: Keyspace,
    kind: TableKind,
    shared: Arc<TablesShared>,
    has_damage: AtomicBool,
    /// `None`: the file is missing, or its footer, filter or top of the index is damaged.
    content: Option<TableContent>,
}

struct TableContent {
    file: TableFile,
    top: Block,
    filter: Option<Filter>,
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
        if table.content.is_none() {
            table.damaged(&table.info.first, &table.info.last);
        }
        Ok(table)
    }

    /// True if the footer, the filter and the top of the index are intact.
    pub(super) fn is_whole(&self) -> bool {
        self.content.is_some()
    }

    /// True if a read has found damage. This stays so after the table was replaced.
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

    /// Returns the row of the key in this table.
    pub(super) fn get(&self, key: &[u8], hash: KeyHash, mode: IoMode) -> Result<Option<Row>, ReadError> {
        if !self.spans(key) {
            return Ok(None);
        }
        let Some(TableContent { top, filter, .. }) = &self.content else {
            return Err(self.damaged(&self.info.first, &self.info.last));
        };
        if filter.as_ref().is_some_and(|filter| !filter.may_have(hash)) {
            return Ok(None);
        }
        let part_at = top.upper_bound(key);
        let part = self.part(top, part_at, mode)?;
        let block_at = part.upper_bound(key);
        let block = self.block(part.place(block_at), mode, || self.key_bounds(top, part_at, &part, block_at))?;
        let row = block.lower_bound(key);
        Ok((row < block.rows() && block.key(row) == key).then(|| block.row(row)))
    }

    fn top(&self) -> Result<&Block, ReadError> {
        let top = self.content.as_ref().map(|content| &content.top);
        top.ok_or_else(|| self.damaged(&self.info.first, &self.info.last))
    }

    /// Returns a part of the index, from the cache if possible.
    fn part(&self, top: &Block, at: usize, mode: IoMode) -> Result<Block, ReadError> {
        let place = top.place(at);
        let name = (self.info.id, place.offset);
        if let Some(part) = self.shared.parts.get(&name) {
            return Ok(part);
        }
        let keys = || (self.start_of_part(top, at), top.key(at).to_vec());
        let part = self.block(place, mode, keys)?;
        self.shared.parts.insert(name, part.clone());
        Ok(part)
    }

    /// Reads a block. `keys` returns the first and the last key that are unknown if the block is damaged.
    fn block(
        &self,
        place: BlockHandle,
        mode: IoMode,
        keys: impl FnOnce() -> (Vec<u8>, Vec<u8>),
    ) -> Result<Block, ReadError> {
        let content = self.content.as_ref().expect("invariant: a place comes from the index of this table");
        let (refusals, name) = (&self.shared.refusals, (self.info.id, place.offset));
        let block = match content.file.read(place.offset, place.len as usize, mode) {
            Ok(stored) => {
                refusals.forget(name);
                Block::open(&stored, self.info.id, place)
            }
            Err(ReadError::Damaged(_)) => None,
            Err(ReadError::Disk(_)) if refusals.is_permanent(name) => None,
            Err(error) => return Err(error),
        };
        block.ok_or_else(|| {
            let (first, last) = keys();
            self.damaged(&first, &last)
        })
    }

    /// Returns a lower bound for the keys of a part.
    fn start_of_part(&self, top: &Block, part_at: usize) -> Vec<u8> {
        part_at.checked_sub(1).map_or_else(|| self.info.first.clone(), |before| top.key(before).to_vec())
    }

    /// Returns the range of keys that a block may have.
    fn key_bounds(&self, top: &Block, part_at: usize, part: &Block, block_at: usize) -> (Vec<u8>, Vec<u8>) {
        let first = block_at.checked_sub(1).map(|before| part.key(before).to_vec());
        (first.unwrap_or_else(|| self.start_of_part(top, part_at)), part.key(block_at).to_vec())
    }

    fn damaged(&self, first: &[u8], last: &[u8]) -> ReadError {
        self.has_damage.store(true, Ordering::SeqCst);
        self.shared.damages.note(self.info.id, self.keyspace, first, last);
        ReadError::Damaged(format!("checksum mismatch in table {:x}", self.info.id))
    }
}

impl TableContent {
    fn open(path: &Path, info: &TableInfo, kind: TableKind, shared: &TablesShared) -> Result<Self, ReadError> {
        let damaged = || ReadError::Damaged(format!("the footer, filter or index of {} is damaged", path.display()));
        let file = TableFile::open(path, shared.reads.clone()).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ReadError::Damaged(format!("{} is missing", path.display())),
            _ => ReadError::Disk(format!("{}: {error}", path.display())),
        })?;
        let end = info.bytes.checked_sub(Footer::BYTES as u64).ok_or_else(damaged)?;
        let footer = Footer::decode(&file.read(end, Footer::BYTES, IoMode::Blocking)?, info.id).ok_or_else(damaged)?;
        let read = |place: BlockHandle| file.read(place.offset, place.len as usize, IoMode::Blocking);
        let top = Block::open(&read(footer.top)?, info.id, footer.top).ok_or_else(damaged)?;
        let filter = if kind.has_filter() {
            let bits = unseal(&read(footer.filter)?, info.id, footer.filter).ok_or_else(damaged)?;
            Some(Filter::of(bits).ok_or_else(damaged)?)
        } else {
            None
        };
        Ok(Self { file, top, filter })
    }
}
