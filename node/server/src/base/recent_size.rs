//! A moving average of the sizes of the values that a client has read recently.
//!
//! The size of a value is known only after it was read. So the HTTP server uses this average as its estimate when it
//! admits a read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::Now;

/// Each new size has a weight of 1 in this number, so about this many recent sizes make up the average.
const SMOOTHING: u64 = 32;
/// The average is forgotten after this time without a size above 0.
const VALID_FOR: Duration = Duration::from_secs(1);

/// An exponential moving average of sizes. It takes no lock, so one of two sizes that are noted at once may be lost.
#[derive(Debug, Default)]
pub struct RecentSize {
    bytes: AtomicU64,
    /// When the average is forgotten, in ms since the process started.
    valid_until_ms: AtomicU64,
}

impl RecentSize {
    /// The average in bytes.
    pub fn get(&self, now: Now) -> u64 {
        let is_valid = (now.as_millis() as u64) < self.valid_until_ms.load(Ordering::Relaxed);
        if is_valid { self.bytes.load(Ordering::Relaxed) } else { 0 }
    }

    /// Adds a size to the average.
    pub fn note(&self, bytes: u64, now: Now) {
        // While all sizes are 0, this writes nothing to the memory that the worker threads share.
        let previous = self.get(now);
        if previous + bytes > 0 {
            let average = (previous * (SMOOTHING - 1) + bytes) / SMOOTHING;
            self.bytes.store(average, Ordering::Relaxed);
        }

        if bytes > 0 {
            let valid_until = now + VALID_FOR;
            self.valid_until_ms.store(valid_until.as_millis() as u64, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_average_follows_the_sizes_and_is_soon_forgotten() {
        let (size, now) = (RecentSize::default(), Duration::from_secs(5));
        let after = |values, bytes, now| {
            (0..values).for_each(|_| size.note(bytes, now));
            size.get(now)
        };
        assert!((31_000..=32_000).contains(&after(200, 32_000, now)));
        assert!(after(200, 0, now) < 100);
        after(200, 32_000, now);
        assert_eq!(size.get(now + VALID_FOR), 0);
        assert_eq!(after(1, 32_000, now + VALID_FOR), 1_000);
    }
}
