//! Limits on the requests and bytes per second of a bucket or an access token.
//!
//! Each limit behaves like a token bucket that holds one second's worth, so unused capacity allows a burst of that
//! size. A request is first admitted ([`RateLimits::admit`]). Costs that are known only later are counted afterwards,
//! and make the next requests wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::{Now, TrafficLimits};

const SECOND_NS: u64 = 1_000_000_000;

/// Lets through a number of units per second, by the generic cell rate algorithm (GCRA). Each unit costs a fixed time.
/// Taking units moves a single timestamp forward by their cost, and that timestamp may be at most one second ahead of
/// the clock. At 100 a second, for example, a unit costs 10 ms: 100 pass at once, and then one more every 10 ms.
#[derive(Debug)]
struct RateLimit {
    per_second: u64,
    /// The time until which the units taken so far last, in ns since the process started.
    used_until_ns: AtomicU64,
}

impl RateLimit {
    fn new(per_second: u64) -> Self {
        Self { per_second, used_until_ns: AtomicU64::new(0) }
    }

    /// Checks whether these units can be taken now. If not, returns how long to wait.
    fn check(&self, units: u64, now: Now) -> Result<(), Duration> {
        let backlog_ns = self.used_until_ns.load(Ordering::Relaxed).saturating_sub(now.as_nanos() as u64);
        let ahead_ns = backlog_ns + self.cost_ns(units);

        if ahead_ns <= SECOND_NS { Ok(()) } else { Err(Duration::from_nanos(ahead_ns - SECOND_NS)) }
    }

    /// The time that these units last, in ns.
    fn cost_ns(&self, units: u64) -> u64 {
        (u128::from(units) * u128::from(SECOND_NS) / u128::from(self.per_second)) as u64
    }

    /// Takes these units, even if they exceed the limit.
    fn take(&self, units: u64, now: Now) {
        let now_ns = now.as_nanos() as u64;
        let advance = |used_until_ns: u64| Some(used_until_ns.max(now_ns).saturating_add(self.cost_ns(units)));

        // The update cannot fail, because `advance` always returns `Some`.
        let _ = self.used_until_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, advance);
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
        if let Some(requests) = &self.requests {
            requests.check(1, now)?;
        }

        // The size of this request is not known yet. It waits only if earlier requests have exceeded the limit.
        if let Some(bytes) = &self.bytes {
            bytes.check(0, now)?;
        }

        self.note_request(now);
        Ok(())
    }

    /// Counts a request without checking the limit, so the next requests may have to wait.
    ///
    /// This is for the operations of an admitted transaction after its first. If they were checked, a transaction with
    /// more operations than one second allows would never pass.
    pub fn note_request(&self, now: Now) {
        if let Some(limit) = &self.requests {
            limit.take(1, now);
        }
    }

    /// Counts the bytes of a value that was written or read. They are known only after the request was admitted, so they
    /// may exceed the limit. Then the next requests wait.
    pub fn note_bytes(&self, bytes: usize, now: Now) {
        if let Some(limit) = &self.bytes {
            limit.take(bytes as u64, now);
        }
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
