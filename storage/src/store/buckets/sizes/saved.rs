//! Saves the sizes of the buckets with a quota in [`Keyspace::Meta`], and loads them at the next start. Otherwise a
//! quota would not hold until the rows have been counted again, which takes hours on a large disk.
//!
//! A bucket's *tally* is its bytes in each partition. Its *footprint* is the number of entries on disk for each of its
//! keys, from which the sizes were computed. Times are in seconds since the store was opened.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rondo_ring::PartitionId;

use super::{Footprint, QuotaSizes, SizeTable, Tallies, Tally, TrackedBucket};
use crate::engine::{Batch, Durability, Engine, Keyspace, Write};

/// The prefix of the rows. The name of the bucket follows. The value is a [`SavedSizes`] (postcard).
const PREFIX: &str = "size/";
/// The first key after those rows.
const END: &[u8] = b"size0";
/// A change is saved after this time.
const SAVE_AFTER_SECONDS: u64 = 5;
/// The maximum number of buckets that are saved in a second, or loaded in one page.
const BUCKETS_MAX: usize = 1_024;

/// A bucket's footprint, and its bytes by partition.
type SavedSizes = (Footprint, Vec<(u16, u64)>);

/// A bucket whose size has changed since it was saved.
struct UnsavedBucket<'a> {
    name: &'a str,
    bucket: &'a TrackedBucket,
    /// The second of the first such change.
    since: u64,
}

impl SizeTable {
    /// Begins with the saved sizes. Those that cannot be read are left to the background count.
    pub(in crate::store) fn load(engine: &dyn Engine, now_us: u64) -> Self {
        let mut tallies = Tallies::new();
        let mut from = PREFIX.as_bytes().to_vec();

        while let Ok(rows) = engine.scan(Keyspace::Meta, &from, Some(END), BUCKETS_MAX) {
            let Some((last, _)) = rows.last() else { break };
            tallies.extend(rows.iter().filter_map(|(row, value)| decode_row(row, value)));

            // The next page begins at the smallest key after `last`.
            from = [last, &[0][..]].concat();
        }

        Self {
            has_tallies: (!tallies.is_empty()).into(),
            tallies: ArcSwap::from_pointee(tallies),
            // `stamp` numbers the size reports that this node sends to others. Starting it and `buckets_changed` above
            // the numbers of any earlier process makes the first report include all buckets.
            stamp: now_us.into(),
            buckets_changed: now_us.into(),
            dropped: Mutex::default(),
            counter: Default::default(),
        }
    }
}

/// Returns the name and the sizes of a bucket. `None` if the row is damaged.
fn decode_row(row: &[u8], value: &[u8]) -> Option<(String, TrackedBucket)> {
    let name = str::from_utf8(row).ok()?.strip_prefix(PREFIX)?;
    let (footprint, by_partition): SavedSizes = postcard::from_bytes(value).ok()?;

    let bytes = by_partition.into_iter().map(|(partition, bytes)| (PartitionId(partition), bytes)).collect();
    let tally = Arc::new(Mutex::new(Tally { bytes, ..Tally::default() }));
    Some((name.to_owned(), TrackedBucket { footprint, tally }))
}

/// The write that saves a bucket's sizes, or removes them if `sizes` is `None`.
fn encode_row(bucket: &str, sizes: Option<&SavedSizes>) -> Write {
    let encode = |sizes| postcard::to_vec(sizes).expect("invariant: writing to a vector cannot fail").into();
    Write { keyspace: Keyspace::Meta, key: format!("{PREFIX}{bucket}").into(), value: sizes.map(encode) }
}

/// Up to `count_max` buckets that had an unsaved change by the second `until`. Those that have waited longest come
/// first.
fn due_buckets(tallies: &Tallies, until: u64, count_max: usize) -> Vec<UnsavedBucket<'_>> {
    let mut due = Vec::new();
    for (name, bucket) in tallies {
        let unsaved_since = bucket.tally.lock().unsaved_since;
        if let Some(since) = unsaved_since
            && since <= until
        {
            due.push(UnsavedBucket { name, bucket, since });
        }
    }

    due.sort_by_key(|unsaved| unsaved.since);
    due.truncate(count_max);
    due
}

impl QuotaSizes<'_> {
    /// Saves the sizes that have waited longest. Runs once a second.
    pub(in crate::store) fn save_due(&self) {
        if let Some(until) = self.core.clock.seconds().checked_sub(SAVE_AFTER_SECONDS) {
            self.save(until, BUCKETS_MAX);
        }
    }

    /// Saves all sizes that have changed. Runs when the store is closed.
    pub(in crate::store) fn save_all(&self) {
        self.save(u64::MAX, usize::MAX);
    }

    /// Saves up to `count_max` buckets that had changed by the second `until`, and removes the rows of buckets that no
    /// longer have a quota.
    fn save(&self, until: u64, count_max: usize) {
        let tallies = self.table.tallies.load();
        let dropped = std::mem::take(&mut *self.table.dropped.lock());
        let due = due_buckets(&tallies, until, count_max);

        let mut batch = Batch::from_iter(dropped.iter().map(|name| encode_row(name, None)));
        for UnsavedBucket { name, bucket, .. } in &due {
            let mut tally = bucket.tally.lock();
            tally.unsaved_since = None;

            let by_partition = tally.bytes.iter().map(|(partition, bytes)| (partition.0, *bytes)).collect();
            batch.push(encode_row(name, Some(&(bucket.footprint, by_partition))));
        }
        if batch.is_empty() {
            return;
        }

        let queued = self.core.write_entries(batch, self.core.engine.generation(), Durability::Interval);
        if queued.is_err() {
            // Mark the buckets as unsaved again, with their original times, so that the next call retries them first.
            for unsaved in &due {
                unsaved.bucket.tally.lock().unsaved_since = Some(unsaved.since);
            }
        }
    }
}
