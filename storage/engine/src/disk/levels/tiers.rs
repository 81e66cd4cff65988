//! Chooses merges in *tiers*, the style of compaction that suits keys in random order
//! (`docs/internals/engine.md#merging-tables`).
//!
//! Each level is a sorted run of tables, and has newer rows than the levels below it. The aim is to rewrite each row
//! seldom. The planner (`next_merge`) asks for three kinds of work, in this order of preference:
//!
//! 1. `sinking_merge`: a table that overlaps nothing in the next level *sinks* there, usually without being rewritten.
//!    So the levels fill from the bottom, until all are taken.
//! 2. `merge_from_top`: when level 1 is full, one merge passes through several levels. It writes each row once, where
//!    merges from level to level would write it once for each level.
//! 3. `merge_into_bottom`: when no level is full, the same kind of merge clears overwritten rows out of the bottom.
//!
//! Such a merge rewrites its target level, which pays only if enough data comes down into it. So it ends in the deepest
//! *outweighed* level: one that is at most a given ratio times as large as all levels above it together. For example:
//!
//! ```text
//! level             1     2     3     4     5     6
//! size in GB        1     1     2    10    40   200
//! GB above it             1     2     4    14    54
//! outweighed?           yes   yes    no    no    no     (if the ratio is 2)
//! ```
//!
//! Here, a merge reads levels 1, 2 and 3, and writes to level 3. It takes only a range of keys, which limits its time
//! and the disk space that it needs.
//!
//! In the code, `self.0[level]` has the tables of a level, and `level_1_bytes` is the size limit of level 1. Level 0,
//! where flushes put their tables, is merged elsewhere.

use super::{LEVELS, Levels, Merge, total_bytes};

const BOTTOM: usize = LEVELS - 1;
/// A level is outweighed if it is at most this many times as large as all levels above it together: 15 GB under 10 GB
/// is. The ratio also limits the garbage that overwrites leave.
const RATIO_MIN: f64 = 1.5;

impl Levels {
    /// Returns a "merge" that only moves tables one level down, because no table there overlaps their keys. The deepest
    /// such tables come first.
    pub(super) fn sinking_merge(&self) -> Option<Merge> {
        (1..BOTTOM).rev().find_map(|level| self.sinking_merge_from(level))
    }

    fn sinking_merge_from(&self, level: usize) -> Option<Merge> {
        // `first` and `last` are the ends of a key range, as in a table's `info`.
        let is_free_below = |first: &[u8], last: &[u8]| self.overlapping(level + 1, first, last).is_empty();

        let start = self.0[level].iter().position(|table| is_free_below(&table.info.first, &table.info.last))?;
        let tables = &self.0[level][start..];

        // Neighbours sink together if their whole range is free. A table with *removals* (rows that mark a key as
        // removed) goes alone: if no deeper level overlaps it, its removals hide nothing, and the merge rewrites the
        // table to drop them.
        let first_key = &tables[0].info.first;
        let together =
            tables.iter().take_while(|table| table.info.removals == 0 && is_free_below(first_key, &table.info.last));
        let count = together.count().max(1);

        // The merge has a single source, this run of tables.
        Some(self.merge_of(vec![tables[..count].to_vec()], level, level + 1))
    }

    /// Returns a merge that helps to make room in level 1, which is full. Call this only when no table can sink.
    pub(super) fn merge_from_top(&self, level_1_bytes: u64, bytes_max: u64) -> Option<Merge> {
        // Level 1 must be relieved even if no level is outweighed. It then merges into the next level.
        let target = self.deepest_outweighed_level(level_1_bytes).unwrap_or(2);
        self.cheapest_merge_into(target, bytes_max)
    }

    /// Returns a merge into the bottom level if that is outweighed, because the levels above may then have overwritten
    /// much of it. This is called when no level is over its limit.
    pub(super) fn merge_into_bottom(&self, level_1_bytes: u64, bytes_max: u64) -> Option<Merge> {
        if self.deepest_outweighed_level(level_1_bytes) != Some(BOTTOM) {
            return None;
        }
        self.cheapest_merge_into(BOTTOM, bytes_max)
    }

    /// Returns the deepest level that is small compared with the levels above it, not counting level 0.
    fn deepest_outweighed_level(&self, level_1_bytes: u64) -> Option<usize> {
        let bytes_above = |level: usize| total_bytes(self.0[1..level].iter().flatten()) as f64;

        // With much data, `RATIO_MIN` is too low: level 2 would end up many times as large as level 1. So the ratio
        // grows to space the levels evenly. For example, let all data be 1,024 times the limit of level 1:
        // - Five steps lead from level 1 to the bottom, so each must multiply the total by `growth` = 4 (4^5 = 1,024).
        // - A level does that if it is `growth - 1` = 3 times as large as the levels above it.
        let all_bytes = bytes_above(LEVELS);
        let growth = (all_bytes / level_1_bytes as f64).powf(1.0 / (BOTTOM - 1) as f64);
        let ratio = RATIO_MIN.max(growth - 1.0);

        (2..LEVELS).rfind(|&level| total_bytes(&self.0[level]) as f64 <= ratio * bytes_above(level))
    }

    /// Returns a merge of one table with all tables that overlap it in the levels below, down to level `to`.
    ///
    /// The table is from the level nearest the top in which such a merge reads at most `bytes_max`. Within that level,
    /// it is the table whose merge has the lowest `cost`. If every merge from level 1 is too large, a merge from level
    /// 2 goes first, and so on.
    fn cheapest_merge_into(&self, to: usize, bytes_max: u64) -> Option<Merge> {
        for from in 1..to {
            // No merge is smaller than one from the level directly above, so the limit does not apply there.
            let is_directly_above = from + 1 == to;

            let cheapest = self.0[from]
                .iter()
                .map(|table| self.merge_of_table(table, from, to))
                .filter(|merge| is_directly_above || total_bytes(merge.tables()) <= bytes_max)
                .min_by_key(cost);
            if cheapest.is_some() {
                return cheapest;
            }
        }
        None
    }
}

/// Returns the bytes of the target level (`lower_tables`) that a merge rewrites, for each thousand bytes that it brings
/// down. Merging 10 MB into 30 MB costs 3,000.
fn cost(merge: &Merge) -> u64 {
    let lower_bytes = total_bytes(merge.lower_tables());
    let upper_bytes = total_bytes(merge.tables()) - lower_bytes;
    lower_bytes * 1_000 / upper_bytes.max(1)
}
