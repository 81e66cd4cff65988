//! The stamps of this disk, and what it knows to be missing among its kept changes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::ChangeFeed;
use super::entries::{self, Entries, LEDGER};
use crate::engine::{Batch, Damage, Durability, Engine, EngineError, Keyspace, Write};
use crate::store::scan::has_no_objects;
use crate::store::{BucketRules, StoreCore, StoreError, WallClock};

/// A promise on the disk reaches this far beyond the stamp that has needed it, in µs. So few pages need an fsync.
const PROMISED_AHEAD_US: u64 = 2_000_000;
/// The first stamp of a disk is this far ahead of its clock, in µs. Members whose clocks are faster have given out ids
/// without it.
const FIRST_AHEAD_US: u64 = 3_000_000;

/// The stamps are in µs since 1970, or later. A write takes one without a lock.
pub(in crate::store) struct Ledger {
    last: AtomicU64,
    has_stamps: AtomicBool,
    /// How often a stamp had to be estimated.
    estimates: AtomicU64,
    /// The values that have expired before this time have their entries.
    pub(super) noted_us: AtomicU64,
    pub(super) state: Mutex<LedgerState>,
}

#[derive(Default)]
pub(super) struct LedgerState {
    pub(super) stamps: Stamps,
    gaps: Gaps,
    /// The engine's generation in which the rows here were read or queued. After a failure they are written again (E6).
    generation: u64,
    /// Whether the stamps differ from those that were queued last.
    is_unsaved: bool,
    records: BTreeMap<String, Record>,
    /// The buckets, with the beginnings of their periods, whose rule has come into force on a disk without any object.
    found_empty: BTreeSet<(String, u64)>,
    /// Whether a bucket may have rows although it keeps no changes.
    pub(super) may_have_leftovers: bool,
}

/// For each bucket, the stamp up to which enough replicas may have lost writes. It stays until the bucket's rule says so too.
pub type Gaps = BTreeMap<String, u64>;

/// What holds for all buckets.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stamps {
    /// No page was read beyond this.
    promised: u64,
    /// Entries up to this may be lost here.
    pub(super) damaged_upto: u64,
    /// Writes of any bucket up to this may be lost on all replicas.
    gap_upto: u64,
}

/// What holds for one bucket.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    began_us: u64,
    /// The entries after this stamp are complete.
    pub(super) since: u64,
    /// The entries of writes and of expiries up to these stamps have replaced the earlier ones of their keys.
    pub(super) tidied: [u64; 2],
}

fn encoded(row: Bytes, value: &impl Serialize) -> Write {
    entries::write(row, Some(postcard::to_vec(value).expect("invariant: numbers have an encoding").into()))
}

/// Release 0.3.0 writes no gaps after the stamps, and ignores them.
fn decode(row: &[u8]) -> Result<(Stamps, Gaps), DeserializerError<UnexpectedEnd, Infallible>> {
    let (stamps, rest) = postcard::take_from_bytes(row)?;
    Ok((stamps, if rest.is_empty() { Gaps::new() } else { postcard::from_bytes(rest)? }))
}

impl Ledger {
    pub(in crate::store) fn load(engine: &dyn Engine, clock: &dyn WallClock) -> Self {
        let stored = engine.get(Keyspace::Names, LEDGER).map(|row| row.map(|row| decode(&row)));
        let (stamps, gaps, has_stamps) = match stored {
            Ok(None) => (Stamps::default(), Gaps::new(), false),
            Ok(Some(Ok((stamps, gaps)))) => (stamps, gaps, true),
            Ok(Some(Err(_))) | Err(_) => {
                (Stamps { promised: clock.now_us(), damaged_upto: clock.now_us(), gap_upto: 0 }, Gaps::new(), false)
            }
        };
        let generation = engine.generation();
        let state = LedgerState { stamps, gaps, generation, may_have_leftovers: true, ..LedgerState::default() };
        Self {
            last: stamps.promised.into(),
            has_stamps: has_stamps.into(),
            estimates: AtomicU64::new(0),
            noted_us: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.last.load(Ordering::SeqCst)
    }

    /// Returns a stamp above all earlier ones, and not below `at_least_us`.
    pub(super) fn next_stamp(&self, at_least_us: u64) -> u64 {
        if !self.has_stamps.load(Ordering::SeqCst) {
            self.last.fetch_max(at_least_us.saturating_add(FIRST_AHEAD_US), Ordering::SeqCst);
            self.has_stamps.store(true, Ordering::SeqCst);
        }
        self.last.fetch_max(at_least_us, Ordering::SeqCst);
        self.last.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// A stamp for a change that came at some time up to `stamp`. It is another one each time, because a page cannot end
    /// among entries with the same stamp.
    pub(super) fn stamp_soon_after(&self, stamp: u64, now_us: u64) -> u64 {
        stamp.saturating_add(self.estimates.fetch_add(1, Ordering::Relaxed)).min(self.next_stamp(now_us))
    }

    /// Notes the rules that are about to come into force.
    pub(in crate::store) fn note_coming_rules(&self, engine: &dyn Engine, current: &BucketRules, coming: &BucketRules) {
        let periods = |rules: &BucketRules| -> BTreeSet<(String, u64)> {
            let keeping = rules.by_bucket.iter().filter(|(_, rule)| rule.keep_changes.is_some());
            keeping.map(|(bucket, rule)| (bucket.clone(), rule.feed_start.began_us)).collect()
        };
        let (before, after) = (periods(current), periods(coming));
        if before != after {
            let is_empty = !after.is_subset(&before) && has_no_objects(engine);
            let mut state = self.state.lock();
            state.found_empty.retain(|period| after.contains(period));
            state.found_empty.extend(after.difference(&before).filter(|_| is_empty).cloned());
        }
    }

    /// Lets the next pass look for the rows of buckets that keep no changes any more.
    pub(in crate::store) fn note_ended_periods(&self, before: &BucketRules, after: &BucketRules) {
        let keeps =
            |rules: &BucketRules, bucket| rules.by_bucket.get(bucket).is_some_and(|it| it.keep_changes.is_some());
        if before.by_bucket.keys().any(|bucket| keeps(before, bucket) && !keeps(after, bucket)) {
            self.state.lock().may_have_leftovers = true;
        }
    }
}

impl LedgerState {
    pub(super) fn gap_of(&self, bucket: &str) -> u64 {
        self.stamps.gap_upto.max(self.gaps.get(bucket).copied().unwrap_or_default())
    }

    /// Makes sure that the stamps after a restart are above this one, once the ledger is saved.
    pub(super) fn promise(&mut self, stamp: u64) {
        if stamp > self.stamps.promised {
            (self.stamps.promised, self.is_unsaved) = (stamp.saturating_add(PROMISED_AHEAD_US), true);
        }
    }

    /// Notes that the stamps jump ahead to those of the other members. Ids may have passed the earlier entries unread, so
    /// these count as lost.
    pub(super) fn skip_to(&mut self, stamp: u64) {
        (self.stamps.damaged_upto, self.is_unsaved) = (self.stamps.damaged_upto.max(stamp), true);
    }

    /// The record of a bucket in its present period. Without one, the period begins now on this disk, which may have stored
    /// writes before it knew the rule.
    pub(super) fn record(&mut self, store: &Arc<StoreCore>, bucket: &str, began_us: u64) -> Result<Record, StoreError> {
        let is_present = |record: &Record| record.began_us == began_us;
        if let Some(record) = self.records.get(bucket).copied().filter(is_present) {
            return Ok(record);
        }
        if let Some(record) = stored_record(&*store.engine, bucket, began_us)? {
            self.records.insert(bucket.into(), record);
            return Ok(record);
        }
        let has_all = self.found_empty.contains(&(bucket.into(), began_us));
        let since = if has_all { 0 } else { store.buckets.ledger.next_stamp(store.clock.now_us()) };
        let record = Record { began_us, since, tidied: [0; 2] };
        store.write_entries(
            SmallVec::from([encoded(Entries::of(bucket).record(), &record)]),
            self.generation,
            Durability::Fsync,
        )?;
        self.records.insert(bucket.into(), record);
        Ok(record)
    }

    /// Changes a record. Returns the write, which belongs into the batch that makes it true.
    pub(super) fn set_record(&mut self, bucket: &str, record: Record) -> Write {
        self.records.insert(bucket.into(), record);
        encoded(Entries::of(bucket).record(), &record)
    }

    pub(super) fn forget(&mut self, bucket: &str) {
        self.records.remove(bucket);
    }

    /// Queues what the disk may lack. Returns the generation that the engine must still have once that is done.
    pub(super) fn save(&mut self, store: &Arc<StoreCore>) -> Result<u64, StoreError> {
        let generation = store.engine.generation();
        let has_failed = generation != self.generation;
        if self.is_unsaved || has_failed {
            let mut batch = Batch::from([encoded(Bytes::from_static(LEDGER), &(self.stamps, &self.gaps))]);
            let records = self.records.iter().filter(|_| has_failed);
            batch.extend(records.map(|(bucket, record)| encoded(Entries::of(bucket).record(), record)));
            store.write_entries(batch, generation, Durability::Fsync)?;
            (self.generation, self.is_unsaved) = (generation, false);
        }
        Ok(generation)
    }
}

impl ChangeFeed<'_> {
    /// Notes that keys of these buckets may have gone back to an earlier state. A watch from an earlier id then has a gap.
    pub fn note_gaps(&self, buckets: Vec<String>) {
        if !buckets.is_empty() {
            // A disk that was put back has forgotten its promises, like a new one.
            let at_us = self.core.clock.now_us().saturating_add(FIRST_AHEAD_US);
            let note = |state: &mut LedgerState, stamp| state.gaps.extend(buckets.into_iter().map(|it| (it, stamp)));
            // If this fails, the next page saves it.
            let _ = self.note_loss(at_us, note);
        }
    }

    /// The gaps that the rules of their buckets do not have yet. The others are forgotten.
    pub fn unshared_gaps(&self) -> Gaps {
        let (mut state, rules) = (self.core.buckets.ledger.state.lock(), self.core.buckets.rules());
        let lacks = |bucket: &String, stamp: u64| {
            rules.by_bucket.get(bucket).is_some_and(|it| it.keep_changes.is_some() && it.feed_start.after_us < stamp)
        };
        state.gaps.retain(|bucket, stamp| !rules.are_decided || lacks(bucket, *stamp));
        state.gaps.clone()
    }

    /// Notes that entries are lost. Call it before the engine gives up the damage, and wait for the writes in between.
    pub(in crate::store) fn note_damaged_changes(&self, damage: &Damage) -> Result<(), StoreError> {
        if !entries::are_hit_by(damage) || !self.may_have_readers() {
            return Ok(());
        }
        self.note_loss(self.core.clock.now_us(), |state, stamp| state.stamps.damaged_upto = stamp)
    }

    /// Just after a start, the rules may not be known yet.
    fn may_have_readers(&self) -> bool {
        self.core.buckets.ledger.has_stamps.load(Ordering::SeqCst) || self.core.buckets.keeps_any_changes()
    }

    /// Notes that replicas have lost writes, if this node cannot tell yet which buckets that concerns.
    pub(in crate::store) fn note_gap_of_unknown_buckets(&self) {
        if !self.core.buckets.rules().are_decided && self.may_have_readers() {
            // If this fails, the next page saves it.
            let _ = self.note_loss(self.core.clock.now_us(), |state, stamp| state.stamps.gap_upto = stamp);
        }
    }

    fn note_loss(&self, at_us: u64, note: impl FnOnce(&mut LedgerState, u64)) -> Result<(), StoreError> {
        let (stamp, mut state) = (self.core.buckets.ledger.next_stamp(at_us), self.core.buckets.ledger.state.lock());
        note(&mut state, stamp);
        state.is_unsaved = true;
        state.promise(stamp);
        state.save(self.core).map(drop)
    }
}

/// The record of a bucket in this period, as the engine has published it.
pub(super) fn stored_record(engine: &dyn Engine, bucket: &str, began_us: u64) -> Result<Option<Record>, StoreError> {
    let stored = match engine.get(Keyspace::Names, &Entries::of(bucket).record()) {
        Err(EngineError::Damaged(_)) => None,
        read => read?.and_then(|row| postcard::from_bytes::<Record>(&row).ok()),
    };
    Ok(stored.filter(|record| record.began_us == began_us))
}
