//! Counts the operations of each bucket, cheaply enough for every request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// This many operations of a period are all counted, so that low rates are exact.
const EXACT_MAX: u64 = 64;
/// Of the further operations, one in this many is counted, with this weight.
const SAMPLED_ONE_IN: u64 = 64;
/// Maximum number of buckets in a period. A busy bucket is among the first ones that appear.
const BUCKETS_MAX: usize = 64;
/// 2⁶⁴ divided by the golden ratio. Its multiples spread evenly, and in no rhythm that a client could share.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The operations of one worker since the last [`take`](Self::take).
#[derive(Debug, Default)]
pub(crate) struct BucketTally {
    operations: AtomicU64,
    buckets: Mutex<BTreeMap<String, u64>>,
}

impl BucketTally {
    /// Counts an operation. Under load, that is nearly always one addition.
    pub(crate) fn count(&self, bucket: &str) {
        let weight = match self.operations.fetch_add(1, Ordering::Relaxed) {
            0..EXACT_MAX => 1,
            number if number.wrapping_mul(SPREAD) < u64::MAX / SAMPLED_ONE_IN => SAMPLED_ONE_IN,
            _ => return,
        };
        let mut buckets = self.buckets.lock();
        if let Some(count) = buckets.get_mut(bucket) {
            *count += weight;
        } else if buckets.len() < BUCKETS_MAX {
            buckets.insert(bucket.into(), weight);
        }
    }

    /// Returns the counts, and begins a new period.
    pub(super) fn take(&self) -> BTreeMap<String, u64> {
        self.operations.store(0, Ordering::Relaxed);
        std::mem::take(&mut self.buckets.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_operations_are_counted_exactly() {
        let tally = BucketTally::default();
        ["a", "b", "a"].into_iter().for_each(|bucket| tally.count(bucket));
        assert_eq!(tally.take(), BTreeMap::from([("a".into(), 2), ("b".into(), 1)]));
        assert_eq!(tally.take(), BTreeMap::new());
    }

    #[test]
    fn many_operations_are_estimated_whatever_their_rhythm() {
        let tally = BucketTally::default();
        (0..64_000).for_each(|number| tally.count(if number % 4 == 0 { "quarter" } else { "rest" }));
        let counts = tally.take();
        assert!(counts["quarter"].abs_diff(16_000) < 800 && counts["rest"].abs_diff(48_000) < 800, "{counts:?}");
    }

    #[test]
    fn the_number_of_buckets_has_a_limit() {
        let tally = BucketTally::default();
        (0..100_000).for_each(|number| tally.count(&number.to_string()));
        assert_eq!(tally.take().len(), BUCKETS_MAX);
    }
}
