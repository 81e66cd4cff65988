//! Tracks how many bytes each bucket with a quota has on this disk, by partition (docs/internals/catalogue.md#quotas). Nodes
//! send these sizes to each other as [`SizeReport`]s, so that each node can enforce the quotas.
//!
//! Every change of a row adjusts the size of its bucket, even a repair or an expiry. A [`count`] in the background adds
//! the rows that were there before the quota, and corrects what a crash or a failed write has left wrong. The sizes are
//! [`saved`] for the next start.
//!
//! A report has only the sizes that have changed since the requester's previous one. For that, the table has a *stamp*,
//! a number that rises with each report:
//!
//! 1. A report for n2 raises the stamp to 11, and returns `next: 11`.
//! 2. A write to the bucket `carts` records the current stamp there: `changed = 11`.
//! 3. n2 asks again with `since = 11`. It gets `carts`, but no bucket whose `changed` is 10 or less.

mod count;
mod saved;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rondo_ring::{PartitionId, PartitionSet};
use serde::{Deserialize, Serialize};

use super::BucketState;
use crate::Key;
use crate::store::{ClusterClock, ServingState, Store, StoreCore};

/// What an entry takes on disk besides its key, in bytes.
const ENTRY_BYTES: usize = 32;

/// The number of entries on disk for each key of a bucket. Each of them repeats the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint(usize);

impl Footprint {
    /// A bucket without secondary indexes or a change feed has two entries for each key. One is the row itself. The
    /// other is in the list of names that listings read or, if the row has no value, in the list of rows to reap.
    pub const PLAIN: Self = Self(2);

    /// Each secondary index adds an entry, and a change feed adds two.
    pub fn new(indexes: usize, has_change_feed: bool) -> Self {
        let feed_entries = if has_change_feed { 2 } else { 0 };
        Self(Self::PLAIN.0 + indexes + feed_entries)
    }

    /// What a key with an envelope of this length adds to the size of its bucket. The length of a missing row is 0.
    pub fn bytes(self, key: &Key, envelope_bytes: usize) -> u64 {
        if envelope_bytes == 0 {
            return 0;
        }
        let bytes_per_entry = key.row().len() + ENTRY_BYTES;
        (envelope_bytes + self.0 * bytes_per_entry) as u64
    }
}

/// The sizes that have changed since an earlier report. Nodes send this to each other (postcard).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeReport {
    /// Bytes by bucket.
    pub sizes: BTreeMap<String, u64>,
    /// Whether the report has all buckets with a quota, changed or not.
    pub is_whole: bool,
    /// The stamp to pass as `since` for the next [report](QuotaSizes::report).
    pub next: u64,
}

/// The size of one bucket.
#[derive(Debug, Default)]
struct Tally {
    /// The bytes by partition. Until a partition has been counted, this is a lower bound or the saved size.
    bytes: BTreeMap<PartitionId, u64>,
    /// The stamp at the last change.
    changed: u64,
    /// When the first unsaved change was made, in seconds since the store was opened.
    unsaved_since: Option<u64>,
}

/// A bucket with a quota.
struct TrackedBucket {
    footprint: Footprint,
    /// Shared, so that it carries over when the map of buckets is replaced.
    tally: Arc<Mutex<Tally>>,
}

/// The buckets with a quota, by name.
type Tallies = BTreeMap<String, TrackedBucket>;

/// The sizes of all buckets with a quota on this disk.
pub(in crate::store) struct SizeTable {
    tallies: ArcSwap<Tallies>,
    /// Saves each write a lookup in `tallies` if the cluster has no quotas.
    has_tallies: AtomicBool,
    /// Rises with each report. It begins at the time of the start, so a `since` from an earlier process is lower, and
    /// gets a whole report.
    stamp: AtomicU64,
    /// The value of `stamp` when a bucket was last added to or removed from `tallies`, or got another footprint.
    /// A node whose last report is older needs a whole one. The lock is also held during such a change and during a
    /// report, so that they do not overlap.
    buckets_changed: Mutex<u64>,
    /// The buckets whose saved sizes are to be removed.
    dropped: Mutex<Vec<String>>,
    /// The state of the background scan that measures the buckets, one partition at a time. It is not a number.
    counter: count::Counter,
}

/// The sizes of the buckets with a quota.
pub struct QuotaSizes<'a> {
    table: &'a SizeTable,
    core: &'a Arc<StoreCore>,
}

impl Store {
    /// See [`QuotaSizes`].
    pub fn sizes(&self) -> QuotaSizes<'_> {
        QuotaSizes { table: &self.core.buckets.sizes, core: &self.core }
    }
}

impl QuotaSizes<'_> {
    /// Tracks the sizes of these buckets from now on, and of no others.
    pub fn follow(&self, wanted: BTreeMap<String, Footprint>) {
        let table = self.table;
        let mut buckets_changed = table.buckets_changed.lock();
        let before = table.tallies.load();

        // A bucket has to be counted if it is new, or if its footprint has changed.
        let needs_count =
            wanted.iter().any(|(name, footprint)| before.get(name).is_none_or(|old| old.footprint != *footprint));
        let is_unchanged = !needs_count && wanted.len() == before.len();
        if is_unchanged {
            return;
        }

        let dropped = before.keys().filter(|name| !wanted.contains_key(*name));
        table.dropped.lock().extend(dropped.cloned());
        table.has_tallies.store(!wanted.is_empty(), Ordering::SeqCst);

        let mut tallies = Tallies::new();
        for (name, footprint) in wanted {
            let tally = before.get(&name).map(|old| old.tally.clone()).unwrap_or_default();
            tallies.insert(name, TrackedBucket { footprint, tally });
        }
        table.tallies.store(Arc::new(tallies));
        *buckets_changed = table.stamp.load(Ordering::SeqCst);

        if needs_count {
            // Makes the background count scan all partitions again.
            table.counter.request_round();
        }
    }

    /// Whether no bucket has a quota.
    pub fn is_empty(&self) -> bool {
        !self.table.has_tallies.load(Ordering::SeqCst)
    }

    /// What the buckets hold in these partitions. `since` is 0, or the `next` of the last report on the same
    /// partitions.
    pub fn report(&self, partitions: &PartitionSet, since: u64) -> SizeReport {
        let buckets_changed = self.table.buckets_changed.lock();
        let next = self.table.stamp.fetch_add(1, Ordering::SeqCst) + 1;

        // The report is whole in two cases. Either `since` is no later than the last change of the set of buckets,
        // which includes 0 and the stamps of an earlier process. Or it is so high that this process cannot have issued
        // it.
        let is_whole = since <= *buckets_changed || since >= next;

        let mut sizes = BTreeMap::new();
        for (name, bucket) in self.table.tallies.load().iter() {
            let tally = bucket.tally.lock();
            if is_whole || tally.changed >= since {
                let wanted = tally.bytes.iter().filter(|(partition, _)| partitions.contains(**partition));
                sizes.insert(name.clone(), wanted.map(|(_, bytes)| bytes).sum());
            }
        }
        SizeReport { sizes, is_whole, next }
    }
}

impl BucketState {
    /// Notes that the envelope of a key goes from `before` to `after` bytes, where 0 means no row. The key must be
    /// locked, and the write counted as in flight, so that the background count can wait for it.
    pub(in crate::store) fn note_size(
        &self,
        serving: &OnceLock<ServingState>,
        clock: &ClusterClock,
        key: &Key,
        before: usize,
        after: usize,
    ) {
        if !self.sizes.has_tallies.load(Ordering::SeqCst) {
            return;
        }
        let tallies = self.sizes.tallies.load();
        let Some(bucket) = tallies.get(key.bucket()) else { return };
        // `serving` tells how the ring is partitioned. It is unset only while the node starts.
        let Some(serving) = serving.get() else { return };

        let partition = serving.trees.partitions().partition_of(key.token());
        let before = bucket.footprint.bytes(key, before);
        let after = bucket.footprint.bytes(key, after);

        // Rare: the background count is scanning this partition. `note_write` then tells it of the write, and returns
        // its lock, which keeps the count from ending before `change_size` has run. Otherwise the count would set the
        // size to a total that includes this write, and `change_size` would add the write a second time.
        let _count_lock = self.sizes.counter.note_write(partition, key, before, after);
        self.sizes.change_size(clock, &bucket.tally, partition, |bytes| (bytes + after).saturating_sub(before));
    }
}

impl SizeTable {
    /// Changes a bucket's size in one partition, and notes that it has to be reported and saved.
    fn change_size(
        &self,
        clock: &ClusterClock,
        tally: &Mutex<Tally>,
        partition: PartitionId,
        change: impl FnOnce(u64) -> u64,
    ) {
        let mut tally = tally.lock();
        let before = tally.bytes.get(&partition).copied().unwrap_or(0);
        let after = change(before);
        if after == before {
            return;
        }

        if after == 0 {
            tally.bytes.remove(&partition);
        } else {
            tally.bytes.insert(partition, after);
        }

        tally.changed = self.stamp.load(Ordering::SeqCst);
        if tally.unsaved_since.is_none() {
            tally.unsaved_since = Some(clock.seconds());
        }
    }
}
