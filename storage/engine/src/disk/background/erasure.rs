//! An *erasure* removes from all files every row that was replaced or removed before it began (E9,
//! `docs/internals/engine.md#reclaiming-space`). Ordinary compaction may leave such rows on disk for ever.
//!
//! The store drives an erasure by calling [`Engine::erase`](crate::Engine::erase) repeatedly, on its own thread:
//!
//! 1. The writer [cuts](LogCut) the log. The memtables are flushed, and the earlier files of the log are deleted
//!    instead of being reused.
//! 2. For each keyspace, a first [`Round`] rewrites the tables that have *hidden* rows or values: those whose key has a
//!    newer row.
//! 3. A second round drops the *removals*, the rows that mark a key as removed. They hide nothing by now, but their
//!    keys matter, because the keys of a secondary index contain the values of fields.
//! 4. The copies of damaged files are deleted.
//!
//! Merges go on meanwhile, and could carry a hidden row into a new table of which the round does not know. So a merge
//! that takes any table from before the round drops all that the round would drop ([`Erasing::covers`]).
//!
//! A *keyspace* is one of the engine's four separate maps. Large values of objects are in separate *value tables*,
//! where a value is *dead* once the newest row of its key no longer refers to it. Table ids grow with time, so an id
//! limit separates the tables from before a round from later ones. The lock `core.rewriting` of a keyspace is held by
//! any thread that replaces its tables.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{attempt, merges};
use crate::disk::core::Core;
use crate::disk::damaged_files;
use crate::disk::levels::Merge;
use crate::disk::signal::BackgroundWork;
use crate::disk::table::Table;
use crate::disk::writer::LogCut;
use crate::{EngineError, ErasureError, Keyspace};

/// A step waits at most this long for another thread.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the merges know of an erasure. For each keyspace, the tables with an id below this limit belong to the current
/// round. The limit is 0 while no round runs.
#[derive(Debug, Default)]
pub(in crate::disk) struct Erasing([AtomicU64; 4]);

impl Erasing {
    /// True if the merge takes a table of the current round.
    pub(super) fn covers(&self, keyspace: Keyspace, merge: &Merge) -> bool {
        let id_limit = self.0[keyspace as usize].load(Ordering::SeqCst);
        merge.tables().any(|table| table.info.id < id_limit)
    }

    fn begin_round(&self, keyspace: Keyspace, id_limit: u64) {
        self.0[keyspace as usize].store(id_limit, Ordering::SeqCst);
    }

    /// Ends the round of a keyspace. Returns its id limit, or 0 if it had already ended.
    pub(super) fn end_round(&self, keyspace: Keyspace) -> u64 {
        self.0[keyspace as usize].swap(0, Ordering::SeqCst)
    }
}

/// What a round is for, which decides the tables that it examines. A rewrite drops both kinds of row if it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundGoal {
    HiddenRows,
    Removals,
}

/// One pass over the tables of a keyspace.
#[derive(Debug)]
struct Round {
    keyspace: Keyspace,
    /// All tables of the round have lower ids.
    id_limit: u64,
    /// The tables that are still to be examined. The next one is last.
    tables: Vec<DueTable>,
}

#[derive(Debug)]
struct DueTable {
    id: u64,
    /// The caller sets the pace by allowing a number of bytes for each step, but a table is examined in one go. So the
    /// table waits until the allowances add up to its size. This is the part that is still missing.
    bytes_to_wait: u64,
}

/// An erasure that has begun.
#[derive(Debug)]
pub(in crate::disk) struct Erasure {
    cut: LogCut,
    /// The copies of damaged files that existed when the erasure began.
    damaged_copies: Vec<PathBuf>,
    round: Option<Round>,
    /// The rounds that have not begun. The next one is last.
    later_rounds: Vec<(Keyspace, RoundGoal)>,
}

impl Erasure {
    pub(in crate::disk) fn new(core: &Core, cut: LogCut) -> Result<Self, ErasureError> {
        let mut later_rounds = Vec::new();
        for keyspace in Keyspace::ALL {
            later_rounds.push((keyspace, RoundGoal::HiddenRows));
            later_rounds.push((keyspace, RoundGoal::Removals));
        }
        later_rounds.reverse();

        let damaged_copies = list_damaged_copies(core)?;
        Ok(Self { cut, damaged_copies, round: None, later_rounds })
    }

    /// Works on about `bytes_max` bytes of tables. Returns an estimate of the bytes that are left, which is 0 when the
    /// erasure is complete. After that or an error, the caller drops the erasure.
    pub(in crate::disk) fn step(&mut self, core: &Core, bytes_max: u64) -> Result<u64, ErasureError> {
        let result = self.advance(core, bytes_max);

        // Merges need not do the work of an erasure that has failed.
        if result.is_err()
            && let Some(round) = &self.round
        {
            core.erasing.end_round(round.keyspace);
        }
        result
    }

    fn advance(&mut self, core: &Core, mut allowed_bytes: u64) -> Result<u64, ErasureError> {
        // Until the flush, the tables do not show which of their rows are replaced. `released` is the number of the
        // last batch that is in tables.
        let is_flushed = || core.table_set.released.load(Ordering::Acquire) >= self.cut.last_batch;
        if !wait_until(core, is_flushed)? {
            return match core.signal.failure() {
                Some(failure) => Err(failure.into()),
                None => Ok(self.left_bytes(core)),
            };
        }

        loop {
            if let Some(round) = &mut self.round {
                let is_complete = round.advance(core, &mut allowed_bytes)?;
                if !is_complete {
                    return Ok(self.left_bytes(core));
                }
                self.round = None;
            }

            let Some(&(keyspace, goal)) = self.later_rounds.last() else { break };
            let Some(round) = Round::begin(core, keyspace, goal) else {
                // A merge is in the way. The next step tries again.
                return Ok(self.left_bytes(core));
            };
            self.round = Some(round);
            self.later_rounds.pop();
        }

        self.finish(core)?;
        Ok(0)
    }

    /// Estimates the bytes that are left. Returns at least 1, because 0 means that the erasure is complete.
    fn left_bytes(&self, core: &Core) -> u64 {
        let mut bytes = 0;
        if let Some(round) = &self.round {
            bytes += round.tables.iter().map(|table| table.bytes_to_wait).sum::<u64>();
        }

        for &(keyspace, goal) in &self.later_rounds {
            let tables = tables_to_examine(core, keyspace, goal);
            bytes += tables.iter().map(|table| table.info.bytes).sum::<u64>();
        }
        bytes.max(1)
    }

    /// Checks that every replaced file is gone, and deletes the copies of damaged files.
    fn finish(&self, core: &Core) -> Result<(), ErasureError> {
        // The flush thread removes the old files of the log when it wakes.
        core.signal.request();
        let are_gone = || !core.log.has_files_before(self.cut.first_segment) && !core.table_set.has_obsolete_files();
        if !wait_until(core, are_gone)? {
            return Err(ErasureError::Files);
        }

        for copy in &self.damaged_copies {
            damaged_files::remove(copy).map_err(|error| files_error(&error))?;
        }

        // A copy that was made during the erasure stays, so that an operator has time to examine it.
        if core.table_set.shared.damages.any() || !list_damaged_copies(core)?.is_empty() {
            return Err(ErasureError::Damage);
        }
        Ok(())
    }
}

impl Round {
    /// Waits until no merge runs, because a running merge would not know of the round. Returns `None` if that takes too
    /// long.
    fn begin(core: &Core, keyspace: Keyspace, goal: RoundGoal) -> Option<Self> {
        let _no_merge = core.rewriting[keyspace as usize].try_lock_for(WAIT_MAX)?;

        let id_limit = core.table_set.next_id();
        core.erasing.begin_round(keyspace, id_limit);

        // The list is worked through from its end, so old tables are examined first. Once their rows are gone, the
        // rewrite of a newer table can drop its removals too.
        let mut tables = tables_to_examine(core, keyspace, goal);
        tables.retain(|table| table.info.id < id_limit);

        let due = tables.iter().map(|table| DueTable { id: table.info.id, bytes_to_wait: table.info.bytes });
        Some(Self { keyspace, id_limit, tables: due.collect() })
    }

    /// Works on tables for as long as `allowed_bytes` lasts. Returns true if the round is complete.
    fn advance(&mut self, core: &Core, allowed_bytes: &mut u64) -> Result<bool, ErasureError> {
        while let Some(due) = self.tables.last_mut() {
            let spent = due.bytes_to_wait.min(*allowed_bytes);
            due.bytes_to_wait -= spent;
            *allowed_bytes -= spent;
            if due.bytes_to_wait > 0 {
                return Ok(false);
            }

            let Some(_no_merge) = core.rewriting[self.keyspace as usize].try_lock_for(WAIT_MAX) else {
                return Ok(false);
            };
            erase_from(core, self.keyspace, due.id)?;
            self.tables.pop();
        }

        // A merge that fails ends the round early. Later merges may then have carried hidden rows into new tables.
        let was_ended_early = core.erasing.end_round(self.keyspace) != self.id_limit;
        if was_ended_early {
            return Err(ErasureError::Files);
        }
        Ok(true)
    }
}

/// Returns the tables that may have the rows that a round is for. Newer levels come first, and value tables last.
fn tables_to_examine(core: &Core, keyspace: Keyspace, goal: RoundGoal) -> Vec<Arc<Table>> {
    let contents = core.table_set.now();
    let mut tables: Vec<_> = contents.tables[keyspace as usize].tables().cloned().collect();

    if goal == RoundGoal::Removals {
        tables.retain(|table| table.info.removals > 0);
    } else if keyspace == Keyspace::Objects {
        tables.extend(contents.values.tables.iter().map(|values| Arc::clone(&values.table)));
    }
    tables
}

/// Rewrites a table if it has anything to erase. If the table is gone, a merge has already done that work.
///
/// References to the table are dropped before the rewrite, whose commit waits briefly for the table's readers.
fn erase_from(core: &Core, keyspace: Keyspace, id: u64) -> Result<(), ErasureError> {
    let levels = Arc::clone(&core.table_set.now().tables[keyspace as usize]);
    let level_table = levels.tables().find(|table| table.info.id == id).cloned();
    let value_table = core.table_set.now().values.tables.iter().find(|values| values.table.info.id == id).cloned();

    if let Some(table) = level_table {
        // A `thorough` merge also reads the other tables in its key range, so that it can drop every needless row.
        let merge = levels.thorough(levels.rewrite_of(&table));
        if !merges::drops_rows(&merge, &table).map_err(EngineError::from)? {
            return Ok(());
        }

        let bytes = table.info.bytes;
        drop(levels);
        drop(table);
        return rewrite_if_room(core, keyspace, bytes, || merges::carry_out(core, keyspace, merge));
    }

    if let Some(values) = value_table {
        if !merges::has_dead_values(&values, &levels).map_err(EngineError::from)? {
            return Ok(());
        }

        let bytes = values.table.info.bytes;
        drop(levels);
        return rewrite_if_room(core, keyspace, bytes, || merges::rewrite_values(core, vec![values]));
    }

    Ok(())
}

/// Carries out a rewrite that needs this many bytes, unless it would use the *reserve*, the free space that is kept for
/// deletes, and so make the node refuse writes.
fn rewrite_if_room(
    core: &Core,
    keyspace: Keyspace,
    bytes: u64,
    rewrite: impl FnOnce() -> Result<(), EngineError>,
) -> Result<(), ErasureError> {
    let room = core.measure_space();
    // `spare` is the space that stays free once all accepted batches are written.
    let missing_bytes = room.reserve.saturating_add(bytes).saturating_sub(room.spare);
    if missing_bytes > 0 {
        return Err(ErasureError::NoRoom(missing_bytes));
    }

    let has_succeeded = attempt(core, BackgroundWork::Reclaim(keyspace), rewrite);
    if has_succeeded { Ok(()) } else { Err(ErasureError::Files) }
}

/// Polls a condition. Returns false if it does not hold within [`WAIT_MAX`].
fn wait_until(core: &Core, holds: impl Fn() -> bool) -> Result<bool, EngineError> {
    let began = Instant::now();

    while !holds() {
        if core.signal.is_stopping() {
            return Err(EngineError::Closed);
        }
        if began.elapsed() > WAIT_MAX {
            return Ok(false);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

fn list_damaged_copies(core: &Core) -> Result<Vec<PathBuf>, ErasureError> {
    damaged_files::list(core.table_set.dir()).map_err(|error| files_error(&error))
}

fn files_error(error: &std::io::Error) -> ErasureError {
    tracing::warn!(%error, "the copies of damaged files cannot be removed");
    ErasureError::Files
}
