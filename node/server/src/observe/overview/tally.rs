//! Counts the operations of each bucket, key and access token, cheaply enough for every request.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rondo_api::reports::Hot;
use rondo_storage::Key;

/// This many operations of a period are all counted, so that low rates are exact.
const EXACT_MAX: u64 = 64;
/// Of the further operations, one in this many is counted, with this weight.
const SAMPLED_ONE_IN: u64 = 64;
/// Maximum number of buckets and of tokens in a period, and that of keys. A busy one is among the first that appear.
const NAMES_MAX: usize = 64;
const KEYS_MAX: usize = 256;
/// Maximum number of each in a report.
const REPORTED_MAX: usize = 32;
/// A key that was sampled less often may have been drawn by chance.
const KEY_SAMPLES_MIN: u64 = 3;
/// 2⁶⁴ divided by the golden ratio. Its multiples spread evenly, and in no rhythm that a client could share.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The operations of one worker since the last [`take`](Self::take).
#[derive(Debug, Default)]
pub(crate) struct Tally {
    operations: AtomicU64,
    period: Mutex<Period>,
}

/// What one worker has sampled in one period.
#[derive(Clone, Debug, Default)]
pub(super) struct Period {
    buckets: Counts<String>,
    /// By row.
    keys: Counts<Vec<u8>>,
    tokens: Counts<String>,
}

type Counts<Name> = BTreeMap<Name, Count>;

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    operations: u64,
    samples: u64,
}

impl Count {
    fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.samples += other.samples;
    }
}

impl Tally {
    /// Counts an operation. Under load, that is nearly always one addition.
    pub(crate) fn count(&self, bucket: &str, key: Option<&Key>, token: Option<&str>) {
        let operations = match self.operations.fetch_add(1, Ordering::Relaxed) {
            0..EXACT_MAX => 1,
            number if number.wrapping_mul(SPREAD) < u64::MAX / SAMPLED_ONE_IN => SAMPLED_ONE_IN,
            _ => return,
        };
        let (mut period, count) = (self.period.lock(), Count { operations, samples: 1 });
        add(&mut period.buckets, bucket, count, NAMES_MAX);
        if let Some(key) = key {
            add(&mut period.keys, &key.row()[..], count, KEYS_MAX);
        }
        if let Some(token) = token {
            add(&mut period.tokens, token, count, NAMES_MAX);
        }
    }

    /// Returns the counts, and begins a new period.
    pub(super) fn take(&self) -> Period {
        self.operations.store(0, Ordering::Relaxed);
        std::mem::take(&mut self.period.lock())
    }
}

fn add<Name: ToOwned<Owned: Ord> + Ord + ?Sized>(
    counts: &mut Counts<Name::Owned>,
    name: &Name,
    new: Count,
    max: usize,
) {
    if let Some(count) = counts.get_mut(name) {
        count.add(new);
    } else if counts.len() < max {
        counts.insert(name.to_owned(), new);
    }
}

/// The operations of the busiest buckets in these periods.
pub(super) fn busiest_buckets<'a>(periods: impl Iterator<Item = &'a Period>) -> BTreeMap<String, u64> {
    busiest(periods.map(|period| &period.buckets), 1).collect()
}

/// The same for keys and tokens.
pub(super) fn hottest<'a>(periods: impl Iterator<Item = &'a Period> + Clone) -> Hot {
    let keys = busiest(periods.clone().map(|period| &period.keys), KEY_SAMPLES_MIN).filter_map(|(row, operations)| {
        let key = Key::from_row(row.into()).ok()?;
        Some(((key.bucket().to_owned(), key.key().to_owned()), operations))
    });
    Hot { keys: keys.collect(), tokens: busiest(periods.map(|period| &period.tokens), 1).collect() }
}

fn busiest<'a, Name: Clone + Ord + 'a>(
    all: impl Iterator<Item = &'a Counts<Name>>,
    samples_min: u64,
) -> impl Iterator<Item = (Name, u64)> {
    let mut sums = Counts::<&Name>::new();
    all.flatten().for_each(|(name, count)| sums.entry(name).or_default().add(*count));
    let mut sums = Vec::from_iter(sums.into_iter().filter(|(_, count)| count.samples >= samples_min));
    sums.sort_by_key(|(_, count)| Reverse(count.operations));
    sums.into_iter().take(REPORTED_MAX).map(|(name, count)| (name.clone(), count.operations))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buckets(tally: &Tally) -> BTreeMap<String, u64> {
        busiest_buckets([tally.take()].iter())
    }

    #[test]
    fn few_operations_are_counted_exactly() {
        let tally = Tally::default();
        ["a", "b", "a"].into_iter().for_each(|bucket| tally.count(bucket, None, None));
        assert_eq!(buckets(&tally), BTreeMap::from([("a".into(), 2), ("b".into(), 1)]));
        assert_eq!(buckets(&tally), BTreeMap::new());
    }

    #[test]
    fn many_operations_are_estimated_whatever_their_rhythm() {
        let tally = Tally::default();
        (0..64_000).for_each(|number| tally.count(if number % 4 == 0 { "quarter" } else { "rest" }, None, None));
        let counts = buckets(&tally);
        assert!(counts["quarter"].abs_diff(16_000) < 800 && counts["rest"].abs_diff(48_000) < 800, "{counts:?}");
    }

    #[test]
    fn a_hot_key_stands_out_of_a_bounded_sample() {
        let tally = Tally::default();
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
