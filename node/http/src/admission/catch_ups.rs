//! Watchers that catch up take turns, because each holds pages of changes in memory.
//!
//! One that has no turn waits, and holds nothing but its place. A turn ends when others wait, so a slow client with a long
//! backlog does not keep them out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rondo_server::{CATCH_UP_BYTES, Sent};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum number of turns. The other members answer the questions of all of them.
const TURNS_MAX: usize = 16;
/// How long a turn lasts although others wait.
const TURN_MIN: Duration = Duration::from_secs(2);

/// The memory of a node for watchers that catch up.
#[derive(Debug)]
pub(crate) struct CatchUps {
    turns: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// The bytes for what watchers remember afterwards.
    remembered: Arc<Semaphore>,
}

/// The right to catch up, until this is dropped.
pub(crate) struct CatchUpTurn {
    all: Arc<CatchUps>,
    began: Instant,
    _permit: OwnedSemaphorePermit,
}

/// Counts a watcher while it waits, also if its client goes away.
struct Waiting<'a>(&'a AtomicUsize);

impl CatchUps {
    /// Turns get this many bytes together, and what is remembered afterwards gets half as many.
    pub(crate) fn new(bytes_max: u64) -> Arc<Self> {
        let bytes = usize::try_from(bytes_max).unwrap_or(usize::MAX).clamp(CATCH_UP_BYTES, TURNS_MAX * CATCH_UP_BYTES);
        let [turns, remembered] = [bytes / CATCH_UP_BYTES, bytes / 2].map(Semaphore::new).map(Arc::new);
        Arc::new(Self { turns, waiting: AtomicUsize::new(0), remembered })
    }

    /// Waits for a turn, behind those that came earlier.
    pub(crate) async fn turn(self: Arc<Self>) -> CatchUpTurn {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = Waiting(&self.waiting);
        let permit = self.turns.clone().acquire_owned().await.expect("invariant: the semaphore is never closed");
        drop(waiting);
        CatchUpTurn { all: self, began: Instant::now(), _permit: permit }
    }

    /// Cuts down what a watcher remembers until there is room for it. Events that it forgets can come twice.
    pub(crate) fn make_room(&self, sent: &mut Sent) -> OwnedSemaphorePermit {
        loop {
            match self.remembered.clone().try_acquire_many_owned(sent.bytes().try_into().unwrap_or(u32::MAX)) {
                Ok(room) => return room,
                Err(_) => sent.halve(),
            }
        }
    }
}

impl CatchUpTurn {
    /// Whether it is time to let another watcher go on.
    pub(crate) fn is_over(&self) -> bool {
        self.all.waiting.load(Ordering::Relaxed) > 0 && self.began.elapsed() >= TURN_MIN
    }
}

impl Drop for Waiting<'_> {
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
