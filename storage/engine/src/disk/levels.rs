//! The tables of one keyspace, arranged in levels as in LevelDB.
//!
//! Level 0 has the tables as they were flushed, and their key ranges may overlap. In each deeper level, a key is in at
//! most one table. A newer row is never in a deeper level than an older row of its key. So a read searches from the top
//! and takes the first row that it finds, which *hides* all others.
//!
//! This file has the lookups, and the changes that flushes and merges make. A [`Merge`] (`merge.rs`) describes tables
//! that are to be compacted, and `planning.rs` and `tiers.rs` choose the next one. None of them writes a file.
//!
//! A *keyspace* is one of the engine's four separate maps. A *run* is a list of tables in key order that do not
//! overlap, and a `RowSource` is an iterator over rows in key order.

mod merge;
mod planning;
#[cfg(test)]
mod tests;
mod tiers;

use std::sync::Arc;

pub(super) use self::merge::{Merge, MergeStep};
pub(super) use self::planning::{MergeLimits, MergeStyle};
use super::row::{IoMode, ReadError, Row, RowSource};
use super::table::{KeyHash, Table, TableInfo};
use crate::Order;

/// The number of levels.
pub(super) const LEVELS: usize = 7;
/// A scan reads a file in pieces of this size. They are small because a scan may end soon.
const SCAN_READ_BYTES: usize = 32 << 10;

/// The tables of each level. Level 0 is ordered newest first, and the other levels by key.
///
/// A change creates a new value, and readers keep the one that they have.
#[derive(Clone, Default)]
pub(super) struct Levels([Vec<Arc<Table>>; LEVELS]);

impl Levels {
    pub(super) fn new(levels: [Vec<Arc<Table>>; LEVELS]) -> Self {
        Self(levels)
    }

    /// Returns the entries of the tables for the manifest, by level.
    pub(super) fn table_infos(&self) -> [Vec<TableInfo>; LEVELS] {
        self.0.each_ref().map(|level| level.iter().map(|table| table.info.clone()).collect())
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.0.iter().flatten()
    }

    /// The number of tables in level 0. A read of one key may search all of them, and one table in each deeper level.
    pub(super) fn level_0_count(&self) -> usize {
        self.0[0].len()
    }

    /// Returns the newest row of the key.
    pub(super) fn get(&self, key: &[u8], mode: IoMode) -> Result<Option<Row>, ReadError> {
        let hash = KeyHash::of(key);

        for table in self.tables_to_search(key) {
            if let Some(row) = table.get(key, hash, mode)? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns the first table that a lookup of the key would read. That table has the newest row, unless its Bloom
    /// filter gives a false positive.
    pub(super) fn likely_table(&self, key: &[u8]) -> Option<&Table> {
        let hash = KeyHash::of(key);
        self.tables_to_search(key).find(|table| table.may_have(key, hash))
    }

    /// Returns all of level 0, and the one table of each deeper level that can have the key. The newest comes first.
    fn tables_to_search<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Table> {
        let deeper = self.0[1..].iter().filter_map(move |level| {
            let index = level.partition_point(|table| *table.info.last < *key);
            level.get(index)
        });
        self.0[0].iter().chain(deeper).map(Arc::as_ref)
    }

    /// Returns the rows with `from <= key < to`, as one source for each table of level 0 and one for each deeper level.
    /// The newest source comes first.
    pub(super) fn sources<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        order: Order,
    ) -> impl Iterator<Item = RowSource<'a>> {
        let level_0 = self.0[0].iter().filter(move |table| is_in_range(table, from, to));
        let deeper = self.0[1..].iter().filter(|level| !level.is_empty());

        let runs = level_0.map(std::slice::from_ref).chain(deeper.map(Vec::as_slice));
        runs.map(move |run| rows_of_run(run, from, to, order))
    }

    /// Returns the tables that may hide rows of this one.
    pub(super) fn newer_than(&self, table: &Arc<Table>) -> Self {
        let mut newer = Self::default();

        for (level, other) in self.tables_with_levels() {
            if Arc::ptr_eq(other, table) {
                break;
            }
            if other.overlaps(&table.info.first, &table.info.last) {
                newer.0[level].push(Arc::clone(other));
            }
        }
        newer
    }

    /// Returns new levels with a flushed table, which is the newest of level 0.
    pub(super) fn after_flush(&self, flushed: Arc<Table>) -> Self {
        let mut levels = self.clone();
        levels.0[0].insert(0, flushed);
        levels
    }

    /// Returns new levels with `new_tables` in place of the tables of `merge`.
    pub(super) fn after_merge(&self, merge: &Merge, new_tables: Vec<Arc<Table>>) -> Self {
        let mut levels = self.clone();
        for level in &mut levels.0 {
            level.retain(|table| !merge.takes(table));
        }

        let target = &mut levels.0[merge.to];
        let index = if merge.to == 0 {
            // Level 0 is ordered by age, so the result goes where its newest input was.
            self.0[0].iter().position(|table| merge.takes(table)).unwrap_or(0)
        } else {
            insertion_index(&new_tables, target)
        };

        target.splice(index..index, new_tables);
        levels
    }

    /// Returns the tables with their levels. A table that may hide rows of another comes first.
    fn tables_with_levels(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        self.0.iter().enumerate().flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)))
    }

    /// Returns the tables of a level that may have a key from `first` to `last`. The level must not be 0.
    fn overlapping(&self, level: usize, first: &[u8], last: &[u8]) -> &[Arc<Table>] {
        let tables = &self.0[level];

        let start = tables.partition_point(|table| *table.info.last < *first);
        let count = tables[start..].partition_point(|table| *table.info.first <= *last);
        &tables[start..start + count]
    }
}

/// True if the table may have a key with `from <= key < to`.
fn is_in_range(table: &Table, from: &[u8], to: Option<&[u8]>) -> bool {
    *table.info.last >= *from && to.is_none_or(|to| *table.info.first < *to)
}

/// Returns the rows with `from <= key < to` of tables that follow each other in key order.
fn rows_of_run<'a>(run: &'a [Arc<Table>], from: &'a [u8], to: Option<&'a [u8]>, order: Order) -> RowSource<'a> {
    let tables = run.iter().filter(move |table| is_in_range(table, from, to));
    match order {
        Order::Ascending => Box::new(tables.flat_map(move |table| table.rows(from, to, SCAN_READ_BYTES))),
        Order::Descending => Box::new(tables.rev().flat_map(move |table| table.rows_descending(from, to))),
    }
}

/// Returns the total size of these tables.
fn total_bytes<'a>(tables: impl IntoIterator<Item = &'a Arc<Table>>) -> u64 {
    tables.into_iter().map(|table| table.info.bytes).sum()
}

/// Returns where a run of tables belongs in a level that is ordered by key.
fn insertion_index(run: &[Arc<Table>], level: &[Arc<Table>]) -> usize {
    let Some(first) = run.first() else { return 0 };
    level.partition_point(|table| table.info.last < first.info.first)
}
