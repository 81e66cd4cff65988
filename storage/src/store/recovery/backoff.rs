//! Schedules the retries of the store's background work, such as a scan that has failed. The pause begins at one second
//! and doubles with each failure. All times are seconds of the store's clock.

use std::time::Duration;

use rondo_backoff::Backoff;

/// The longest pause in seconds.
pub(super) const SECONDS_MAX: u64 = 64;

/// When work that has failed may run again: not before the second `until`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct RetrySchedule {
    until: u64,
    failures: u32,
}

impl RetrySchedule {
    /// The next, longer pause after another failure.
    pub(in crate::store) fn longer(self, now: u64) -> Self {
        self.longer_up_to(now, SECONDS_MAX)
    }

    /// Like [`longer`](Self::longer), with another limit for the pause.
    pub(in crate::store) fn longer_up_to(self, now: u64, seconds_max: u64) -> Self {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(seconds_max));
        let pause = backoff.pause(self.failures);

        Self { until: now + pause.as_secs(), failures: self.failures.saturating_add(1) }
    }

    /// Whether the pause is over, so that the work may run again.
    pub(in crate::store) fn is_over(self, now: u64) -> bool {
        now >= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_minute() {
        let (mut pause, mut now, mut tried) = (RetrySchedule::default(), 0, Vec::new());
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
