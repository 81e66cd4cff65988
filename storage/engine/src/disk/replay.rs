//! Compares the objects that were read back from the commit log with those in the tables.

use std::sync::Arc;

use super::contents::Contents;
use super::row::IoMode;
use crate::{Keyspace, Replay, ReplayedRow};

/// Call this after the log was read and before the first write. Later flushes and merges do not change the result.
pub(super) fn of(opened: &Contents, flushed: u64) -> Replay {
    // A memtable never fails.
    let logged: Vec<_> = opened.active().of(Keyspace::Objects).source(&[], None, u64::MAX).flatten().collect();
    let (levels, values) = (Arc::clone(&opened.tables[Keyspace::Objects as usize]), Arc::clone(&opened.values));
    let rows = logged.into_iter().map(move |row| {
        let before =
            levels.get(&row.key, IoMode::Blocking).and_then(|found| found.map_or(Ok(None), |it| values.summary(it)));
        ReplayedRow { key: row.key, before: before.map_err(Into::into), after: row.value }
    });
    Replay { flushed, rows: Box::new(rows) }
}
