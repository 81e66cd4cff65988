//! Decides whether a peer's disk is so slow that several batches of writes should be in flight.
//!
//! With one batch in flight, a write waits for the batch before it, and then for the sync in progress and its own. That takes about
//! three syncs, instead of one and a half. But smaller batches cost more CPU, so they must not follow from a lack of CPU.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Batches that take this long count at once, whatever the cause. Waiting for them would make writes time out.
const VERY_SLOW: Duration = Duration::from_millis(100);
/// Shorter times count only if not even the quickest batch of a period took less than this. On a busy node with a fast disk, most
/// batches take a few milliseconds too, but some do not.
const SLOW_SYNC: Duration = Duration::from_millis(3);
const PERIOD: Duration = Duration::from_millis(500);

/// The time of a queue's batches of writes while they are slow, and otherwise zero.
#[derive(Default)]
pub(crate) struct SlowWrites {
    /// Each operation reads this, so it needs no lock.
    micros: AtomicU64,
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    /// The start of the current period, and its quickest batch.
    period: Option<(Instant, Duration)>,
    /// The quickest batch of the last period, which took about one sync.
    sync_time: Duration,
}

impl SlowWrites {
    pub(super) fn time(&self) -> Duration {
        Duration::from_micros(self.micros.load(Relaxed))
    }

    /// Notes a batch that has got its reply now. `pace` returns the time of the peer's slowest recent batches.
    pub(super) fn note(&self, took: Duration, now: Instant, pace: impl FnOnce() -> Duration) {
        let sync_time = self.samples.lock().note(took, now);

        // A batch waits for the sync in progress, and then for its own.
        let mut time = if sync_time >= SLOW_SYNC { 2 * sync_time } else { Duration::ZERO };

        // The pace outlasts a single quick batch, so the connections are not closed and opened again all the time.
        if took >= VERY_SLOW || self.time() >= VERY_SLOW {
            let pace = pace();
            if pace >= VERY_SLOW {
                time = pace;
            }
        }

        self.micros.store(time.as_micros() as u64, Relaxed);
    }
}

impl Samples {
    /// Returns the estimated time of a sync.
    fn note(&mut self, took: Duration, now: Instant) -> Duration {
        let (began, quickest) = self.period.get_or_insert((now, took));
        *quickest = took.min(*quickest);

        if now >= *began + PERIOD {
            self.sync_time = *quickest;
            self.period = None;
        }
        self.sync_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notes batches of these times in turn for two seconds, and returns the result in milliseconds.
    fn after(writes: &SlowWrites, now: &mut Instant, batches_ms: &[u64]) -> u128 {
        let slowest = Duration::from_millis(*batches_ms.iter().max().unwrap());
        let end = *now + 4 * PERIOD;

        for &ms in batches_ms.iter().cycle() {
            *now += Duration::from_millis(ms);
            writes.note(Duration::from_millis(ms), *now, || slowest);
            if *now >= end {
                break;
            }
        }
        writes.time().as_millis()
    }

    #[test]
    fn a_slow_disk_counts_and_a_busy_node_with_a_fast_disk_does_not() {
        let (writes, mut now) = (SlowWrites::default(), Instant::now());
        assert_eq!(after(&writes, &mut now, &[5, 8, 10]), 10);
        assert_eq!(after(&writes, &mut now, &[30, 8, 12, 40, 1]), 0);
    }

    #[test]
    fn a_very_slow_batch_counts_at_once_and_until_the_pace_has_recovered() {
        let (writes, mut now) = (SlowWrites::default(), Instant::now());
        writes.note(2 * VERY_SLOW, now, || 2 * VERY_SLOW);
        writes.note(Duration::from_millis(1), now, || 2 * VERY_SLOW);
        assert_eq!(writes.time(), 2 * VERY_SLOW);
        assert_eq!(after(&writes, &mut now, &[1]), 0);
    }
}
