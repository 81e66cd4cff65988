//! Merges in tiers, for keys in random order (`docs/decisions/0028-a-table-layer-of-our-own.md`).
//!
//! The levels fill from the bottom. Tables sink as they are while there is nothing below them, so each level holds a run
//! of its own until all are taken. Then one merge passes through several levels, and writes each row once where merges from
//! level to level would write it for each of them. A merge takes only a range of keys, which limits its time and its room.

use std::sync::Arc;

use super::{LEVELS, Levels, Merge, bytes};
use crate::disk::table::Table;

const BOTTOM: usize = LEVELS - 1;
/// A level takes in those above it once it is no more than this many times as large as all of them together. This also
/// limits the garbage of overwrites.
const RATIO_MIN: f64 = 1.5;

impl Levels {
    /// Finds neighbouring tables with nothing below them in the next level.
    pub(super) fn sinking(&self) -> Option<Merge> {
        (1..BOTTOM).rev().find_map(|level| {
            let is_free = |first: &[u8], last: &[u8]| self.overlapping(level + 1, first, last).is_empty();
            let start = self.0[level].iter().position(|table| is_free(&table.info.first, &table.info.last))?;
            let tables = &self.0[level][start..];
            // A table with removals goes alone, because it may be rewritten without them.
            let joins =
                |table: &&Arc<Table>| table.info.removals == 0 && is_free(&tables[0].info.first, &table.info.last);
            let count = tables.iter().take_while(joins).count().max(1);
            Some(self.merge(vec![tables[..count].to_vec()], level, level + 1))
        })
    }

    /// Returns a merge that relieves level 1. No table may be [`sinking`](Self::sinking).
    pub(super) fn relieving(&self, level_bytes: u64, bytes_max: u64) -> Option<Merge> {
        self.column(self.outweighed(level_bytes).unwrap_or(2), bytes_max)
    }

    /// Returns a merge into the deepest level, if those above it may hide too much of it.
    pub(super) fn settling(&self, level_bytes: u64, bytes_max: u64) -> Option<Merge> {
        self.column(self.outweighed(level_bytes).filter(|&level| level == BOTTOM)?, bytes_max)
    }

    /// Returns the deepest level that is small beside those above it.
    fn outweighed(&self, level_bytes: u64) -> Option<usize> {
        let above = |level: usize| bytes(self.0[1..level].iter().flatten()) as f64;
        // With much data the levels must differ more, or level 2 would be many times as large as level 1.
        let growth = (above(LEVELS) / level_bytes as f64).powf(1.0 / (BOTTOM - 1) as f64);
        let ratio = RATIO_MIN.max(growth - 1.0);
        (2..LEVELS).rfind(|&level| bytes(&self.0[level]) as f64 <= ratio * above(level))
    }

    /// Chooses a table, and all below it down to level `to`. It is in the highest level from which that is at most
    /// `bytes_max`, or else directly above `to`. There it is the one that rewrites the least for the bytes that it brings down.
    fn column(&self, to: usize, bytes_max: u64) -> Option<Merge> {
        let cost = |merge: &Merge| {
            let lower = bytes(merge.sources.last().into_iter().flatten());
            lower * 1_000 / (bytes(merge.tables()) - lower).max(1)
        };
        (1..to).find_map(|from| {
            let merges = self.0[from].iter().map(|table| self.merge(vec![vec![Arc::clone(table)]], from, to));
            merges.filter(|merge| from + 1 == to || bytes(merge.tables()) <= bytes_max).min_by_key(cost)
        })
    }
}
