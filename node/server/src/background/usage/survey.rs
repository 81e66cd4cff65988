//! Estimates what grouped buckets hold in some partitions of this disk, and finds the groups that are far too large.
//!
//! A sample of partitions could miss a large group, or take it for typical. But all keys of a group are in one of 16,384 slices
//! of the ring, and spread evenly within it. So the first rows of every slice stand for its rest.

use std::collections::{BTreeMap, BinaryHeap};

use bytes::Bytes;
use rondo_ring::{PartitionCount, PartitionSet, Token};
use rondo_storage::Key;
use rondo_storage::store::Store;

use super::count::{BucketUsage, Budget, CountLimits, PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use crate::catalogue::buckets::Buckets;

/// The number of tokens in a slice, less one.
const SLICE_MASK: u64 = u64::MAX >> PartitionCount::MAX.trailing_zeros();
/// The number of rows in the first page of a slice. Each further page doubles what was read.
const FIRST_ROWS: usize = 16;
/// The number of groups that are counted in a slice. Its rows come in a random order, so a large group is among the first.
const GROUPS_MAX: usize = 8;
/// A group is large if it has this many times what a partition has on average without it.
const SHARES_MIN: u64 = 10;
/// Below both of these, no group is large.
const LARGE_KEYS_MIN: u64 = 100_000;
const LARGE_BYTES_MIN: u64 = 100_000_000;
/// The number of large groups that a node names.
const LARGE_GROUPS_MAX: usize = 5;

/// What the slices hold.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The grouped buckets, by name.
    pub(super) buckets: BTreeMap<String, BucketUsage>,
    /// All buckets together.
    all: BucketUsage,
    partitions: u64,
    /// The groups that are above the minimum of a large one.
    candidates: Vec<GroupUsage>,
}

/// About what a group holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupUsage {
    pub(crate) bucket: String,
    pub(crate) name: String,
    pub(crate) usage: BucketUsage,
}

/// The disk, and how its rows are judged.
pub(super) struct Surveyor<'a> {
    pub(super) store: &'a Store,
    pub(super) properties: &'a Buckets,
    /// Values that expire later than this time, in µs since 1970, are live.
    pub(super) now_us: u64,
}

/// What was read of a slice.
#[derive(Default)]
struct Slice {
    first: u64,
    /// The last row so far. `None` before the first page, and after the last one.
    through: Option<Bytes>,
    rows: usize,
    all: BucketUsage,
    buckets: BTreeMap<String, BucketUsage>,
    groups: Vec<GroupUsage>,
}

impl Surveyor<'_> {
    /// Reads the beginning of every slice, and then more of the fullest ones. `None` if nothing could be read. Waits for the disk.
    pub(super) fn run(&self, partitions: &PartitionSet, limits: CountLimits) -> Option<Survey> {
        let (mut budget, mut slices, mut covered) = (Budget::new(limits), Vec::new(), 0.0);
        // If the limits end this pass early, it is not always for the same partitions.
        let mut order = Vec::from_iter(partitions.iter());
        order.rotate_left(self.now_us as usize % partitions.len().max(1));
        for partition in order {
            covered += self.begin_slices(partitions.of().tokens(partition), &mut slices, &mut budget);
        }
        let open = slices.iter().enumerate().filter(|(_, slice)| slice.through.is_some());
        let mut open = BinaryHeap::from_iter(open.map(|(place, slice)| (slice.unread(), place)));
        while let Some((_, place)) = open.pop().filter(|_| !budget.is_spent()) {
            let slice = &mut slices[place];
            if self.read_page(slice, &mut budget).is_some() && slice.through.is_some() {
                open.push((slice.unread(), place));
            }
        }
        (covered > 0.0).then(|| Survey::of(slices, partitions.len(), covered))
    }

    /// Reads the first page of each slice that has rows. Returns which part of the tokens is covered, 0 to 1. It is less than 1
    /// if the budget is spent, or if rows cannot be read.
    fn begin_slices(&self, (first, last): (Token, Token), slices: &mut Vec<Slice>, budget: &mut Budget) -> f64 {
        let mut from = first;
        while !budget.is_spent() {
            let Ok(next) = self.store.scan_tokens((from, last), None, 1, PAGE_BYTES_MAX) else { break };
            let Some(row) = next.rows.first().map(|(row, _)| row).or(next.last.as_ref()) else { return 1.0 };
            let mut slice = Slice { first: token_of(row) & !SLICE_MASK, ..Slice::default() };
            let Some(()) = self.read_page(&mut slice, budget) else { break };
            let end = slice.first | SLICE_MASK;
            slices.push(slice);
            if end == last.0 {
                return 1.0;
            }
            from = Token(end + 1);
        }
        (from.0 - first.0) as f64 / (last.0 - first.0) as f64
    }

    fn read_page(&self, slice: &mut Slice, budget: &mut Budget) -> Option<()> {
        let (tokens, rows_max) =
            ((Token(slice.first), Token(slice.first | SLICE_MASK)), slice.rows.clamp(FIRST_ROWS, PAGE_ROWS_MAX));
        let page = self.store.scan_tokens(tokens, slice.through.as_deref(), rows_max, PAGE_BYTES_MAX).ok()?;
        budget.spend(&page.rows);
        slice.rows += page.rows.len() + page.damaged;
        slice.through = page.last.filter(|_| !page.complete).map(|row| Bytes::copy_from_slice(&row));
        for (row, envelope) in page.rows {
            let Ok(key) = Key::from_row(row) else { continue };
            let mut usage = BucketUsage::default();
            if usage.add_row(&key, &envelope, self.now_us, &self.properties.get(key.bucket())).is_some() {
                slice.add(&key, &usage);
            }
        }
        Some(())
    }
}

impl Slice {
    fn add(&mut self, key: &Key, usage: &BucketUsage) {
        self.all.add(usage);
        let Some(name) = key.group().map(|group| group.name()) else { return };
        self.buckets.entry(key.bucket().to_owned()).or_default().add(usage);
        match self.groups.iter().position(|group| group.bucket == key.bucket() && group.name == name) {
            Some(place) => self.groups[place].usage.add(usage),
            None if self.groups.len() < GROUPS_MAX => {
                self.groups.push(GroupUsage { bucket: key.bucket().into(), name: name.into(), usage: *usage });
            }
            None => {}
        }
    }

    /// The number of tokens after the last row that was read.
    fn unread(&self) -> u64 {
        self.through.as_ref().map_or(0, |row| (self.first | SLICE_MASK) - token_of(row))
    }

    /// How much larger the slice is than what was read. The last row marks the end of that part, so it does not count.
    fn factor(&self) -> f64 {
        if self.through.is_none() {
            return 1.0;
        }
        let read = (SLICE_MASK - self.unread() + 1) as f64 / SLICE_MASK as f64;
        ((self.rows.max(2) - 1) as f64 / self.rows.max(1) as f64 / read).max(1.0)
    }
}

impl Survey {
    /// The slices are those of `covered` partitions, which stand for all.
    fn of(slices: Vec<Slice>, partitions: usize, covered: f64) -> Self {
        let mut survey = Self { partitions: partitions as u64, ..Self::default() };
        let spread = partitions as f64 / covered;
        for slice in slices {
            let factor = slice.factor();
            survey.all.add(&slice.all.scaled(factor));
            for (bucket, usage) in slice.buckets {
                survey.buckets.entry(bucket).or_default().add(&usage.scaled(factor));
            }
            let groups = slice.groups.into_iter().map(|it| GroupUsage { usage: it.usage.scaled(factor), ..it });
            let is_sizeable = |it: &GroupUsage| it.usage.keys >= LARGE_KEYS_MIN || it.usage.bytes >= LARGE_BYTES_MIN;
            survey.candidates.extend(groups.filter(is_sizeable));
        }
        survey.buckets.values_mut().chain([&mut survey.all]).for_each(|usage| *usage = usage.scaled(spread));
        survey
    }

    /// The groups that are far larger than their share, the one with the most bytes first.
    pub(super) fn large_groups(&self) -> Vec<GroupUsage> {
        let exceeds =
            |own: u64, all: u64, min| own >= min && own * self.partitions >= SHARES_MIN * all.saturating_sub(own);
        let is_large = |GroupUsage { usage, .. }: &&GroupUsage| {
            exceeds(usage.keys, self.all.keys, LARGE_KEYS_MIN) || exceeds(usage.bytes, self.all.bytes, LARGE_BYTES_MIN)
        };
        let mut large = Vec::from_iter(self.candidates.iter().filter(is_large).cloned());
        large.sort_by_key(|group| std::cmp::Reverse(group.usage.bytes));
        large.truncate(LARGE_GROUPS_MAX);
        large
    }
}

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
            Vec::from_iter(Survey::of(slices, 80, 80.0).large_groups().into_iter().map(|group| group.name))
        };
        assert_eq!(large(slice("many/1", 100_000, 1), 10_000), ["many"]);
        assert_eq!(large(slice("heavy/1", 100, 100_000_000), 10_000), ["heavy"]);
        assert!(large(slice("small/1", 99_999, 1), 1).is_empty());
        assert!(large(slice("usual/1", 1_000_000, 1), 200_000).is_empty());
    }
}
