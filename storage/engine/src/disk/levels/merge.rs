//! A [`Merge`] describes one compaction: which tables it reads, into which level it writes, and which rows it may drop.
//! The compaction threads carry it out in `background/merges.rs`.
//!
//! A *run* is a list of tables in key order whose ranges do not overlap. A row is *hidden* if a newer table has a row
//! with the same key. A *removal* is a row without a value, whose only purpose is to hide older rows. `Levels` is the
//! tables of one keyspace. Level 0 has the newest tables, which may overlap, and each deeper level is one run.
//!
//! For example, `merge_of` plans to merge U from level 1 into level 2:
//!
//! ```text
//! level 0   [--- N ---]                 newer, not taken
//! level 1      [--- U ---]              sources[0]
//! level 2   [  A  ][  B  ]  [  C  ]     sources[1] is A and B, which overlap U
//! level 3        [-- O --]              older, not taken
//! ```
//!
//! Because of O, the merge is not the deepest, and keeps its removals. It also keeps the rows that N hides. A
//! `thorough` merge consults N as `newer` and O as `older`, and so can drop more.

use std::sync::Arc;

use super::{LEVELS, Levels, total_bytes};
use crate::disk::table::Table;

/// Tables are small if, on average, they are smaller than a full table divided by this.
const SMALL_TABLE_DIVISOR: u64 = 4;

/// Tables that are to be merged into one run.
pub(in crate::disk) struct Merge {
    /// The runs to merge, newest first. If the merge goes to a deeper level, the last run is from that level.
    pub(in crate::disk) sources: Vec<Vec<Arc<Table>>>,
    /// The level of the newest source.
    pub(in crate::disk) from: usize,
    /// The target level, which gets the result. It equals `from` if tables are rewritten in their place.
    pub(in crate::disk) to: usize,
    /// True if no deeper table can have any of the keys. Removals then hide nothing, and are dropped.
    pub(in crate::disk) is_deepest: bool,
    /// Newer tables that are not part of the merge. The rows that they hide are dropped. Empty in an ordinary merge.
    pub(in crate::disk) newer: Levels,
    /// Older tables that are not part of the merge. The removals that hide none of their values are dropped. `None` if
    /// they are not to be searched, as in an ordinary merge.
    pub(in crate::disk) older: Option<Levels>,
}

/// A part of a merge that is committed by itself, so that the disk needs no room for a copy of all its tables.
pub(in crate::disk) struct MergeStep {
    /// The tables of the target level that the step replaces, as a merge within that level.
    pub(in crate::disk) replaced: Merge,
    /// The step covers the keys below this one, at which the next step begins.
    pub(in crate::disk) end_key: Vec<u8>,
}

impl Merge {
    pub(in crate::disk) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.sources.iter().flatten()
    }

    /// True if the table is among the sources.
    pub(super) fn takes(&self, table: &Arc<Table>) -> bool {
        self.tables().any(|source| Arc::ptr_eq(source, table))
    }

    fn goes_deeper(&self) -> bool {
        self.to > self.from
    }

    /// Returns the sources from the target level, or none if the merge stays within a level.
    pub(super) fn lower_tables(&self) -> &[Arc<Table>] {
        match self.sources.last() {
            Some(run) if self.goes_deeper() => run,
            _ => &[],
        }
    }

    /// Returns about how much the disk fills during the merge, if it takes steps of this size. It needs room for a copy
    /// of all *upper* tables, those above the target level, but for only one step of the target level.
    pub(in crate::disk) fn room_needed(&self, step_bytes: u64) -> u64 {
        let lower = self.lower_tables();
        let lower_bytes = total_bytes(lower);
        let upper_bytes = total_bytes(self.tables()) - lower_bytes;

        // A step takes at least one table, however large it is.
        let largest_table_bytes = lower.iter().map(|table| table.info.bytes).max().unwrap_or(0);
        let largest_step_bytes = step_bytes.max(largest_table_bytes);

        upper_bytes + lower_bytes.min(largest_step_bytes)
    }

    /// Takes the first tables of the target level out of this merge: as many as fit into `step_bytes`, and at least
    /// one. Returns `None` if that would be all of them, so that the rest of the merge is its last step.
    pub(in crate::disk) fn take_step(&mut self, step_bytes: u64) -> Option<MergeStep> {
        if !self.goes_deeper() {
            return None;
        }
        let lower = self.sources.last_mut()?;

        // The first count for which one more table would exceed the step.
        let count = (1..lower.len()).find(|&count| total_bytes(&lower[..count + 1]) > step_bytes)?;
        let taken = lower.drain(..count).collect();
        let end_key = lower[0].info.first.clone();

        let replaced = Self {
            sources: vec![taken],
            from: self.to,
            to: self.to,
            is_deepest: self.is_deepest,
            newer: Levels::default(),
            older: None,
        };
        Some(MergeStep { replaced, end_key })
    }

    /// Returns the tables in the order of their keys, or `None` if their ranges overlap.
    pub(in crate::disk) fn in_key_order(&self) -> Option<Vec<Arc<Table>>> {
        let mut tables: Vec<_> = self.tables().cloned().collect();
        tables.sort_by(|a, b| a.info.first.cmp(&b.info.first));

        let are_disjoint = tables.windows(2).all(|pair| pair[0].info.last < pair[1].info.first);
        if are_disjoint { Some(tables) } else { None }
    }

    /// Returns the tables in the order of their keys, if they can move to the target level as they are. Rows that were
    /// written in the order of their keys are then never written again. `table_bytes` is the size of a full table.
    pub(in crate::disk) fn movable(&self, table_bytes: u64) -> Option<Vec<Arc<Table>>> {
        let tables = self.in_key_order()?;

        // A merge within a level exists in order to rewrite its tables.
        if self.from == self.to {
            return None;
        }

        // Small tables of level 0 are merged into larger ones.
        let are_small = total_bytes(&tables) < tables.len() as u64 * table_bytes / SMALL_TABLE_DIVISOR;
        if self.from == 0 && are_small {
            return None;
        }

        // A move would keep removals that a rewrite can drop.
        if self.is_deepest && tables.iter().any(|table| table.info.removals > 0) {
            return None;
        }
        Some(tables)
    }
}

impl Levels {
    /// Returns the merge that rewrites one of the tables in its place, without the rows that are hidden.
    pub(in crate::disk) fn rewrite_of(&self, table: &Arc<Table>) -> Merge {
        let found = self.tables_with_levels().find(|(_, other)| Arc::ptr_eq(other, table));
        let (level, _) = found.expect("invariant: the table is in these levels");

        Merge { newer: self.newer_than(table), ..self.merge_of_table(table, level, level) }
    }

    /// Makes a merge drop every row that no read can see, at the cost of reading the other tables in its range.
    pub(in crate::disk) fn thorough(&self, merge: Merge) -> Merge {
        let (first, last) = key_range(&merge.sources);
        let mut newer = Self::default();
        let mut older = Self::default();

        // Go from new tables to old ones, and classify the overlapping tables that the merge does not take: those
        // before its last source are newer, and those after it are older.
        //
        // A table T in a level between two sources thus counts as newer, although it is older than the upper source.
        // That does no harm: T shares no key with the upper source, or `merge_of` would have taken it. So T can only
        // hide rows of the sources below it.
        let mut sources_ahead = merge.tables().count();
        for (level, table) in self.tables_with_levels() {
            if merge.takes(table) {
                sources_ahead -= 1;
            } else if table.overlaps(first, last) {
                let side = if sources_ahead > 0 { &mut newer } else { &mut older };
                side.0[level].push(Arc::clone(table));
            }
        }

        Merge { newer, older: Some(older), ..merge }
    }

    /// Like [`merge_of`](Self::merge_of), for a single table.
    pub(super) fn merge_of_table(&self, table: &Arc<Table>, from: usize, to: usize) -> Merge {
        self.merge_of(vec![vec![Arc::clone(table)]], from, to)
    }

    /// Returns the merge of these runs of level `from` into level `to`. It also takes all tables that overlap them in
    /// the levels down to `to`, so that no row ends up below an older row of its key.
    pub(super) fn merge_of(&self, mut sources: Vec<Vec<Arc<Table>>>, from: usize, to: usize) -> Merge {
        // The tables of each level may extend the key range at both ends.
        for level in from + 1..=to {
            let (first, last) = key_range(&sources);
            sources.push(self.overlapping(level, first, last).to_vec());
        }

        // A merge within level 0 is never the deepest, because older tables of that level may have its keys.
        let (first, last) = key_range(&sources);
        let is_deepest = to > 0 && (to + 1..LEVELS).all(|level| self.overlapping(level, first, last).is_empty());

        Merge { sources, from, to, is_deepest, newer: Self::default(), older: None }
    }
}

/// Returns the first and the last key of all these tables.
fn key_range(sources: &[Vec<Arc<Table>>]) -> (&[u8], &[u8]) {
    let first = sources.iter().flatten().map(|table| &table.info.first[..]).min();
    let last = sources.iter().flatten().map(|table| &table.info.last[..]).max();
    (first.unwrap_or_default(), last.unwrap_or_default())
}
