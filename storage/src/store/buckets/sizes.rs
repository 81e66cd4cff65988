//! The sizes of the buckets with a quota, by partition (docs/decisions/0105-quotas.md).
//!
//! Every change of a row adjusts the size of its bucket, also a repair or an expiry. A [`count`] in the background adds the rows that
//! were there before, and corrects what a crash or a failed write has left wrong. The sizes are [`saved`] for the next start.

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
    /// A row, and its name or its entry among the dead rows.
    pub const PLAIN: Self = Self(2);

    /// Each index adds an entry, and kept changes add two.
    pub fn new(indexes: usize, keeps_changes: bool) -> Self {
        Self(Self::PLAIN.0 + indexes + 2 * usize::from(keeps_changes))
    }

    /// What a key with an envelope of this length adds to the size of its bucket. The length of a missing row is 0.
    pub fn bytes(self, key: &Key, envelope_bytes: usize) -> u64 {
        if envelope_bytes == 0 { 0 } else { (envelope_bytes + self.0 * (key.row().len() + ENTRY_BYTES)) as u64 }
    }
}

/// The sizes that have changed since an earlier report. Nodes send this to each other (postcard).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeReport {
    /// Bytes by bucket.
    pub sizes: BTreeMap<String, u64>,
    /// Whether it has all buckets, changed or not.
    pub is_whole: bool,
    /// The `since` for the next report.
    pub next: u64,
}

/// The size of one bucket.
#[derive(Debug, Default)]
struct Tally {
    /// Until a partition has been counted, this is a lower bound or the saved size.
    bytes: BTreeMap<PartitionId, u64>,
    /// The stamp at the last change.
    changed: u64,
    /// The second of the first change that is not saved.
    unsaved_since: Option<u64>,
}

type Tallies = BTreeMap<String, (Footprint, Arc<Mutex<Tally>>)>;

/// The tallies of this disk.
pub(in crate::store) struct SizeTable {
    tallies: ArcSwap<Tallies>,
    /// Spares the writes of a cluster without quotas the look into `tallies`.
    has_tallies: AtomicBool,
    /// Rises with each report. It begins with the time, so the `since` of an earlier process gets a whole report.
    stamp: AtomicU64,
    /// The stamp when the set of buckets last changed. Locked while it changes, and during a report.
    followed: Mutex<u64>,
    /// The buckets whose saved sizes are to be removed.
    dropped: Mutex<Vec<String>>,
    counter: count::Counter,
}

/// The sizes of the buckets with a quota.
pub struct Sizes<'a> {
    table: &'a SizeTable,
    core: &'a Arc<StoreCore>,
}

impl Store {
    /// See [`Sizes`].
    pub fn sizes(&self) -> Sizes<'_> {
        Sizes { table: &self.core.buckets.sizes, core: &self.core }
    }
}

impl Sizes<'_> {
    /// Keeps the sizes of these buckets from now on, and of no others.
    pub fn follow(&self, wanted: BTreeMap<String, Footprint>) {
        let table = self.table;
        let (mut followed, before) = (table.followed.lock(), table.tallies.load());
        let needs_count = wanted.iter().any(|(name, new)| before.get(name).is_none_or(|(old, _)| old != new));
        if !needs_count && wanted.len() == before.len() {
            return;
        }
        table.dropped.lock().extend(before.keys().filter(|name| !wanted.contains_key(*name)).cloned());
        table.has_tallies.store(!wanted.is_empty(), Ordering::SeqCst);
        let tallies = wanted.into_iter().map(|(name, footprint)| {
            let tally = before.get(&name).map(|(_, tally)| tally.clone()).unwrap_or_default();
            (name, (footprint, tally))
        });
        table.tallies.store(Arc::new(tallies.collect()));
        *followed = table.stamp.load(Ordering::SeqCst);
        if needs_count {
            table.counter.begin_anew();
        }
    }

    /// Whether no bucket has a quota.
    pub fn is_empty(&self) -> bool {
        !self.table.has_tallies.load(Ordering::SeqCst)
    }

    /// What the buckets hold in these partitions. `since` is 0, or from the last report on the same partitions.
    pub fn report(&self, partitions: &PartitionSet, since: u64) -> SizeReport {
        let followed = self.table.followed.lock();
        let next = self.table.stamp.fetch_add(1, Ordering::SeqCst) + 1;
        let is_whole = since <= *followed || since >= next;
        let mut sizes = BTreeMap::new();
        for (name, (_, tally)) in self.table.tallies.load().iter() {
            let tally = tally.lock();
            if is_whole || tally.changed >= since {
                let wanted = tally.bytes.iter().filter(|(partition, _)| partitions.contains(**partition));
                sizes.insert(name.clone(), wanted.map(|(_, bytes)| bytes).sum());
            }
        }
        SizeReport { sizes, is_whole, next }
    }
}

impl BucketState {
    /// Notes that the envelope of a key goes from one length to another. The key must be locked, and the write in flight.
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
        let (Some((footprint, tally)), Some(serving)) = (tallies.get(key.bucket()), serving.get()) else { return };
        let partition = serving.trees.partitions().partition_of(key.token());
        let (before, after) = (footprint.bytes(key, before), footprint.bytes(key, after));
        // Held until the tally has changed, so that a count of this partition cannot end in between.
        let _pass = self.sizes.counter.note(partition, key, before, after);
        self.sizes.change_size(clock, tally, partition, |bytes| (bytes + after).saturating_sub(before));
    }
}

impl SizeTable {
    fn change_size(
        &self,
        clock: &ClusterClock,
        tally: &Mutex<Tally>,
        partition: PartitionId,
        change: impl FnOnce(u64) -> u64,
    ) {
        let mut tally = tally.lock();
        let before = tally.bytes.get(&partition).copied().unwrap_or(0);
        match change(before) {
            after if after == before => return,
            0 => tally.bytes.remove(&partition),
            after => tally.bytes.insert(partition, after),
        };
        tally.changed = self.stamp.load(Ordering::SeqCst);
        tally.unsaved_since.get_or_insert_with(|| clock.seconds());
    }
}
