//! Retries after a failure, with a pause that doubles.

use std::sync::atomic::{AtomicU64, Ordering};

/// The longest pause in seconds.
pub(super) const SECONDS_MAX: u64 = 64;

/// The store's clock in seconds, advanced by each [`tick`](crate::store::Store::tick).
#[derive(Debug, Default)]
pub(in crate::store) struct SecondsClock(AtomicU64);

impl SecondsClock {
    pub(in crate::store) fn tick(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(in crate::store) fn now(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The pause after a failure: no retry before the second `until`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Backoff {
    until: u64,
    seconds: u64,
}

impl Backoff {
    /// The next, longer pause after another failure.
    pub(in crate::store) fn longer(self, now: u64) -> Self {
        self.longer_up_to(now, SECONDS_MAX)
    }

    pub(in crate::store) fn longer_up_to(self, now: u64, seconds_max: u64) -> Self {
        let seconds = (self.seconds * 2).clamp(1, seconds_max);
        Self { until: now + seconds, seconds }
    }

    pub(in crate::store) fn is_over(self, now: u64) -> bool {
        now >= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_minute() {
        let (mut pause, mut now, mut tried) = (Backoff::default(), 0, Vec::new());
        while now < 300 {
            if pause.is_over(now) {
                tried.push(now);
                pause = pause.longer(now);
            }
            now += 1;
        }
        assert_eq!(tried, [0, 1, 3, 7, 15, 31, 63, 127, 191, 255]);
    }
}
