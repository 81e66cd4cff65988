//! Slows a backup down, so that it does not delay the cluster's clients.
//!
//! The workers that copy partitions share one [`Throttle`], and ask it after each page of rows how long to pause.

use std::time::{Duration, Instant};

/// The longest pause if the user has set no rate. A request that took longer was probably waiting, not causing load.
const PAUSE_MAX: Duration = Duration::from_secs(10);

const BYTES_PER_MIB: u32 = 1 << 20;

/// Computes the pauses of a backup's workers.
pub(crate) struct Throttle {
    /// The rate that the user has set for all workers together. `None`: a worker pauses for as long as its page took.
    bytes_per_second: Option<f64>,

    /// When the bytes copied so far would have arrived at that rate.
    until: Instant,
}

impl Throttle {
    pub(crate) fn new(mib_per_second: Option<u32>) -> Self {
        let bytes_per_second = mib_per_second.map(|mib| f64::from(mib) * f64::from(BYTES_PER_MIB));
        Self { bytes_per_second, until: Instant::now() }
    }

    /// Returns how long a worker must pause after it has copied `bytes` since `began`.
    pub(crate) fn pause(&mut self, bytes: u64, began: Instant, now: Instant) -> Duration {
        let Some(bytes_per_second) = self.bytes_per_second else {
            return PAUSE_MAX.min(now - began);
        };

        // Idle time earns no credit, so a slow period is not followed by a burst.
        let start = self.until.max(now);
        self.until = start + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
        self.until - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_follows_what_was_copied() {
        let now = Instant::now();
        let mut throttle = Throttle { bytes_per_second: Some(1_000.0), until: now };
        assert_eq!(throttle.pause(500, now, now), Duration::from_millis(500));
        assert_eq!(throttle.pause(500, now, now), Duration::from_secs(1), "of another worker");
        let later = now + Duration::from_secs(9);
        assert_eq!(throttle.pause(1_000, now, later), Duration::from_secs(1), "time without pages is not made up for");
        let mut polite = Throttle { bytes_per_second: None, until: now };
        assert_eq!(polite.pause(1 << 30, now, later), Duration::from_secs(9), "as long as the work took");
        assert_eq!(polite.pause(0, now, now + Duration::from_secs(130)), PAUSE_MAX, "a node did not answer");
    }
}
