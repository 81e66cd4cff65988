//! The memtables and tables of the engine at one moment, and the lookups and scans across them.
//!
//! A reader takes the current [`Contents`] from the table set, without a lock. A flush or a merge does not change it,
//! but installs a new one. The old one stays valid for its readers, because it keeps its memtables and tables alive.
//!
//! A key may have rows in several places, and the newest row counts. So a lookup searches the memtables from the newest
//! to the oldest, and then the tables.
//!
//! A *keyspace* is one of the engine's four separate maps. Writes arrive in *batches*, each with a *sequence number*,
//! and a batch is *published* once all of it may be read. `IoMode` says whether a read may wait for the disk, or must
//! fail if a block is not cached.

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

/// Everything that holds rows. Only the active memtables change; the rest is immutable.
#[derive(Clone)]
pub(super) struct Contents {
    /// Sets of one memtable per keyspace, newest first. The first set is *active* and takes new rows. The others wait
    /// for the flush.
    pub(super) memtables: SmallVec<Arc<Memtables>, 2>,
    /// The tables of each keyspace.
    pub(super) tables: [Arc<Levels>; 4],
    /// The *value tables*, which hold large values. For such a value, the row in `tables` has only a reference.
    pub(super) values: Arc<Values>,
}

/// Where the newest row of a key was found.
pub(super) enum RowLookup {
    /// The row is in a memtable. Its batch may not be published yet, in which case readers must not see it.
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

    /// Loads the rows of these objects into the page cache, unless they are in a memtable. `needs_value` decides from
    /// the summary of a large value whether that value is loaded too.
    pub(super) fn prefetch(&self, keys: &[Bytes], needs_value: NeedsValue) {
        let is_in_tables = |key: &&[u8]| self.get_from_memtables(Keyspace::Objects, key).is_none();
        let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).filter(is_in_tables).collect();

        prefetch(&self.tables[Keyspace::Objects as usize], &self.values, &keys, needs_value);
    }

    /// Returns the value that a key had at the sequence number `snapshot`, which must have been taken together with
    /// this `Contents`.
    pub(super) fn get_at(&self, keyspace: Keyspace, key: &[u8], snapshot: u64) -> Result<Option<Bytes>, ReadError> {
        for memtables in &self.memtables {
            if let Some(version) = memtables.of(keyspace).get_at(key, snapshot) {
                return Ok(version.value);
            }
        }
        self.get_from_tables(keyspace, key, IoMode::Blocking)
    }

    fn get_from_tables(&self, keyspace: Keyspace, key: &[u8], mode: IoMode) -> Result<Option<Bytes>, ReadError> {
        match self.tables[keyspace as usize].get(key, mode)? {
            // If the row has only a reference, this reads the large value from its value table.
            Some(row) => self.values.read(row, mode),
            None => Ok(None),
        }
    }

    /// Returns the approximate length of an object's value, or 0 if it has none. Returns `None` if a read fails.
    /// `size_in` finds the length of a large value in the short summary that is stored with its reference.
    pub(super) fn size(&self, key: &[u8], size_in: SizeInSummary, mode: IoMode) -> Option<usize> {
        if let Some(version) = self.get_from_memtables(Keyspace::Objects, key) {
            return Some(version.value.map_or(0, |value| value.len()));
        }

        match self.tables[Keyspace::Objects as usize].get(key, mode) {
            Ok(Some(row)) => self.values.size(&row, size_in, mode),
            Ok(None) => Some(0),
            Err(_) => None,
        }
    }

    /// Returns the rows with `from <= key < to` in order, as they were at `snapshot`, which must have been taken
    /// together with this `Contents`. Removed rows are included, and large values are returned as references. Waits for
    /// the disk.
    pub(super) fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        order: Order,
        snapshot: u64,
    ) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
        let memtables = self.memtables.iter().map(move |set| set.of(keyspace));
        let memtable_sources = memtables.map(move |memtable| memtable.source_in(order, from, to, snapshot));
        let table_sources = self.tables[keyspace as usize].sources(from, to, order);

        MergeIterator::in_order(order, memtable_sources.chain(table_sources))
    }

    pub(super) fn memtable_bytes(&self) -> u64 {
        self.memtables.iter().map(|memtables| memtables.bytes()).sum()
    }

    pub(super) fn table_bytes(&self) -> u64 {
        self.all_tables().map(|table| table.info.bytes).sum()
    }

    /// Returns the tables of all levels, and the value tables.
    pub(super) fn all_tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        let in_levels = self.tables.iter().flat_map(|levels| levels.tables());
        let value_tables = self.values.tables.iter().map(|value_table| &value_table.table);
        in_levels.chain(value_tables)
    }
}
