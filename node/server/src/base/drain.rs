//! Whether this node is drained (docs/internals/health.md#stopping-safely).
//!
//! A drained node still serves requests, but sends its clients elsewhere so that it can be stopped. It also begins a
//! *handover*: it copies to other nodes the data that only it may have. This file holds the state that requests, the
//! handover task and the admin API share.
//!
//! An *ordinary* drain lasts until it is undone. A *provisional* drain ends after 10 s unless it is renewed. It is used
//! while a node is being stopped, so that the node does not stay drained if the caller gives up.
//!
//! | state | `drain` | `drain_provisionally` | `end_provisional` | `undo` |
//! |---|---|---|---|---|
//! | not drained | begins an ordinary drain | begins a provisional one | nothing | nothing |
//! | provisional | makes it ordinary | renews it | ends it, if due | ends it |
//! | ordinary | nothing | nothing | nothing | ends it |
//!
//! The handover task waits in `until_drained`, calls `report` as it works, and stops when `until_ended` returns.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rondo_coordinator::Now;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::time::Clock;

/// A provisional drain ends this long after the last request for it. So a caller that gives up leaves no node drained.
const PROVISIONAL_FOR: Duration = Duration::from_secs(10);

/// The progress of a drained node's handover. Members send this to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Handover {
    /// The node is looking for data that only it may have.
    Starting,
    /// It holds hints for the node `target`, and is not a replica of their keys.
    Hints { target: u128 },
    /// Rare: it holds *late writes* that are not in their bucket yet. They were acknowledged by a node that had missed
    /// a change of the bucket's mode, and are kept in a special bucket meanwhile.
    LateWrites,
    /// No other replica has confirmed yet that it has everything in this many partitions.
    Partitions { left: u32 },
    /// Like `Partitions`, after an attempt in which no other replica took them.
    Refused { left: u32 },
    /// Every acknowledged write is also stored elsewhere, unless its key has no other replica.
    Done,
    /// The node runs release 0.5.0 or earlier, which hands nothing over.
    Unsupported,
}

/// Tells one drain from the next. Between two drains, the node may have acknowledged writes that only it has, so the
/// handover of the first does not count for the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DrainNumber(u64);

#[derive(Clone, Copy, Debug)]
struct Drain {
    number: DrainNumber,
    /// When a provisional drain ends. `None` for an ordinary drain. A `Now` is an instant on the monotonic clock.
    ends_at: Option<Now>,
    handover: Handover,
}

/// The drain of this node, if there is one. It is not stored, so a restart ends it.
#[derive(Debug, Default)]
pub(crate) struct DrainState {
    drain: watch::Sender<Option<Drain>>,
    /// Whether `drain` is set. Requests read this without a lock.
    is_drained: AtomicBool,
    /// The number of drains so far.
    begun: AtomicU64,
}

impl DrainState {
    pub(crate) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::SeqCst)
    }

    /// Drains this node until that is undone.
    pub(crate) fn drain(&self) {
        self.change(|drain| {
            let drain = drain.get_or_insert_with(|| self.begin(None));
            // A provisional drain becomes an ordinary one, and keeps its handover.
            drain.ends_at = None;
        });
    }

    /// Begins or renews a provisional drain. An ordinary drain stays as it is. Returns the state of the handover.
    pub(crate) fn drain_provisionally(&self, now: Now) -> Handover {
        let mut handover = Handover::Starting;

        self.change(|drain| {
            // `Some(now)` only marks a new drain as provisional. Its real deadline is set below, as for a renewal.
            let drain = drain.get_or_insert_with(|| self.begin(Some(now)));
            if drain.ends_at.is_some() {
                drain.ends_at = Some(now + PROVISIONAL_FOR);
            }
            handover = drain.handover;
        });

        handover
    }

    /// Ends any drain.
    pub(crate) fn undo(&self) {
        self.change(|drain| *drain = None);
    }

    /// Ends a provisional drain whose deadline is at or before `by`. With `Now::MAX`, it ends any provisional drain.
    pub(crate) fn end_provisional(&self, by: Now) {
        self.change(|drain| {
            let ends_at = drain.and_then(|drain| drain.ends_at);
            if ends_at.is_some_and(|ends_at| ends_at <= by) {
                *drain = None;
            }
        });
    }

    /// Records the progress of a drain, unless it has ended.
    pub(crate) fn report(&self, number: DrainNumber, handover: Handover) {
        self.change(|drain| {
            if let Some(drain) = drain
                && drain.number == number
            {
                drain.handover = handover;
            }
        });
    }

    /// Waits until this node is drained.
    pub(crate) async fn until_drained(&self) -> DrainNumber {
        let mut changes = self.drain.subscribe();

        loop {
            if let Some(drain) = *changes.borrow_and_update() {
                return drain.number;
            }
            changes.changed().await.expect("invariant: the sender is a part of `self`");
        }
    }

    /// Waits until this drain is over. If it is provisional, this also ends it when its time is up.
    pub(crate) async fn until_ended(&self, number: DrainNumber, clock: Clock) {
        let mut changes = self.drain.subscribe();

        loop {
            let current = *changes.borrow_and_update();
            let Some(drain) = current.filter(|drain| drain.number == number) else { return };

            // Wait for a change or for the deadline. An ordinary drain has no deadline, so any timeout will do:
            // `end_provisional` leaves such a drain alone, and the loop waits again.
            let check_at = drain.ends_at.unwrap_or(clock.now() + PROVISIONAL_FOR);
            if tokio::time::timeout_at(clock.instant(check_at), changes.changed()).await.is_err() {
                self.end_provisional(clock.now());
            }
        }
    }

    /// Returns a new drain with the next number. The caller stores it.
    fn begin(&self, ends_at: Option<Now>) -> Drain {
        let number = DrainNumber(self.begun.fetch_add(1, Ordering::Relaxed));
        Drain { number, ends_at, handover: Handover::Starting }
    }

    /// Changes the drain and `is_drained` together.
    ///
    /// The flag is set under the channel's lock, so before the handover task can see the drain. While the flag is set,
    /// this node acknowledges no write that only it has (C30). So no write is missed: it is acknowledged either before
    /// the handover begins, which then copies it, or when it has a second copy.
    fn change(&self, change: impl FnOnce(&mut Option<Drain>)) {
        self.drain.send_modify(|drain| {
            change(drain);
            self.is_drained.store(drain.is_some(), Ordering::SeqCst);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_provisional_drain_ends_unless_it_is_renewed_or_confirmed() {
        let state = DrainState::default();

        state.drain_provisionally(Now::ZERO);
        state.drain_provisionally(5 * SECOND);
        state.end_provisional(14 * SECOND);
        assert!(state.is_drained());

        state.end_provisional(15 * SECOND);
        assert!(!state.is_drained());

        state.drain();
        state.drain_provisionally(20 * SECOND);
        state.end_provisional(Now::MAX);
        assert!(state.is_drained());
    }

    #[tokio::test]
    async fn the_handover_of_an_earlier_drain_does_not_count() {
        let state = DrainState::default();
        state.drain_provisionally(Now::ZERO);
        let first = state.until_drained().await;

        state.report(first, Handover::Done);
        state.drain();
        assert_eq!(state.drain_provisionally(Now::ZERO), Handover::Done);

        state.undo();
        state.drain();
        state.report(first, Handover::Done);
        assert_eq!(state.drain_provisionally(Now::ZERO), Handover::Starting);
    }
}
