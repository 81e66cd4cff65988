//! Keeps the change feed's stamps when a partition moves to a new replica.
//!
//! The feed has an *entry* for each change, under a *stamp*: the time at which a disk stored the change, in µs since
//! 1970. If copied rows got new stamps, every move would replay the whole partition to the readers. So the receiver of
//! a copy asks the source for each key's [`Origin`], which has the stamp of its last change, and adds its own entry
//! under that stamp.
//!
//! For example, key `a` last changed at stamp 100, and moves to a new replica at 900. Its entry there gets stamp 100,
//! so a reader that resumes after 500 does not get it again. A stamp that is too late only repeats a change, but one
//! that is too early would hide it. So the source errs towards later stamps.
//!
//! [`ChangeFeed::origins`] runs on the source. The receiver calls `Origin::inherited_stamp` and then
//! [`BucketState::moved_change`].
//!
//! Entries are sorted by stamp, not by key. A background job, `upkeep`, goes through them in order and *tidies* them:
//! it stores each key's latest stamp in a row that can be looked up by key. So the source takes the highest of three
//! stamps (`last_entries`):
//!
//! - the one in that row
//! - the highest among the entries that are not tidied yet, which it has to scan
//! - the one with which the key once moved to the source, which is in the key's *arrival row*
//!
//! In rare cases a key has changed without an entry: entries were lost, or its row was copied here without an origin.
//! If that last happened at stamp 300, the source reports at least 300 for the key, even if its last entry says 100.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;

use rondo_ring::PartitionId;
use serde::{Deserialize, Serialize};

use super::entries::{self, BucketEntries, EntryKind};
use super::ledger::{Record, stored_record};
use super::page::MARKS_MAX;
use super::upkeep::{SETTLED_US, stored_stamp};
use super::{ChangeFeed, horizon_us, write_span_us};
use crate::Key;
use crate::engine::{Engine, Keyspace, Write};
use crate::store::buckets::BucketState;
use crate::store::{ClusterClock, StoreError};
use crate::versions::Object;

/// The maximum number of untidied entries of one kind that are scanned. With more, the keys get no origins.
const UNTIDIED_MAX: usize = 256 << 10;
/// The number of untidied entries that are in memory at a time.
const SCAN_ROWS: usize = 1_024;

/// What the source of a copy knows about the last change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The key has not changed on the source after this stamp.
    stamp: u64,
    /// The source's feed has entries for all expiries before this time, in µs since 1970, so `stamp` accounts for them.
    /// An expiry is a change too, but no write makes it, so a background job adds its entry shortly afterwards.
    noted_us: u64,
}

impl Origin {
    /// The origin for a row that is news to readers. The row takes a new stamp, like a write.
    pub const NEW: Self = Self { stamp: u64::MAX, noted_us: 0 };

    /// The stamp that the row keeps on the receiver, or `None` if it needs a new one.
    pub(super) fn inherited_stamp(self, object: &Object, now_us: u64) -> Option<u64> {
        if self == Self::NEW {
            return None;
        }

        // Suppose that the source has added entries for the expiries before 100, the value expires at 101, and the row
        // arrives here at 102. The receiver's job has already passed 101, so this expiry would never get an entry. Such
        // a row needs a new stamp.
        //
        // The range excludes 0, which means no TTL. It reaches `SETTLED_US` (5 s) ahead, because the job does not see
        // the row while it is in the engine's queue.
        let unnoted = self.noted_us.max(1)..=now_us.saturating_add(SETTLED_US);
        if object.siblings.iter().any(|sibling| unnoted.contains(&sibling.metadata.expires_us)) {
            return None;
        }

        Some(self.stamp)
    }
}

/// The highest stamp found so far for each requested key of one bucket, or 0 if none was found.
type StampsByKey<'a> = HashMap<&'a [u8], u64>;

impl ChangeFeed<'_> {
    /// Returns the origins of keys whose rows another node has copied from this one. An origin is `None` if the key's
    /// bucket has no feed here, or if its entries cannot be searched. Waits for the disk.
    pub fn origins(&self, keys: &[Key]) -> Vec<Option<Origin>> {
        let mut keys_by_bucket = BTreeMap::<&str, Vec<&Key>>::new();
        for key in keys {
            keys_by_bucket.entry(key.bucket()).or_default().push(key);
        }

        // The *ledger* is the feed's bookkeeping on this disk. It says how far the job for expiries has come. Go back
        // by `SETTLED_US` (5 s), because the latest entries may still be in the engine's queue, where the search misses
        // them.
        let noted_us = self.core.buckets.ledger.expiries_noted_us.load(Ordering::SeqCst).saturating_sub(SETTLED_US);

        let mut stamps_by_bucket = BTreeMap::new();
        for (bucket, keys) in &keys_by_bucket {
            if let Ok(stamps) = self.last_changes(bucket, keys) {
                stamps_by_bucket.insert(*bucket, stamps);
            }
        }

        let origin_of = |key: &Key| {
            let stamp = *stamps_by_bucket.get(key.bucket())?.get(key.key().as_bytes())?;
            Some(Origin { stamp, noted_us })
        };
        keys.iter().map(origin_of).collect()
    }

    /// For each key of one bucket, a stamp after which it has not changed on this disk.
    fn last_changes<'a>(&self, bucket: &str, keys: &[&'a Key]) -> Result<StampsByKey<'a>, StoreError> {
        let engine = &*self.core.engine;
        let ledger = &self.core.buckets.ledger;
        let entries = BucketEntries::of(bucket);
        let rule = self.core.buckets.gate(bucket).rule;
        // `rule` is the bucket's properties, and `keep` is how long its feed retains changes. Without a feed there are
        // no origins. The caller turns any error into `None`, so the variant means nothing here.
        let keep = rule.keep_changes.ok_or(StoreError::OtherGeneration)?;
        // The bucket's *record* is the state of its feed on this disk. `began_us`, when the feed was turned on, selects
        // the record of the present feed. This is the copy in memory, of which only `since` is used, further down.
        let record = ledger.state.lock().record(self.core, bucket, rule.feed_start.began_us)?;

        // The search needs to know how far the entries are tidied, and takes that from the copy in the engine. The copy
        // in memory is ahead of the rows that the search sees, while a batch of `upkeep` is queued.
        let published = stored_record(engine, bucket, rule.feed_start.began_us)?.unwrap_or_default();
        let mut stamps = last_entries(engine, &entries, published, keys)?;

        // The rest is for three rare cases in which a key may have changed without an entry. Its stamp is then raised.
        //
        // First, this disk may have begun its feed late, at `record.since`. Say the feed offers the changes after 100
        // (`after_us`), and a write takes up to 10 to reach its replicas (`write_span_us`). A `since` up to 110 is
        // normal, and harmless because no reader can begin before enough disks have. With 500, this disk lacks entries
        // that readers expect.
        let began_late = record.since > rule.feed_start.after_us.saturating_add(write_span_us(keep));
        let missed_upto = if began_late { record.since } else { 0 };
        // Second, damage to the disk may have destroyed entries up to `damaged_upto`.
        let lost_upto = ledger.state.lock().stamps.damaged_upto.max(missed_upto);

        // Third, a row of the key's partition may have been copied here without an origin.
        let copied_at = last_copies(engine, &entries)?;
        let partitions = self.core.partitions()?;
        for key in keys {
            let partition = partitions.partition_of(key.token());
            let unknown_upto = lost_upto.max(copied_at.get(&partition).copied().unwrap_or(0));

            let stamp = stamps.entry(key.key().as_bytes()).or_default();
            if *stamp < unknown_upto {
                // This is `unknown_upto` plus a few µs that differ for each key. Many equal stamps would be a problem,
                // because a page of the feed cannot end between them.
                *stamp = ledger.estimate_stamp(unknown_upto, self.core.clock.now_us());
            }
        }
        Ok(stamps)
    }
}

impl BucketState {
    /// Returns the feed's rows for a key that has moved here, and has not changed since `stamp`.
    pub(super) fn moved_change(&self, clock: &ClusterClock, key: &Key, object: Object, stamp: u64) -> Vec<Write> {
        let entries = BucketEntries::of(key.bucket());
        let rule = self.gate(key.bucket()).rule;

        // A change needs no entry if it is older than the feed's retention (`horizon`), or if the feed offers only
        // later changes (`after_us`).
        let horizon = rule.keep_changes.map_or(0, |keep| horizon_us(keep, clock.now_us()));
        if stamp <= horizon.max(rule.feed_start.after_us) {
            return Vec::new();
        }

        // `upkeep` has already passed this stamp, and will not record it as the key's latest. So a separate *arrival
        // row* stores it, where `last_entries` finds it if the key moves again.
        vec![
            entries.put_change(EntryKind::Write, stamp, key.key(), object, None),
            entries::put_stamp(entries.arrival_row(key.key().as_bytes()), stamp),
        ]
    }
}

/// Finds the stamp of each key's last entry.
fn last_entries<'a>(
    engine: &dyn Engine,
    entries: &BucketEntries,
    record: Record,
    keys: &[&'a Key],
) -> Result<StampsByKey<'a>, StoreError> {
    let mut stamps = StampsByKey::from_iter(keys.iter().map(|key| (key.key().as_bytes(), 0)));

    // The scan comes before the look-ups. An entry that is tidied during the scan is then found by them.
    for kind in [EntryKind::Write, EntryKind::Expiry] {
        search_untidied(engine, entries, kind, record.tidied_upto(kind), &mut stamps)?;
    }

    for key in keys {
        let name = key.key().as_bytes();
        let rows = [
            entries.latest_row(EntryKind::Write, name),
            entries.latest_row(EntryKind::Expiry, name),
            entries.arrival_row(name),
        ];
        for row in rows {
            let stamp = stamps.entry(name).or_default();
            *stamp = stored_stamp(engine, &row)?.unwrap_or(0).max(*stamp);
        }
    }
    Ok(stamps)
}

/// Scans the entries after `tidied_upto`, and raises the stamps of the keys that are in `stamps`.
fn search_untidied(
    engine: &dyn Engine,
    entries: &BucketEntries,
    kind: EntryKind,
    tidied_upto: u64,
    stamps: &mut StampsByKey<'_>,
) -> Result<(), StoreError> {
    // `entries` builds the row keys of the bucket's feed, which is stored in `Keyspace::Names`.
    let [mut from, to] = entries.between(kind, tidied_upto, u64::MAX);

    for _ in 0..UNTIDIED_MAX / SCAN_ROWS {
        let rows = engine.scan(Keyspace::Names, &from, Some(&to), SCAN_ROWS)?;
        for (stamp, name) in rows.iter().filter_map(|(entry, _)| entries.stamp_and_name(entry)) {
            if let Some(highest) = stamps.get_mut(name) {
                *highest = stamp.max(*highest);
            }
        }

        let Some((last, _)) = rows.last() else { return Ok(()) };
        // Appending a zero byte gives the smallest row key after the last one.
        from = [last, &[0][..]].concat().into();
    }
    Err(StoreError::GivenUp)
}

/// The stamp at which each partition last received a row without an origin. Such a row may have changed at any earlier
/// time. Its copy leaves a *mark* in the feed, with the partition and a stamp.
fn last_copies(engine: &dyn Engine, entries: &BucketEntries) -> Result<BTreeMap<PartitionId, u64>, StoreError> {
    let [from, to] = entries.between(EntryKind::Mark, 0, u64::MAX);
    let marks = engine.scan_bytes(Keyspace::Names, &from, Some(&to), MARKS_MAX, usize::MAX)?;
    if marks.len() >= MARKS_MAX {
        return Err(StoreError::GivenUp);
    }

    // The marks are in the order of time, so the last one of each partition remains.
    let mut copied_at = BTreeMap::new();
    for (mark, value) in &marks {
        if let Some(partition) = entries.partition_of_mark(mark)
            && let Some(stamp) = entries.stamp_of_mark(mark, value)
        {
            copied_at.insert(partition, stamp);
        }
    }
    Ok(copied_at)
}
