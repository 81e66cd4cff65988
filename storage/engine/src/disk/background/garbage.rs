//! Estimates how much of a table is *garbage*: rows and values that no read can see, because a newer row has replaced
//! or removed their key. The reclaimer uses the estimates to decide what to rewrite, and when to ask for a flush.
//!
//! The estimates come from samples of keys. So they need no counters on disk, and they also work for tables that an
//! earlier process or release has written.

use std::sync::Arc;

use super::merges::is_live;
use crate::disk::contents::prefetch_rows;
use crate::disk::levels::Levels;
use crate::disk::memtable::Memtable;
use crate::disk::row::{IoMode, ReadError, Row};
use crate::disk::table::Table;
use crate::disk::values::{ValueReference, ValueTable};

/// The number of keys of a memtable that are looked up.
const MEMTABLE_SAMPLES: usize = 256;

/// A table that could be rewritten without its garbage.
#[derive(Clone, Copy)]
pub(super) enum Candidate<'a> {
    /// An ordinary table in the levels.
    Rows(&'a Arc<Table>),
    /// A table of large values, to which rows in the levels refer.
    Values(&'a ValueTable),
}

impl<'a> Candidate<'a> {
    pub(super) fn table(self) -> &'a Arc<Table> {
        match self {
            Self::Rows(table) => table,
            Self::Values(values) => &values.table,
        }
    }

    /// Returns the share of the table's bytes that is garbage, 0 to 1.
    pub(super) fn garbage_share(self, levels: &Levels, samples: u64) -> Result<f64, ReadError> {
        match self {
            Self::Values(values) => {
                // A value is live if the newest row of its key still refers to it.
                let is_dead = |key: &[u8]| Ok(!is_live(key, values, levels)?);
                sampled_share(&values.table, samples, levels, is_dead)
            }
            Self::Rows(table) => {
                // A row is garbage if one of the newer tables has its key.
                let newer = levels.newer_than(table);
                if newer.tables().next().is_none() {
                    return Ok(0.0);
                }

                let is_hidden = |key: &[u8]| Ok(newer.get(key, IoMode::Blocking)?.is_some());
                sampled_share(table, samples, &newer, is_hidden)
            }
        }
    }
}

/// Samples keys of the table, and returns the share of them for which `is_garbage` is true. That function looks each
/// key up in `levels`, so those rows are prefetched.
fn sampled_share(
    table: &Table,
    samples: u64,
    levels: &Levels,
    is_garbage: impl Fn(&[u8]) -> Result<bool, ReadError>,
) -> Result<f64, ReadError> {
    // A row's chance of being sampled grows with its size, so a share of the samples is a share of the bytes.
    let keys = table.sample(samples)?;
    prefetch_rows(levels, &keys);

    // The key of a large row can be sampled several times. It counts each time, but is looked up only once.
    let mut garbage_samples = 0;
    for equal_keys in keys.chunk_by(|a, b| a == b) {
        if is_garbage(&equal_keys[0])? {
            garbage_samples += equal_keys.len();
        }
    }
    Ok(garbage_samples as f64 / samples as f64)
}

/// Estimates the bytes in tables that a flush of this memtable would turn into garbage. Stops counting at `enough`.
pub(super) fn hidden_by(memtable: &Memtable, levels: &Levels, enough: u64) -> u64 {
    let (keys, rows_per_sample) = memtable.sample(MEMTABLE_SAMPLES);

    let mut hidden_bytes = 0;
    for key in keys {
        // A row that cannot be read counts as absent.
        let Ok(Some(row)) = levels.get(&key, IoMode::Blocking) else { continue };

        let row_bytes = row.payload_bytes() + bytes_in_value_table(&row);
        hidden_bytes += (rows_per_sample * row_bytes) as u64;
        if hidden_bytes >= enough {
            break;
        }
    }
    hidden_bytes
}

/// The size on disk of the large value to which a row refers, or 0 if it refers to none.
fn bytes_in_value_table(row: &Row) -> usize {
    match ValueReference::of(row) {
        Ok(Some((reference, _))) => reference.place.len as usize,
        Ok(None) | Err(_) => 0,
    }
}
