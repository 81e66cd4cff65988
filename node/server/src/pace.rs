//! The pace of background work: repairs, refills, transfers, backups and the scrub. `antientropy/src/throttle.rs` decides
//! how long the pause between two pages is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Throttle;
use rondo_ring::NodeId;
use tokio::time::sleep;

/// Held during the pause before a page.
type Turn = tokio::sync::Mutex<()>;

/// Lets the pages that this node asks for take turns. If they paused side by side, they would arrive at the same moment,
/// and clients would wait for all of them.
#[derive(Default)]
pub(crate) struct Pace {
    throttle: Mutex<Throttle>,
    turn: Turn,
    /// The peers for which pages are waiting.
    peers_turns: Mutex<BTreeMap<NodeId, Arc<Turn>>>,
}

impl Pace {
    /// See [`Throttle::observe`].
    pub(crate) fn observe(&self, bounds: &[Duration], counts: &[u64]) {
        self.throttle.lock().observe(bounds, counts);
    }

    /// Tells the throttle that rows of a partition that changes hands are copied or removed.
    pub(crate) fn note_transfer(&self) {
        self.throttle.lock().note_transfer();
    }

    /// The pause between two pages that protects the clients of this node.
    pub(crate) fn pause(&self) -> Duration {
        self.throttle.lock().pause()
    }

    /// Waits before a page, as long as the clients of this node need.
    pub(crate) async fn take_turn(&self) {
        if !self.pause().is_zero() {
            let _turn = self.turn.lock().await;
            sleep(self.pause()).await;
        }
    }

    /// Waits before a page from or to another node, as long as both nodes want. What the peer wants beyond this node's
    /// pause delays only the pages of that peer.
    pub(crate) async fn take_turn_with(&self, peer: NodeId, peers_pause: Duration) {
        let peers_turn = {
            let mut turns = self.peers_turns.lock();
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            turns.entry(peer).or_default().clone()
        };
        let _turn = peers_turn.lock().await;
        let longer = self.throttle.lock().pause_beyond(peers_pause);
        if !longer.is_zero() {
            sleep(longer).await;
        }
        self.take_turn().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SLOW: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    /// A node with clients, on which a transfer has begun.
    fn throttled() -> Pace {
        let pace = Pace::default();
        for requests in [0, 1_000] {
            pace.observe(&[Duration::from_millis(1)], &[requests, 0]);
        }
        pace.note_transfer();
        assert!(!pace.pause().is_zero());
        pace
    }

    async fn waited(turn: impl Future<Output = ()>) -> Duration {
        let began = Instant::now();
        turn.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn pages_that_are_due_together_follow_each_other() {
        let pace = throttled();
        let (pause, with_other) = (pace.pause(), || waited(pace.take_turn_with(OTHER, Duration::ZERO)));
        let waits = tokio::join!(biased; waited(pace.take_turn()), with_other(), with_other());
        assert_eq!(waits, (pause, pause * 2, pause * 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_gets_its_pause_and_delays_no_other_work() {
        let pace = throttled();
        let (pause, with_slow) = (pace.pause(), || waited(pace.take_turn_with(SLOW, pace.pause() * 3)));
        let waits = tokio::join!(biased; with_slow(), with_slow(), waited(pace.take_turn_with(OTHER, pause)));
        assert_eq!(waits, (pause * 3, pause * 6, pause));
    }
}
