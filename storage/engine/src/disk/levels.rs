//! The tables of a keyspace in levels, as in LevelDB. Level 0 has the tables as they were flushed, and their key ranges
//! may overlap. In each deeper level, a key is in at most one table. A newer row is never in a deeper level than an
//! older one.

#[cfg(test)]
mod tests;
mod tiers;

use std::sync::Arc;

use super::damage::Damages;
use super::row::{IoMode, ReadError, Row, Source};
use super::table::{KeyHash, Table};
use crate::Order;

/// Number of levels.
pub(super) const LEVELS: usize = 7;
/// Level 0 is merged into level 1 when it has this many tables. Each such merge rewrites all of level 1.
const FRESH_TABLES: usize = 8;
/// A level is merged when one in this many rows is a removal. Removals and the rows that they hide take space until
/// they are merged.
const REMOVALS: u64 = 4;
/// Tables are small if this many of them fit into a merged table.
const SMALL_PER_TABLE: u64 = 4;
/// With [`Style::Levels`], the size limit of a level as a multiple of the limit of the level above it.
const GROWTH: u64 = 5;
/// Level 0 is merged into one table of its own while the tables below it are this many times as large.
const LOPSIDED: u64 = 8;
/// A scan reads the file in steps of this size. They are small because a scan may end soon.
const SCAN_READ_BYTES: usize = 32 << 10;

/// The tables of each level. A change creates a new value, and readers keep the one that they have.
#[derive(Clone, Default)]
pub(super) struct Levels([Vec<Arc<Table>>; LEVELS]);

/// The sizes by which merges are chosen, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The size limit of level 1.
    pub(super) level_bytes: u64,
    /// How much of level 0 one merge takes, unless its oldest table is larger.
    pub(super) fresh_bytes: u64,
    pub(super) style: Style,
}

/// How rows get from level 1 to the deeper levels. The tables that one style has left are valid for the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// Each level has a size limit, and is merged into the next one. Few levels are in use, which suits scans.
    Levels,
    /// All levels are in use, and merges write half as much ([`tiers`]). It suits tables with filters.
    Tiers {
        /// The most that a merge through several levels takes.
        merge_bytes: u64,
    },
}

/// Tables that are to be merged into one sorted run.
pub(super) struct Merge {
    /// Newest first. The tables within a source have no keys in common.
    pub(super) sources: Vec<Vec<Arc<Table>>>,
    pub(super) from: usize,
    pub(super) to: usize,
    /// True if no deeper table can have any of the keys. Removals then hide nothing and are dropped.
    pub(super) is_deepest: bool,
    /// Newer tables that stay. The rows that they hide are dropped.
    pub(super) newer: Levels,
    /// Older tables that stay. If they are known, the removals that hide none of their values are dropped.
    pub(super) older: Option<Levels>,
}

impl Merge {
    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.sources.iter().flatten()
    }

    /// Returns about how much the disk fills during the merge, if it takes steps of this size.
    pub(super) fn room_needed(&self, step_bytes: u64) -> u64 {
        let lower = self.sources.last().filter(|_| self.to > self.from).map_or(&[][..], Vec::as_slice);
        let step_bytes = lower.iter().map(|table| table.info.bytes).fold(step_bytes, u64::max);
        bytes(self.tables()) - bytes(lower).saturating_sub(step_bytes)
    }

    /// Takes the first tables of the deeper level, up to `step_bytes` or one, unless these are its last ones. Returns them
    /// as a merge within that level, and the first key of the next table.
    pub(super) fn take_step(&mut self, step_bytes: u64) -> Option<(Self, Vec<u8>)> {
        let lower = self.sources.last_mut().filter(|_| self.to > self.from)?;
        let count = (1..lower.len()).find(|&count| bytes(&lower[..=count]) > step_bytes)?;
        let (sources, level) = (vec![lower.drain(..count).collect()], self.to);
        let step = Self {
            sources,
            from: level,
            to: level,
            is_deepest: self.is_deepest,
            newer: Levels::default(),
            older: None,
        };
        Some((step, lower[0].info.first.clone()))
    }

    /// Returns the tables in the order of their keys, unless their ranges overlap.
    pub(super) fn in_order(&self) -> Option<Vec<Arc<Table>>> {
        let mut tables: Vec<_> = self.tables().cloned().collect();
        tables.sort_by(|a, b| a.info.first.cmp(&b.info.first));
        tables.windows(2).all(|pair| pair[0].info.last < pair[1].info.first).then_some(tables)
    }

    /// Returns the tables in the order of their keys, if they can move to the next level as they are. Rows that were written
    /// in the order of their keys are then never written again. Small tables of level 0 are merged into larger ones.
    pub(super) fn movable(&self, table_bytes: u64) -> Option<Vec<Arc<Table>>> {
        let tables = self.in_order()?;
        let are_large = bytes(&tables) >= tables.len() as u64 * table_bytes / SMALL_PER_TABLE;
        let is_worth_it = self.from > 0 || are_large;
        let drops_removals = self.is_deepest && tables.iter().any(|table| table.info.removals > 0);
        (self.from != self.to && is_worth_it && !drops_removals).then_some(tables)
    }
}

impl Levels {
    /// Level 0 is ordered newest first, the other levels by key.
    pub(super) fn new(levels: [Vec<Arc<Table>>; LEVELS]) -> Self {
        Self(levels)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Vec<Arc<Table>>> {
        self.0.iter()
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.0.iter().flatten()
    }

    /// The number of tables in level 0. A read of one key may search all of them, and one table in each deeper level.
    pub(super) fn fresh(&self) -> usize {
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

    /// Returns the first table that a lookup of the key would read. Unless its filter errs, it has the newest row.
    pub(super) fn likely_table(&self, key: &[u8]) -> Option<&Table> {
        let hash = KeyHash::of(key);
        self.tables_to_search(key).find(|table| table.may_have(key, hash))
    }

    /// All of level 0, and the one table of each deeper level that can have the key. Newest first.
    fn tables_to_search<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a Table> {
        let deeper = self.0[1..].iter().filter_map(move |level| {
            let at = level.partition_point(|table| *table.info.last < *key);
            level.get(at)
        });
        self.0[0].iter().chain(deeper).map(Arc::as_ref)
    }

    /// Returns the rows with `from <= key < to`, newest source first.
    pub(super) fn sources<'a>(
        &'a self,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        order: Order,
    ) -> impl Iterator<Item = Source<'a>> {
        let reaches =
            move |table: &&Arc<Table>| *table.info.last >= *from && to.is_none_or(|to| *table.info.first < *to);
        let run = move |tables: &'a [Arc<Table>]| -> Source<'a> {
            let tables = tables.iter().filter(reaches);
            match order {
                Order::Ascending => Box::new(tables.flat_map(move |table| table.rows(from, to, SCAN_READ_BYTES))),
                Order::Descending => Box::new(tables.rev().flat_map(move |table| table.rows_descending(from, to))),
            }
        };
        let fresh = self.0[0].iter().filter(reaches).map(std::slice::from_ref);
        fresh.chain(self.0[1..].iter().filter(|level| !level.is_empty()).map(Vec::as_slice)).map(run)
    }

    /// Returns the tables that may hide rows of this one.
    pub(super) fn newer_than(&self, table: &Arc<Table>) -> Self {
        let mut newer = Self::default();
        let before = self.with_levels().take_while(|(_, other)| !Arc::ptr_eq(other, table));
        for (level, other) in before.filter(|(_, other)| other.overlaps(&table.info.first, &table.info.last)) {
            newer.0[level].push(Arc::clone(other));
        }
        newer
    }

    /// Returns the merge that rewrites one of the tables in its place, without the rows that are hidden.
    pub(super) fn rewrite_of(&self, table: &Arc<Table>) -> Merge {
        let found = self.with_levels().find(|(_, other)| Arc::ptr_eq(other, table));
        let (level, _) = found.expect("invariant: the table is in these levels");
        Merge { newer: self.newer_than(table), ..self.merge(vec![vec![Arc::clone(table)]], level, level) }
    }

    /// Makes a merge drop every row that no read can see, at the cost of reading the other tables in its range.
    pub(super) fn thorough(&self, merge: Merge) -> Merge {
        let (first, last) = key_range(&merge.sources);
        let (mut newer, mut older) = (Self::default(), Self::default());

        // A merge takes all that lies below its upper tables. So a table that stays, and comes before the merge's last one,
        // shares keys only with tables that are older than itself.
        let mut sources_ahead = merge.tables().count();
        for (level, table) in self.with_levels() {
            if merge.tables().any(|source| Arc::ptr_eq(source, table)) {
                sources_ahead -= 1;
            } else if table.overlaps(first, last) {
                let side = if sources_ahead > 0 { &mut newer } else { &mut older };
                side.0[level].push(Arc::clone(table));
            }
        }

        Merge { newer, older: Some(older), ..merge }
    }

    /// Returns the tables with their levels. A table that may hide rows of another comes first.
    fn with_levels(&self) -> impl Iterator<Item = (usize, &Arc<Table>)> {
        self.0.iter().enumerate().flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)))
    }

    /// Returns new levels with a newer table in level 0.
    pub(super) fn with(&self, flushed: Arc<Table>) -> Self {
        let mut levels = self.clone();
        levels.0[0].insert(0, flushed);
        levels
    }

    /// Returns new levels with `made` in place of the tables of `merge`.
    pub(super) fn merged(&self, merge: &Merge, made: Vec<Arc<Table>>) -> Self {
        let mut levels = self.clone();
        let is_old = |table: &Arc<Table>| merge.tables().any(|old| Arc::ptr_eq(old, table));
        let place = levels.0[merge.to].iter().position(is_old);
        levels.0.iter_mut().for_each(|level| level.retain(|table| !is_old(table)));
        let into = &mut levels.0[merge.to];
        let place = if merge.to == 0 { place.unwrap_or(0) } else { place_of(&made, into) };
        into.splice(place..place, made);
        levels
    }

    /// Chooses the next merge. The level that exceeds its limit the most comes first. If level 0 always came first, level 1
    /// would keep growing, and each merge of level 0 would rewrite all of it.
    pub(super) fn next_merge(&self, limits: Limits, damages: &Damages) -> Option<Merge> {
        let sinking = || if limits.style == Style::Levels { None } else { self.sinking() };
        self.damaged(damages).or_else(sinking).or_else(|| {
            let weights = (0..LEVELS - 1).map(|level| (self.weight(level, limits), level));
            let full = weights.filter(|&(weight, _)| weight >= 1_000);
            let fullest = full.max_by_key(|&(weight, level)| (weight, LEVELS - level)).map(|(_, level)| level);
            match (fullest, limits.style) {
                (Some(0), _) => Some(self.fresh_merge(limits.fresh_bytes)),
                (Some(1), Style::Tiers { merge_bytes }) => self.relieving(limits.level_bytes, merge_bytes),
                (Some(level), _) => self.cheapest(level),
                (None, Style::Tiers { merge_bytes }) => self.settling(limits.level_bytes, merge_bytes),
                (None, Style::Levels) => None,
            }
        })
    }

    /// Returns how full a level is, in thousandths of its limit. Many removals also count as full.
    fn weight(&self, level: usize, limits: Limits) -> u64 {
        let tables = &self.0[level];
        let by_size = match (level, limits.style) {
            (0, _) => 1_000 * tables.len() as u64 / FRESH_TABLES as u64,
            (2.., Style::Tiers { .. }) => 0,
            _ => 1_000 * bytes(tables) / limits.level_bytes.saturating_mul(GROWTH.pow(level as u32 - 1)).max(1),
        };
        let removals: u64 = tables.iter().map(|table| table.info.removals).sum();
        let rows: u64 = self.0[level..].iter().flatten().map(|table| table.info.rows).sum();
        by_size.max(1_000 * REMOVALS * removals / rows.max(1))
    }

    /// Finds a damaged table that was given up. It is rewritten in its place, without the rows that cannot be read.
    fn damaged(&self, damages: &Damages) -> Option<Merge> {
        if !damages.any() {
            return None;
        }
        let (level, table) = self.with_levels().find(|(_, table)| damages.is_given_up(table.info.id))?;
        Some(self.merge(vec![vec![Arc::clone(table)]], level, level))
    }

    /// Merges the oldest tables of level 0. Flushes of references or of a few deletes are small, and rewriting level 1 for
    /// every few of them would cost many times their size.
    fn fresh_merge(&self, bytes_max: u64) -> Merge {
        let fresh = &self.0[0];
        let newer = (0..fresh.len()).find(|&newer| bytes(&fresh[newer..]) <= bytes_max).unwrap_or(fresh.len() - 1);
        let sources: Vec<_> = fresh[newer..].iter().map(|table| vec![Arc::clone(table)]).collect();
        let down = self.merge(sources.clone(), 0, 1);
        let is_lopsided = bytes(&down.sources[sources.len()]) >= LOPSIDED * bytes(fresh);
        if is_lopsided && sources.len() >= FRESH_TABLES { self.merge(sources, 0, 0) } else { down }
    }

    /// Chooses the table of a level that is cheapest to merge for its size, or one with many removals.
    fn cheapest(&self, level: usize) -> Option<Merge> {
        let cost = |table: &&Arc<Table>| {
            let below = self.overlapping(level + 1, &table.info.first, &table.info.last);
            let hides_much = table.info.removals * REMOVALS >= table.info.rows;
            (!hides_much, bytes(below) * 1_000 / table.info.bytes.max(1))
        };
        let table = self.0[level].iter().min_by_key(cost)?;
        Some(self.merge(vec![vec![Arc::clone(table)]], level, level + 1))
    }

    /// Adds to `sources` all that lies below them, down to level `to`. So no row passes an older one of its key.
    fn merge(&self, mut sources: Vec<Vec<Arc<Table>>>, from: usize, to: usize) -> Merge {
        // The tables of each level may extend the key range at both ends.
        for level in from + 1..=to {
            let (first, last) = key_range(&sources);
            sources.push(self.overlapping(level, first, last).to_vec());
        }
        let (first, last) = key_range(&sources);
        let is_deepest = to > 0 && (to + 1..LEVELS).all(|level| self.overlapping(level, first, last).is_empty());
        Merge { sources, from, to, is_deepest, newer: Self::default(), older: None }
    }

    /// Returns the tables that may have a key from `first` to `last`. Not for level 0.
    fn overlapping(&self, level: usize, first: &[u8], last: &[u8]) -> &[Arc<Table>] {
        let tables = &self.0[level];
        let tables = &tables[tables.partition_point(|table| *table.info.last < *first)..];
        &tables[..tables.partition_point(|table| *table.info.first <= *last)]
    }
}

/// Returns the first and the last key.
fn key_range(sources: &[Vec<Arc<Table>>]) -> (&[u8], &[u8]) {
    let infos = || sources.iter().flatten().map(|table| &table.info);
    let (first, last) = (infos().map(|info| &info.first[..]).min(), infos().map(|info| &info.last[..]).max());
    (first.unwrap_or_default(), last.unwrap_or_default())
}

fn bytes<'a>(tables: impl IntoIterator<Item = &'a Arc<Table>>) -> u64 {
    tables.into_iter().map(|table| table.info.bytes).sum()
}

/// Returns the position of a run of tables in a level.
fn place_of(run: &[Arc<Table>], level: &[Arc<Table>]) -> usize {
    run.first().map_or(0, |first| level.partition_point(|table| table.info.last < first.info.first))
}
