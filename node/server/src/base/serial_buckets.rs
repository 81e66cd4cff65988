//! Tracks the *serial* buckets, in which this node sends even unconditional writes to the replica that evaluates the
//! key's conditions. A restore of a backup makes its bucket serial.
//!
//! One replica evaluates the condition of a write, under the key's lock. But any replica may coordinate a write without
//! a condition. A restore can write conditionally, so as not to replace what clients write. In a bucket where the last
//! writer wins, it could still hide a client's write:
//!
//! 1. A client writes a key without a condition, and n2 coordinates that write.
//! 2. The restore writes the same key conditionally. n1 has not received the client's write, so the condition holds.
//! 3. The restored version has the later timestamp, and wins.
//!
//! In a serial bucket, one replica coordinates both writes. That costs a hop, so the bucket stays serial only for a
//! short lease, which the restore renews.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;

/// How long a bucket stays serial after the last renewal. This is longer than the default timeout of a write.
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
    /// When the last lease ends, in ms, or 0 if there has never been one. After that time, writes do not take the lock.
    until_ms: AtomicU64,
}

impl SerialBuckets {
    /// Begins or prolongs the lease of a bucket. Returns since when the bucket has been serial without a break.
    pub(crate) fn extend(&self, bucket: &str, now: Now) -> Now {
        let mut leases = self.leases.lock();
        leases.retain(|_, lease| now < lease.until);

        let until = now + LEASE;
        self.until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);

        let lease = leases.entry(bucket.into()).or_insert(Lease { since: now, until });
        lease.until = until;
        lease.since
    }

    /// Whether a bucket is serial. It reads the clock only if this node has ever had a lease.
    pub(crate) fn contains(&self, bucket: &str, now: impl FnOnce() -> Now) -> bool {
        let until_ms = self.until_ms.load(Ordering::Relaxed);
        if until_ms == 0 {
            return false;
        }

        let now = now();
        let have_all_ended = now.as_millis() as u64 >= until_ms;
        if have_all_ended {
            return false;
        }

        self.leases.lock().get(bucket).is_some_and(|lease| now < lease.until)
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
