//! Chooses the next merge (compaction) among the tables of one LSM tree, for the compaction threads.
//!
//! A level is due for a merge when it is *full*: level 0 by its number of tables, and a deeper level by its size. A
//! level is also full if it has many *removals*, the rows that mark a key as removed. The fullest level goes first. For
//! example, level 0 with 10 tables is at 125% of its limit, so it waits for a level 1 that is at 150% of its size.
//!
//! There are two styles:
//! - [`MergeStyle::Levels`] is leveled compaction as in LevelDB: a full level merges one table into the next level.
//! - [`MergeStyle::Tiers`] rewrites rows less often, and is used for the tables of objects. Levels 2 and below have no
//!   size limit. Instead, three methods from `tiers.rs` move the rows down:
//!   - `sinking_merge` moves a table to the next level without rewriting it, if no table there overlaps it.
//!   - `merge_from_top` merges through several levels at once, when level 1 is full and no table can sink.
//!   - `merge_into_bottom` merges into the deepest level, when the levels above have grown large compared with it.
//!
//! `self.0[level]` has the tables of a level. Level 0 is ordered newest first, and the others by key.

use std::sync::Arc;

use super::{LEVELS, Levels, Merge, total_bytes};
use crate::disk::damage::Damages;
use crate::disk::table::Table;

/// Level 0 is merged into level 1 when it has this many tables. Each such merge rewrites all of level 1.
const LEVEL_0_TABLES: usize = 8;
/// A level is merged when its removals reach a quarter of the rows in it and below it. Removals and the older rows of
/// their keys take space until they are merged.
const ROWS_PER_REMOVAL: u64 = 4;
/// With [`MergeStyle::Levels`], the size limit of a level as a multiple of the limit of the level above it.
const LEVEL_GROWTH: u64 = 5;
/// Level 0 is merged within itself, and not into level 1, while the tables that it would rewrite there are this many
/// times as large as level 0.
const LOPSIDED_RATIO: u64 = 8;
/// The fullness of a level that is at its limit. Fullness is measured in thousandths.
const FULL: u64 = 1_000;

/// The sizes by which merges are chosen, in bytes.
#[derive(Clone, Copy)]
pub(in crate::disk) struct MergeLimits {
    /// The size limit of level 1.
    pub(in crate::disk) level_1_bytes: u64,
    /// How much of level 0 one merge takes, unless its oldest table is larger.
    pub(in crate::disk) level_0_bytes: u64,
    pub(in crate::disk) style: MergeStyle,
}

/// How rows get from level 1 to the deeper levels. The tables that one style has left are valid for the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::disk) enum MergeStyle {
    /// Each level has a size limit, and is merged into the next one. Few levels are in use, which suits scans.
    Levels,
    /// All levels are in use, and merges write half as much. This suits tables with Bloom filters.
    Tiers {
        /// The limit on the input of a merge through several levels.
        merge_bytes: u64,
    },
}

impl Levels {
    /// Chooses the next merge, or returns `None` if none is due.
    pub(in crate::disk) fn next_merge(&self, limits: MergeLimits, damages: &Damages) -> Option<Merge> {
        if let Some(merge) = self.rewrite_of_damaged_table(damages) {
            return Some(merge);
        }

        if limits.style != MergeStyle::Levels
            && let Some(merge) = self.sinking_merge()
        {
            return Some(merge);
        }

        match (self.fullest_level(limits), limits.style) {
            (Some(0), _) => Some(self.level_0_merge(limits.level_0_bytes)),
            (Some(1), MergeStyle::Tiers { merge_bytes }) => self.merge_from_top(limits.level_1_bytes, merge_bytes),
            (Some(level), _) => self.cheapest_merge(level),
            (None, MergeStyle::Tiers { merge_bytes }) => self.merge_into_bottom(limits.level_1_bytes, merge_bytes),
            (None, MergeStyle::Levels) => None,
        }
    }

    /// Returns the level that exceeds its limit the most, or `None` if no level is at its limit. In a tie, the upper
    /// level wins.
    ///
    /// If level 0 always came first, level 1 would keep growing, and each merge of level 0 would rewrite all of it.
    fn fullest_level(&self, limits: MergeLimits) -> Option<usize> {
        let mut fullest = None;
        let mut highest_fullness = 0;

        // The deepest level has no limit.
        for level in 0..LEVELS - 1 {
            let fullness = self.fullness_by_size(level, limits).max(self.fullness_by_removals(level));
            if fullness >= FULL && fullness > highest_fullness {
                fullest = Some(level);
                highest_fullness = fullness;
            }
        }
        fullest
    }

    fn fullness_by_size(&self, level: usize, limits: MergeLimits) -> u64 {
        let tables = &self.0[level];
        if level == 0 {
            return FULL * tables.len() as u64 / LEVEL_0_TABLES as u64;
        }

        // In tiers, the levels below level 1 have no size limit.
        if level >= 2 && limits.style != MergeStyle::Levels {
            return 0;
        }

        let limit_bytes = limits.level_1_bytes.saturating_mul(LEVEL_GROWTH.pow(level as u32 - 1));
        FULL * total_bytes(tables) / limit_bytes.max(1)
    }

    fn fullness_by_removals(&self, level: usize) -> u64 {
        let removals: u64 = self.0[level].iter().map(|table| table.info.removals).sum();
        let rows_here_and_below: u64 = self.0[level..].iter().flatten().map(|table| table.info.rows).sum();
        FULL * ROWS_PER_REMOVAL * removals / rows_here_and_below.max(1)
    }

    /// Finds a damaged table that the store has [given up](crate::Engine::give_up), which allows the engine to drop its
    /// unreadable rows. The table is rewritten in its place, without those rows.
    fn rewrite_of_damaged_table(&self, damages: &Damages) -> Option<Merge> {
        if !damages.any() {
            return None;
        }

        let (level, table) = self.tables_with_levels().find(|(_, table)| damages.is_given_up(table.info.id))?;
        Some(self.merge_of_table(table, level, level))
    }

    /// Merges the oldest tables of level 0: as many as fit into `bytes_max`, and at least one.
    fn level_0_merge(&self, bytes_max: u64) -> Merge {
        // The oldest tables are at the end. A merge takes its input as *runs*, lists of tables that do not overlap.
        // These tables may overlap, so each is a run of its own.
        let level_0 = &self.0[0];
        let start = (0..level_0.len()).find(|&start| total_bytes(&level_0[start..]) <= bytes_max);
        let start = start.unwrap_or(level_0.len() - 1);
        let sources: Vec<_> = level_0[start..].iter().map(|table| vec![Arc::clone(table)]).collect();

        // `merge_of(runs, from, to)` adds the overlapping tables of the target level, which `lower_tables` returns.
        let into_level_1 = self.merge_of(sources.clone(), 0, 1);

        // Flushed tables can be tiny, for example if they have only references to large values. With eight tables of
        // 100 kB above 50 MB in level 1, a merge would rewrite 50 MB to add 800 kB. So they become one table in level 0
        // instead. That is done only for `LEVEL_0_TABLES` or more, so that it leaves level 0 with fewer tables.
        let is_lopsided = total_bytes(into_level_1.lower_tables()) >= LOPSIDED_RATIO * total_bytes(level_0);
        if is_lopsided && sources.len() >= LEVEL_0_TABLES {
            return self.merge_of(sources, 0, 0);
        }
        into_level_1
    }

    /// Merges one table of a level into the next level. Tables with many removals come first. After that, the choice
    /// is the table that rewrites the least of the next level for its size.
    fn cheapest_merge(&self, level: usize) -> Option<Merge> {
        let table = self.0[level].iter().min_by_key(|table| {
            let has_few_removals = table.info.removals * ROWS_PER_REMOVAL < table.info.rows;
            (has_few_removals, self.cost_per_size(table, level))
        })?;
        Some(self.merge_of_table(table, level, level + 1))
    }

    /// Returns the bytes of the next level that a merge of this table rewrites, for each thousand of the table's own.
    fn cost_per_size(&self, table: &Table, level: usize) -> u64 {
        let below = self.overlapping(level + 1, &table.info.first, &table.info.last);
        total_bytes(below) * 1_000 / table.info.bytes.max(1)
    }
}
