//! Frees the disk space of deleted and overwritten values (`docs/internals/engine.md#reclaiming-space`).
//!
//! Ordinary merges are triggered by the sizes and row counts of the levels, and they end when the writes do. A delete
//! is a small row, so a full disk would stay full after its data was deleted. Each keyspace therefore has a
//! [`Reclaimer`], which its compaction thread calls after each chance to merge. One step does this:
//!
//! 1. It works out the *tolerated share* of [`garbage`], which is data that newer rows *hide* by replacing or deleting
//!    its key. The less room the disk has, the less garbage is tolerated.
//! 2. It asks for a flush if the memtable hides much data in tables.
//! 3. It samples some tables, to renew the estimates of their garbage.
//! 4. It rewrites the table with the most garbage, if that table is *due*: at or above the tolerated share. So a step
//!    needs room for only one table.
//!
//! For example, 10 of 32 sampled keys of a table have newer rows, so its garbage is estimated at 31 %. The table is due
//! on a *calm* engine, which tolerates a quarter, but not on a *busy* one (under load), which tolerates a third.
//!
//! Two kinds of table are examined: those of the LSM levels (`Candidate::Rows`) and, in the keyspace of objects, the
//! *value tables*, which hold large values apart from their keys (`Candidate::Values`).

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::garbage::{self, Candidate};
use super::{attempt, merges};
use crate::Keyspace;
use crate::disk::core::Core;
use crate::disk::levels::{Levels, Merge};
use crate::disk::signal::BackgroundWork;
use crate::disk::values::ValueTable;

// A rewrite at the garbage share `s` writes `1/s - 1` bytes for each byte that it frees: 2 at a third, 3 at a quarter.
/// The tolerated share while the engine is under load.
const SHARE_BUSY: f64 = 1.0 / 3.0;
/// The tolerated share otherwise.
const SHARE_CALM: f64 = 1.0 / 4.0;
/// The lowest tolerated share, which applies on a full disk.
const SHARE_FULL: f64 = 1.0 / 64.0;

/// How many of the sampled keys should be garbage in a table at the tolerated share. At a quarter, 32 keys are sampled.
const EXPECTED_HITS: f64 = 8.0;
/// Tables are sampled for this long at a time.
const SAMPLING_TURN: Duration = Duration::from_millis(100);
/// Sampling pauses after each turn, for the time spent on tables that were not due × this factor × the tolerated share.
/// At a share of a third, that is 32 times the time spent. With less room, pauses get shorter.
const SAMPLING_PAUSE_FACTOR: f64 = 96.0;
/// This many neighbouring value tables become one if they are small, because each needs a file descriptor. It is also
/// the most value tables that any rewrite takes.
const VALUE_TABLES_PER_REWRITE: usize = 4;

/// An early flush needs less gain if writes have almost stopped: if less than `memtable_bytes / QUIET_DIVISOR` was
/// logged since the last check of the memtable. This is stricter than being calm, and does not affect the share.
const QUIET_DIVISOR: u64 = 64;
/// The engine is under load for `reclaim_after_ms` after a flush, or after logging `memtable_bytes / LOAD_DIVISOR`.
const LOAD_DIVISOR: u64 = 16;
/// An early flush must free at least `memtable_bytes / GAIN_DIVISOR`.
const GAIN_DIVISOR: u64 = 1_024;

/// The result of sampling one table.
struct GarbageEstimate {
    share: f64,
    /// The number of sampled keys, or 0 if the table could not be read.
    samples: u64,
    /// The number of flushes before the estimate was made. Only a flush adds garbage.
    flushes: u64,
    /// When the estimate was made, as the id of the next new table. Ids grow with time, so `outdated` uses them as a
    /// clock.
    next_id: u64,
}

/// The engine's totals at the last sign of load, which is a flush or a certain amount of logged data.
///
/// Flushes alone would not show load. At a few megabytes a second they are further apart than the interval, so the
/// engine would seem calm between them, and would rewrite its tables after each flush.
struct Load {
    flushes: u64,
    logged_bytes: u64,
    at: Instant,
}

impl Load {
    /// Takes the current totals, and returns the time since the last sign of load.
    fn note(&mut self, flushes: u64, logged_bytes: u64, memtable_bytes: u64, now: Instant) -> Duration {
        let has_flushed = flushes != self.flushes;
        if has_flushed || logged_bytes - self.logged_bytes >= memtable_bytes / LOAD_DIVISOR {
            *self = Self { flushes, logged_bytes, at: now };
        }
        now - self.at
    }
}

/// The total of bytes that had been written to the commit log at some time.
struct LogProgress {
    logged_bytes: u64,
    at: Instant,
}

/// What a step has chosen to rewrite.
enum Rewrite {
    /// One table of the levels.
    Rows(Box<Merge>),
    /// Neighbouring value tables, which become one.
    Values(Vec<ValueTable>),
}

/// Reclaims the space of one keyspace. The caller holds [`Core::rewriting`] during each step, so no merge replaces the
/// tables meanwhile.
pub(super) struct Reclaimer<'a> {
    core: &'a Core,
    keyspace: Keyspace,
    /// By table id.
    estimates: HashMap<u64, GarbageEstimate>,
    sampling_paused_until: Instant,
    load: Load,
    /// The state of the log at the last check of the memtable, or at the last flush if that was later.
    last_memtable_check: LogProgress,
}

impl<'a> Reclaimer<'a> {
    pub(super) fn new(core: &'a Core, keyspace: Keyspace) -> Self {
        let now = Instant::now();
        Self {
            core,
            keyspace,
            estimates: HashMap::new(),
            sampling_paused_until: now,
            load: Load { flushes: 0, logged_bytes: 0, at: now },
            last_memtable_check: LogProgress { logged_bytes: 0, at: now },
        }
    }

    /// Samples some tables, and rewrites one if it is due. `has_merged` says whether an ordinary merge has just run.
    /// Returns true if the next step should follow at once.
    pub(super) fn step(&mut self, has_merged: bool) -> bool {
        let core = self.core;
        let room = core.measure_space();
        let table_bytes = core.table_set.now().table_bytes();
        let is_busy = self.is_under_load();

        // No more garbage is tolerated than the disk has room for. With 100 GB of tables and 10 GB of `ample` room
        // (free space well clear of the reserve for deletes), the share is a tenth.
        let share_with_room = (room.ample() as f64 / table_bytes.max(1) as f64).max(SHARE_FULL);
        let usual_share = if is_busy { SHARE_BUSY } else { SHARE_CALM };
        let tolerated = share_with_room.min(usual_share);

        self.request_flush_if_worthwhile(tolerated, table_bytes);

        // Value tables are always examined. The tables of the levels are skipped while ordinary merges will remove
        // their garbage anyway: just after a merge, and under load unless the disk is short of room.
        let can_wait_for_merges = is_busy && !is_short_of_room(tolerated);
        let includes_levels = !has_merged && !can_wait_for_merges;

        // The block releases its references to the tables before the rewrite replaces any.
        let (has_sampled, rewrite) = {
            let (levels, values) = self.current_tables();

            let mut candidates = Vec::new();
            if includes_levels {
                candidates.extend(levels.tables().map(Candidate::Rows));
            }
            candidates.extend(values.iter().map(Candidate::Values));

            let has_sampled = self.renew_estimates(&candidates, &levels, tolerated);
            let rewrite = self.choose_rewrite(&candidates, &levels, &values, tolerated, room.available);
            (has_sampled, rewrite)
        };

        let work = BackgroundWork::Reclaim(self.keyspace);
        match rewrite {
            Some(Rewrite::Rows(merge)) => attempt(core, work, || merges::carry_out(core, self.keyspace, *merge)),
            Some(Rewrite::Values(run)) => attempt(core, work, || merges::rewrite_values(core, run)),
            None => {
                // No rewrite is due, so the status should stop showing an earlier failure.
                core.signal.forget_failure(work);

                // On a full disk, the next step follows at once as long as there are tables to sample.
                has_sampled && is_disk_full(tolerated)
            }
        }
    }

    /// How long a sign of load counts, and how often the memtable is checked.
    fn interval(&self) -> Duration {
        Duration::from_millis(self.core.options.reclaim_after_ms)
    }

    /// Returns true if the last sign of load was less than an interval ago. Also updates `self.load`, and restarts the
    /// interval of the memtable check after a flush.
    fn is_under_load(&mut self) -> bool {
        let flushes = self.core.counters.flushes.load(Ordering::Relaxed);
        let logged_bytes = self.core.log.bytes_total.load(Ordering::Relaxed);
        let now = Instant::now();

        if flushes != self.load.flushes {
            self.last_memtable_check = LogProgress { logged_bytes, at: now };
        }

        let calm_for = self.load.note(flushes, logged_bytes, self.core.options.memtable_bytes, now);
        calm_for < self.interval()
    }

    /// Returns the levels, and the value tables that may be rewritten.
    fn current_tables(&self) -> (Arc<Levels>, Vec<ValueTable>) {
        let flushing_from = self.core.flushing_from.load(Ordering::SeqCst);
        let contents = self.core.table_set.now();

        let levels = Arc::clone(&contents.tables[self.keyspace as usize]);
        if self.keyspace != Keyspace::Objects {
            return (levels, Vec::new());
        }

        // Leave out the tables from `flushing_from` on, the first id that a running flush may use. A row refers to its
        // value by the id of the table to which that was first written, and `origins` is the range of such ids that a
        // value table serves. If tables 7 and 9 were joined while the flush still writes table 8, the result would
        // claim 7..=9 without having the values of 8.
        let before_flush = contents.values.tables.iter().take_while(|values| *values.origins.end() < flushing_from);
        (levels, before_flush.cloned().collect())
    }

    /// Once in an interval, asks for a flush if that would free enough space. Deletes are small, so they may never fill
    /// a memtable, and until they are flushed the values that they delete do not count as garbage.
    fn request_flush_if_worthwhile(&mut self, tolerated: f64, table_bytes: u64) {
        let core = self.core;
        if !matches!(self.keyspace, Keyspace::Objects | Keyspace::Hints) {
            return;
        }
        if self.last_memtable_check.at.elapsed() < self.interval() {
            return;
        }

        let logged_bytes = core.log.bytes_total.load(Ordering::Relaxed);
        let logged_bytes_before = self.last_memtable_check.logged_bytes;
        self.last_memtable_check = LogProgress { logged_bytes, at: Instant::now() };

        let contents = Arc::clone(&core.table_set.now());
        // `active` is the memtable that takes writes, and `waiting` are the full ones, for which a flush is coming
        // anyway.
        if contents.active().is_empty() || !contents.waiting().is_empty() {
            return;
        }

        let gain_min = self.worthwhile_gain(tolerated, table_bytes);
        let is_quiet = logged_bytes - logged_bytes_before < core.options.memtable_bytes / QUIET_DIVISOR;
        let hidden_bytes_min = if is_quiet || is_short_of_room(tolerated) {
            // A flush also frees the full files of the commit log (`closed_bytes`), which counts towards the gain.
            gain_min.saturating_sub(core.log.closed_bytes())
        } else {
            // Overwrites hide about as much as they take, and their memtable fills up by itself. So while writes go on,
            // require the memtable to hide much more than its own size, as deletes do.
            gain_min + 2 * contents.active().bytes()
        };

        let memtable = contents.active().of(self.keyspace);
        let levels = &contents.tables[self.keyspace as usize];
        // `hidden_by` estimates how many bytes in tables the memtable's rows replace or delete.
        if garbage::hidden_by(memtable, levels, hidden_bytes_min) >= hidden_bytes_min {
            core.wants_flush.store(true, Ordering::Relaxed);
        }
    }

    /// Returns how many bytes an early flush must free: a quarter of the tolerated garbage, within fixed bounds.
    fn worthwhile_gain(&self, tolerated: f64, table_bytes: u64) -> u64 {
        let memtable_bytes = self.core.options.memtable_bytes;
        let gain = if is_disk_full(tolerated) { 0 } else { (table_bytes as f64 * tolerated / 4.0) as u64 };
        gain.clamp(memtable_bytes / GAIN_DIVISOR, memtable_bytes)
    }

    /// Spends one turn on sampling the tables whose estimates are out of date, unless sampling is paused. Returns true
    /// if there were such tables, and all that were sampled could be read.
    fn renew_estimates(&mut self, candidates: &[Candidate<'_>], levels: &Levels, tolerated: f64) -> bool {
        let began = Instant::now();
        if began < self.sampling_paused_until && !is_disk_full(tolerated) {
            return false;
        }
        self.keep_only_estimates_of(candidates);

        let samples = (EXPECTED_HITS / tolerated) as u64;
        let outdated = self.outdated(candidates, samples);
        let has_outdated = !outdated.is_empty();

        let mut are_readable = true;
        let mut wasted_time = Duration::ZERO;
        for candidate in outdated {
            if began.elapsed() >= SAMPLING_TURN {
                break;
            }

            // Sampling that finds no due table is wasted, and earns a pause. Sampling that finds one earns none, or
            // clients could make garbage faster than it is found.
            let sampling_began = Instant::now();
            let estimate = self.estimate(candidate, levels, samples);
            if estimate.share < tolerated {
                wasted_time += sampling_began.elapsed();
            }

            are_readable &= estimate.samples > 0;
            self.estimates.insert(candidate.table().info.id, estimate);
        }

        let pause = wasted_time.min(SAMPLING_TURN * 10).mul_f64(SAMPLING_PAUSE_FACTOR * tolerated);
        self.sampling_paused_until = Instant::now() + pause;
        has_outdated && are_readable
    }

    fn keep_only_estimates_of(&mut self, candidates: &[Candidate<'_>]) {
        let mut previous = std::mem::take(&mut self.estimates);
        let ids = candidates.iter().map(|candidate| candidate.table().info.id);
        self.estimates = ids.filter_map(|id| previous.remove_entry(&id)).collect();
    }

    /// Returns the tables that need a new estimate, beginning with those that have gone longest without one.
    fn outdated<'c>(&self, candidates: &[Candidate<'c>], samples: u64) -> Vec<Candidate<'c>> {
        // Each table comes with the time since which it has waited, measured in table ids.
        let mut outdated = Vec::new();

        for &candidate in candidates {
            let id = candidate.table().info.id;
            let Some(estimate) = self.estimates.get(&id) else {
                // A new table had no garbage when it was written, so it waits like one that was sampled then. If new
                // tables came first, steady flushes would keep the old ones, whose values have expired, from ever being
                // sampled again.
                outdated.push((id, candidate));
                continue;
            };

            let predates_a_flush = estimate.flushes != self.load.flushes;
            // A lower tolerated share needs more samples. An estimate from at most half of that number is made again.
            let is_too_coarse = 2 * estimate.samples <= samples;
            if predates_a_flush || is_too_coarse {
                outdated.push((estimate.next_id, candidate));
            }
        }

        outdated.sort_by_key(|(waits_since, _)| *waits_since);
        outdated.into_iter().map(|(_, candidate)| candidate).collect()
    }

    fn estimate(&self, candidate: Candidate<'_>, levels: &Levels, samples: u64) -> GarbageEstimate {
        let flushes = self.load.flushes;
        let next_id = self.core.table_set.next_id();

        match candidate.garbage_share(levels, samples) {
            Ok(share) => GarbageEstimate { share, samples, flushes, next_id },
            Err(_) => GarbageEstimate { share: 0.0, samples: 0, flushes, next_id },
        }
    }

    /// The estimated share of garbage, or 0 if the table was not sampled yet.
    fn share(&self, candidate: Candidate<'_>) -> f64 {
        self.estimates.get(&candidate.table().info.id).map_or(0.0, |estimate| estimate.share)
    }

    /// The estimated size of the table after a rewrite.
    fn live_bytes(&self, candidate: Candidate<'_>) -> u64 {
        let live_share = 1.0 - self.share(candidate);
        (candidate.table().info.bytes as f64 * live_share) as u64
    }

    /// Chooses what to rewrite, if anything. `available` is the free space on the disk.
    fn choose_rewrite(
        &self,
        candidates: &[Candidate<'_>],
        levels: &Levels,
        values: &[ValueTable],
        tolerated: f64,
        available: u64,
    ) -> Option<Rewrite> {
        // Rare: a damaged value table comes first, once the store has allowed dropping its unreadable values.
        let damages = &self.core.table_set.shared.damages;
        for value_table in values {
            if value_table.table.has_damage() && damages.is_given_up(value_table.table.info.id) {
                return Some(Rewrite::Values(vec![value_table.clone()]));
            }
        }

        // Value tables are joined only up to the size of an ordinary table or of a memtable, whichever is smaller, and
        // up to half of the free space.
        let options = &self.core.options;
        let joined_bytes_max = options.table_bytes.min(options.memtable_bytes).min(available / 2);

        match self.with_most_garbage(candidates, tolerated, available) {
            Some(Candidate::Rows(table)) => Some(Rewrite::Rows(Box::new(levels.rewrite_of(table)))),
            Some(Candidate::Values(worst)) => {
                // Finds the position of `worst`. Value tables are sorted by their origins.
                let index = values.partition_point(|other| other.origins.start() < worst.origins.start());
                let run = self.with_neighbours(values, index, tolerated, joined_bytes_max);
                Some(Rewrite::Values(run.to_vec()))
            }
            None => {
                // No table is due. Join the first run of small value tables, if there is one.
                let run = values.windows(VALUE_TABLES_PER_REWRITE).find(|run| are_small(run, joined_bytes_max))?;
                Some(Rewrite::Values(run.to_vec()))
            }
        }
    }

    /// Returns the table with the largest share of garbage among those that are due, and whose rewrite fits on the
    /// disk.
    fn with_most_garbage<'c>(
        &self,
        candidates: &[Candidate<'c>],
        tolerated: f64,
        available: u64,
    ) -> Option<Candidate<'c>> {
        candidates
            .iter()
            .copied()
            .filter(|&candidate| self.share(candidate) >= tolerated)
            .filter(|&candidate| self.live_bytes(candidate) < available)
            .max_by(|&a, &b| self.share(a).total_cmp(&self.share(b)))
    }

    /// Returns the value table at `index` together with the neighbours that are worth rewriting with it. These are due
    /// too, or add little. The run grows first to the left and then to the right, while the result fits into one table.
    fn with_neighbours<'v>(
        &self,
        all: &'v [ValueTable],
        index: usize,
        tolerated: f64,
        joined_bytes_max: u64,
    ) -> &'v [ValueTable] {
        let own_bytes = self.live_bytes(Candidate::Values(&all[index]));
        let is_worth_joining =
            |neighbour| self.share(neighbour) >= tolerated || self.live_bytes(neighbour) <= own_bytes / 2;

        let mut run = index..index + 1;
        let mut run_bytes = own_bytes;

        while run.start > 0 && run.len() < VALUE_TABLES_PER_REWRITE {
            let neighbour = Candidate::Values(&all[run.start - 1]);
            if !is_worth_joining(neighbour) || run_bytes + self.live_bytes(neighbour) > joined_bytes_max {
                break;
            }
            run.start -= 1;
            run_bytes += self.live_bytes(neighbour);
        }

        while run.end < all.len() && run.len() < VALUE_TABLES_PER_REWRITE {
            let neighbour = Candidate::Values(&all[run.end]);
            if !is_worth_joining(neighbour) || run_bytes + self.live_bytes(neighbour) > joined_bytes_max {
                break;
            }
            run.end += 1;
            run_bytes += self.live_bytes(neighbour);
        }

        &all[run]
    }
}

/// True if a lack of room has pushed the tolerated share below its usual values.
fn is_short_of_room(tolerated: f64) -> bool {
    tolerated < SHARE_CALM
}

/// True if a lack of room has pushed the tolerated share down to its minimum.
fn is_disk_full(tolerated: f64) -> bool {
    tolerated <= SHARE_FULL
}

/// True if these value tables should be joined because they are small.
fn are_small(run: &[ValueTable], joined_bytes_max: u64) -> bool {
    let joined_bytes: u64 = run.iter().map(|values| values.table.info.bytes).sum();
    if joined_bytes > joined_bytes_max {
        return false;
    }

    // No table may be more than half of the result. Each join then at least doubles the size of a value's table, so no
    // value is rewritten often for this reason.
    run.iter().all(|values| 2 * values.table.info.bytes <= joined_bytes && !values.table.has_damage())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_writes_are_load_although_flushes_are_rare() {
        const MIB: u64 = 1 << 20;
        let began = Instant::now();
        let mut load = Load { flushes: 0, logged_bytes: 0, at: began };
        let mut calm_s = |second, flushes, logged_bytes| {
            load.note(flushes, logged_bytes, 64 * MIB, began + Duration::from_secs(second)).as_secs()
        };
        assert!((1..=30).all(|second| calm_s(second, 0, second * 2 * MIB) <= 1));
        assert_eq!(calm_s(40, 0, 61 * MIB), 10, "a trickle");
        assert_eq!(calm_s(41, 1, 61 * MIB), 0, "a flush");
    }
}
