//! Slows background work down while it would delay clients.
//!
//! Repairs, refills, transfers, backups and the scrub all work in *pages* of rows, and call the node's one
//! [`BackgroundThrottle`] before each page. The [`Throttle`] (`antientropy/src/throttle.rs`) computes the length of
//! that pause from the latency of client requests. If the page comes from another node, that node's responses say which
//! pause it wants for its own clients. That is the `peers_pause` of the methods here, and the longer of the two pauses
//! applies.

use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::{AntiEntropyOptions, AntiEntropyResponse, Throttle};
use tokio::time::sleep;

/// A queue of jobs. The job that holds the lock is pausing before its next page.
type PauseLock = tokio::sync::Mutex<()>;

/// The node's throttle for background work. Jobs queue up and pause one after another. If they paused side by side,
/// their pages would arrive at the same moment, and clients would wait for all of them.
pub(crate) struct BackgroundThrottle {
    throttle: Mutex<Throttle>,
    /// The queue for the pages of partition transfers.
    copies: PauseLock,
    /// The queue for all other work. With a single queue, each of its pages would wait for a page of every partition
    /// that is being copied.
    others: PauseLock,
}

impl BackgroundThrottle {
    pub(crate) fn new(options: &AntiEntropyOptions) -> Self {
        Self {
            throttle: Mutex::new(Throttle::new(options)),
            copies: PauseLock::default(),
            others: PauseLock::default(),
        }
    }

    /// Passes the latency histogram of client requests to the throttle: the bounds of its intervals, and their counts.
    pub(crate) fn observe(&self, bounds: &[Duration], counts: &[u64]) {
        self.throttle.lock().observe(bounds, counts);
    }

    /// Tells the throttle that a partition transfer is copying or removing rows.
    pub(crate) fn note_transfer(&self) {
        self.throttle.lock().note_transfer();
    }

    /// Tells the throttle how full the first page of a partition was. `response` is what this node has sent or received.
    pub(crate) fn note_first_page(&self, response: &AntiEntropyResponse) {
        if let AntiEntropyResponse::Rows(page) = response {
            let fullness = page.fullness();
            self.throttle.lock().note_first_page(fullness);
        }
    }

    /// Like [`pause`](Self::pause), before the first page of a partition.
    pub(crate) fn first_page_pause(&self) -> Duration {
        self.throttle.lock().first_page_pause()
    }

    /// The pause between two pages that protects the clients of this node.
    pub(crate) fn pause(&self) -> Duration {
        self.throttle.lock().pause()
    }

    /// Whether work may run at full speed: this node has no clients, and neither it nor the peer wants a pause.
    pub(crate) fn is_free(&self, peers_pause: Duration) -> bool {
        let throttle = self.throttle.lock();
        !throttle.has_clients() && throttle.pause_with(peers_pause).is_zero()
    }

    /// Waits before a page of a partition transfer, for as long as this node and the peer want.
    pub(crate) async fn before_copy(&self, peers_pause: Duration, is_first_page: bool) {
        wait(&self.copies, || self.throttle.lock().copy_pause_with(peers_pause, is_first_page)).await;
    }

    /// Waits before a page of other work. `peers_pause` is zero if no other node takes part.
    pub(crate) async fn before_page(&self, peers_pause: Duration) {
        wait(&self.others, || self.throttle.lock().pause_with(peers_pause)).await;
    }
}

/// Waits for a turn in the queue, and then pauses. Work that needs no pause skips the queue.
async fn wait(queue: &PauseLock, pause: impl Fn() -> Duration) {
    if pause().is_zero() {
        return;
    }

    // The pause is read again, because it may have changed during the wait.
    let _turn = queue.lock().await;
    sleep(pause()).await;
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// A node with clients, on which a transfer has begun.
    fn throttled() -> BackgroundThrottle {
        let pace = BackgroundThrottle::new(&AntiEntropyOptions::default());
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
    async fn a_node_without_clients_copies_one_page_at_a_time_if_its_sources_have_some() {
        let (pace, pause) = (BackgroundThrottle::new(&AntiEntropyOptions::default()), Duration::from_millis(30));
        let copy = |peers_pause| waited(pace.before_copy(peers_pause, false));
        let waits = tokio::join!(biased; copy(pause), copy(pause), copy(Duration::ZERO));
        assert_eq!(waits, (pause, pause * 2, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn other_work_waits_for_the_longer_pause_of_both_nodes_and_not_for_copies() {
        let pace = throttled();
        let (pause, copy) = (pace.pause(), || waited(pace.before_copy(Duration::ZERO, false)));
        let page = |peers_pause| waited(pace.before_page(peers_pause));
        let waits = tokio::join!(biased; copy(), copy(), page(pause / 2), page(pause * 2));
        assert_eq!(waits, (pause, pause * 2, pause, pause * 3));
    }
}
