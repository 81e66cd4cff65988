//! Finds the largest buckets while a disk is almost full, so that the status can name them without waiting for a count.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;

use super::UsageCounter;

/// The number of buckets that are named.
const NAMED_MAX: usize = 3;
/// The pause after a count is this many times as long as it took, and at least the minimum.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// For this long after the next count was due, the result is still shown.
const GRACE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Largest {
    buckets: Vec<(String, u64)>,
    next_at: Now,
    is_counting: bool,
}

impl UsageCounter {
    /// The largest buckets, with the bytes of all their replicas. Empty unless they were counted lately.
    pub(crate) fn largest(&self) -> Vec<(String, u64)> {
        let largest = self.largest.lock();
        if self.clock.now() < largest.next_at + GRACE { largest.buckets.clone() } else { Vec::new() }
    }

    /// Begins a count in the background if one is due. Its limit is one of real time, so a simulation has none.
    pub(crate) fn find_largest_if_due(self: &Arc<Self>) {
        let (mut largest, counter) = (self.largest.lock(), self.clone());
        if !largest.is_counting && self.clock.now() >= largest.next_at && !rondo_simulation::is_running() {
            largest.is_counting = true;
            rondo_host::spawn(async move { counter.find_largest().await });
        }
    }

    async fn find_largest(self: &Arc<Self>) {
        let began = self.clock.now();
        let counted = self.of_cluster().await.into_iter().flat_map(|usage| usage.buckets);
        let members = self.membership.now().members.len();
        let replicas = |name: &str| usize::from(self.properties.get(name).n.get()).min(members) as u64;
        let mut buckets = Vec::from_iter(counted.map(|(name, usage)| {
            // Releases up to 0.4.0 count only the values.
            let bytes = usage.stored.max(usage.bytes).saturating_mul(replicas(&name));
            (name, bytes)
        }));
        buckets.retain(|(_, bytes)| *bytes > 0);
        buckets.sort_by_key(|(_, bytes)| Reverse(*bytes));
        buckets.truncate(NAMED_MAX);
        let now = self.clock.now();
        let next_at = now + ((now - began) * PAUSE_FACTOR).max(PAUSE_MIN);
        *self.largest.lock() = Largest { buckets, next_at, is_counting: false };
    }
}
