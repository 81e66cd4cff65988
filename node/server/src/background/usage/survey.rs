//! Estimates what grouped buckets hold in some partitions of this disk, and finds the groups that are far too large.
//!
//! For other buckets, a few partitions are a good sample of all (`count.rs`). But all keys of a group are in one
//! partition, so such a sample could miss a large group, or take it for typical. A *survey* therefore samples
//! differently. The ring is cut into 16,384 *slices*, each the size of the smallest possible partition. All keys of a
//! group are in one slice, and spread evenly within it, so the first rows of a slice stand for its rest.
//!
//! A survey has a *budget*, a limit on rows, bytes and time. It takes three steps:
//!
//! 1. Read the first page of every slice that has rows.
//! 2. Spend the rest of the budget on the slices with the largest unread part.
//! 3. Scale up what was read of each slice.
//!
//! Say the first 16 rows of a slice span a ten-thousandth of its tokens, and all belong to the group `acme`. The slice
//! then has about 150,000 rows, and so has `acme`. If the whole slice fits into one page, its count is exact.

use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use rondo_ring::{PartitionCount, PartitionSet, Token};
use rondo_storage::Key;
use rondo_storage::store::Store;

use super::count::{BucketUsage, CountBudget, CountLimits, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use crate::catalogue::buckets::Buckets;

/// The number of tokens in a slice, less one. As a mask, it selects the position of a token within its slice.
const SLICE_MASK: u64 = u64::MAX >> PartitionCount::MAX.trailing_zeros();
/// The number of rows in the first page of a slice. Each further page doubles what was read.
const FIRST_ROWS: usize = 16;
/// The maximum number of groups that are counted in a slice. A slice's rows come in hash order, so a large group is
/// among the first that appear.
const GROUPS_MAX: usize = 8;
/// A group is large if it is at least this many times the size of an average partition, not counting the group itself.
const SHARES_MIN: u64 = 10;
/// A group that is below both of these minimums is never large.
const LARGE_KEYS_MIN: u64 = 100_000;
const LARGE_BYTES_MIN: u64 = 100_000_000;
/// The number of large groups that a node names.
const LARGE_GROUPS_MAX: usize = 5;

/// The result of a survey. All its sizes are estimates.
#[derive(Debug, Default)]
pub(super) struct UsageSurvey {
    /// The grouped buckets, by name.
    pub(super) buckets: BTreeMap<String, BucketUsage>,
    /// All buckets together.
    all: BucketUsage,
    /// The number of partitions that the survey is about.
    partitions: u64,
    /// The groups that reach [`LARGE_KEYS_MIN`] or [`LARGE_BYTES_MIN`].
    candidates: Vec<GroupUsage>,
}

/// An estimate of what a group holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupUsage {
    pub(crate) bucket: String,
    pub(crate) name: String,
    pub(crate) usage: BucketUsage,
}

/// Runs a survey of one store.
pub(super) struct Surveyor<'a> {
    pub(super) store: &'a Store,
    pub(super) properties: &'a Buckets,
    /// Values that expire later than this time, in µs since 1970, are live.
    pub(super) now_us: u64,
}

/// What has been read of a slice so far.
#[derive(Default)]
struct Slice {
    first_token: u64,
    /// The row after which the next page begins. `None` before the first page, and after the last one.
    resume_after: Option<Bytes>,
    rows_read: usize,
    /// All buckets together.
    all: BucketUsage,
    /// The grouped buckets, by name.
    buckets: BTreeMap<String, BucketUsage>,
    /// The first [`GROUPS_MAX`] groups that appeared.
    groups: Vec<GroupUsage>,
}

impl Surveyor<'_> {
    /// Reads the beginning of every slice, and then more of the fullest ones. Returns `None` if nothing could be read.
    /// Waits for the disk.
    pub(super) fn run(&self, partitions: &PartitionSet, limits: CountLimits) -> Option<UsageSurvey> {
        let mut budget = CountBudget::new(limits);

        // The order depends on the time, so that a budget that runs out does not always skip the same partitions.
        let mut order = Vec::from_iter(partitions.iter());
        order.rotate_left(self.now_us as usize % partitions.len().max(1));

        let mut slices = Vec::new();
        let mut covered_partitions = 0.0;
        for partition in order {
            // `partitions.of()` is the ring's number of partitions, and `tokens` gives a partition's first and last
            // token.
            covered_partitions += self.read_first_pages(partitions.of().tokens(partition), &mut slices, &mut budget);
        }

        self.read_further_pages(&mut slices, &mut budget);

        if covered_partitions > 0.0 {
            Some(UsageSurvey::of(slices, partitions.len(), covered_partitions))
        } else {
            None
        }
    }

    /// Reads the first page of each slice that has rows between two tokens. Returns the fraction of that range that it
    /// has covered, from 0 to 1. That is less than 1 if the budget runs out, or if rows cannot be read.
    fn read_first_pages(
        &self,
        (first, last): (Token, Token),
        slices: &mut Vec<Slice>,
        budget: &mut CountBudget,
    ) -> f64 {
        let mut from = first;

        while !budget.is_spent() {
            // Reading one row finds the next slice that has rows, and so skips all empty slices at once. If that row is
            // damaged, its key is only in `probe.last`.
            let Ok(probe) = self.store.scan_tokens((from, last), None, 1, PAGE_BYTES_MAX) else { break };
            let next_row = probe.rows.first().map(|(row, _)| row).or(probe.last.as_ref());
            let Some(next_row) = next_row else { return 1.0 };

            let mut slice = Slice { first_token: token_of(next_row) & !SLICE_MASK, ..Slice::default() };
            let Some(()) = self.read_page(&mut slice, budget) else { break };
            let slice_end = slice.last_token();
            slices.push(slice);

            if slice_end == last.0 {
                return 1.0;
            }
            from = Token(slice_end + 1);
        }

        (from.0 - first.0) as f64 / (last.0 - first.0) as f64
    }

    /// Spends the rest of the budget on unfinished slices, always on the one with the most unread tokens.
    fn read_further_pages(&self, slices: &mut [Slice], budget: &mut CountBudget) {
        let mut unfinished = BinaryHeap::new();
        for (index, slice) in slices.iter().enumerate() {
            if slice.resume_after.is_some() {
                unfinished.push((slice.unread_tokens(), index));
            }
        }

        while let Some((_, index)) = unfinished.pop()
            && !budget.is_spent()
        {
            let slice = &mut slices[index];
            let was_read = self.read_page(slice, budget).is_some();
            if was_read && slice.resume_after.is_some() {
                unfinished.push((slice.unread_tokens(), index));
            }
        }
    }

    /// Adds the next page of a slice to it. Returns `None` if the page cannot be read.
    fn read_page(&self, slice: &mut Slice, budget: &mut CountBudget) -> Option<()> {
        let tokens = (Token(slice.first_token), Token(slice.last_token()));
        let rows_max = slice.rows_read.clamp(FIRST_ROWS, PAGE_ROWS_MAX);
        let page = self.store.scan_tokens(tokens, slice.resume_after.as_deref(), rows_max, PAGE_BYTES_MAX).ok()?;
        budget.spend(&page.rows);

        slice.rows_read += page.rows.len() + page.damaged;
        slice.resume_after = match page.last {
            Some(row) if !page.complete => Some(Bytes::copy_from_slice(&row)),
            _ => None,
        };

        for (row, envelope) in page.rows {
            let Ok(key) = Key::from_row(row) else { continue };
            let mut usage = BucketUsage::default();
            // A row that cannot be decoded is skipped.
            if usage.add_row(&key, &envelope, self.now_us, &self.properties.get(key.bucket())).is_some() {
                slice.add(&key, &usage);
            }
        }

        Some(())
    }
}

impl Slice {
    /// Adds one key to the slice's total, and, if it belongs to a group, to its bucket and its group.
    fn add(&mut self, key: &Key, usage: &BucketUsage) {
        self.all.add(usage);

        let Some(name) = key.group().map(|group| group.name()) else { return };
        self.buckets.entry(key.bucket().to_owned()).or_default().add(usage);

        let known = self.groups.iter_mut().find(|group| group.bucket == key.bucket() && group.name == name);
        if let Some(group) = known {
            group.usage.add(usage);
        } else if self.groups.len() < GROUPS_MAX {
            self.groups.push(GroupUsage { bucket: key.bucket().into(), name: name.into(), usage: *usage });
        }
    }

    fn last_token(&self) -> u64 {
        self.first_token | SLICE_MASK
    }

    /// The number of tokens after the last row that was read.
    fn unread_tokens(&self) -> u64 {
        match &self.resume_after {
            Some(row) => self.last_token() - token_of(row),
            None => 0,
        }
    }

    /// How many times as large the whole slice is as the part that was read.
    fn scale_factor(&self) -> f64 {
        if self.resume_after.is_none() {
            return 1.0;
        }

        let tokens_read = SLICE_MASK - self.unread_tokens() + 1;
        let fraction_read = tokens_read as f64 / SLICE_MASK as f64;

        // The part that was read ends exactly at a row, which makes it look too dense. So that last row is not counted:
        // 16 rows in a tenth of the slice give an estimate of 150 rows, not 160.
        let rows_before_last = self.rows_read.max(2) - 1;
        let correction = rows_before_last as f64 / self.rows_read.max(1) as f64;

        (correction / fraction_read).max(1.0)
    }
}

impl UsageSurvey {
    /// Scales the slices up to an estimate for all `partitions`, of which only `covered_partitions` were sampled.
    fn of(slices: Vec<Slice>, partitions: usize, covered_partitions: f64) -> Self {
        let mut survey = Self { partitions: partitions as u64, ..Self::default() };

        // First each slice is scaled up from the part of it that was read.
        for slice in slices {
            let factor = slice.scale_factor();

            survey.all.add(&slice.all.scaled(factor));
            for (bucket, usage) in slice.buckets {
                survey.buckets.entry(bucket).or_default().add(&usage.scaled(factor));
            }

            for mut group in slice.groups {
                group.usage = group.usage.scaled(factor);
                if group.usage.keys >= LARGE_KEYS_MIN || group.usage.bytes >= LARGE_BYTES_MIN {
                    survey.candidates.push(group);
                }
            }
        }

        // Then the covered partitions stand for the others. Groups are not scaled again, as each is in a single slice.
        let factor = partitions as f64 / covered_partitions;
        for usage in survey.buckets.values_mut() {
            *usage = usage.scaled(factor);
        }
        survey.all = survey.all.scaled(factor);

        survey
    }

    /// The groups that are far larger than an average partition, the one with the most bytes first.
    pub(super) fn large_groups(&self) -> Vec<GroupUsage> {
        let mut large = Vec::from_iter(self.candidates.iter().filter(|group| self.is_large(&group.usage)).cloned());
        large.sort_by_key(|group| std::cmp::Reverse(group.usage.bytes));
        large.truncate(LARGE_GROUPS_MAX);
        large
    }

    fn is_large(&self, group: &BucketUsage) -> bool {
        if group.keys >= LARGE_KEYS_MIN && self.dwarfs_average_partition(group.keys, self.all.keys) {
            return true;
        }
        group.bytes >= LARGE_BYTES_MIN && self.dwarfs_average_partition(group.bytes, self.all.bytes)
    }

    /// Whether a group's part of `total` is [`SHARES_MIN`] times what each partition has of the rest, on average.
    fn dwarfs_average_partition(&self, group: u64, total: u64) -> bool {
        // This is `group >= SHARES_MIN * (rest / partitions)` without the division.
        let rest = total.saturating_sub(group);
        group * self.partitions >= SHARES_MIN * rest
    }
}

/// The token with which a row's key begins.
fn token_of(row: &[u8]) -> u64 {
    row.first_chunk().map_or(0, |token| u64::from_be_bytes(*token))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(name: &str, keys: u64, bytes: u64) -> Slice {
        let mut slice = Slice::default();
        slice.add(&Key::new("b~grouped", name).unwrap(), &BucketUsage { keys, bytes, ..BucketUsage::default() });
        slice
    }

    #[test]
    fn a_group_is_large_if_it_is_far_above_both_the_minimum_and_the_others() {
        let large = |first: Slice, others: u64| {
            let slices = (0..80).map(|number| slice(&number.to_string(), others, others)).chain([first]).collect();
            Vec::from_iter(UsageSurvey::of(slices, 80, 80.0).large_groups().into_iter().map(|group| group.name))
        };
        assert_eq!(large(slice("many/1", 100_000, 1), 10_000), ["many"]);
        assert_eq!(large(slice("heavy/1", 100, 100_000_000), 10_000), ["heavy"]);
        assert!(large(slice("small/1", 99_999, 1), 1).is_empty());
        assert!(large(slice("usual/1", 1_000_000, 1), 200_000).is_empty());
    }
}
