//! The memtables and tables of the engine at one moment. Readers take one [`Contents`] and need no lock. A change
//! creates a new one. An older one stays valid, because it keeps its memtables and tables alive.

mod prefetch;

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::levels::Levels;
use super::memtable::{Memtables, RowVersion};
use super::merge_iterator::MergeIterator;
use super::row::{IoMode, ReadError, Row};
use super::table::Table;
use super::values::Values;
use crate::{Keyspace, NeedsValue, Order, SizeInSummary};
pub(super) use prefetch::{PrefetchedValues, prefetch, prefetch_rows};

/// Only the active memtables change.
#[derive(Clone)]
pub(super) struct Contents {
    /// Newest first. The first set is active and takes new rows. The others wait for the flush.
    pub(super) memtables: SmallVec<Arc<Memtables>, 2>,
    pub(super) tables: [Arc<Levels>; 4],
    pub(super) values: Arc<Values>,
}

/// Where the newest row of a key was found.
pub(super) enum RowLookup {
    /// The row is in a memtable. It may not be published yet.
    InMemtable(RowVersion),
    /// No memtable has the key. `None`: the tables have no value for it either.
    InTables(Option<Bytes>),
}

impl Contents {
    pub(super) fn new(active: Arc<Memtables>, tables: [Arc<Levels>; 4], values: Values) -> Self {
        Self { memtables: SmallVec::from([active]), tables, values: Arc::new(values) }
    }

    /// Returns the memtables that take new rows.
    pub(super) fn active(&self) -> &Arc<Memtables> {
        &self.memtables[0]
    }

    /// Returns the memtables that wait for the flush, newest first.
    pub(super) fn waiting(&self) -> &[Arc<Memtables>] {
        &self.memtables[1..]
    }

    /// Returns the newest row of a key.
    pub(super) fn get(&self, keyspace: Keyspace, key: &[u8], mode: IoMode) -> Result<RowLookup, ReadError> {
        if let Some(version) = self.get_from_memtables(keyspace, key) {
            return Ok(RowLookup::InMemtable(version));
        }
        self.get_from_tables(keyspace, key, mode).map(RowLookup::InTables)
    }

    /// Returns the newest row of a key in the memtables. It may not be published yet.
    pub(super) fn get_from_memtables(&self, keyspace: Keyspace, key: &[u8]) -> Option<RowVersion> {
        self.memtables.iter().find_map(|memtables| memtables.of(keyspace).get(key))
    }

    /// See [`crate::Engine::prefetch`].
    pub(super) fn prefetch(&self, keys: &[Bytes], needs_value: NeedsValue) {
        let is_in_tables = |key: &&[u8]| self.get_from_memtables(Keyspace::Objects, key).is_none();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).filter(is_in_tables).collect();

        prefetch(&self.tables[Keyspace::Objects as usize], &self.values, &keys, needs_value);
    }

    /// Returns the value that a key had at `snapshot`, which must have been taken together with this `Contents`.
    pub(super) fn get_at(&self, keyspace: Keyspace, key: &[u8], snapshot: u64) -> Result<Option<Bytes>, ReadError> {
        match self.memtables.iter().find_map(|memtables| memtables.of(keyspace).get_at(key, snapshot)) {
            Some(version) => Ok(version.value),
            None => self.get_from_tables(keyspace, key, IoMode::Blocking),
        }
    }

    fn get_from_tables(&self, keyspace: Keyspace, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        let row = self.tables[keyspace as usize].get(key, mode)?;
        Ok(row.map(|row| self.values.read(row, mode)).transpose()?.flatten())
    }

    /// See [`crate::Engine::size`].
    pub(super) fn size(&self, key: &[u8], size_in: SizeInSummary, mode: IoMode) -> Option<usize> {
        if let Some(version) = self.get_from_memtables(Keyspace::Objects, key) {
            return Some(version.value.map_or(0, |value| value.len()));
        }
        let row = self.tables[Keyspace::Objects as usize].get(key, mode).ok()?;
        row.map_or(Some(0), |row| self.values.size(&row, size_in, mode))
    }

    /// Returns the rows with `from <= key < to` in order, as they were at `snapshot`, removed ones included. Large
    /// values are references. This `Contents` must have been taken together with the snapshot number. Waits for the disk.
    pub(super) fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        order: Order,
        snapshot: u64,
    ) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
        let memtables =
            self.memtables.iter().map(move |memtables| memtables.of(keyspace).source_in(order, from, to, snapshot));
        MergeIterator::in_order(order, memtables.chain(self.tables[keyspace as usize].sources(from, to, order)))
    }

    pub(super) fn memtable_bytes(&self) -> u64 {
        self.memtables.iter().map(|memtables| memtables.bytes()).sum()
    }

    pub(super) fn table_bytes(&self) -> u64 {
        self.all_tables().map(|table| table.info.bytes).sum()
    }

    /// Returns the tables of all levels, and the value tables.
    pub(super) fn all_tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.iter().flat_map(|levels| levels.tables()).chain(self.values.tables.iter().map(|it| &it.table))
    }
}
