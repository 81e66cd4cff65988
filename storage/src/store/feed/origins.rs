//! A row that moves to a new replica takes the stamp of its last change along. So the new replica has the entries that the former
//! one had, and a reader gets no row only because it has moved.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;

use rondo_ring::PartitionId;
use serde::{Deserialize, Serialize};

use super::entries::{self, Entries, Kind};
use super::ledger::{Record, stored_record};
use super::page::MARKS_MAX;
use super::upkeep::{SETTLED_US, latest_stamp};
use super::{ChangeFeed, horizon_us, write_span_us};
use crate::Key;
use crate::engine::{Engine, Keyspace, Write};
use crate::store::buckets::BucketState;
use crate::store::{ClusterClock, StoreError};
use crate::versions::Object;

/// The maximum number of entries of one kind that are searched because they are not tidied yet.
const UNTIDIED_MAX: usize = 256 << 10;
/// How many of these are in memory at a time.
const SCAN_ROWS: usize = 1_024;

/// What the source of a copy knows of the last change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The key has not changed on the source after this stamp.
    stamp: u64,
    /// The stamp covers the expiries before this time, in µs since 1970.
    noted_us: u64,
}

impl Origin {
    /// For a row that changes what readers get. It takes a new stamp, like a write.
    pub const NEW: Self = Self { stamp: u64::MAX, noted_us: 0 };

    /// The stamp that the row keeps, if any. The receiver notes only the expiries that are still to come.
    pub(super) fn stamp_of(self, object: &Object, now_us: u64) -> Option<u64> {
        let unnoted = self.noted_us.max(1)..=now_us.saturating_add(SETTLED_US);
        let has_unnoted_expiry = object.siblings.iter().any(|it| unnoted.contains(&it.metadata.expires_us));
        (self != Self::NEW && !has_unnoted_expiry).then_some(self.stamp)
    }
}

/// The stamps of the keys of one bucket, as far as they were found.
type Found<'a> = HashMap<&'a [u8], u64>;

impl ChangeFeed<'_> {
    /// The origins of keys whose rows another node has got from this one. `None` for those of a bucket that keeps no changes
    /// here, or whose entries cannot be searched. Waits for the disk.
    pub fn origins(&self, keys: &[Key]) -> Vec<Option<Origin>> {
        let mut by_bucket = BTreeMap::<&str, Vec<&Key>>::new();
        keys.iter().for_each(|key| by_bucket.entry(key.bucket()).or_default().push(key));
        // The entries of later expiries may still be in the queue.
        let noted_us = self.core.buckets.ledger.noted_us.load(Ordering::SeqCst).saturating_sub(SETTLED_US);
        let found =
            by_bucket.iter().filter_map(|(bucket, keys)| Some((*bucket, self.last_changes(bucket, keys).ok()?)));
        let found = BTreeMap::from_iter(found);
        let origin = |key: &Key| Some(Origin { stamp: *found.get(key.bucket())?.get(key.key().as_bytes())?, noted_us });
        keys.iter().map(origin).collect()
    }

    fn last_changes<'a>(&self, bucket: &str, keys: &[&'a Key]) -> Result<Found<'a>, StoreError> {
        let (entries, rule) = (Entries::of(bucket), self.core.buckets.gate(bucket).rule);
        let keep = rule.keep_changes.ok_or(StoreError::OtherGeneration)?;
        let record = self.core.buckets.ledger.state.lock().record(self.core, bucket, rule.feed_start.began_us)?;
        // That one is ahead of the entries while the batch that tidies them is in the queue.
        let published = stored_record(&*self.core.engine, bucket, rule.feed_start.began_us)?.unwrap_or_default();
        let mut found = last_entries(&*self.core.engine, &entries, published, keys)?;

        // A disk needs some seconds to begin a period, and no id is given out before enough of them have.
        let began_late = record.since > rule.feed_start.after_us.saturating_add(write_span_us(keep));
        let lost =
            self.core.buckets.ledger.state.lock().stamps.damaged_upto.max(if began_late { record.since } else { 0 });
        let (copied, partitions) = (last_copies(&*self.core.engine, &entries)?, self.core.partitions()?);
        for key in keys {
            let unknown_upto = lost.max(copied.get(&partitions.partition_of(key.token())).copied().unwrap_or(0));
            let stamp = found.entry(key.key().as_bytes()).or_default();
            if *stamp < unknown_upto {
                *stamp = self.core.buckets.ledger.stamp_soon_after(unknown_upto, self.core.clock.now_us());
            }
        }
        Ok(found)
    }
}

impl BucketState {
    /// The rows for a key that has moved here, and has not changed since `stamp`.
    pub(super) fn moved_change(&self, clock: &ClusterClock, key: &Key, object: Object, stamp: u64) -> Vec<Write> {
        let (entries, rule) = (Entries::of(key.bucket()), self.gate(key.bucket()).rule);
        let horizon = rule.keep_changes.map_or(0, |keep| horizon_us(keep, clock.now_us()));
        if stamp <= horizon.max(rule.feed_start.after_us) {
            return Vec::new();
        }
        // The entry is behind those that were tidied, so only the second row leads to it when the key moves on.
        vec![
            entries.change(Kind::Write, stamp, key.key(), object, None),
            entries::write(entries.arrival(key.key().as_bytes()), Some(entries::stamp_value(stamp))),
        ]
    }
}

/// Finds the last entry of each key. An entry that is tidied meanwhile is met later, in the rows that name the latest.
fn last_entries<'a>(
    engine: &dyn Engine,
    entries: &Entries,
    record: Record,
    keys: &[&'a Key],
) -> Result<Found<'a>, StoreError> {
    let mut found = Found::from_iter(keys.iter().map(|key| (key.key().as_bytes(), 0)));
    for (kind, tidied) in [Kind::Write, Kind::Expiry].into_iter().zip(record.tidied) {
        search_untidied(engine, entries, kind, tidied, &mut found)?;
    }
    for name in keys.iter().map(|key| key.key().as_bytes()) {
        for row in [entries.latest(Kind::Write, name), entries.latest(Kind::Expiry, name), entries.arrival(name)] {
            let stamp = found.entry(name).or_default();
            *stamp = latest_stamp(engine, &row)?.unwrap_or(0).max(*stamp);
        }
    }
    Ok(found)
}

fn search_untidied(
    engine: &dyn Engine,
    entries: &Entries,
    kind: Kind,
    tidied: u64,
    found: &mut Found<'_>,
) -> Result<(), StoreError> {
    let [mut from, to] = entries.between(kind, tidied, u64::MAX);
    for _ in 0..UNTIDIED_MAX / SCAN_ROWS {
        let rows = engine.scan(Keyspace::Names, &from, Some(&to), SCAN_ROWS)?;
        for (stamp, name) in rows.iter().filter_map(|(entry, _)| entries.parts(entry)) {
            found.get_mut(name).into_iter().for_each(|last| *last = stamp.max(*last));
        }
        let Some((last, _)) = rows.last() else { return Ok(()) };
        from = [last, &[0][..]].concat().into();
    }
    Err(StoreError::GivenUp)
}

/// When each partition last got a row without an origin. Such a row may have changed at any time before.
fn last_copies(engine: &dyn Engine, entries: &Entries) -> Result<BTreeMap<PartitionId, u64>, StoreError> {
    let [from, to] = entries.between(Kind::Mark, 0, u64::MAX);
    let marks = engine.scan_bytes(Keyspace::Names, &from, Some(&to), MARKS_MAX, usize::MAX)?;
    let copies = marks.iter().filter_map(|(mark, value)| entries.read_mark(mark).zip(entries.time_of(mark, value)));
    if marks.len() < MARKS_MAX { Ok(copies.collect()) } else { Err(StoreError::GivenUp) }
}
