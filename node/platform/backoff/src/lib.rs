//! Exponential backoff: the pause before a retry doubles with each failure, up to a maximum.
//!
//! [`Backoff`] only computes the pauses. The caller does the waiting and adds any jitter, so the state machines can use it
//! without a clock or random numbers.

use std::time::Duration;

/// The pauses between the attempts of something that keeps failing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    /// The number of pauses that [`next_pause`](Self::next_pause) has returned since the last reset.
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose pauses double from `first` up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0 }
    }

    /// Counts a failure, and returns the pause that follows it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Starts again with the first pause, usually after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the pause after a failure, for callers that count failures themselves. With no earlier failures, this is the
    /// first pause.
    pub fn pause(&self, earlier_failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier_failures);
        self.first.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));

    #[test]
    fn pauses_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = BACKOFF;
        let pauses = [(); 5].map(|()| backoff.next_pause().as_millis());
        assert_eq!(pauses, [20, 40, 80, 100, 100]);

        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_millis(20));
    }

    #[test]
    fn no_number_of_failures_overflows() {
        assert_eq!(BACKOFF.pause(u32::MAX), Duration::from_millis(100));
        assert_eq!(Backoff::new(Duration::MAX, Duration::MAX).pause(u32::MAX), Duration::MAX);
    }
}
