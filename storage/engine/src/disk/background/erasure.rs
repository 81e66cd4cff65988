//! An *erasure* removes from all files every row that was replaced or removed before it began (E9,
//! `docs/internals/engine.md#reclaiming-space`). Ordinary compaction may leave such rows on disk for ever.
//!
//! The store drives an erasure by calling [`Engine::erase`](crate::Engine::erase) repeatedly, on its own thread:
//!
//! 1. The writer [cuts](LogCut) the log. The memtables are flushed, and the earlier files of the log are deleted
//!    instead of being reused.
//! 2. For each keyspace, a first [`Round`] rewrites the tables that have *hidden* rows or values: those whose key has a
//!    newer row.
//! 3. A second round drops the *removals*, the rows that mark a key as removed. They hide nothing by now, but even
//!    their keys must go, because the keys of a secondary index contain the values of fields.
//! 4. The copies of damaged files are deleted.
//!
//! For example, `k` was written and then removed:
//!
//! ```text
//!                  newer table    older table
//! at the start     k: removal     k = secret
//! after round 1    k: removal                    (this row was hidden)
//! after round 2                                  (the removal had nothing left to hide)
//! ```
//!
//! In the opposite order, dropping the removal would bring `k = secret` back. One rewrite in the first round often
//! drops a removal already, if the older rows are gone by then.
//!
//! A round lists its tables when it begins. Merges go on meanwhile, and could carry a hidden row into a new table that
//! is not on the list. So a merge that takes any table from before the round drops all that the round would drop
//! ([`Erasing::takes_table_of_round`]).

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

/// What the merges know of an erasure: an id limit for each of the engine's four keyspaces. Table ids grow with time,
/// so the tables below the limit are those from before the current round. The limit is 0 while no round runs.
#[derive(Debug, Default)]
pub(in crate::disk) struct Erasing([AtomicU64; 4]);

impl Erasing {
    /// True if the merge takes a table from before the current round, and must therefore drop hidden rows and needless
    /// removals.
    pub(super) fn takes_table_of_round(&self, keyspace: Keyspace, merge: &Merge) -> bool {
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
    /// The part of the table's size that no step has paid for yet. The table is examined in one go when this reaches 0.
    ///
    /// This is the rate limit: each step gets a budget of bytes. At 4 MB a step, a table of 10 MB is examined in the
    /// third.
    unpaid_bytes: u64,
}

/// An erasure that has begun.
#[derive(Debug)]
pub(in crate::disk) struct Erasure {
    /// Where the log ended when the erasure began: its last batch, and the first segment after the cut. Files before
    /// that segment may hold old rows.
    cut: LogCut,
    /// The copies of damaged files, which the engine keeps for operators, that existed when the erasure began.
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
            bytes += round.tables.iter().map(|table| table.unpaid_bytes).sum::<u64>();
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

        // Damage that is still recorded, or a copy that was made during the erasure, may hold old rows, so the erasure
        // fails. The copy stays, so that an operator has time to examine it.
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
        // Any thread that replaces tables of the keyspace holds this lock.
        let _no_merge = core.rewriting[keyspace as usize].try_lock_for(WAIT_MAX)?;

        let id_limit = core.table_set.next_id();
        core.erasing.begin_round(keyspace, id_limit);

        // The list is worked through from its end, so old tables are examined first. Once their rows are gone, the
        // rewrite of a newer table can drop its removals too.
        let mut tables = tables_to_examine(core, keyspace, goal);
        tables.retain(|table| table.info.id < id_limit);

        let due = tables.iter().map(|table| DueTable { id: table.info.id, unpaid_bytes: table.info.bytes });
        Some(Self { keyspace, id_limit, tables: due.collect() })
    }

    /// Works on tables for as long as `allowed_bytes` lasts. Returns true if the round is complete.
    fn advance(&mut self, core: &Core, allowed_bytes: &mut u64) -> Result<bool, ErasureError> {
        while let Some(due) = self.tables.last_mut() {
            let spent = due.unpaid_bytes.min(*allowed_bytes);
            due.unpaid_bytes -= spent;
            *allowed_bytes -= spent;
            if due.unpaid_bytes > 0 {
                return Ok(false);
            }

            let Some(_no_merge) = core.rewriting[self.keyspace as usize].try_lock_for(WAIT_MAX) else {
                return Ok(false);
            };
            erase_from(core, self.keyspace, due.id)?;
            self.tables.pop();
        }

        // A merge that fails while it does the round's work resets the id limit to 0, so that its next attempt is an
        // ordinary merge. That may have carried hidden rows into new tables, so the erasure fails.
        let was_ended_early = core.erasing.end_round(self.keyspace) != self.id_limit;
        if was_ended_early {
            return Err(ErasureError::Files);
        }
        Ok(true)
    }
}

/// Returns the tables that may have the rows that a round is for. Newer levels come first. Last come the *value
/// tables*, which hold the large values of objects.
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
/// This function drops its `Arc`s of the table before the rewrite. When a rewrite replaces a table, it waits briefly
/// for all other holders to release it, and would otherwise wait for this function.
fn erase_from(core: &Core, keyspace: Keyspace, id: u64) -> Result<(), ErasureError> {
    let levels = Arc::clone(&core.table_set.now().tables[keyspace as usize]);
    let level_table = levels.tables().find(|table| table.info.id == id).cloned();
    let value_table = core.table_set.now().values.tables.iter().find(|values| values.table.info.id == id).cloned();

    if let Some(table) = level_table {
        // A rewrite is a merge of one table. `thorough` makes it consult the other tables in its key range, which show
        // whether a row is hidden, and whether a removal still hides anything.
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
        // A value is dead once the newest row of its key no longer refers to it.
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
