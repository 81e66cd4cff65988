//! Limits on traffic over time. What is not used adds up to one second's worth.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::{Now, TrafficLimits};

const SECOND: u64 = 1_000_000_000;

/// Lets through a number of units per second. This is the generic cell rate algorithm (GCRA): one number says until when
/// the units that were taken so far last.
#[derive(Debug)]
struct RateLimit {
    per_second: u64,
    /// In ns since the process started.
    used_until: AtomicU64,
}

impl RateLimit {
    fn new(per_second: u64) -> Self {
        Self { per_second, used_until: AtomicU64::new(0) }
    }

    /// Returns how long to wait, if more than a second's worth would be taken with these units.
    fn check(&self, units: u64, now: Now) -> Result<(), Duration> {
        let ahead = self.used_until.load(Ordering::Relaxed).saturating_sub(now.as_nanos() as u64) + self.cost(units);
        if ahead <= SECOND { Ok(()) } else { Err(Duration::from_nanos(ahead - SECOND)) }
    }

    /// The time that these units last, in ns.
    fn cost(&self, units: u64) -> u64 {
        (u128::from(units) * u128::from(SECOND) / u128::from(self.per_second)) as u64
    }

    fn take(&self, units: u64, now: Now) {
        let now = now.as_nanos() as u64;
        let after = |used: u64| Some(used.max(now).saturating_add(self.cost(units)));
        // The function never refuses.
        let _ = self.used_until.try_update(Ordering::Relaxed, Ordering::Relaxed, after);
    }
}

/// The limits of one bucket or one access token, with what was used.
#[derive(Debug, Default)]
pub struct RateLimits {
    requests: Option<RateLimit>,
    bytes: Option<RateLimit>,
}

impl RateLimits {
    pub(crate) fn new(limits: &TrafficLimits) -> Self {
        let limit = |per_second: Option<std::num::NonZeroU64>| per_second.map(|rate| RateLimit::new(rate.get()));
        Self { requests: limit(limits.requests_per_second), bytes: limit(limits.bytes_per_second) }
    }

    /// Allows this number of requests in a second.
    pub(crate) fn of_requests(per_second: u64) -> Self {
        Self { requests: Some(RateLimit::new(per_second)), bytes: None }
    }

    /// Counts a request, or returns how long to wait.
    pub fn admit(&self, now: Now) -> Result<(), Duration> {
        self.requests.iter().try_for_each(|limit| limit.check(1, now))?;
        self.bytes.iter().try_for_each(|limit| limit.check(0, now))?;
        self.requests.iter().for_each(|limit| limit.take(1, now));
        Ok(())
    }

    /// Counts a further line of a transaction that was admitted. It may exceed the limit, or a transaction with more lines than
    /// a second allows would never pass. Then the next requests wait.
    pub fn note_request(&self, now: Now) {
        self.requests.iter().for_each(|limit| limit.take(1, now));
    }

    /// Counts the bytes of a value that was written or read. They are known only after the request was admitted, so they
    /// may exceed the limit. Then the next requests wait.
    pub fn note_bytes(&self, bytes: usize, now: Now) {
        self.bytes.iter().for_each(|limit| limit.take(bytes as u64, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn limits(json: &serde_json::Value) -> RateLimits {
        RateLimits::new(&TrafficLimits::default().changed(json).unwrap())
    }

    #[test]
    fn requests_pass_at_their_rate_and_a_second_s_worth_at_once() {
        let limits = limits(&json!({"requests_per_second": 10}));
        let second = Duration::from_secs(1);
        let passed = |now: Duration| (0..100).filter(|_| limits.admit(now).is_ok()).count();
        assert_eq!(passed(5 * second), 10);
        let wait = limits.admit(5 * second).unwrap_err();
        assert!(wait <= second / 10, "{wait:?}");
        assert_eq!(passed(5 * second + wait), 1);
        assert_eq!(passed(60 * second), 10, "what was not used does not add up for ever");
    }

    #[test]
    fn a_large_value_passes_and_the_next_requests_wait() {
        let limits = limits(&json!({"bytes_per_second": 1_000}));
        let start = Duration::from_secs(9);
        limits.admit(start).unwrap();
        limits.note_bytes(4_000, start);
        let wait = limits.admit(start).unwrap_err();
        assert!(wait > Duration::from_secs(2) && wait < Duration::from_secs(4), "{wait:?}");
        assert!(limits.admit(start + wait).is_ok());
    }
}
