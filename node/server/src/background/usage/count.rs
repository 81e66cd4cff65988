//! Counts what buckets hold in some partitions of this disk.
//!
//! If that is more than one count may read, the rest is estimated: a hash spreads the keys evenly, so the partitions
//! that were read stand for the others. The keys of small buckets are counted by their names, since a sample could miss
//! them. Groups do not spread evenly, so the estimates of their buckets come from a [survey](super::survey).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_coordinator::Bucket;
use rondo_ring::{PartitionId, PartitionSet, Token};
use rondo_storage::Key;
use rondo_storage::store::{RowPart, Store};
use rondo_storage::versions::{Conflict, Object};
use serde::{Deserialize, Serialize};

use crate::catalogue::buckets::Buckets;

/// Maximum number of buckets in a count. Further ones, by name, are left out.
pub(super) const BUCKETS_MAX: usize = 10_000;
/// Maximum number of rows that are read at once.
pub(super) const PAGE_ROWS_MAX: usize = 1_024;
/// Size in bytes at which such a page ends.
pub(super) const PAGE_BYTES_MAX: usize = 4 << 20;
/// A sample with this many keys of a bucket is a good estimate: it is seldom wrong by more than a tenth.
const SAMPLED_KEYS_MIN: u64 = 400;
/// Maximum number of keys with a value in a small bucket.
const SMALL_BUCKET_KEYS_MAX: usize = 1_000;
/// Time limit for counting all small buckets.
const SMALL_BUCKETS_TIME_MAX: Duration = Duration::from_secs(1);

/// What a bucket holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketUsage {
    /// Keys with a live value.
    pub keys: u64,
    /// Size of all live values in bytes.
    pub bytes: u64,
    /// Keys without a live value, because it was deleted or has expired.
    pub tombstones: u64,
    /// Keys with more than one live version.
    pub siblings: u64,
    /// The bytes that would count towards a quota: also keys, metadata and tombstones. Releases up to 0.4.0 do not count them.
    #[serde(skip)]
    pub stored: u64,
}

impl BucketUsage {
    /// Adds a row of a bucket with these properties. `None` if it cannot be decoded.
    pub(super) fn add_row(&mut self, key: &Key, envelope: &Bytes, now_us: u64, bucket: &Bucket) -> Option<()> {
        self.add_object(&Object::decode_verified(envelope).ok()?, now_us, bucket.conflict);
        self.stored += bucket.footprint().bytes(key, envelope.len());
        Some(())
    }

    /// Adds a key with its versions.
    pub(crate) fn add_object(&mut self, object: &Object, now_us: u64, conflict: Conflict) {
        let rendered = object.is_document().then(|| {
            let mut document = object.clone();
            document.render();
            document
        });
        let object = rendered.as_ref().unwrap_or(object);
        let sizes = || object.shown(now_us, conflict).filter_map(|sibling| sibling.value.as_ref()).map(Bytes::len);
        match sizes().count() {
            0 => self.tombstones += 1,
            versions => {
                self.keys += 1;
                self.siblings += u64::from(versions > 1);
                self.bytes += sizes().sum::<usize>() as u64;
            }
        }
    }

    /// Adds what another node has counted.
    pub(super) fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.tombstones += other.tombstones;
        self.siblings += other.siblings;
        self.stored += other.stored;
    }

    /// Multiplies each number, to estimate a whole from a part.
    pub(super) fn scaled(&self, factor: f64) -> Self {
        let scaled = |number: u64| (number as f64 * factor).round() as u64;
        Self {
            keys: scaled(self.keys),
            bytes: scaled(self.bytes),
            tombstones: scaled(self.tombstones),
            siblings: scaled(self.siblings),
            stored: scaled(self.stored),
        }
    }
}

/// How much one count may read. It ends soon after the first of these limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct CountLimits {
    pub(super) rows: usize,
    pub(super) bytes: usize,
    pub(super) time: Duration,
}

impl Default for CountLimits {
    fn default() -> Self {
        Self { rows: 500_000, bytes: 512 << 20, time: Duration::from_secs(2) }
    }
}

/// What is left of the limits.
pub(super) struct Budget {
    rows: usize,
    bytes: usize,
    until: Instant,
}

impl Budget {
    pub(super) fn new(limits: CountLimits) -> Self {
        Self { rows: limits.rows, bytes: limits.bytes, until: Instant::now() + limits.time }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.rows == 0 || self.bytes == 0 || Instant::now() >= self.until
    }

    pub(super) fn spend(&mut self, rows: &[(Bytes, Bytes)]) {
        self.rows = self.rows.saturating_sub(rows.len());
        let bytes = rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// One count of some partitions.
pub(super) struct Count<'a> {
    store: &'a Store,
    properties: &'a Buckets,
    /// Values that expire later than this time, in µs since 1970, are live.
    now_us: u64,
    partitions: &'a PartitionSet,
    buckets: BTreeMap<String, BucketUsage>,
    /// Estimates that are better than those from a sample of partitions.
    estimates: BTreeMap<String, BucketUsage>,
}

impl<'a> Count<'a> {
    pub(super) fn new(store: &'a Store, properties: &'a Buckets, now_us: u64, partitions: &'a PartitionSet) -> Self {
        Self { store, properties, now_us, partitions, buckets: BTreeMap::new(), estimates: BTreeMap::new() }
    }

    /// Takes these numbers for their buckets, unless all rows can be counted.
    pub(super) fn with_estimates(self, estimates: BTreeMap<String, BucketUsage>) -> Self {
        Self { estimates, ..self }
    }

    /// Counts the partitions, beginning with `next`, and sets it for the next count. `None` if nothing could be read.
    /// Waits for the disk.
    ///
    /// The result also has the buckets whose values are all in other partitions. So none of them is missing while the
    /// node that leads those partitions does not answer.
    pub(super) fn run(mut self, next: &mut PartitionId, limits: CountLimits) -> Option<BTreeMap<String, BucketUsage>> {
        let mut budget = Budget::new(limits);
        let (later, earlier): (Vec<_>, Vec<_>) = self.partitions.iter().partition(|partition| *partition >= *next);
        let mut remaining = later.into_iter().chain(earlier);
        let mut counted = 0.0;
        while !budget.is_spent() {
            let Some(partition) = remaining.next() else { break };
            counted += self.add_partition(partition, &mut budget);
        }
        *next = remaining.next().unwrap_or(*next);
        self.add_names();
        let all = self.partitions.len() as f64;
        if counted < all {
            if counted == 0.0 {
                return None;
            }
            self.estimate_rest(all / counted);
        }
        Some(self.buckets)
    }

    /// Returns which part of the partition was counted, 0 to 1. It is less than 1 if the budget is spent, or if rows
    /// cannot be read.
    fn add_partition(&mut self, partition: PartitionId, budget: &mut Budget) -> f64 {
        let (first, last) = self.partitions.of().tokens(partition);
        let mut through: Option<Bytes> = None;
        while !budget.is_spent() {
            let rows_max = budget.rows.min(PAGE_ROWS_MAX);
            let page = self.store.scan_tokens((first, last), through.as_deref(), rows_max, PAGE_BYTES_MAX);
            let Ok(page) = page else { break };
            budget.spend(&page.rows);
            page.rows.into_iter().for_each(|(row, envelope)| self.add_row(row, &envelope));
            if page.complete {
                return 1.0;
            }
            through = page.last;
        }
        let token = through.and_then(|row| row.first_chunk().map(|token| Token(u64::from_be_bytes(*token))));
        token.map_or(0.0, |token| (token.0 - first.0) as f64 / (last.0 - first.0) as f64)
    }

    fn add_row(&mut self, row: Bytes, envelope: &Bytes) {
        let Ok(key) = Key::from_row(row) else { return };
        let (bucket, mut usage) = (key.bucket(), BucketUsage::default());
        let Some(()) = usage.add_row(&key, envelope, self.now_us, &self.properties.get(bucket)) else { return };
        if let Some(sum) = self.buckets.get_mut(bucket) {
            return sum.add(&usage);
        }
        self.buckets.insert(bucket.to_owned(), usage);
        self.keep_first();
    }

    /// Keeps the first [`BUCKETS_MAX`] names. A bucket that was removed can come back only to be removed again, so the
    /// counts of those that stay are complete.
    fn keep_first(&mut self) {
        while self.buckets.len() > BUCKETS_MAX {
            self.buckets.pop_last();
        }
    }

    /// Completes the count of a sample. All partitions together are larger by this factor.
    fn estimate_rest(&mut self, factor: f64) {
        let until = Instant::now() + SMALL_BUCKETS_TIME_MAX;
        let mut buckets = std::mem::take(&mut self.buckets);
        for (bucket, usage) in &mut buckets {
            let exact = if usage.keys < SAMPLED_KEYS_MIN { self.small_bucket(bucket, until) } else { None };
            let estimate = self.estimates.get(bucket).copied().unwrap_or_else(|| usage.scaled(factor));
            // Deleted keys have no names.
            *usage = exact.map_or(estimate, |exact| {
                let stored = if estimate.tombstones > 0 { exact.stored.max(estimate.stored) } else { exact.stored };
                BucketUsage { tombstones: estimate.tombstones, stored, ..exact }
            });
        }
        self.buckets = buckets;
    }

    /// Adds the buckets without keys in what was read. If the names cannot be read, the buckets with counts have to do.
    fn add_names(&mut self) {
        for bucket in self.store.buckets().names(None, BUCKETS_MAX).unwrap_or_default() {
            self.buckets.entry(bucket).or_default();
        }
        self.keep_first();
    }

    /// Counts each key that has a value. `None` if there are too many, if one cannot be read, or if the time is over.
    fn small_bucket(&self, bucket: &str, until: Instant) -> Option<BucketUsage> {
        if Instant::now() >= until {
            return None;
        }
        let keys = self.store.buckets().keys_of_small_bucket(bucket, SMALL_BUCKET_KEYS_MAX).ok()??;
        let (mut usage, properties) = (BucketUsage::default(), self.properties.get(bucket));
        let counted = keys.iter().filter(|key| self.partitions.covers(key.token()));

        self.store.prefetch(counted.clone().map(|key| key.row()), RowPart::Whole);
        for key in counted {
            if let Some(envelope) = self.store.row(key.row()).ok()? {
                usage.add_row(key, &envelope, self.now_us, &properties)?;
            }
            if Instant::now() >= until {
                return None;
            }
        }
        Some(usage)
    }
}
