//! Carries out the merges of the levels, and the rewrites of value tables.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;

use super::attempt;
use super::new_tables::NewTables;
use crate::disk::contents::prefetch_rows;
use crate::disk::core::Core;
use crate::disk::damaged_files;
use crate::disk::files::write_error;
use crate::disk::levels::{Levels, Limits, Merge, Style};
use crate::disk::merge_iterator::MergeIterator;
use crate::disk::row::{IoMode, ReadError, Row, Source};
use crate::disk::signal::BackgroundWork;
use crate::disk::table::{BlockHandle, Codec, Table, WriteBack};
use crate::disk::values::{Gap, Reference, ValueChange, ValueTable};
use crate::{EngineError, Keyspace, Order};

/// A merge reads its tables in steps of this size.
const MERGE_READ_BYTES: usize = 256 << 10;
/// The number of keys of a value table whose rows are prefetched together.
const PREFETCHED_KEYS: usize = 128;
/// Size limit of level 1, as a multiple of the size of the memtables.
const LEVEL_MEMTABLES: u64 = 4;
/// A merge replaces the tables of the deeper level in steps of this many full ones, and needs room for only one step.
const STEP_TABLES: u64 = 2;
/// A merge through several levels takes at most this many full tables. Level 0 waits for it.
const MERGE_TABLES: u64 = 24;
/// Only objects have filters, so only their reads hardly notice further levels.
const IN_TIERS: Keyspace = Keyspace::Objects;

/// Carries out the next merge of a keyspace. Returns true if there was one, and it has succeeded.
pub(super) fn step(core: &Core, keyspace: Keyspace) -> bool {
    let (options, room, work) = (&core.options, core.measure_space(), BackgroundWork::Merge(keyspace));
    let step_bytes = STEP_TABLES * options.table_bytes;
    let upper_bytes = room.ample().saturating_sub(step_bytes);
    let merge_bytes = upper_bytes.min(MERGE_TABLES * options.table_bytes);
    let limits = Limits {
        level_bytes: LEVEL_MEMTABLES * options.memtable_bytes,
        fresh_bytes: upper_bytes.max(options.memtable_bytes),
        style: if keyspace == IN_TIERS { Style::Tiers { merge_bytes } } else { Style::Levels },
    };
    let next = core.catalogue.now().tables[keyspace as usize].next_merge(limits, &core.catalogue.shared.damages);
    let Some(merge) = next else {
        core.signal.forget_failure(work);
        return false;
    };
    attempt(core, work, || match merge.movable(options.table_bytes) {
        Some(moved) => {
            core.catalogue.merged(keyspace, merge, moved, ValueChange::default()).map_err(|error| write_error(&error))
        }
        // A merge that fills the disk makes writes fail, among them the deletes that would free it.
        None if merge.room_needed(step_bytes) > room.spare => Err(EngineError::DiskFull),
        None => carry_out(core, keyspace, merge),
    })
}

/// Merges tables, and does the work of an erasure on those that it has yet to reach.
pub(super) fn carry_out(core: &Core, keyspace: Keyspace, merge: Merge) -> Result<(), EngineError> {
    if !core.erasing.covers(keyspace, &merge) {
        return merge_in_steps(core, keyspace, merge);
    }

    let merge = core.catalogue.now().tables[keyspace as usize].thorough(merge);
    let merged = merge_in_steps(core, keyspace, merge);
    if merged.is_err() {
        // The error may come from a table that only the erasure needs. Writes would soon wait for this merge.
        core.erasing.end_round(keyspace);
    }
    merged
}

/// The upper tables stay until the last step. Until then they hide the copies of their rows.
fn merge_in_steps(core: &Core, keyspace: Keyspace, mut merge: Merge) -> Result<(), EngineError> {
    keep_damaged(core, merge.tables());
    let codec = codec_of(keyspace, &merge);
    let table_bytes = if merge.to == 0 { u64::MAX } else { core.options.table_bytes };
    let mut from = merge.tables().map(|table| table.info.first.clone()).min().unwrap_or_default();
    loop {
        let step = merge.take_step(STEP_TABLES * core.options.table_bytes);
        let (mut made, losses) = (NewTables::new(core, WriteBack::Gently), Losses::new(core));
        let tables = {
            let (lower, to) = step.as_ref().map(|(lower, to)| (&lower.sources[0], &to[..])).unzip();
            let runs = merge.sources[..merge.sources.len() - usize::from(lower.is_some())].iter().chain(lower);
            let rows = MergeIterator::new(runs.map(|run| losses.intact_rows(run, &from, to)))
                .filter(|row| !(merge.is_deepest && row.as_ref().is_ok_and(|row| row.value.is_none())));
            made.write(keyspace, codec, table_bytes, kept_rows(rows, &merge, &from))?
        };
        made.values.lost = losses.gap.take();
        let Some((lower, to)) = step else {
            return made.commit(|values| core.catalogue.merged(keyspace, merge, tables, values));
        };
        made.commit(|values| core.catalogue.merged(keyspace, lower, tables, values))?;
        from = to;
    }
}

/// Tables that are soon rewritten are not compressed. Those of level 1 last if they sink in tiers, or if their rows came in
/// the order of their keys, because then they only move.
fn codec_of(keyspace: Keyspace, merge: &Merge) -> Codec {
    let compressed_from = if keyspace == IN_TIERS { 1 } else { 2 };
    let will_only_move = merge.sources.len() > 2 && merge.in_order().is_some();
    if merge.to >= compressed_from || will_only_move { Codec::Lz4 } else { Codec::Plain }
}

/// True if the rewrite of a single table would leave out any of its rows.
pub(super) fn drops_rows(rewrite: &Merge, table: &Table) -> Result<bool, ReadError> {
    let mut kept = 0;
    for row in kept_rows(table.rows(&[], None, MERGE_READ_BYTES), rewrite, &table.info.first) {
        row?;
        kept += 1;
    }
    Ok(kept < table.info.rows)
}

/// Leaves out the rows that the tables around the merge show to be needless. No row comes before `from`.
fn kept_rows<'a>(
    rows: impl Iterator<Item = Result<Row, ReadError>> + 'a,
    merge: &'a Merge,
    from: &'a [u8],
) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
    let visible = without_hidden(rows, &merge.newer, from);
    visible.filter_map(|row| row.and_then(|row| unless_idle_removal(row, merge.older.as_ref())).transpose())
}

/// Returns the row, unless it is a removal that is known to hide no value.
fn unless_idle_removal(row: Row, older: Option<&Levels>) -> Result<Option<Row>, ReadError> {
    let (None, Some(older)) = (&row.value, older) else { return Ok(Some(row)) };

    let hides_value = older.get(&row.key, IoMode::Blocking)?.is_some_and(|hidden| hidden.value.is_some());
    Ok(hides_value.then_some(row))
}

/// Leaves out the rows whose keys are in `newer`. No row comes before `from`.
fn without_hidden<'a>(
    rows: impl Iterator<Item = Result<Row, ReadError>> + 'a,
    newer: &'a Levels,
    from: &'a [u8],
) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
    let mut newer = MergeIterator::new(newer.sources(from, None, Order::Ascending)).peekable();
    let mut unless_hidden = move |row: Row| loop {
        match newer.next_if(|other| !other.as_ref().is_ok_and(|other| other.key > row.key)).transpose()? {
            Some(other) if other.key == row.key => return Ok(None),
            Some(_) => {}
            None => return Ok(Some(row)),
        }
    };
    rows.filter_map(move |row| row.and_then(&mut unless_hidden).transpose())
}

/// Replaces neighbouring value tables by one with their live values, or by none.
pub(super) fn rewrite_values(core: &Core, run: Vec<ValueTable>) -> Result<(), EngineError> {
    let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
    let origins = *first.origins.start()..=*last.origins.end();
    keep_damaged(core, run.iter().map(|it| &it.table));
    let levels = Arc::clone(&core.catalogue.now().tables[Keyspace::Objects as usize]);
    let (mut made, losses) = (NewTables::new(core, WriteBack::Gently), Losses::new(core));
    made.write_values(origins, MergeIterator::new(run.iter().map(|values| losses.live_values(values, &levels))))?;
    (made.values.removed, made.values.lost) = (run.iter().map(|it| it.table.info.id).collect(), losses.gap.take());
    drop(run);
    made.commit(|values| core.catalogue.rewrote(values))
}

/// True if any value of the table is not live. Reads only its index.
pub(super) fn has_dead_values(values: &ValueTable, levels: &Levels) -> Result<bool, ReadError> {
    for entry in prefetched_entries(values, levels) {
        let (key, _) = entry?;
        if !is_live(&key, values, levels)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The entries of a value table. Their rows are prefetched, for [`is_live`].
fn prefetched_entries<'a>(
    values: &'a ValueTable,
    levels: &'a Levels,
) -> impl Iterator<Item = Result<(Bytes, BlockHandle), ReadError>> {
    let mut entries = values.table.entries();

    let chunks = std::iter::from_fn(move || {
        let chunk = Vec::from_iter(entries.by_ref().take(PREFETCHED_KEYS));
        if chunk.is_empty() {
            return None;
        }

        prefetch_rows(levels, chunk.iter().flatten().map(|(key, _)| key));
        Some(chunk)
    });
    chunks.flatten()
}

/// True if the newest row of the key refers to the value that this table has for it.
pub(super) fn is_live(key: &[u8], values: &ValueTable, levels: &Levels) -> Result<bool, ReadError> {
    let Some(row) = levels.get(key, IoMode::Blocking)? else { return Ok(false) };
    Ok(Reference::of(&row)?.is_some_and(|(reference, _)| values.origins.contains(&reference.origin)))
}

fn keep_damaged<'a>(core: &Core, tables: impl Iterator<Item = &'a Arc<Table>>) {
    for table in tables.filter(|table| core.catalogue.shared.damages.is_given_up(table.info.id)) {
        damaged_files::keep(&core.catalogue.path_of(table.info.id));
    }
}

/// Reads tables without the damaged blocks that the store has given up, and notes which objects were left out.
struct Losses<'a> {
    core: &'a Core,
    gap: RefCell<Option<Gap>>,
}

impl<'a> Losses<'a> {
    fn new(core: &'a Core) -> Self {
        Self { core, gap: RefCell::default() }
    }

    fn intact_rows(&'a self, run: &'a [Arc<Table>], from: &'a [u8], to: Option<&'a [u8]>) -> Source<'a> {
        Box::new(run.iter().flat_map(move |table| {
            table.rows(from, to, MERGE_READ_BYTES).filter_map(move |row| self.unless_lost(table, row).transpose())
        }))
    }

    fn live_values(&'a self, values: &'a ValueTable, levels: &'a Levels) -> Source<'a> {
        let table = &values.table;
        let read = move |entry| {
            let Some((key, place)): Option<(Bytes, _)> = self.unless_lost(table, entry)? else {
                return Ok(None);
            };
            if !is_live(&key, values, levels)? {
                return Ok(None);
            }
            let value = self.unless_lost(table, table.value_at(&key, place, IoMode::Blocking))?;
            Ok(value.map(|value| Row::new(key, Some(value))))
        };
        Box::new(prefetched_entries(values, levels).filter_map(move |entry| read(entry).transpose()))
    }

    fn unless_lost<T>(&self, table: &Table, read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
        let Err(ReadError::Damaged(_)) = read else { return read.map(Some) };
        let Some(damage) = self.core.catalogue.shared.damages.given_up(table.info.id) else { return read.map(Some) };
        if damage.keyspace == Keyspace::Objects {
            let last = damage.last.map_or_else(|| table.info.last.clone(), Vec::from);
            let lost = Gap { first: damage.first.into(), last, before: self.core.catalogue.next_id() };
            self.gap.replace_with(|gap| Some(lost.with(gap.take())));
        }
        Ok(None)
    }
}
