//! The pace of background work: repairs, refills, transfers, backups and the scrub. `antientropy/src/throttle.rs` decides
//! how long the pause between two pages is.

use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Throttle;

/// Lets the pages of all background work on this node take turns. If they paused side by side, they would arrive at the
/// same moment, and clients would wait for all of them.
#[derive(Default)]
pub(crate) struct Pace {
    throttle: Mutex<Throttle>,
    /// Held during the pause before a page.
    turn: tokio::sync::Mutex<()>,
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

    /// Waits before a page of this node's own rows.
    pub(crate) async fn take_turn(&self) {
        self.take_turn_with(Duration::ZERO).await;
    }

    /// Waits before a page from or to another node, as long as both nodes want.
    pub(crate) async fn take_turn_with(&self, peers_pause: Duration) {
        let pause = self.throttle.lock().pause_with(peers_pause);
        if !pause.is_zero() {
            let _turn = self.turn.lock().await;
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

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

    #[tokio::test]
    async fn pages_that_are_due_together_follow_each_other_with_the_longer_pause_of_both_nodes() {
        let (pace, began) = (throttled(), Instant::now());
        let pause = pace.pause();
        tokio::join!(pace.take_turn(), pace.take_turn_with(pause / 2), pace.take_turn_with(pause * 2));
        assert!(began.elapsed() >= pause * 4, "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn a_page_without_a_pause_does_not_wait_for_a_slow_peer() {
        let pace = Pace::default();
        tokio::select! {
            biased;
            () = pace.take_turn_with(Duration::from_millis(100)) => panic!("the slow peer's page came first"),
            () = pace.take_turn() => {}
        }
    }
}
