//! Limits the memory of watchers that catch up, that is, read the changes that they missed from the change feed.
//!
//! Each such watcher holds pages of changes in memory, so they take turns. A watcher without a turn waits, and holds
//! nothing but its place in the queue. A turn ends when others are waiting, so that a slow client that is far behind
//! does not keep them out.
//!
//! After catching up, a watcher remembers which events it has sent ([`SentEvents`]), so that it does not send them
//! twice. That memory has its own limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rondo_server::{CATCH_UP_BYTES, SentEvents};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum number of turns. The other members have to serve the requests of every watcher that has a turn.
const TURNS_MAX: usize = 16;
/// A turn lasts at least this long, even if others are waiting.
const TURN_MIN: Duration = Duration::from_secs(2);

/// The memory of a node for watchers that catch up.
#[derive(Debug)]
pub(crate) struct CatchUps {
    /// One permit for each turn.
    turns: Arc<Semaphore>,
    /// The number of watchers that are waiting for a turn.
    waiting: AtomicUsize,
    /// One permit for each byte that watchers may use to remember the events that they have sent.
    remembered: Arc<Semaphore>,
}

/// The right to catch up, until this is dropped.
pub(crate) struct CatchUpTurn {
    catch_ups: Arc<CatchUps>,
    began: Instant,
    _permit: OwnedSemaphorePermit,
}

/// Takes a watcher off the waiting count when dropped, which also happens if its client goes away during the wait.
struct WaitingWatcher<'a>(&'a AtomicUsize);

impl CatchUps {
    /// Allows as many turns as fit into `bytes_max` at `CATCH_UP_BYTES` each, but always 1 to `TURNS_MAX`. The
    /// watchers' `SentEvents` may together take half as much memory as the turns.
    pub(crate) fn new(bytes_max: u64) -> Arc<Self> {
        let bytes = usize::try_from(bytes_max).unwrap_or(usize::MAX).clamp(CATCH_UP_BYTES, TURNS_MAX * CATCH_UP_BYTES);
        let turns = Arc::new(Semaphore::new(bytes / CATCH_UP_BYTES));
        let remembered = Arc::new(Semaphore::new(bytes / 2));

        Arc::new(Self { turns, waiting: AtomicUsize::new(0), remembered })
    }

    /// Waits for a turn, behind those that came earlier.
    pub(crate) async fn turn(self: Arc<Self>) -> CatchUpTurn {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = WaitingWatcher(&self.waiting);
        let permit = self.turns.clone().acquire_owned().await.expect("invariant: the semaphore is never closed");
        drop(waiting);

        CatchUpTurn { catch_ups: self, began: Instant::now(), _permit: permit }
    }

    /// Cuts down what a watcher remembers until there is room for it. Its client may get the forgotten events twice.
    pub(crate) fn make_room(&self, sent: &mut SentEvents) -> OwnedSemaphorePermit {
        loop {
            let bytes = sent.bytes().try_into().unwrap_or(u32::MAX);
            match self.remembered.clone().try_acquire_many_owned(bytes) {
                Ok(room) => return room,
                Err(_) => sent.halve(),
            }
        }
    }
}

impl CatchUpTurn {
    /// Whether it is time to let another watcher go on.
    pub(crate) fn is_over(&self) -> bool {
        self.catch_ups.waiting.load(Ordering::Relaxed) > 0 && self.began.elapsed() >= TURN_MIN
    }
}

impl Drop for WaitingWatcher<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_turn_is_over_only_while_another_watcher_waits() {
        let all = CatchUps::new(2 * CATCH_UP_BYTES as u64);
        let (first, second) = (all.clone().turn().await, all.clone().turn().await);
        assert!(timeout(2 * TURN_MIN, all.clone().turn()).await.is_err(), "there is memory for two");
        assert!(!first.is_over(), "the third has gone away");
        let third = tokio::spawn(all.clone().turn());
        yield_now().await;
        advance(TURN_MIN).await;
        assert!(first.is_over());
        drop(first);
        let third = third.await.unwrap();
        assert!(!second.is_over() && !third.is_over());
    }
}
