//! Detects that a peer's disk is slow, from the time that batches of writes to that peer take.
//!
//! With one batch in flight, a new write waits for the batch before it, and then for its own. On a slow disk, it is
//! better to open further connections and send it at once. But more batches in flight are smaller and cost more CPU, so
//! that would harm a peer that is slow for lack of CPU.
//!
//! A queue of writes reports the time of each batch to [`SlowWrites`], and gets an estimate back. The queue treats it
//! like the round trip to a distant peer: if it is long, further connections open.
//!
//! ```text
//! recent batches                       this node's own syncs   estimate
//! up to 150 ms                         (ignored)               150 ms: very slow, whatever the cause
//! the quickest in 500 ms took 5 ms     4 ms                    10 ms: two syncs of 5 ms
//! the quickest in 500 ms took 5 ms     0.2 ms                  zero: the CPU is to blame
//! the quickest in 500 ms took 1 ms     (ignored)               zero: the disk is fast
//! ```
//!
//! This node's own syncs serve as a hint of how fast the cluster's disks are.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Batches that take this long count as slow at once, whatever the cause. Waiting behind them would make writes time
/// out.
const VERY_SLOW: Duration = Duration::from_millis(100);
/// A sync that takes this long is slow. If the CPU is the limit, every batch takes a few milliseconds too, but this
/// node's own syncs stay quick, which tells the two cases apart.
const SLOW_SYNC: Duration = Duration::from_millis(3);
/// The quickest batch in a period of this length is the estimate of the peer's sync time. Every batch needs one sync,
/// and the quickest has waited for little else.
const PERIOD: Duration = Duration::from_millis(500);

/// The time of a queue's batches of writes while they are slow, and otherwise zero.
#[derive(Default)]
pub(crate) struct SlowWrites {
    /// In microseconds. Each operation reads this, so it is kept outside the lock.
    micros: AtomicU64,
    samples: Mutex<Samples>,
}

/// The number and total time of the syncs of this node's commit log since the node started.
#[derive(Clone, Copy, Default)]
pub(super) struct OwnSyncs {
    pub(super) count: u64,
    pub(super) time: Duration,
}

impl OwnSyncs {
    /// The mean time of the syncs since an earlier reading. `None` if no sync was timed in between.
    fn mean_since(self, earlier: Self) -> Option<Duration> {
        let count = u32::try_from(self.count.saturating_sub(earlier.count)).ok()?;
        let time = self.time.saturating_sub(earlier.time);
        time.checked_div(count).filter(|mean| !mean.is_zero())
    }
}

#[derive(Default)]
struct Samples {
    /// The current period. `None` until its first batch.
    period: Option<Period>,
    /// The peer's sync time, as estimated from the last complete period.
    sync_time: Duration,
    /// This node's sync totals at the end of the last period that had only slow batches.
    own_syncs: OwnSyncs,
}

struct Period {
    began: Instant,
    /// The time of its quickest batch so far.
    quickest: Duration,
}

impl SlowWrites {
    /// How long a batch of writes takes because of a slow disk. Zero if the disk is not slow.
    pub(super) fn time(&self) -> Duration {
        Duration::from_micros(self.micros.load(Relaxed))
    }

    /// Records a batch whose reply has just arrived, and updates the estimate.
    ///
    /// `pace` returns the time of the peer's slowest recent batches. It and `own_syncs` are called only when they are
    /// needed.
    pub(super) fn note(
        &self,
        took: Duration,
        now: Instant,
        pace: impl FnOnce() -> Duration,
        own_syncs: impl FnOnce() -> OwnSyncs,
    ) {
        let sync_time = self.samples.lock().note(took, now, own_syncs);

        // A batch waits for the sync in progress, and then for its own.
        let mut time = if sync_time >= SLOW_SYNC { 2 * sync_time } else { Duration::ZERO };

        // A very slow batch switches the estimate to `pace`, the time of the slowest recent batches. The second
        // condition keeps it there until the pace itself has dropped. Otherwise one quick batch would reset the
        // estimate, and the further connections would be closed and opened again all the time.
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
    /// Adds a batch to the current period, and returns the estimate of the peer's sync time. The estimate changes only
    /// when a batch ends the period.
    fn note(&mut self, took: Duration, now: Instant, own_syncs: impl FnOnce() -> OwnSyncs) -> Duration {
        let period = self.period.get_or_insert(Period { began: now, quickest: took });
        period.quickest = took.min(period.quickest);
        if now < period.began + PERIOD {
            return self.sync_time;
        }

        self.sync_time = period.quickest;
        self.period = None;

        // If this node's own syncs are quick, the batches are taken to be slow for lack of CPU.
        if self.sync_time >= SLOW_SYNC {
            let earlier = std::mem::replace(&mut self.own_syncs, own_syncs());
            if self.own_syncs.mean_since(earlier).is_some_and(|mean| mean < SLOW_SYNC) {
                self.sync_time = Duration::ZERO;
            }
        }
        self.sync_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node {
        writes: SlowWrites,
        now: Instant,
        syncs: OwnSyncs,
    }

    impl Node {
        fn new() -> Self {
            Self { writes: SlowWrites::default(), now: Instant::now(), syncs: OwnSyncs::default() }
        }

        /// Notes batches of these times in turn for two seconds, and returns the result in milliseconds.
        fn after(&mut self, batches_ms: &[u64], own_sync_ms: u64) -> u128 {
            let slowest = Duration::from_millis(*batches_ms.iter().max().unwrap());
            let end = self.now + 4 * PERIOD;

            for &ms in batches_ms.iter().cycle() {
                self.now += Duration::from_millis(ms);
                self.syncs.count += 1;
                self.syncs.time += Duration::from_millis(own_sync_ms);

                self.writes.note(Duration::from_millis(ms), self.now, || slowest, || self.syncs);
                if self.now >= end {
                    break;
                }
            }
            self.writes.time().as_millis()
        }
    }

    #[test]
    fn a_slow_disk_counts_and_a_busy_node_with_a_fast_disk_does_not() {
        let mut node = Node::new();
        assert_eq!(node.after(&[5, 8, 10], 5), 10);
        assert_eq!(node.after(&[30, 8, 12, 40, 1], 5), 0);
        assert_eq!(node.after(&[5, 8, 10], 1), 0);
        assert_eq!(node.after(&[5, 8, 10], 5), 10);
    }

    #[test]
    fn a_very_slow_batch_counts_at_once_and_until_the_pace_has_recovered() {
        let mut node = Node::new();
        node.writes.note(2 * VERY_SLOW, node.now, || 2 * VERY_SLOW, OwnSyncs::default);
        node.writes.note(Duration::from_millis(1), node.now, || 2 * VERY_SLOW, OwnSyncs::default);
        assert_eq!(node.writes.time(), 2 * VERY_SLOW);
        assert_eq!(node.after(&[1], 1), 0);
    }
}
