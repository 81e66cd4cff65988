//! The buckets in which this node sends every write to the replica that judges the conditions of its key.
//!
//! A condition is judged under the key's lock on one replica, but any replica may coordinate a write that has none. The two writes can
//! then miss each other, and where the last writer wins, the conditional one can hide the other. A restore must not do that to a
//! client, so it has all writes of its bucket coordinated by the same replica. That costs them a hop, and therefore lapses by itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;

/// How long a bucket stays serial after the last request for that. It outlasts the default timeout of a write.
const LEASE: Duration = Duration::from_secs(10);

/// The time in which a bucket is serial.
#[derive(Clone, Copy, Debug)]
struct Lease {
    since: Now,
    until: Now,
}

/// The leases of this node, by bucket.
#[derive(Debug, Default)]
pub(crate) struct SerialBuckets {
    leases: Mutex<BTreeMap<String, Lease>>,
    /// When the last lease ends, in ms. After that, writes do not take the lock.
    until_ms: AtomicU64,
}

impl SerialBuckets {
    /// Begins or prolongs the lease of a bucket. Returns since when the bucket has been serial without a break.
    pub(crate) fn extend(&self, bucket: &str, now: Now) -> Now {
        let (mut leases, until) = (self.leases.lock(), now + LEASE);
        leases.retain(|_, lease| now < lease.until);
        self.until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
        let lease = leases.entry(bucket.into()).or_insert(Lease { since: now, until });
        lease.until = until;
        lease.since
    }

    /// Whether a bucket is serial.
    pub(crate) fn contains(&self, bucket: &str, now: impl FnOnce() -> Now) -> bool {
        let until_ms = self.until_ms.load(Ordering::Relaxed);
        if until_ms == 0 {
            return false;
        }
        let now = now();
        (now.as_millis() as u64) < until_ms && self.leases.lock().get(bucket).is_some_and(|lease| now < lease.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_covers_one_bucket_and_lapses_unless_it_is_prolonged() {
        let (serial, second) = (SerialBuckets::default(), Duration::from_secs);
        assert!(!serial.contains("a", || second(1)));
        assert_eq!([1, 9].map(|at| serial.extend("a", second(at))), [second(1); 2]);
        assert!(serial.contains("a", || second(18)) && !serial.contains("b", || second(18)));
        assert!(!serial.contains("a", || second(19)));
        assert_eq!(serial.extend("a", second(20)), second(20), "a new lease");
    }
}
