//! Estimates the number of operations on each bucket, key and access token, so that the console can show the busiest.
//!
//! Each worker has its own [`WorkerTally`], and calls it for every operation. To keep that cheap, a busy worker records only
//! a sample of its operations. The reporter empties all tallies every second, and the counts between two such moments
//! are a [`Period`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rondo_api::reports::Hot;
use rondo_storage::Key;

/// This many operations at the start of a period are all recorded, so that low rates are exact.
const EXACT_MAX: u64 = 64;
/// Of the further operations, one in this many is recorded, and stands for this many.
const SAMPLED_ONE_IN: u64 = 64;
/// The maximum number of buckets, and of access tokens, in a period. Further ones are ignored, because a busy one is
/// almost certainly among the first that appear.
const NAMES_MAX: usize = 64;
/// The maximum number of keys in a period.
const KEYS_MAX: usize = 256;
/// The most buckets, keys and access tokens in a report, for each of the three.
const REPORTED_MAX: usize = 32;
/// A key is reported only if it was sampled this often. Otherwise it may have been drawn by chance.
const KEY_SAMPLES_MIN: u64 = 3;
/// 2⁶⁴ divided by the golden ratio. Its multiples spread evenly over all values of a `u64`.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The operations of one worker since the last [`take`](Self::take).
#[derive(Debug, Default)]
pub(crate) struct WorkerTally {
    /// The number of all operations in this period, whether they were recorded or not.
    operations: AtomicU64,
    period: Mutex<Period>,
}

/// What one worker has recorded in one period.
#[derive(Clone, Debug, Default)]
pub(super) struct Period {
    buckets: Counts<String>,
    /// By the key of the row, which encodes the bucket and the key.
    keys: Counts<Vec<u8>>,
    tokens: Counts<String>,
}

type Counts<Name> = BTreeMap<Name, Count>;

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    /// The estimated number of operations.
    operations: u64,
    /// The number of recorded operations on which the estimate rests.
    samples: u64,
}

impl Count {
    fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.samples += other.samples;
    }
}

impl WorkerTally {
    /// Counts an operation. Under load, this nearly always costs only one atomic addition.
    pub(crate) fn count(&self, bucket: &str, key: Option<&Key>, token: Option<&str>) {
        let number = self.operations.fetch_add(1, Ordering::Relaxed);
        let weight = if number < EXACT_MAX {
            1
        } else if is_sampled(number) {
            SAMPLED_ONE_IN
        } else {
            return;
        };

        let count = Count { operations: weight, samples: 1 };
        let mut period = self.period.lock();
        add_count(&mut period.buckets, bucket, count, NAMES_MAX);
        if let Some(key) = key {
            add_count(&mut period.keys, &key.row()[..], count, KEYS_MAX);
        }
        if let Some(token) = token {
            add_count(&mut period.tokens, token, count, NAMES_MAX);
        }
    }

    /// Returns the counts, and begins a new period.
    pub(super) fn take(&self) -> Period {
        self.operations.store(0, Ordering::Relaxed);
        std::mem::take(&mut self.period.lock())
    }
}

/// Selects one in [`SAMPLED_ONE_IN`] operations by its number. A fixed interval would distort the counts of a client
/// that repeats a pattern of requests, so the number is scrambled first.
fn is_sampled(number: u64) -> bool {
    number.wrapping_mul(SPREAD) < u64::MAX / SAMPLED_ONE_IN
}

/// Adds to the count of a name. A new name is ignored if there are already `names_max` names.
fn add_count<Name: ToOwned<Owned: Ord> + Ord + ?Sized>(
    counts: &mut Counts<Name::Owned>,
    name: &Name,
    new: Count,
    names_max: usize,
) {
    if let Some(count) = counts.get_mut(name) {
        count.add(new);
    } else if counts.len() < names_max {
        counts.insert(name.to_owned(), new);
    }
}

/// The busiest buckets in these periods, with their operations.
pub(super) fn busiest_buckets<'a>(periods: impl Iterator<Item = &'a Period>) -> BTreeMap<String, u64> {
    // One sample is enough for a bucket to be reported. The same holds for an access token below.
    busiest(periods.map(|period| &period.buckets), 1).collect()
}

/// The busiest keys and access tokens in these periods, with their operations.
pub(super) fn hottest<'a>(periods: impl Iterator<Item = &'a Period> + Clone) -> Hot {
    let mut keys = BTreeMap::new();
    for (row, operations) in busiest(periods.clone().map(|period| &period.keys), KEY_SAMPLES_MIN) {
        if let Ok(key) = Key::from_row(row.into()) {
            keys.insert((key.bucket().to_owned(), key.key().to_owned()), operations);
        }
    }

    let tokens = busiest(periods.map(|period| &period.tokens), 1).collect();
    Hot { keys, tokens }
}

/// Adds up the counts of several periods, and returns the names with the most operations. A name that was sampled fewer
/// than `samples_min` times is left out.
fn busiest<'a, Name: Clone + Ord + 'a>(
    periods: impl Iterator<Item = &'a Counts<Name>>,
    samples_min: u64,
) -> impl Iterator<Item = (Name, u64)> {
    let mut sums = Counts::<&Name>::new();
    for (name, count) in periods.flatten() {
        sums.entry(name).or_default().add(*count);
    }

    let mut ranking = Vec::from_iter(sums.into_iter().filter(|(_, count)| count.samples >= samples_min));
    ranking.sort_by_key(|(_, count)| Reverse(count.operations));
    ranking.into_iter().take(REPORTED_MAX).map(|(name, count)| (name.clone(), count.operations))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buckets(tally: &WorkerTally) -> BTreeMap<String, u64> {
        busiest_buckets([tally.take()].iter())
    }

    #[test]
    fn few_operations_are_counted_exactly() {
        let tally = WorkerTally::default();
        ["a", "b", "a"].into_iter().for_each(|bucket| tally.count(bucket, None, None));
        assert_eq!(buckets(&tally), BTreeMap::from([("a".into(), 2), ("b".into(), 1)]));
        assert_eq!(buckets(&tally), BTreeMap::new());
    }

    #[test]
    fn many_operations_are_estimated_whatever_their_rhythm() {
        let tally = WorkerTally::default();
        (0..64_000).for_each(|number| tally.count(if number % 4 == 0 { "quarter" } else { "rest" }, None, None));
        let counts = buckets(&tally);
        assert!(counts["quarter"].abs_diff(16_000) < 800 && counts["rest"].abs_diff(48_000) < 800, "{counts:?}");
    }

    #[test]
    fn a_hot_key_stands_out_of_a_bounded_sample() {
        let tally = WorkerTally::default();
        for number in 0..100_000 {
            let name = if number % 10 == 9 { "hot".into() } else { number.to_string() };
            tally.count(&name, Some(&Key::new("b", &name).unwrap()), Some(&name));
        }
        let period = tally.take();
        assert_eq!((period.buckets.len(), period.keys.len(), period.tokens.len()), (NAMES_MAX, KEYS_MAX, NAMES_MAX));
        let Hot { keys, tokens } = hottest([period].iter());
        assert_eq!(Vec::from_iter(keys.keys()), [&("b".to_owned(), "hot".to_owned())]);
        assert!(keys.values().chain([&tokens["hot"]]).all(|count| count.abs_diff(10_000) < 1_000), "{keys:?}");
    }
}
