//! Gives the space of deleted and overwritten values back, by bytes (`docs/decisions/0076-reclaiming-space.md`).
//!
//! The merges of the levels go by sizes and rows, and end when the writes do. So the reclaimer estimates the [`garbage`]
//! of each table, and rewrites the table with the most. A step needs room for one table. The less room the disk has, the
//! less garbage is tolerated.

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

/// The share of garbage at which a table is rewritten: under load, otherwise, and on a
/// full disk. A rewrite at the share `s` writes `1/s - 1` bytes for each byte that it frees.
const SHARE_BUSY: f64 = 1.0 / 3.0;
const SHARE_CALM: f64 = 1.0 / 4.0;
const SHARE_FULL: f64 = 1.0 / 64.0;
/// A sample is so large that a table at the tolerated share has this many hits.
const HITS: f64 = 8.0;
/// Tables are sampled for this long at a time.
const SURVEY_TURN: Duration = Duration::from_millis(100);
/// The pause after sampling, as a multiple of the time that was spent in vain, for each whole of the tolerated share: 32 times at
/// a third. A table that is found due causes no pause, or clients could make garbage faster than it is found.
const SURVEY_PAUSE: f64 = 96.0;
/// This many neighbouring value tables become one if they are small, because each needs a file descriptor.
const SMALL_RUN: usize = 4;
/// The engine is quiet if it logs less than this part of a memtable in an interval.
const QUIET_PER_MEMTABLE: u64 = 64;
/// The engine is under load for an interval after each flush, and after it has logged this part of a memtable.
const LOAD_PER_MEMTABLE: u64 = 16;
/// A flush that frees less than this part of a memtable is never worth it.
const GAIN_PER_MEMTABLE: u64 = 1_024;

struct Estimate {
    share: f64,
    /// 0 if the table could not be read.
    samples: u64,
    /// The number of flushes before it. Only a flush adds garbage.
    flushes: u64,
    /// The id of the next new table when the estimate was made.
    next_id: u64,
}

/// The last sign of load. Flushes alone would not show it: at a few megabytes a second they are further apart than the interval,
/// and the tables would be rewritten after each of them.
struct Load {
    flushes: u64,
    logged_bytes: u64,
    at: Instant,
}

impl Load {
    /// Takes the current totals, and returns the time since the last sign of load.
    fn note(&mut self, flushes: u64, logged_bytes: u64, memtable_bytes: u64, now: Instant) -> Duration {
        if flushes != self.flushes || logged_bytes - self.logged_bytes >= memtable_bytes / LOAD_PER_MEMTABLE {
            *self = Self { flushes, logged_bytes, at: now };
        }
        now - self.at
    }
}

enum Rewrite {
    Rows(Box<Merge>),
    Values(Vec<ValueTable>),
}

/// Reclaims the space of one keyspace. Each step holds [`Core::rewriting`], so no merge replaces its tables.
pub(super) struct Reclaimer<'a> {
    core: &'a Core,
    keyspace: Keyspace,
    estimates: HashMap<u64, Estimate>,
    next_survey: Instant,
    load: Load,
    /// The bytes written to the log until the last look at the memtable or the last flush, and its time.
    logged: (u64, Instant),
}

impl<'a> Reclaimer<'a> {
    pub(super) fn new(core: &'a Core, keyspace: Keyspace) -> Self {
        let now = Instant::now();
        let load = Load { flushes: 0, logged_bytes: 0, at: now };
        Self { core, keyspace, estimates: HashMap::new(), next_survey: now, load, logged: (0, now) }
    }

    /// Rewrites one table, or samples some. Returns true if it should be called again at once.
    pub(super) fn step(&mut self, has_merged: bool) -> bool {
        let (core, work) = (self.core, BackgroundWork::Reclaim(self.keyspace));
        let (room, table_bytes) = (core.measure_space(), core.catalogue.now().table_bytes());
        let (is_busy, fitting) = (self.is_busy(), (room.ample() as f64 / table_bytes.max(1) as f64).max(SHARE_FULL));
        let tolerated = fitting.min(if is_busy { SHARE_BUSY } else { SHARE_CALM });
        self.check_memtable(tolerated, table_bytes);
        // Under load, the next merges remove the hidden rows anyway.
        let with_rows = !has_merged && (!is_busy || tolerated < SHARE_CALM);
        let (has_surveyed, rewrite) = {
            let (levels, values) = self.tables();
            let rows = levels.tables().filter(|_| with_rows).map(Candidate::Rows);
            let candidates: Vec<_> = rows.chain(values.iter().map(Candidate::Values)).collect();
            let has_surveyed = self.survey(&candidates, &levels, tolerated);
            (has_surveyed, self.choose(&candidates, &levels, &values, tolerated, room.available))
        };
        match rewrite {
            Some(Rewrite::Rows(merge)) => attempt(core, work, || merges::carry_out(core, self.keyspace, *merge)),
            Some(Rewrite::Values(run)) => attempt(core, work, || merges::rewrite_values(core, run)),
            None => {
                core.signal.forget_failure(work);
                has_surveyed && tolerated <= SHARE_FULL
            }
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.core.options.reclaim_after_ms)
    }

    fn is_busy(&mut self) -> bool {
        let flushes = self.core.counters.flushes.load(Ordering::Relaxed);
        let (logged_bytes, now) = (self.core.log.bytes_total.load(Ordering::Relaxed), Instant::now());
        if flushes != self.load.flushes {
            self.logged = (logged_bytes, now);
        }
        self.load.note(flushes, logged_bytes, self.core.options.memtable_bytes, now) < self.interval()
    }

    /// Returns the levels and the value tables. Those above a running flush are left out: the origin of its values would
    /// lie within the origins of a rewritten run.
    fn tables(&self) -> (Arc<Levels>, Vec<ValueTable>) {
        let flushing_from = self.core.flushing_from.load(Ordering::SeqCst);
        let now = self.core.catalogue.now();
        let values = now.values.tables.iter().filter(|_| self.keyspace == Keyspace::Objects);
        let values = values.take_while(|it| *it.origins.end() < flushing_from).cloned().collect();
        (Arc::clone(&now.tables[self.keyspace as usize]), values)
    }

    /// Asks for a flush if that frees enough. Deletes are small, so they may never fill a memtable.
    fn check_memtable(&mut self, tolerated: f64, table_bytes: u64) {
        let (core, options) = (self.core, &self.core.options);
        if !matches!(self.keyspace, Keyspace::Objects | Keyspace::Hints) || self.logged.1.elapsed() < self.interval() {
            return;
        }
        let logged = core.log.bytes_total.load(Ordering::Relaxed);
        let (before, _) = std::mem::replace(&mut self.logged, (logged, Instant::now()));
        let now = Arc::clone(&core.catalogue.now());
        if now.active().is_empty() || !now.waiting().is_empty() {
            return;
        }
        let worthwhile = if tolerated <= SHARE_FULL { 0 } else { (table_bytes as f64 * tolerated / 4.0) as u64 };
        let worthwhile = worthwhile.clamp(options.memtable_bytes / GAIN_PER_MEMTABLE, options.memtable_bytes);
        let enough = if logged - before < options.memtable_bytes / QUIET_PER_MEMTABLE || tolerated < SHARE_CALM {
            worthwhile.saturating_sub(core.log.closed_bytes())
        } else {
            // Overwrites hide about as much as they take, and their memtable fills up by itself.
            worthwhile + 2 * now.active().bytes()
        };
        if garbage::hidden_by(now.active().of(self.keyspace), &now.tables[self.keyspace as usize], enough) >= enough {
            core.wants_flush.store(true, Ordering::Relaxed);
        }
    }

    /// Renews the oldest estimates that are out of date. Returns true if there were any, and all tables could be read.
    fn survey(&mut self, candidates: &[Candidate<'_>], levels: &Levels, tolerated: f64) -> bool {
        let began = Instant::now();
        if began < self.next_survey && tolerated > SHARE_FULL {
            return false;
        }

        let mut old = std::mem::take(&mut self.estimates);
        let ids = candidates.iter().map(|candidate| candidate.table().info.id);
        self.estimates = ids.filter_map(|id| old.remove_entry(&id)).collect();

        let samples = (HITS / tolerated) as u64;
        let outdated = self.outdated(candidates, samples);
        let mut is_good = !outdated.is_empty();
        let mut in_vain = Duration::ZERO;

        for candidate in outdated.into_iter().take_while(|_| began.elapsed() < SURVEY_TURN) {
            let sampling_began = Instant::now();
            let estimate = self.estimate(candidate, levels, samples);
            if estimate.share < tolerated {
                in_vain += sampling_began.elapsed();
            }

            is_good &= estimate.samples > 0;
            self.estimates.insert(candidate.table().info.id, estimate);
        }

        self.next_survey = Instant::now() + in_vain.min(SURVEY_TURN * 10).mul_f64(SURVEY_PAUSE * tolerated);
        is_good
    }

    /// Returns the tables that need a new estimate, beginning with those that have gone longest without one.
    fn outdated<'c>(&self, candidates: &[Candidate<'c>], samples: u64) -> Vec<Candidate<'c>> {
        let mut outdated = Vec::new();

        for &candidate in candidates {
            let id = candidate.table().info.id;
            match self.estimates.get(&id) {
                // A new table had no garbage when it was written, so it waits like one that was sampled then. If new tables came
                // first, steady flushes would keep the old ones, whose values have expired, from ever being sampled again.
                None => outdated.push((id, candidate)),
                Some(estimate) if estimate.flushes != self.load.flushes || 2 * estimate.samples <= samples => {
                    outdated.push((estimate.next_id, candidate));
                }
                Some(_) => {}
            }
        }

        outdated.sort_by_key(|(waits_since, _)| *waits_since);
        outdated.into_iter().map(|(_, candidate)| candidate).collect()
    }

    fn estimate(&self, candidate: Candidate<'_>, levels: &Levels, samples: u64) -> Estimate {
        let unread =
            Estimate { share: 0.0, samples: 0, flushes: self.load.flushes, next_id: self.core.catalogue.next_id() };

        match candidate.garbage(levels, samples) {
            Ok(share) => Estimate { share, samples, ..unread },
            Err(_) => unread,
        }
    }

    fn share(&self, candidate: Candidate<'_>) -> f64 {
        self.estimates.get(&candidate.table().info.id).map_or(0.0, |estimate| estimate.share)
    }

    fn live_bytes(&self, candidate: Candidate<'_>) -> u64 {
        (candidate.table().info.bytes as f64 * (1.0 - self.share(candidate))) as u64
    }

    /// Chooses a value table whose damage was given up, or the table with the most garbage, or small value tables.
    fn choose(
        &self,
        candidates: &[Candidate<'_>],
        levels: &Levels,
        values: &[ValueTable],
        tolerated: f64,
        available: u64,
    ) -> Option<Rewrite> {
        let (damages, options) = (&self.core.catalogue.shared.damages, &self.core.options);
        if let Some(damaged) = values.iter().find(|it| it.table.has_damage() && damages.is_given_up(it.table.info.id)) {
            return Some(Rewrite::Values(vec![damaged.clone()]));
        }
        let is_due = |candidate: &&Candidate<'_>| {
            self.share(**candidate) >= tolerated && self.live_bytes(**candidate) < available
        };
        // A flush gives no larger table, and one of this size is never rewritten for its size.
        let full_bytes = options.table_bytes.min(options.memtable_bytes).min(available / 2);
        match candidates.iter().filter(is_due).max_by(|a, b| self.share(**a).total_cmp(&self.share(**b))) {
            Some(Candidate::Rows(table)) => Some(Rewrite::Rows(Box::new(levels.rewrite_of(table)))),
            Some(Candidate::Values(worst)) => {
                let at = values.partition_point(|it| it.origins.start() < worst.origins.start());
                Some(Rewrite::Values(self.with_neighbours(values, at, tolerated, full_bytes).to_vec()))
            }
            None => {
                values.windows(SMALL_RUN).find(|run| are_small(run, full_bytes)).map(|run| Rewrite::Values(run.into()))
            }
        }
    }

    /// Extends a run by the neighbours that are due too, or that add little, while the result fits into one table.
    fn with_neighbours<'v>(
        &self,
        all: &'v [ValueTable],
        at: usize,
        tolerated: f64,
        full_bytes: u64,
    ) -> &'v [ValueTable] {
        let own_bytes = self.live_bytes(Candidate::Values(&all[at]));
        let (mut bytes, mut left) = (own_bytes, SMALL_RUN);
        let mut joins = |neighbour: &&ValueTable| {
            let candidate = Candidate::Values(neighbour);
            let live = self.live_bytes(candidate);
            let is_cheap = self.share(candidate) >= tolerated || live <= own_bytes / 2;
            let joins = is_cheap && left > 1 && bytes + live <= full_bytes;
            if joins {
                (bytes, left) = (bytes + live, left - 1);
            }
            joins
        };
        let before = all[..at].iter().rev().take_while(&mut joins).count();
        let after = all[at + 1..].iter().take_while(&mut joins).count();
        &all[at - before..=at + after]
    }
}

/// True if the tables fit into one, which is at least twice as large as each. So no value is rewritten often for this.
fn are_small(run: &[ValueTable], full_bytes: u64) -> bool {
    let bytes: u64 = run.iter().map(|it| it.table.info.bytes).sum();
    bytes <= full_bytes && run.iter().all(|it| 2 * it.table.info.bytes <= bytes && !it.table.has_damage())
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
