//! The size of the values that a client reads at the moment.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::Now;

/// About this many values make the average.
const VALUES: u64 = 32;
/// The average is forgotten after this time without a value that has a size.
const VALID_FOR: Duration = Duration::from_secs(1);

/// A moving average of sizes. It is an estimate: of two sizes that are noted at once, one may be lost.
#[derive(Debug, Default)]
pub struct RecentSize {
    bytes: AtomicU64,
    /// In ms since the process started.
    valid_until: AtomicU64,
}

impl RecentSize {
    /// The average in bytes.
    pub fn get(&self, now: Now) -> u64 {
        let is_valid = (now.as_millis() as u64) < self.valid_until.load(Ordering::Relaxed);
        if is_valid { self.bytes.load(Ordering::Relaxed) } else { 0 }
    }

    /// Adds a size. While all sizes are 0, nothing is written that workers share.
    pub fn note(&self, bytes: u64, now: Now) {
        let before = self.get(now);
        if before + bytes > 0 {
            self.bytes.store((before * (VALUES - 1) + bytes) / VALUES, Ordering::Relaxed);
        }
        if bytes > 0 {
            self.valid_until.store((now + VALID_FOR).as_millis() as u64, Ordering::Relaxed);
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
