//! Builds the [`Replay`], which lists the objects that were read back from the commit log when the engine opened. Each
//! comes with its old value, from the tables, and its new value, from the log.
//!
//! The store saves its Merkle trees with each flush, so the saved trees describe the tables. With the replay, it brings
//! them up to date after a crash without reading every row.
//!
//! A large value is stored apart from its key. The key's row has a *summary*, a short extract that the replay returns
//! in place of the value.

use std::sync::Arc;
use std::vec;

use super::contents::{Contents, prefetch};
use super::levels::Levels;
use super::row::{IoMode, ReadError, Row};
use super::values::Values;
use crate::{Keyspace, Replay, ReplayedRow, ValueOrSummary};

/// The number of rows that one prefetch covers.
const PREFETCHED_ROWS: usize = 256;

/// Returns the replay of an engine whose tables have the batches up to `flushed`.
///
/// Call this after the log was read and before the first write, when the active memtable holds exactly the rows from
/// the log. Later flushes and merges do not change the result.
pub(super) fn of(opened: &Contents, flushed: u64) -> Replay {
    let memtable = opened.active().of(Keyspace::Objects);
    // No bounds on the keys or the sequence numbers: this gives the latest row of each key, including removals.
    let all_rows = memtable.source(&[], None, u64::MAX);

    // Reading a memtable never fails, so `flatten` drops nothing.
    let logged: Vec<Row> = all_rows.flatten().collect();

    let rows = ReplayedRows {
        logged: logged.into_iter(),
        prefetched: 0,
        levels: Arc::clone(&opened.tables[Keyspace::Objects as usize]),
        values: Arc::clone(&opened.values),
    };
    Replay { flushed, rows: Box::new(rows) }
}

/// Looks up each logged row in the tables as they were at the start.
struct ReplayedRows {
    /// The rows from the log that have not been returned yet.
    logged: vec::IntoIter<Row>,
    /// How many of the next rows have been prefetched.
    prefetched: usize,
    /// The tables of the objects, in the levels of the LSM tree.
    levels: Arc<Levels>,
    /// The tables of large values.
    values: Arc<Values>,
}

impl ReplayedRows {
    /// Loads the next rows from the tables into the page cache, so that their lookups do not each wait for the disk.
    fn prefetch_next_rows(&mut self) {
        let next_rows = self.logged.as_slice().iter().take(PREFETCHED_ROWS);
        let keys: Vec<&[u8]> = next_rows.map(|row| &row.key[..]).collect();

        // The closure selects the large values to load too: those without a summary, which `in_tables` has to read.
        prefetch(&self.levels, &self.values, &keys, |summary| summary.is_empty());
        self.prefetched = keys.len();
    }

    /// Returns the value that the tables have for a key, or its summary if it is large.
    fn in_tables(&self, key: &[u8]) -> Result<Option<ValueOrSummary>, ReadError> {
        match self.levels.get(key, IoMode::Blocking)? {
            Some(row) => self.values.summary(row, IoMode::Blocking),
            None => Ok(None),
        }
    }
}

impl Iterator for ReplayedRows {
    type Item = ReplayedRow;

    fn next(&mut self) -> Option<ReplayedRow> {
        if self.prefetched == 0 {
            self.prefetch_next_rows();
        }

        let row = self.logged.next()?;
        self.prefetched -= 1;

        let before = self.in_tables(&row.key).map_err(Into::into);
        Some(ReplayedRow { key: row.key, before, after: row.value })
    }
}
