//! Removes from all files the rows that were replaced or removed before an erasure began (E9,
//! `docs/decisions/0076-reclaiming-space.md`).
//!
//! 1. The writer [cuts](LogCut) the log. The memtables are flushed, and the earlier files of the log are deleted, not reused.
//! 2. For each keyspace, a first [`Round`] rewrites the tables that have hidden rows or values.
//! 3. A second round drops the removals, which hide nothing by now. Their keys matter, because the entries of an index have
//!    the values of fields in their keys.
//! 4. The copies of damaged files are deleted.
//!
//! Merges go on meanwhile, and could carry a hidden row into a new table that the round does not know. So a merge of any table
//! from before the round drops all that the round would ([`Erasing::covers`]).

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

/// A step waits this long for another thread.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the merges know of an erasure: for each keyspace, the number below which tables belong to its current round.
#[derive(Debug, Default)]
pub(in crate::disk) struct Erasing([AtomicU64; 4]);

impl Erasing {
    /// True if the merge takes a table of the current round.
    pub(super) fn covers(&self, keyspace: Keyspace, merge: &Merge) -> bool {
        let below = self.0[keyspace as usize].load(Ordering::SeqCst);
        merge.tables().any(|table| table.info.id < below)
    }

    /// Ends the round of a keyspace, and returns its number. That is 0 if it had ended before.
    pub(super) fn end_round(&self, keyspace: Keyspace) -> u64 {
        self.0[keyspace as usize].swap(0, Ordering::SeqCst)
    }
}

/// What a round is for. Each drops both if it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    HiddenRows,
    Removals,
}

/// One pass over the tables of a keyspace.
#[derive(Debug)]
struct Round {
    keyspace: Keyspace,
    /// All its tables have lower numbers.
    below: u64,
    /// The next one is last.
    tables: Vec<DueTable>,
}

#[derive(Debug)]
struct DueTable {
    id: u64,
    /// A table is examined at once, but only after steps of its size have passed. That keeps the caller's pace.
    bytes_to_wait: u64,
}

/// An erasure that has begun.
#[derive(Debug)]
pub(in crate::disk) struct Erasure {
    cut: LogCut,
    /// The copies of damaged files at the beginning.
    copies: Vec<PathBuf>,
    round: Option<Round>,
    /// The next one is last.
    later_rounds: Vec<(Keyspace, Target)>,
}

impl Erasure {
    pub(in crate::disk) fn new(core: &Core, cut: LogCut) -> Result<Self, ErasureError> {
        let mut later_rounds = Vec::new();
        for keyspace in Keyspace::ALL.into_iter().rev() {
            later_rounds.extend([(keyspace, Target::Removals), (keyspace, Target::HiddenRows)]);
        }
        Ok(Self { cut, copies: copies(core)?, round: None, later_rounds })
    }

    /// See [`Engine::erase`](crate::Engine::erase). After an error or the end, the caller drops the erasure.
    pub(in crate::disk) fn step(&mut self, core: &Core, bytes_max: u64) -> Result<u64, ErasureError> {
        let left_bytes = self.advance(core, bytes_max);
        if left_bytes.is_err()
            && let Some(round) = &self.round
        {
            core.erasing.end_round(round.keyspace);
        }
        left_bytes
    }

    fn advance(&mut self, core: &Core, mut bytes_max: u64) -> Result<u64, ErasureError> {
        // Until the flush, the tables do not show which of their rows are replaced.
        let is_flushed = || core.catalogue.released.load(Ordering::Acquire) >= self.cut.last_batch;
        if !wait_until(core, is_flushed)? {
            return match core.signal.failure() {
                Some(failure) => Err(failure.into()),
                None => Ok(self.left_bytes(core)),
            };
        }

        loop {
            if let Some(round) = &mut self.round {
                if !round.advance(core, &mut bytes_max)? {
                    return Ok(self.left_bytes(core));
                }
                self.round = None;
            }

            let Some(&(keyspace, target)) = self.later_rounds.last() else { break };
            self.round = Round::begin(core, keyspace, target);
            if self.round.is_none() {
                return Ok(self.left_bytes(core));
            }
            self.later_rounds.pop();
        }

        self.finish(core)?;
        Ok(0)
    }

    /// An estimate. At least 1, because 0 means that the erasure is complete.
    fn left_bytes(&self, core: &Core) -> u64 {
        let due = self.round.iter().flat_map(|round| &round.tables);
        let mut bytes: u64 = due.map(|table| table.bytes_to_wait).sum();
        for &(keyspace, target) in &self.later_rounds {
            bytes += tables_of(core, keyspace, target).iter().map(|table| table.info.bytes).sum::<u64>();
        }
        bytes.max(1)
    }

    /// Checks that every replaced file is gone, and deletes the copies of damaged files.
    fn finish(&self, core: &Core) -> Result<(), ErasureError> {
        core.signal.request();
        let are_gone = || !core.log.has_files_before(self.cut.first_segment) && !core.catalogue.has_obsolete_files();
        if !wait_until(core, are_gone)? {
            return Err(ErasureError::Files);
        }

        for copy in &self.copies {
            damaged_files::remove(copy).map_err(|error| files_error(&error))?;
        }

        // A copy that is new stays, so that an operator has time to examine it.
        if core.catalogue.shared.damages.any() || !copies(core)?.is_empty() {
            return Err(ErasureError::Damage);
        }
        Ok(())
    }
}

impl Round {
    /// Returns `None` if a merge takes too long. One that is running would not know of the round.
    fn begin(core: &Core, keyspace: Keyspace, target: Target) -> Option<Self> {
        let _no_merge = core.rewriting[keyspace as usize].try_lock_for(WAIT_MAX)?;

        let below = core.catalogue.next_id();
        core.erasing.0[keyspace as usize].store(below, Ordering::SeqCst);

        // Old tables come first. Once their rows are gone, the removals in newer ones can go with the same rewrite.
        let mut tables = tables_of(core, keyspace, target);
        tables.retain(|table| table.info.id < below);
        let tables = tables.iter().map(|table| DueTable { id: table.info.id, bytes_to_wait: table.info.bytes });
        Some(Self { keyspace, below, tables: tables.collect() })
    }

    /// Works on tables for as long as `bytes_max` lasts. Returns true if the round is complete.
    fn advance(&mut self, core: &Core, bytes_max: &mut u64) -> Result<bool, ErasureError> {
        while let Some(due) = self.tables.last_mut() {
            let passed = due.bytes_to_wait.min(*bytes_max);
            due.bytes_to_wait -= passed;
            *bytes_max -= passed;
            if due.bytes_to_wait > 0 {
                return Ok(false);
            }

            let Some(_no_merge) = core.rewriting[self.keyspace as usize].try_lock_for(WAIT_MAX) else {
                return Ok(false);
            };
            erase_from(core, self.keyspace, due.id)?;
            self.tables.pop();
        }

        // A merge that has failed ends the round, and later merges may have carried hidden rows away.
        if core.erasing.end_round(self.keyspace) != self.below {
            return Err(ErasureError::Files);
        }
        Ok(true)
    }
}

/// Returns the tables that may have what a round is for. Newer levels come first, and value tables last.
fn tables_of(core: &Core, keyspace: Keyspace, target: Target) -> Vec<Arc<Table>> {
    let now = core.catalogue.now();
    let mut tables: Vec<_> = now.tables[keyspace as usize].tables().cloned().collect();
    if target == Target::Removals {
        tables.retain(|table| table.info.removals > 0);
    } else if keyspace == Keyspace::Objects {
        tables.extend(now.values.tables.iter().map(|values| Arc::clone(&values.table)));
    }
    tables
}

/// Rewrites a table if it has anything to erase. One that is gone was merged, with the same result.
fn erase_from(core: &Core, keyspace: Keyspace, id: u64) -> Result<(), ErasureError> {
    let levels = Arc::clone(&core.catalogue.now().tables[keyspace as usize]);
    let rows = levels.tables().find(|table| table.info.id == id).cloned();
    let values = core.catalogue.now().values.tables.iter().find(|values| values.table.info.id == id).cloned();

    if let Some(table) = rows {
        let merge = levels.thorough(levels.rewrite_of(&table));
        if merges::drops_rows(&merge, &table).map_err(EngineError::from)? {
            let bytes = table.info.bytes;
            drop((levels, table));
            return rewrite(core, keyspace, bytes, || merges::carry_out(core, keyspace, merge));
        }
    } else if let Some(values) = values
        && merges::has_dead_values(&values, &levels).map_err(EngineError::from)?
    {
        drop(levels);
        return rewrite(core, keyspace, values.table.info.bytes, || merges::rewrite_values(core, vec![values]));
    }
    Ok(())
}

/// Carries out a rewrite that needs this many bytes, unless it would make the node refuse writes.
fn rewrite(
    core: &Core,
    keyspace: Keyspace,
    bytes: u64,
    carry_out: impl FnOnce() -> Result<(), EngineError>,
) -> Result<(), ErasureError> {
    let room = core.measure_space();
    let missing_bytes = room.reserve.saturating_add(bytes).saturating_sub(room.spare);
    if missing_bytes > 0 {
        return Err(ErasureError::NoRoom(missing_bytes));
    }

    if attempt(core, BackgroundWork::Reclaim(keyspace), carry_out) { Ok(()) } else { Err(ErasureError::Files) }
}

/// Returns false if the condition does not hold in time.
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

fn copies(core: &Core) -> Result<Vec<PathBuf>, ErasureError> {
    damaged_files::list(core.catalogue.dir()).map_err(|error| files_error(&error))
}

fn files_error(error: &std::io::Error) -> ErasureError {
    tracing::warn!(%error, "the copies of damaged files cannot be removed");
    ErasureError::Files
}
