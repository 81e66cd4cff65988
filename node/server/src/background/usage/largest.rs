//! Finds the largest buckets while a disk is almost full, so that the status can name them.
//!
//! Counting the buckets of the whole cluster takes seconds, and the status must not wait for that. So the status
//! request starts a count in the background with [`UsageCounter::find_largest_if_due`], and shows the result of an
//! earlier one.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;

use super::UsageCounter;

/// The number of buckets that are named.
const NAMED_MAX: usize = 3;
/// The pause after a count is this many times as long as the count took, and at least `PAUSE_MIN`.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// For this long after the next count was due, the result is still shown.
const GRACE: Duration = Duration::from_secs(60);

/// The result of the last count, and the schedule of the next one.
#[derive(Debug, Default)]
pub(super) struct LargestBuckets {
    /// Names and sizes in bytes, the largest first.
    buckets: Vec<(String, u64)>,
    next_at: Now,
    is_counting: bool,
}

impl UsageCounter {
    /// The largest buckets, each with the bytes of all its replicas. Empty unless they were counted recently.
    pub(crate) fn largest(&self) -> Vec<(String, u64)> {
        let largest = self.largest.lock();
        let is_recent = self.clock.now() < largest.next_at + GRACE;
        if is_recent { largest.buckets.clone() } else { Vec::new() }
    }

    /// Begins a count in the background if one is due.
    pub(crate) fn find_largest_if_due(self: &Arc<Self>) {
        let mut largest = self.largest.lock();
        if largest.is_counting || self.clock.now() < largest.next_at {
            return;
        }

        // A count has a limit in real time, so it would make a simulated run differ from one execution to the next.
        if rondo_simulation::is_running() {
            return;
        }

        largest.is_counting = true;
        let counter = self.clone();
        rondo_host::spawn(async move { counter.find_largest().await });
    }

    async fn find_largest(self: &Arc<Self>) {
        let began = self.clock.now();
        // This asks all members, and counts each key once, however many replicas it has.
        let counted = self.of_cluster().await.map(|usage| usage.buckets).unwrap_or_default();
        let members = self.membership.now().members.len();

        let mut buckets = Vec::new();
        for (name, usage) in counted {
            // `stored` includes keys, metadata and tombstones. Releases up to 0.4.0 report only `bytes`, the size of
            // the values.
            let bytes_per_replica = usage.stored.max(usage.bytes);
            let replicas = usize::from(self.properties.get(&name).n.get()).min(members);

            let bytes = bytes_per_replica.saturating_mul(replicas as u64);
            if bytes > 0 {
                buckets.push((name, bytes));
            }
        }
        buckets.sort_by_key(|(_, bytes)| Reverse(*bytes));
        buckets.truncate(NAMED_MAX);

        let now = self.clock.now();
        let pause = ((now - began) * PAUSE_FACTOR).max(PAUSE_MIN);
        *self.largest.lock() = LargestBuckets { buckets, next_at: now + pause, is_counting: false };
    }
}
