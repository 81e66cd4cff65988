//! Measures the round trips to a peer, and derives two values that extend its time limits
//! (docs/internals/requests.md#distance).
//!
//! - The *distance* is the shortest recent round trip, or zero if the peer is near. It reflects where the peer is.
//! - The *delay* is how much longer than the distance the last round trip took. It reflects a congested link or a busy
//!   peer.
//!
//! Handshakes and gossip provide the samples. Neither waits for a disk, and both happen in a cluster without clients.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The number of samples that are kept. The shortest one counts, because load delays only some responses, whereas
/// distance delays all.
const KEPT_MAX: usize = 8;
/// A peer with a shorter round trip is near, and has no distance.
const FAR_MIN: Duration = Duration::from_millis(20);
/// A longer round trip is a fault. It must not stretch the timers without a limit.
const DISTANCE_MAX: Duration = Duration::from_millis(400);
/// An answer that takes this much longer than the distance has waited in a queue.
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(200);
/// Longer delays are capped at this value.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// How long a delay counts without a further answer. The peer may have died since.
const DELAY_LASTS: Duration = Duration::from_secs(15);
/// The round trips by which the time limit of a request to a far peer grows. On a connection that was idle, TCP's slow
/// start needs that many to send 4 MiB.
const SLOW_START_TRIPS: u32 = 10;

/// A response that took at least [`DELAY_MIN`] longer than the distance.
#[derive(Clone, Copy, Debug)]
struct LateResponse {
    delay: Duration,
    arrived: Instant,
}

/// The last round trips to one peer.
#[derive(Debug, Default)]
pub struct RoundTrips {
    /// The samples, newest first.
    kept: Mutex<VecDeque<Duration>>,
    distance_ms: AtomicU64,
    /// The last response, if it was late.
    late: Mutex<Option<LateResponse>>,
}

impl RoundTrips {
    /// Notes the time in which the peer has answered a small message.
    pub fn note(&self, took: Duration) {
        let mut kept = self.kept.lock();
        kept.truncate(KEPT_MAX - 1);
        kept.push_front(took);

        // Each change of a distance makes the node build a new view of the ring, so jitter of up to an eighth is
        // ignored.
        let shortest = kept.iter().copied().fold(DISTANCE_MAX, Duration::min);
        let before = self.distance();
        if shortest.abs_diff(before) > before / 8 {
            let distance_ms = if shortest < FAR_MIN { 0 } else { shortest.as_millis() as u64 };
            self.distance_ms.store(distance_ms, Relaxed);
        }

        let delay = took.saturating_sub(self.distance()).min(DELAY_MAX);
        let late = if delay >= DELAY_MIN { Some(LateResponse { delay, arrived: Instant::now() }) } else { None };
        *self.late.lock() = late;
    }

    /// How much longer than the distance the last answer took. Zero unless the link is congested, or the peer very
    /// busy.
    pub(crate) fn delay(&self) -> Duration {
        match *self.late.lock() {
            Some(late) if late.arrived.elapsed() < DELAY_LASTS => late.delay,
            _ => Duration::ZERO,
        }
    }

    /// The extra time that a request gets beyond its usual time limit, before its connection is given up.
    pub(crate) fn allowance(&self) -> Duration {
        self.distance() * SLOW_START_TRIPS + 2 * self.delay()
    }

    /// The round trip to a far peer. Zero for a near one, and before the first answer. Costs one load.
    pub fn distance(&self) -> Duration {
        Duration::from_millis(self.distance_ms.load(Relaxed))
    }

    /// The median of the last round trips.
    pub fn median(&self) -> Option<Duration> {
        let mut kept = Vec::from(self.kept.lock().clone());
        kept.sort_unstable();
        kept.get(kept.len().saturating_sub(1) / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(samples_ms: &[u64]) -> RoundTrips {
        let trips = RoundTrips::default();
        samples_ms.iter().for_each(|&ms| trips.note(Duration::from_millis(ms)));
        trips
    }

    #[test]
    fn the_median_is_that_of_the_last_round_trips() {
        assert_eq!(after(&[1, 1, 1, 1, 1, 3, 900, 2, 4, 5, 6, 7, 2]).median(), Some(Duration::from_millis(4)));
        assert_eq!(after(&[]).median(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_delay_is_that_of_the_last_answer_and_does_not_last() {
        let delay = |samples: &[u64]| after(samples).delay().as_millis();
        assert_eq!([&[150, 349][..], &[150, 900], &[150, 900, 160], &[1, 60_000]].map(delay), [0, 750, 0, 4_000]);
        let silent = after(&[1, 900]);
        tokio::time::advance(DELAY_LASTS).await;
        assert_eq!(silent.allowance(), Duration::ZERO);
    }

    #[test]
    fn a_peer_is_far_only_while_all_of_its_answers_are_late() {
        let distance = |samples: &[u64]| after(samples).distance().as_millis();
        assert_eq!((distance(&[]), distance(&[19]), distance(&[150]), distance(&[5_000])), (0, 0, 150, 400));
        assert_eq!(distance(&[1, 90, 90, 90, 90, 90, 90, 90]), 0);
        assert_eq!(distance(&[1, 90, 90, 90, 90, 90, 90, 90, 90]), 90);
        assert_eq!(distance(&[150, 1]), 0);
        assert_eq!(distance(&[150, 140, 160, 600]), 150, "jitter changes nothing");
    }
}
