//! The change feed's bookkeeping: it assigns stamps, and remembers which changes this disk may be missing.
//!
//! Every entry of the feed has a *stamp*, a time in µs since 1970 that only increases on one disk. A reader resumes
//! after the last stamp that it has been served, so no later entry may get a lower one (S11):
//!
//! 1. A reader is served up to stamp 100.
//! 2. The node restarts with a slow clock, and a write gets stamp 90.
//! 3. The reader resumes after 100, and never sees that write.
//!
//! So before it serves up to 100, the ledger stores a *promise*, a stamp of at least 100. After a restart, the stamps
//! continue above the promise.
//!
//! A reader must also learn when the feed is incomplete. The ledger records each loss as the stamp up to which it
//! reaches. With a loss up to 70, a reader that resumes after 60 is affected, and one that resumes after 80 is not.
//!
//! The mild kind of loss is that *this disk lacks entries*. The reader can still get them from other replicas.
//!
//! - `Record::since`, for one bucket: this disk did not know yet that the bucket has a feed.
//! - `FeedStamps::damaged_upto`, for all buckets: this disk has lost entries.
//!
//! The severe kind is a *gap*: a whole quorum of replicas has lost *the writes themselves*, so keys may have gone back
//! to an earlier state. The client is told of that.
//!
//! - `FeedGaps`, for one bucket each.
//! - `FeedStamps::gap_upto`, for all buckets, if this node could not tell which are affected.
//!
//! A *period* is the time from when a bucket's `keep_changes` is turned on until it is turned off. It is identified by
//! its beginning, `began_us`.
//!
//! A bucket's *rule* is its properties as the store sees them. Readers fetch the entries in *pages*, and `upkeep` is
//! the background job that removes entries.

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
use super::entries::{self, BucketEntries, EntryKind, LEDGER_ROW};
use crate::engine::{Batch, Damage, Durability, Engine, EngineError, Keyspace, Write};
use crate::store::scan::has_no_objects;
use crate::store::{BucketRules, StoreCore, StoreError, WallClock};

/// A stored promise reaches this far beyond the stamp that required it, in µs, so that few pages need an fsync.
const PROMISED_AHEAD_US: u64 = 2_000_000;
/// The first stamp of a disk is this far ahead of its clock, in µs. Members with faster clocks may already have given
/// clients positions in the feed (*event ids*) that are ahead of a new disk's clock. A client that resumes from such a
/// position would skip the disk's first entries.
const FIRST_AHEAD_US: u64 = 3_000_000;

/// Assigns the stamps of this disk. A write takes its stamp without a lock.
pub(in crate::store) struct Ledger {
    last_stamp: AtomicU64,
    /// Whether this disk has ever assigned a stamp, as far as it knows.
    has_stamps: AtomicBool,
    /// The number of calls of [`estimate_stamp`](Self::estimate_stamp), which uses it to make its results differ.
    estimates: AtomicU64,
    /// `upkeep` has added an entry for each value that expired before this time, in µs since 1970.
    pub(super) expiries_noted_us: AtomicU64,
    pub(super) state: Mutex<LedgerState>,
}

/// The part of the [`Ledger`] that is behind its lock.
#[derive(Default)]
pub(super) struct LedgerState {
    pub(super) stamps: FeedStamps,
    gaps: FeedGaps,
    /// The engine's *generation* when the ledger's rows were last read or queued. That number rises with each failed
    /// write. So if it is higher now, those rows may never have reached the disk (E6), and `save` writes them again.
    generation: u64,
    /// Whether the stamps have changed since they were last queued for the disk.
    is_unsaved: bool,
    /// The records that have been used since the start, by bucket.
    records: BTreeMap<String, Record>,
    /// The feeds that were turned on while this disk had no objects at all. They have an entry for every write that the
    /// disk has stored.
    began_on_empty_disk: BTreeSet<Period>,
    /// Whether a bucket whose feed is turned off may still have entries, which `upkeep` then looks for and removes.
    pub(super) may_have_leftovers: bool,
}

/// A bucket, and the time at which its feed was turned on. Turning it off and on again begins a new period.
type Period = (String, u64);

/// For each bucket, the stamp up to which a quorum of replicas may have lost writes.
///
/// Only the node that has found a gap has it here. The server copies it to the bucket's `feed_start.after_us` in the
/// catalogue, where all nodes see it, and it is then forgotten here.
pub type FeedGaps = BTreeMap<String, u64>;

/// The stored stamps that apply to all buckets.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct FeedStamps {
    /// The promise: no reader has been served beyond this stamp.
    promised: u64,
    /// Entries up to this stamp may be lost on this disk.
    pub(super) damaged_upto: u64,
    /// Writes of any bucket up to this stamp may be lost on all replicas.
    gap_upto: u64,
}

/// The stored state of one bucket's feed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// When the feed was turned on. A record with another time is left over from an earlier period, and is ignored.
    began_us: u64,
    /// The entries after this stamp are complete.
    pub(super) since: u64,
    /// How far the background job `upkeep` has removed outdated entries, so that each key has only its latest. The
    /// first stamp is for the entries of writes, and the second for those of expiries.
    tidied: [u64; 2],
}

impl Record {
    /// The stamp up to which `upkeep` has processed the entries of writes, or those of expiries.
    pub(super) fn tidied_upto(&self, kind: EntryKind) -> u64 {
        self.tidied[usize::from(kind == EntryKind::Expiry)]
    }

    pub(super) fn set_tidied_upto(&mut self, kind: EntryKind, stamp: u64) {
        self.tidied[usize::from(kind == EntryKind::Expiry)] = stamp;
    }
}

fn put_encoded(row: Bytes, value: &impl Serialize) -> Write {
    let encoded = postcard::to_vec(value).expect("invariant: numbers have an encoding");
    entries::put(row, encoded.into())
}

fn put_record(bucket: &str, record: &Record) -> Write {
    put_encoded(BucketEntries::of(bucket).record_row(), record)
}

fn decode_ledger(row: &[u8]) -> Result<(FeedStamps, FeedGaps), DeserializerError<UnexpectedEnd, Infallible>> {
    let (stamps, rest) = postcard::take_from_bytes(row)?;

    // Release 0.3.0 writes no gaps after the stamps, and ignores any that it finds.
    let gaps = if rest.is_empty() { FeedGaps::new() } else { postcard::from_bytes(rest)? };
    Ok((stamps, gaps))
}

/// The current periods of all buckets that have a feed.
fn periods_in(rules: &BucketRules) -> BTreeSet<Period> {
    let with_feed = rules.by_bucket.iter().filter(|(_, rule)| rule.keep_changes.is_some());
    with_feed.map(|(bucket, rule)| (bucket.clone(), rule.feed_start.began_us)).collect()
}

fn has_feed(rules: &BucketRules, bucket: &str) -> bool {
    rules.by_bucket.get(bucket).is_some_and(|rule| rule.keep_changes.is_some())
}

impl Ledger {
    /// Reads the ledger when the store opens. If its row is unreadable, all entries so far count as lost.
    pub(in crate::store) fn load(engine: &dyn Engine, clock: &dyn WallClock) -> Self {
        let unreadable = || FeedStamps { promised: clock.now_us(), damaged_upto: clock.now_us(), gap_upto: 0 };
        let (stamps, gaps, has_stamps) = match engine.get(Keyspace::Names, LEDGER_ROW) {
            Ok(None) => (FeedStamps::default(), FeedGaps::new(), false),
            Ok(Some(row)) if let Ok((stamps, gaps)) = decode_ledger(&row) => (stamps, gaps, true),
            Ok(Some(_)) | Err(_) => (unreadable(), FeedGaps::new(), false),
        };

        let generation = engine.generation();
        let state = LedgerState { stamps, gaps, generation, may_have_leftovers: true, ..LedgerState::default() };
        Self {
            last_stamp: stamps.promised.into(),
            has_stamps: has_stamps.into(),
            estimates: AtomicU64::new(0),
            expiries_noted_us: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    pub(super) fn last_stamp(&self) -> u64 {
        self.last_stamp.load(Ordering::SeqCst)
    }

    /// Returns a stamp above all earlier ones, and not below `at_least_us`.
    pub(super) fn next_stamp(&self, at_least_us: u64) -> u64 {
        if !self.has_stamps.load(Ordering::SeqCst) {
            self.last_stamp.fetch_max(at_least_us.saturating_add(FIRST_AHEAD_US), Ordering::SeqCst);
            self.has_stamps.store(true, Ordering::SeqCst);
        }

        self.last_stamp.fetch_max(at_least_us, Ordering::SeqCst);
        self.last_stamp.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Makes up a stamp for a key whose real entry may be lost, and which changed at some unknown time up to `stamp`.
    ///
    /// Successive calls with 100 return 100, 101, 102 and so on, but never more than a new stamp would be. The results
    /// differ because entries with the same stamp cannot be split over pages, so one page would have to hold them all.
    /// As a side effect, each call uses up a new stamp.
    pub(super) fn estimate_stamp(&self, stamp: u64, now_us: u64) -> u64 {
        let offset = self.estimates.fetch_add(1, Ordering::Relaxed);
        stamp.saturating_add(offset).min(self.next_stamp(now_us))
    }

    /// Notes which feeds are turned on while the disk is empty, and so miss no earlier write. Call it just before the
    /// `coming` bucket properties replace the `current` ones.
    pub(in crate::store) fn note_coming_rules(&self, engine: &dyn Engine, current: &BucketRules, coming: &BucketRules) {
        let before = periods_in(current);
        let after = periods_in(coming);
        if before == after {
            return;
        }

        let has_new_periods = !after.is_subset(&before);
        let begin_on_empty_disk = has_new_periods && has_no_objects(engine);

        let mut state = self.state.lock();
        state.began_on_empty_disk.retain(|period| after.contains(period));
        if begin_on_empty_disk {
            state.began_on_empty_disk.extend(after.difference(&before).cloned());
        }
    }

    /// If a bucket's feed has been turned off, makes `upkeep` look for the entries that it has left.
    pub(in crate::store) fn note_ended_periods(&self, before: &BucketRules, after: &BucketRules) {
        if before.by_bucket.keys().any(|bucket| has_feed(before, bucket) && !has_feed(after, bucket)) {
            self.state.lock().may_have_leftovers = true;
        }
    }
}

impl LedgerState {
    /// The stamp up to which the replicas may have lost writes of this bucket.
    pub(super) fn gap_of(&self, bucket: &str) -> u64 {
        let own_gap = self.gaps.get(bucket).copied().unwrap_or_default();
        self.stamps.gap_upto.max(own_gap)
    }

    /// Makes sure that the stamps after a restart are above `stamp`. It takes effect once the ledger is saved.
    pub(super) fn promise(&mut self, stamp: u64) {
        if stamp > self.stamps.promised {
            self.stamps.promised = stamp.saturating_add(PROMISED_AHEAD_US);
            self.is_unsaved = true;
        }
    }

    /// Declares this disk's entries up to `stamp` lost, so that readers do not rely on it for them.
    ///
    /// This is for the rare disk whose stamps are far behind those of the other members. Say it is at 50, and they are
    /// at 900. Readers resume after 900, and so may have skipped this disk's entries, although those still exist.
    pub(super) fn note_entries_lost_upto(&mut self, stamp: u64) {
        self.stamps.damaged_upto = self.stamps.damaged_upto.max(stamp);
        self.is_unsaved = true;
    }

    /// Returns a bucket's record for the period that began at `began_us`. If there is none, creates one, and queues its
    /// write without waiting for it.
    pub(super) fn record(&mut self, store: &Arc<StoreCore>, bucket: &str, began_us: u64) -> Result<Record, StoreError> {
        if let Some(&record) = self.records.get(bucket)
            && record.began_us == began_us
        {
            return Ok(record);
        }

        if let Some(record) = stored_record(&*store.engine, bucket, began_us)? {
            self.records.insert(bucket.into(), record);
            return Ok(record);
        }

        // Until this node heard that the feed was turned on, it stored writes without entries. So its entries are only
        // complete from now on, unless its disk was still empty then.
        let has_all_entries = self.began_on_empty_disk.contains(&(bucket.into(), began_us));
        let since = if has_all_entries { 0 } else { store.buckets.ledger.next_stamp(store.clock.now_us()) };
        let record = Record { began_us, since, tidied: [0; 2] };

        store.write_entries(SmallVec::from([put_record(bucket, &record)]), self.generation, Durability::Fsync)?;
        self.records.insert(bucket.into(), record);
        Ok(record)
    }

    /// Changes a record in memory. Add the returned write to the batch whose effect the record describes.
    pub(super) fn set_record(&mut self, bucket: &str, record: Record) -> Write {
        self.records.insert(bucket.into(), record);
        put_record(bucket, &record)
    }

    pub(super) fn forget_record(&mut self, bucket: &str) {
        self.records.remove(bucket);
    }

    /// Queues the parts of the ledger that the disk may lack, without waiting for them. Returns the engine's
    /// generation. If that is still the same when the queued writes are done, none has failed, and the ledger is on
    /// disk.
    pub(super) fn save(&mut self, store: &Arc<StoreCore>) -> Result<u64, StoreError> {
        let generation = store.engine.generation();
        let write_has_failed = generation != self.generation;
        if !self.is_unsaved && !write_has_failed {
            return Ok(generation);
        }

        let mut batch = Batch::from([put_encoded(Bytes::from_static(LEDGER_ROW), &(self.stamps, &self.gaps))]);
        if write_has_failed {
            batch.extend(self.records.iter().map(|(bucket, record)| put_record(bucket, record)));
        }
        store.write_entries(batch, generation, Durability::Fsync)?;

        self.generation = generation;
        self.is_unsaved = false;
        Ok(generation)
    }
}

impl ChangeFeed<'_> {
    /// Notes that keys of these buckets may have gone back to an earlier state. A watch that resumes from an earlier
    /// event id then has a gap.
    pub fn note_gaps(&self, buckets: Vec<String>) {
        if buckets.is_empty() {
            return;
        }

        // The gap must reach beyond every stamp from which a client may resume. The stored promise does not ensure that
        // on a disk that was restored from an old copy. So the gap goes as far ahead of the clock as a new disk's
        // stamps.
        let at_us = self.core.clock.now_us().saturating_add(FIRST_AHEAD_US);

        // If the ledger cannot be saved now, it is saved before the next page of the feed is served.
        let _ = self.note_loss(at_us, |state, stamp| {
            state.gaps.extend(buckets.into_iter().map(|bucket| (bucket, stamp)));
        });
    }

    /// Returns the gaps that still have to be entered in the catalogue, so that all nodes know of them. Forgets those
    /// that the catalogue has by now, and those of buckets without a feed.
    pub fn unshared_gaps(&self) -> FeedGaps {
        let mut state = self.core.buckets.ledger.state.lock();
        let rules = self.core.buckets.rules();

        // The bucket properties (`rules`) are *decided* once they come from the voters. Until then, a bucket that seems
        // to have no feed may have one, so every gap is kept.
        if rules.are_decided {
            state.gaps.retain(|bucket, stamp| {
                let Some(rule) = rules.by_bucket.get(bucket) else { return false };
                // `after_us` is the time after which the catalogue says that the feed is complete. A later gap is not
                // in the catalogue yet.
                rule.keep_changes.is_some() && rule.feed_start.after_us < *stamp
            });
        }
        state.gaps.clone()
    }

    /// Notes that the damage may have destroyed entries. Call it, and wait for the queued writes, before the engine
    /// drops the damaged rows.
    pub(in crate::store) fn note_damaged_changes(&self, damage: &Damage) -> Result<(), StoreError> {
        if !entries::are_hit_by(damage) || !self.may_have_readers() {
            return Ok(());
        }
        self.note_loss(self.core.clock.now_us(), |state, stamp| state.stamps.damaged_upto = stamp)
    }

    /// Whether any bucket may have a feed. The rules alone do not tell, because they may be unknown just after a start.
    fn may_have_readers(&self) -> bool {
        self.core.buckets.ledger.has_stamps.load(Ordering::SeqCst) || self.core.buckets.keeps_any_changes()
    }

    /// Notes a gap in all buckets after replicas have lost writes, but only if this node does not have the voters'
    /// bucket properties yet. With those, the server works out which buckets are affected, and calls `note_gaps`.
    pub(in crate::store) fn note_gap_of_unknown_buckets(&self) {
        if !self.core.buckets.rules().are_decided && self.may_have_readers() {
            // If the ledger cannot be saved now, it is saved before the next page of the feed is served.
            let _ = self.note_loss(self.core.clock.now_us(), |state, stamp| state.stamps.gap_upto = stamp);
        }
    }

    /// Takes a new stamp after `at_us`, lets `note` record a loss up to that stamp, and saves the ledger.
    fn note_loss(&self, at_us: u64, note: impl FnOnce(&mut LedgerState, u64)) -> Result<(), StoreError> {
        let ledger = &self.core.buckets.ledger;
        let stamp = ledger.next_stamp(at_us);

        let mut state = ledger.state.lock();
        note(&mut state, stamp);
        state.is_unsaved = true;
        state.promise(stamp);

        state.save(self.core)?;
        Ok(())
    }
}

/// Reads a bucket's record from the engine, which does not show queued writes. `None` if the record is missing, is
/// damaged or belongs to another period.
pub(super) fn stored_record(engine: &dyn Engine, bucket: &str, began_us: u64) -> Result<Option<Record>, StoreError> {
    let row = match engine.get(Keyspace::Names, &BucketEntries::of(bucket).record_row()) {
        Ok(Some(row)) => row,
        Ok(None) | Err(EngineError::Damaged(_)) => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let record = postcard::from_bytes::<Record>(&row).ok();
    Ok(record.filter(|record| record.began_us == began_us))
}
