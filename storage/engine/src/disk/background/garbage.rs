//! Estimates of garbage: the bytes that newer rows hide. They come from samples, so they need no counters on disk, and
//! they also hold for tables that an earlier process or release has written.

use std::sync::Arc;

use super::merges::is_live;
use crate::disk::contents::prefetch_rows;
use crate::disk::levels::Levels;
use crate::disk::memtable::Memtable;
use crate::disk::row::{IoMode, ReadError};
use crate::disk::table::Table;
use crate::disk::values::{Reference, ValueTable};

/// Number of keys of a memtable that are looked up.
const MEMTABLE_SAMPLES: usize = 256;

/// A table that can be rewritten without its garbage.
#[derive(Clone, Copy)]
pub(super) enum Candidate<'a> {
    Rows(&'a Arc<Table>),
    Values(&'a ValueTable),
}

impl<'a> Candidate<'a> {
    pub(super) fn table(self) -> &'a Arc<Table> {
        match self {
            Self::Rows(table) | Self::Values(ValueTable { table, .. }) => table,
        }
    }

    /// Returns the share of the table's bytes that is garbage, 0 to 1.
    pub(super) fn garbage(self, levels: &Levels, samples: u64) -> Result<f64, ReadError> {
        match self {
            Self::Values(values) => share(&values.table, samples, levels, |key| Ok(!is_live(key, values, levels)?)),
            Self::Rows(table) => match levels.newer_than(table) {
                newer if newer.tables().next().is_none() => Ok(0.0),
                newer => share(table, samples, &newer, |key| Ok(newer.get(key, IoMode::Blocking)?.is_some())),
            },
        }
    }
}

/// `is_garbage` looks a key up in `levels`.
fn share(
    table: &Table,
    samples: u64,
    levels: &Levels,
    is_garbage: impl Fn(&[u8]) -> Result<bool, ReadError>,
) -> Result<f64, ReadError> {
    let keys = table.sample(samples)?;
    prefetch_rows(levels, &keys);

    let mut found = 0;
    for same in keys.chunk_by(|a, b| a == b) {
        found += if is_garbage(&same[0])? { same.len() } else { 0 };
    }
    Ok(found as f64 / samples as f64)
}

/// Returns the bytes in tables that the rows of a memtable hide. Stops counting at `enough`.
pub(super) fn hidden_by(memtable: &Memtable, levels: &Levels, enough: u64) -> u64 {
    let (keys, weight) = memtable.sample(MEMTABLE_SAMPLES);
    let mut hidden = 0;
    for key in keys {
        // A row that cannot be read counts as absent.
        let Ok(Some(row)) = levels.get(&key, IoMode::Blocking) else { continue };
        let apart = Reference::of(&row).ok().flatten().map_or(0, |(reference, _)| reference.place.len as usize);
        hidden += (weight * (key.len() + row.value.map_or(0, |value| value.len()) + apart)) as u64;
        if hidden >= enough {
            break;
        }
    }
    hidden
}
