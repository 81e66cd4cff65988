//! Compares the objects that were read back from the commit log with those in the tables.

use std::sync::Arc;
use std::vec;

use super::contents::{Contents, prefetch};
use super::levels::Levels;
use super::row::{IoMode, ReadError, Row};
use super::values::Values;
use crate::{Keyspace, Replay, ReplayedRow, Scanned};

/// The number of rows that one prefetch covers.
const PREFETCHED_ROWS: usize = 256;

/// Call this after the log was read and before the first write. Later flushes and merges do not change the result.
pub(super) fn of(opened: &Contents, flushed: u64) -> Replay {
    // A memtable never fails.
    let logged: Vec<_> = opened.active().of(Keyspace::Objects).source(&[], None, u64::MAX).flatten().collect();

    let rows = Comparison {
        logged: logged.into_iter(),
        prefetched: 0,
        levels: Arc::clone(&opened.tables[Keyspace::Objects as usize]),
        values: Arc::clone(&opened.values),
    };
    Replay { flushed, rows: Box::new(rows) }
}

/// Looks up each logged row in the tables as they were at the start.
struct Comparison {
    logged: vec::IntoIter<Row>,
    /// How many of the next rows have been prefetched.
    prefetched: usize,
    levels: Arc<Levels>,
    values: Arc<Values>,
}

impl Comparison {
    fn prefetch_next_rows(&mut self) {
        let next_rows = self.logged.as_slice().iter().take(PREFETCHED_ROWS);
        let keys: Vec<&[u8]> = next_rows.map(|row| &row.key[..]).collect();

        prefetch(&self.levels, &self.values, &keys, |summary| summary.is_empty());
        self.prefetched = keys.len();
    }

    fn in_tables(&self, key: &[u8]) -> Result<Option<Scanned>, ReadError> {
        match self.levels.get(key, IoMode::Blocking)? {
            Some(row) => self.values.summary(row, IoMode::Blocking),
            None => Ok(None),
        }
    }
}

impl Iterator for Comparison {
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
