//! Finds the buckets that have nearly or fully used their quota, for the status of the cluster.

use crate::background::usage::QuotaUse;
use crate::problem::Problem;

/// A bucket gets a warning once it uses this fraction of its quota.
const NEAR_RATIO: f64 = 0.8;

/// The problem of a bucket that is close to its quota, or has reached it.
pub(super) fn quota_problem(usage: &QuotaUse) -> Option<Problem> {
    let bucket = usage.bucket.clone();
    let quota_bytes = usage.quota.get();
    let ratio = usage.ratio();

    if ratio >= 1.0 {
        Some(Problem::QuotaReached { bucket, quota_bytes })
    } else if ratio >= NEAR_RATIO {
        Some(Problem::QuotaNear { bucket, quota_bytes, percent: (100.0 * ratio) as u8 })
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_warned_before_it_reaches_its_quota() {
        let says = |used| {
            let usage = QuotaUse { bucket: "b".into(), used, quota: 1_000.try_into().unwrap() };
            quota_problem(&usage).map(|problem| problem.to_string()).unwrap_or_default()
        };
        assert_eq!(says(799), "");
        assert_eq!(says(800), "bucket b uses 80 % of its quota of 1.0 kB");
        assert_eq!(says(999), "bucket b uses 99 % of its quota of 1.0 kB");
        assert_eq!(says(1_000), "bucket b has reached its quota of 1.0 kB, and refuses writes");
    }
}
