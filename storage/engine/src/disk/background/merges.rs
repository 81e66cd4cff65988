//! Carries out compactions: reads the input tables, drops the rows that are no longer needed, and commits new tables.
//!
//! There are two kinds:
//! - A [`Merge`] rewrites tables of the levels. Its `sources` are *runs*, lists of tables that do not overlap, with the
//!   newest run first. The result goes to the level `to`. Most merges come from the compaction threads, through
//!   [`step`]. The *reclaimer*, which frees disk space, and an *erasure*, which rids all files of replaced rows, choose
//!   their own merges, and call [`carry_out`].
//! - [`rewrite_values`] rewrites *value tables*, which hold the large values to which rows in the levels refer. It
//!   keeps only the *live* values: those to which the newest row of their key refers.
//!
//! A row is *hidden* if a newer table has a row with the same key. A *removal* is a row without a value, whose only
//! purpose is to hide older rows.
//!
//! A merge commits in *steps*, so that the disk needs no room for a copy of all its tables. For example, U is merged
//! into the level below it, which has A, B, C and D:
//!
//! ```text
//! upper level    [------------ U ------------]
//! target level   [  A  ][  B  ] [  C  ][  D  ]
//!                '-- step 1 --' '-- step 2 --'
//! ```
//!
//! Step 1 merges A and B with U's rows below the first key of C, and replaces A and B. Step 2 does the rest, and
//! replaces C, D and U. Between the steps, reads find U's rows in U, which hides their new copies.
//!
//! A damaged block makes a compaction fail, until the store has *given up* the damage, and so allowed the engine to
//! drop the rows that it cannot read. From then on the block is skipped ([`SalvagingReader`]).

use std::cell::RefCell;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;

use super::attempt;
use super::new_tables::NewTables;
use crate::disk::contents::prefetch_rows;
use crate::disk::core::Core;
use crate::disk::damaged_files;
use crate::disk::files::write_error;
use crate::disk::levels::{Levels, Merge, MergeLimits, MergeStep, MergeStyle};
use crate::disk::merge_iterator::MergeIterator;
use crate::disk::row::{IoMode, ReadError, Row, RowSource};
use crate::disk::signal::BackgroundWork;
use crate::disk::table::{BlockHandle, Codec, Table, WriteBack};
use crate::disk::values::{LostRange, ValueChange, ValueReference, ValueTable};
use crate::{EngineError, Keyspace, Order};

/// A merge reads its tables in pieces of this size.
const MERGE_READ_BYTES: usize = 256 << 10;
/// The number of keys of a value table whose rows are prefetched together.
const PREFETCHED_KEYS: usize = 128;
/// The size limit of level 1, as a multiple of the size of the memtables.
const LEVEL_1_MEMTABLES: u64 = 4;
/// A merge replaces the tables of its target level in steps of this many full tables, and needs room for only one step.
const STEP_TABLES: u64 = 2;
/// A merge through several levels takes at most this many full tables, because level 0 has to wait for it.
const MERGE_TABLES_MAX: u64 = 24;
/// Of the engine's four keyspaces, the one that is merged in tiers, which writes less but keeps more levels in use.
/// Only the tables of objects have Bloom filters, so only reads of objects hardly notice the extra levels.
const TIERED_KEYSPACE: Keyspace = Keyspace::Objects;

/// Carries out the next merge of a keyspace. Returns true if there was one, and it has succeeded.
///
/// Despite its name, this runs a whole merge, with all its `MergeStep`s. It is one turn of a compaction thread's loop.
pub(super) fn step(core: &Core, keyspace: Keyspace) -> bool {
    let work = BackgroundWork::Merge(keyspace);
    // The merge is planned to fit into `room.ample()`, the space that can be used without coming near the reserve for
    // deletes. It is refused only if it exceeds `room.spare`, all the space that queued writes leave free.
    let room = core.measure_space();
    let limits = merge_limits(core, keyspace, room.ample());

    // `table_set.now()` returns the engine's current tables.
    let next = core.table_set.now().tables[keyspace as usize].next_merge(limits, &core.table_set.shared.damages);
    let Some(merge) = next else {
        // No merge is due, so the status should stop showing an earlier failure.
        core.signal.forget_failure(work);
        return false;
    };

    // `attempt` records the outcome for the status, and logs a failure.
    attempt(core, work, || move_or_merge(core, keyspace, merge, room.spare))
}

/// Returns the limits for the next merge. The less room the disk has, the smaller the merges are.
fn merge_limits(core: &Core, keyspace: Keyspace, room_bytes: u64) -> MergeLimits {
    let options = &core.options;

    // A merge needs room for one step in its target level, and for copies of all its tables above that level.
    let upper_bytes_max = room_bytes.saturating_sub(step_bytes(core));

    let style = if keyspace == TIERED_KEYSPACE {
        MergeStyle::Tiers { merge_bytes: upper_bytes_max.min(MERGE_TABLES_MAX * options.table_bytes) }
    } else {
        MergeStyle::Levels
    };
    MergeLimits {
        level_1_bytes: LEVEL_1_MEMTABLES * options.memtable_bytes,
        // How much of level 0 one merge may take.
        level_0_bytes: upper_bytes_max.max(options.memtable_bytes),
        style,
    }
}

fn step_bytes(core: &Core) -> u64 {
    STEP_TABLES * core.options.table_bytes
}

/// Moves the tables to the target level as they are, if that is possible. Otherwise merges them.
fn move_or_merge(core: &Core, keyspace: Keyspace, merge: Merge, spare_bytes: u64) -> Result<(), EngineError> {
    if let Some(moved) = merge.movable(core.options.table_bytes) {
        let committed = core.table_set.commit_merge(keyspace, merge, moved, ValueChange::default());
        return committed.map_err(|error| write_error(&error));
    }

    // A merge that fills the disk makes writes fail, among them the deletes that would free it.
    if merge.room_needed(step_bytes(core)) > spare_bytes {
        return Err(EngineError::DiskFull);
    }
    carry_out(core, keyspace, merge)
}

/// Merges tables. Rarely, a running erasure has yet to clean one of them, and the merge must do that cleaning too.
///
/// An erasure goes through the tables that existed when its *round* began, and removes the rows that are hidden.
///
/// 1. Table T has an old row of a key, which a newer table hides.
/// 2. An ordinary merge takes T but not the newer table, so it carries the row into a new table.
/// 3. The erasure never examines that new table, and the row would survive it.
///
/// So the merge is made `thorough`: it gets the other tables in its key range as `newer` and `older`, by which
/// `needed_rows` drops such rows.
pub(super) fn carry_out(core: &Core, keyspace: Keyspace, merge: Merge) -> Result<(), EngineError> {
    if !core.erasing.takes_table_of_round(keyspace, &merge) {
        return merge_in_steps(core, keyspace, merge);
    }

    let merge = core.table_set.now().tables[keyspace as usize].thorough(merge);
    let result = merge_in_steps(core, keyspace, merge);
    if result.is_err() {
        // The error may come from a table that is read only for the erasure. If the merge kept failing, level 0 would
        // fill up and writes would stop. So abandon the erasure, and let the next attempt be an ordinary merge.
        core.erasing.end_round(keyspace);
    }
    result
}

/// Merges one key range after another, and commits each step.
fn merge_in_steps(core: &Core, keyspace: Keyspace, mut merge: Merge) -> Result<(), EngineError> {
    copy_damaged_files(core, merge.tables());

    let codec = codec_of(keyspace, &merge);
    // A merge within level 0 gives a single table.
    let table_bytes = if merge.to == 0 { u64::MAX } else { core.options.table_bytes };
    let mut from = merge.tables().map(|table| table.info.first.clone()).min().unwrap_or_default();

    loop {
        // This takes the first tables of the target level out of `merge`. `None` means that the rest fits into one
        // step.
        let step = merge.take_step(step_bytes(core));
        let mut new_tables = NewTables::new(core, WriteBack::Gently);
        let reader = SalvagingReader::new(core);

        let rows = rows_of_step(&reader, &merge, step.as_ref(), &from);
        let tables = new_tables.write(keyspace, codec, table_bytes, rows)?;
        new_tables.value_change.lost = reader.lost.take();

        let Some(MergeStep { replaced, end_key }) = step else {
            // This is the last step, which replaces all remaining tables.
            return new_tables.commit(|values| core.table_set.commit_merge(keyspace, merge, tables, values));
        };
        new_tables.commit(|values| core.table_set.commit_merge(keyspace, replaced, tables, values))?;
        from = end_key;
    }
}

/// Returns the rows that one step of a merge writes, beginning at the key `from`. `step` is `None` in the last step.
fn rows_of_step<'a>(
    reader: &'a SalvagingReader<'a>,
    merge: &'a Merge,
    step: Option<&'a MergeStep>,
    from: &'a [u8],
) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
    // The runs are ordered from the newest to the oldest, and `MergeIterator` keeps the newest row of each key.
    let mut runs: Vec<&[Arc<Table>]> = merge.sources.iter().map(Vec::as_slice).collect();
    let mut to = None;

    // The last run is from the target level. In the first step of the example above, it has only C and D, because
    // `take_step` has moved A and B to `step.replaced`. So use those instead, and stop at the first key of C.
    if let Some(step) = step {
        runs.pop();
        runs.push(&step.replaced.sources[0]);
        to = Some(step.end_key.as_slice());
    }

    let sources = runs.into_iter().map(|run| reader.intact_rows(run, from, to));
    let rows = MergeIterator::new(sources).filter(|row| match row {
        // `is_deepest`: no deeper table can have these keys, so a removal hides nothing, and is dropped.
        Ok(row) if row.value.is_none() => !merge.is_deepest,
        _ => true,
    });
    needed_rows(rows, merge, from)
}

/// Compresses only the tables that are likely to last.
fn codec_of(keyspace: Keyspace, merge: &Merge) -> Codec {
    // In the tiered keyspace, tables of level 1 later move to deeper levels unchanged, so they last. In the others,
    // level 1 is soon rewritten, and tables last from level 2 on.
    let first_lasting_level = if keyspace == TIERED_KEYSPACE { 1 } else { 2 };

    // If at least two runs come down (the last source is the target level), and no tables overlap, the rows are
    // evidently written in key order. Later merges will then only move the tables, so they last too.
    let will_only_move = merge.sources.len() > 2 && merge.in_key_order().is_some();

    if merge.to >= first_lasting_level || will_only_move { Codec::Lz4 } else { Codec::Plain }
}

/// True if `rewrite`, a merge of this table alone, would leave out any of its rows. Writes nothing.
pub(super) fn drops_rows(rewrite: &Merge, table: &Table) -> Result<bool, ReadError> {
    let rows = table.rows(&[], None, MERGE_READ_BYTES);

    let mut kept = 0;
    for row in needed_rows(rows, rewrite, &table.info.first) {
        row?;
        kept += 1;
    }
    Ok(kept < table.info.rows)
}

/// Leaves out the rows that tables outside the merge make needless: those in `merge.newer` may hide a row, and those in
/// `merge.older` may show that a removal hides nothing. Only a merge that serves to free space or to erase rows has
/// such tables. An ordinary one keeps all rows here.
///
/// No row may come before the key `from`.
fn needed_rows<'a>(
    rows: impl Iterator<Item = Result<Row, ReadError>> + 'a,
    merge: &'a Merge,
    from: &'a [u8],
) -> impl Iterator<Item = Result<Row, ReadError>> + 'a {
    let newer_sources = merge.newer.sources(from, None, Order::Ascending);
    let mut newer_rows = MergeIterator::new(newer_sources).peekable();

    rows.filter_map(move |row| {
        let Ok(readable) = &row else { return Some(row) };
        match is_needless(readable, &mut newer_rows, merge.older.as_ref()) {
            Ok(true) => None,
            Ok(false) => Some(row),
            Err(error) => Some(Err(error)),
        }
    })
}

/// True if the row is hidden by a newer one, or is a removal that is known to hide no value in the `older` tables.
fn is_needless(
    row: &Row,
    newer_rows: &mut Peekable<MergeIterator<'_>>,
    older: Option<&Levels>,
) -> Result<bool, ReadError> {
    if advance_to(newer_rows, &row.key)? {
        return Ok(true);
    }
    if row.value.is_some() {
        return Ok(false);
    }

    // If the older tables are not known, the removal must stay.
    let Some(older) = older else { return Ok(false) };
    let hides_value = older.get(&row.key, IoMode::Blocking)?.is_some_and(|hidden| hidden.value.is_some());
    Ok(!hides_value)
}

/// Consumes the rows up to and including `key`. Returns true if one of them has that key.
fn advance_to(rows: &mut Peekable<MergeIterator<'_>>, key: &Bytes) -> Result<bool, ReadError> {
    let is_beyond = |row: &Result<Row, ReadError>| row.as_ref().is_ok_and(|row| row.key > *key);

    while let Some(row) = rows.next_if(|row| !is_beyond(row)) {
        if row?.key == *key {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Replaces neighbouring value tables by one table with their live values, or by none if no value is live. Unlike the
/// runs of a merge, the tables in this `run` are ordered by their origins (see below), and can have the same keys.
pub(super) fn rewrite_values(core: &Core, run: Vec<ValueTable>) -> Result<(), EngineError> {
    let Some(first) = run.first() else { return Ok(()) };
    let last = &run[run.len() - 1];

    // A reference names its value's *origin*: the id of the table to which the value was first written. Each value
    // table stands for a range of origins. The new one takes over all these ranges, so no reference has to change.
    let origins = *first.origins.start()..=*last.origins.end();
    copy_damaged_files(core, run.iter().map(|values| &values.table));

    let levels = Arc::clone(&core.table_set.now().tables[Keyspace::Objects as usize]);
    let mut new_tables = NewTables::new(core, WriteBack::Gently);
    let reader = SalvagingReader::new(core);
    let live_values = MergeIterator::new(run.iter().map(|values| reader.live_values(values, &levels)));
    new_tables.write_values(origins, live_values)?;

    new_tables.value_change.removed = run.iter().map(|values| values.table.info.id).collect();
    new_tables.value_change.lost = reader.lost.take();

    // The commit waits briefly until no reader holds a replaced table, and `run` would count as such a reader.
    drop(run);
    new_tables.commit(|values| core.table_set.commit_value_rewrite(values))
}

/// True if any value of the table is not live. Reads the table's index, but none of its values.
pub(super) fn has_dead_values(values: &ValueTable, levels: &Levels) -> Result<bool, ReadError> {
    for entry in prefetched_entries(values, levels) {
        let (key, _) = entry?;
        if !is_live(&key, values, levels)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the keys of a value table, each with the block of its value. The rows of these keys in the levels are
/// prefetched, because the caller passes each key to [`is_live`].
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

        let readable_keys = chunk.iter().flatten().map(|(key, _)| key);
        prefetch_rows(levels, readable_keys);
        Some(chunk)
    });
    chunks.flatten()
}

/// True if the newest row of the key refers to the value that this table has for it.
pub(super) fn is_live(key: &[u8], values: &ValueTable, levels: &Levels) -> Result<bool, ReadError> {
    let Some(row) = levels.get(key, IoMode::Blocking)? else { return Ok(false) };
    let Some((reference, _)) = ValueReference::of(&row)? else { return Ok(false) };
    Ok(values.origins.contains(&reference.origin))
}

/// Keeps a copy of each table whose damage is about to be dropped, so that an operator can examine it.
fn copy_damaged_files<'a>(core: &Core, tables: impl Iterator<Item = &'a Arc<Table>>) {
    for table in tables {
        if core.table_set.shared.damages.is_given_up(table.info.id) {
            damaged_files::keep(&core.table_set.path_of(table.info.id));
        }
    }
}

/// Reads tables without the damaged blocks that the store has given up, and notes which objects were left out.
struct SalvagingReader<'a> {
    core: &'a Core,
    /// A range of keys that covers all objects that were left out so far. It is committed with the new tables.
    lost: RefCell<Option<LostRange>>,
}

impl<'a> SalvagingReader<'a> {
    fn new(core: &'a Core) -> Self {
        Self { core, lost: RefCell::default() }
    }

    /// Returns the rows with `from <= key < to` of tables that follow each other in key order.
    fn intact_rows(&'a self, run: &'a [Arc<Table>], from: &'a [u8], to: Option<&'a [u8]>) -> RowSource<'a> {
        Box::new(run.iter().flat_map(move |table| {
            let rows = table.rows(from, to, MERGE_READ_BYTES);
            rows.filter_map(move |row| self.unless_given_up(table, row).transpose())
        }))
    }

    /// Returns the live values of a value table, as rows.
    fn live_values(&'a self, values: &'a ValueTable, levels: &'a Levels) -> RowSource<'a> {
        let entries = prefetched_entries(values, levels);
        Box::new(entries.filter_map(move |entry| self.read_if_live(entry, values, levels).transpose()))
    }

    /// Reads the value to which an entry of a value table's index leads. Returns `None` if it is dead or lost.
    fn read_if_live(
        &self,
        entry: Result<(Bytes, BlockHandle), ReadError>,
        values: &ValueTable,
        levels: &Levels,
    ) -> Result<Option<Row>, ReadError> {
        let table = &values.table;
        let Some((key, place)) = self.unless_given_up(table, entry)? else { return Ok(None) };
        if !is_live(&key, values, levels)? {
            return Ok(None);
        }

        let read = table.value_at(&key, place, IoMode::Blocking);
        let Some(value) = self.unless_given_up(table, read)? else { return Ok(None) };
        Ok(Some(Row::new(key, Some(value))))
    }

    /// Passes on the result of a read from this table, but turns damage that was given up into `None`.
    fn unless_given_up<T>(&self, table: &Table, read: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
        let error = match read {
            Ok(value) => return Ok(Some(value)),
            Err(error @ ReadError::Damaged(_)) => error,
            Err(error) => return Err(error),
        };
        let Some(damage) = self.core.table_set.shared.damages.given_up(table.info.id) else { return Err(error) };

        // The lost block may have had a large value, or the newest row of a key. So a surviving row in this key range
        // may refer to a large value that is gone. Record the range, so that later reads do not report that as new
        // damage. `before` is the next table id, and limits this to the tables that exist now. Only objects have such
        // references.
        if damage.keyspace == Keyspace::Objects {
            let last = match damage.last {
                Some(last) => Vec::from(last),
                None => table.info.last.clone(),
            };
            let range = LostRange { first: damage.first.into(), last, before: self.core.table_set.next_id() };

            let earlier = self.lost.take();
            self.lost.replace(Some(range.union(earlier)));
        }
        Ok(None)
    }
}
