//! The pauses of a backup.

use std::time::{Duration, Instant};

/// Longest rest without a limit of the user. What took longer was hardly work for the nodes.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Slows a copy down, so that clients do not have to wait for it.
pub(crate) struct Pace {
    /// The limit that the user has set. `None`: each worker rests for as long as it works.
    bytes_per_second: Option<f64>,
    /// When the bytes so far are allowed to have arrived.
    until: Instant,
}

impl Pace {
    pub(crate) fn new(mib_per_second: Option<u32>) -> Self {
        Self { bytes_per_second: mib_per_second.map(|mib| f64::from(mib) * f64::from(1 << 20)), until: Instant::now() }
    }

    /// How long to wait after work that began at this time and has brought so many bytes.
    pub(crate) fn pause(&mut self, bytes: u64, began: Instant, now: Instant) -> Duration {
        let Some(bytes_per_second) = self.bytes_per_second else { return PAUSE_MAX.min(now - began) };
        self.until = self.until.max(now) + Duration::from_secs_f64(bytes as f64 / bytes_per_second);
        self.until - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_follows_what_was_copied() {
        let now = Instant::now();
        let mut pace = Pace { bytes_per_second: Some(1_000.0), until: now };
        assert_eq!(pace.pause(500, now, now), Duration::from_millis(500));
        assert_eq!(pace.pause(500, now, now), Duration::from_secs(1), "of another worker");
        let later = now + Duration::from_secs(9);
        assert_eq!(pace.pause(1_000, now, later), Duration::from_secs(1), "time without pages is not made up for");
        let mut polite = Pace { bytes_per_second: None, until: now };
        assert_eq!(polite.pause(1 << 30, now, later), Duration::from_secs(9), "as long as the work took");
        assert_eq!(polite.pause(0, now, now + Duration::from_secs(130)), PAUSE_MAX, "a node did not answer");
    }
}
