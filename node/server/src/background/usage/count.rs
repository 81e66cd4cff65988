//! Counts the keys and bytes of each bucket in some partitions of this disk. `usage.rs` runs such a [`PartitionsCount`]
//! on a blocking thread when a client asks for the sizes of the buckets.
//!
//! A count reads partition after partition until its [`CountBudget`] is spent. If rows remain, it estimates them:
//!
//! - A hash spreads the keys evenly, so the partitions that were read are a sample that stands for the others.
//! - A sample could miss a small bucket, so its keys are looked up by name and counted exactly.
//! - All keys of a group are in one partition, so a sample of partitions misjudges grouped buckets. The caller passes
//!   in estimates for those, from a [survey](super::survey) that samples every small slice of the ring.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_coordinator::Bucket;
use rondo_ring::{PartitionId, PartitionSet};
use rondo_storage::Key;
use rondo_storage::store::{RowPart, Store};
use rondo_storage::versions::{Conflict, Object};
use serde::{Deserialize, Serialize};

use crate::catalogue::buckets::Buckets;

/// Maximum number of buckets in a count. The buckets that come later in the order of names are left out.
pub(super) const BUCKETS_MAX: usize = 10_000;
/// Maximum number of rows in a *page*, the result of one read from the store.
pub(super) const PAGE_ROWS_MAX: usize = 1_024;
/// Size in bytes at which a page ends.
pub(super) const PAGE_BYTES_MAX: usize = 4 << 20;
/// A sample with this many keys of a bucket is a good estimate: it is seldom wrong by more than a tenth.
const SAMPLED_KEYS_MIN: u64 = 400;
/// A bucket is small, and can be counted exactly, if at most this many of its keys have a value.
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
    /// The bytes that would count towards a quota, which include keys, metadata and tombstones. Releases up to 0.4.0 do
    /// not report this number.
    #[serde(skip)]
    pub stored: u64,
}

impl BucketUsage {
    /// Adds a row of a bucket with these properties. `None` if it cannot be decoded.
    pub(super) fn add_row(&mut self, key: &Key, envelope: &Bytes, now_us: u64, bucket: &Bucket) -> Option<()> {
        let object = Object::decode_verified(envelope).ok()?;
        self.add_object(&object, now_us, bucket.conflict);
        // The footprint adds the overhead that each key counts towards a quota.
        self.stored += bucket.footprint().bytes(key, envelope.len());
        Some(())
    }

    /// Adds a key with its versions, as a reader sees them at `now_us`.
    pub(crate) fn add_object(&mut self, object: &Object, now_us: u64, conflict: Conflict) {
        // A document counts as the JSON that a reader would get.
        let mut rendered;
        let object = if object.is_document() {
            rendered = object.clone();
            rendered.render();
            &rendered
        } else {
            object
        };

        let value_sizes =
            || object.shown(now_us, conflict).filter_map(|sibling| sibling.value.as_ref()).map(Bytes::len);

        match value_sizes().count() {
            0 => self.tombstones += 1,
            versions => {
                self.keys += 1;
                self.siblings += u64::from(versions > 1);
                self.bytes += value_sizes().sum::<usize>() as u64;
            }
        }
    }

    /// Adds the numbers of another count.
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

/// How much one count may read. It ends soon after it has reached any of these limits.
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

/// What a running count has left of its [`CountLimits`].
pub(super) struct CountBudget {
    rows: usize,
    bytes: usize,
    until: Instant,
}

impl CountBudget {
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
pub(super) struct PartitionsCount<'a> {
    store: &'a Store,
    properties: &'a Buckets,
    /// Values that expire later than this time, in µs since 1970, are live.
    now_us: u64,
    partitions: &'a PartitionSet,
    /// What has been counted so far.
    buckets: BTreeMap<String, BucketUsage>,
    /// The caller's estimates for the grouped buckets, which a sample of partitions would misjudge.
    estimates: BTreeMap<String, BucketUsage>,
}

impl<'a> PartitionsCount<'a> {
    pub(super) fn new(store: &'a Store, properties: &'a Buckets, now_us: u64, partitions: &'a PartitionSet) -> Self {
        Self { store, properties, now_us, partitions, buckets: BTreeMap::new(), estimates: BTreeMap::new() }
    }

    /// Provides estimates for some buckets. They are used only if the count cannot read all rows.
    pub(super) fn with_estimates(self, estimates: BTreeMap<String, BucketUsage>) -> Self {
        Self { estimates, ..self }
    }

    /// Counts or estimates the usage of each bucket in `self.partitions`. Returns `None` if nothing could be read.
    /// Waits for the disk.
    ///
    /// The count begins at the partition `next` and wraps around. If it leaves partitions unread, it sets `next` to the
    /// first of them, so that successive counts take different samples. For example, with 40 partitions and a budget
    /// that ends halfway through the third, 2.5 are read, the numbers are multiplied by 16, and `next` is the fourth.
    ///
    /// Each member counts different partitions, and the results are added up. The result also names, with zeros, the
    /// buckets whose values are all in other partitions of this disk. So such a bucket is still listed if the member
    /// that counts those partitions does not respond.
    pub(super) fn run(mut self, next: &mut PartitionId, limits: CountLimits) -> Option<BTreeMap<String, BucketUsage>> {
        let mut budget = CountBudget::new(limits);
        let (later, earlier): (Vec<_>, Vec<_>) = self.partitions.iter().partition(|partition| *partition >= *next);
        let mut remaining = later.into_iter().chain(earlier);

        // The number of partitions read. It has a fraction if a partition was read only in part.
        let mut counted_partitions = 0.0;
        while !budget.is_spent() {
            let Some(partition) = remaining.next() else { break };
            counted_partitions += self.add_partition(partition, &mut budget);
        }
        if let Some(first_unread) = remaining.next() {
            *next = first_unread;
        }

        // Each member counts different partitions, and the caller adds up the results. Name every bucket of this disk,
        // even with zeros, so that it is listed if the member that counts its keys does not respond. This also lets
        // `estimate_rest` look up the small buckets that the sample has missed.
        self.add_unseen_buckets();

        let all_partitions = self.partitions.len() as f64;
        if counted_partitions < all_partitions {
            if counted_partitions == 0.0 {
                return None;
            }
            self.estimate_rest(all_partitions / counted_partitions);
        }

        Some(self.buckets)
    }

    /// Counts a partition, and returns the fraction of it that was read, from 0 to 1. That is less than 1 if the budget
    /// runs out, or if rows cannot be read.
    fn add_partition(&mut self, partition: PartitionId, budget: &mut CountBudget) -> f64 {
        // The first and the last ring token of the partition.
        let (first, last) = self.partitions.of().tokens(partition);
        let mut last_row: Option<Bytes> = None;

        while !budget.is_spent() {
            let rows_max = budget.rows.min(PAGE_ROWS_MAX);
            let page = self.store.scan_tokens((first, last), last_row.as_deref(), rows_max, PAGE_BYTES_MAX);
            let Ok(page) = page else { break };
            budget.spend(&page.rows);

            for (row, envelope) in page.rows {
                self.add_row(row, &envelope);
            }

            if page.complete {
                return 1.0;
            }
            last_row = page.last;
        }

        // A row's key begins with its token, which shows how far into the partition the scan has got.
        let Some(token_bytes) = last_row.as_ref().and_then(|row| row.first_chunk()) else { return 0.0 };
        let token = u64::from_be_bytes(*token_bytes);
        (token - first.0) as f64 / (last.0 - first.0) as f64
    }

    /// Adds a row to its bucket's count. A row that cannot be decoded is skipped.
    fn add_row(&mut self, row: Bytes, envelope: &Bytes) {
        let Ok(key) = Key::from_row(row) else { return };
        let bucket = key.bucket();

        let mut usage = BucketUsage::default();
        let Some(()) = usage.add_row(&key, envelope, self.now_us, &self.properties.get(bucket)) else { return };

        if let Some(sum) = self.buckets.get_mut(bucket) {
            sum.add(&usage);
        } else {
            self.buckets.insert(bucket.to_owned(), usage);
            self.drop_excess_buckets();
        }
    }

    /// Keeps the first [`BUCKETS_MAX`] names. If a dropped bucket comes up again, it is dropped again at once, so the
    /// counts of the buckets that stay are complete.
    fn drop_excess_buckets(&mut self) {
        while self.buckets.len() > BUCKETS_MAX {
            self.buckets.pop_last();
        }
    }

    /// Turns the count of a sample into an estimate for all partitions, which are larger by `factor`.
    fn estimate_rest(&mut self, factor: f64) {
        let deadline = Instant::now() + SMALL_BUCKETS_TIME_MAX;
        let mut buckets = std::mem::take(&mut self.buckets);

        for (bucket, usage) in &mut buckets {
            let estimate = match self.estimates.get(bucket) {
                Some(estimate) => *estimate,
                None => usage.scaled(factor),
            };

            // `usage` is still the unscaled sample. With few keys it is unreliable, so try to count the bucket exactly.
            if usage.keys < SAMPLED_KEYS_MIN
                && let Some(exact) = self.count_small_bucket(bucket, deadline)
            {
                // The lookup by name misses deleted keys, so `tombstones` comes from the estimate. `exact.stored` lacks
                // their bytes too. If there are any, it is only a lower bound, and the estimate is used if that is
                // higher.
                let stored = if estimate.tombstones > 0 { exact.stored.max(estimate.stored) } else { exact.stored };
                *usage = BucketUsage { tombstones: estimate.tombstones, stored, ..exact };
            } else {
                *usage = estimate;
            }
        }

        self.buckets = buckets;
    }

    /// Adds the buckets of this disk that had no key among the rows read. Adds none if their names cannot be read.
    fn add_unseen_buckets(&mut self) {
        for bucket in self.store.buckets().names(None, BUCKETS_MAX).unwrap_or_default() {
            self.buckets.entry(bucket).or_default();
        }
        self.drop_excess_buckets();
    }

    /// Counts each key of a bucket that has a value. Returns `None` if there are too many, if one cannot be read, or if
    /// the deadline passes.
    fn count_small_bucket(&self, bucket: &str, deadline: Instant) -> Option<BucketUsage> {
        if Instant::now() >= deadline {
            return None;
        }

        let Ok(Some(keys)) = self.store.buckets().keys_of_small_bucket(bucket, SMALL_BUCKET_KEYS_MAX) else {
            return None;
        };
        let properties = self.properties.get(bucket);
        let keys_to_count = keys.iter().filter(|key| self.partitions.covers(key.token()));
        self.store.prefetch(keys_to_count.clone().map(|key| key.row()), RowPart::Whole);

        let mut usage = BucketUsage::default();
        for key in keys_to_count {
            if let Some(envelope) = self.store.row(key.row()).ok()? {
                usage.add_row(key, &envelope, self.now_us, &properties)?;
            }
            if Instant::now() >= deadline {
                return None;
            }
        }

        Some(usage)
    }
}
