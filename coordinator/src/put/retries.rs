//! Sends a write again to replicas that have refused it temporarily (C11).
//!
//! A replica refuses temporarily if its queue is full, or if it has yet to learn that the partition is moving. It has
//! not begun the write, and is asked again for as long as the client waits. After that it gets a hint, like a replica
//! that is down. Without these retries, a write with W=3 would fail whenever one queue is full for an instant.
//!
//! The replica is asked again even if the other replicas could still meet W, because the write may need it later.
//! Another replica may fail or hang, or the partition may begin to move.
//!
//! `Write` is the state machine of one write, and `plan.this` is this node. A *step* (`OpenStep`) records what one node
//! was asked to do, until it responds. Suppose that n2 refuses a `ReplicaTask::Merge`, the request to store the new
//! version:
//!
//! 1. `is_worth_asking_again` finds that the refusal is temporary.
//! 2. `schedule_retry` replaces the step by one with `ReplicaTask::AskAgain`, and sets a timer for 20 ms.
//! 3. At the next wake-up, `retry` turns every such step into a `Merge` again, and sends the write's present version.
//!
//! This node's own store is retried in the same way if it has yet to learn of a move. Names that end in `here` are
//! about that store.

use std::time::Duration;

use rondo_backoff::Backoff;

use super::{OpenStep, ReplicaTask, Write};
use crate::message::{Refusal, ReplicaReply};
use crate::{Action, Actions, Now};

/// The pause before a replica is asked again. It doubles with each wake-up.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

/// The nodes that are waiting to be asked again.
struct DueRetries {
    includes_own_store: bool,
    other_replicas: Vec<OpenStep>,
}

impl Write {
    /// Whether the replica may accept the same write later, and the client still waits.
    pub(super) fn is_worth_asking_again(&self, refused: OpenStep, reply: &ReplicaReply) -> bool {
        let is_temporary = match reply {
            ReplicaReply::Refused(refusal) => *refusal == Refusal::Busy,
            // `Moved` means that the replica disagrees on who stores the key, and names the replicas as of the epoch
            // `since`. If that is newer than the epoch with which the write was planned, this node is behind, and
            // repeating the same request is useless. Otherwise the replica has yet to learn of the move, or to finish
            // preparing for it.
            ReplicaReply::Moved(replicas) => replicas.since <= self.plan.epoch,
            _ => false,
        };

        // A sloppy quorum with a fallback left turns to that instead of retrying, which is quicker. A step with the
        // task `Hint` went to a fallback, and a fallback is never asked again.
        let has_alternative = refused.task == ReplicaTask::Hint || !self.fallbacks.available().is_empty();
        is_temporary && !has_alternative && !self.is_answered
    }

    /// Schedules another attempt. Until then the replica, which may be this node, counts as one that has not replied.
    pub(super) fn schedule_retry(&mut self, refused: OpenStep, now: Now, actions: &mut Actions) {
        // `follow_up` opens a step for the same node, with another task.
        self.steps.follow_up(refused, ReplicaTask::AskAgain);

        let doublings = *self.pause_doublings.get_or_insert(0);
        let retry_at = now + BACKOFF.pause(doublings.into());
        actions.push(Action::WakeAt(retry_at.min(self.request.deadline)));
    }

    /// Asks all replicas again that could not take the write yet. It is called at a wake-up, which may be for another
    /// timer, and so can come before the pause is over.
    pub(super) fn retry(&mut self, now: Now, actions: &mut Actions) {
        // Rare: this node's own store has failed to make the version durable. It is then sent to no further replica.
        if self.phase.is_lost_here() {
            return self.give_up_retries(now, actions);
        }

        // `None` means that no retry was ever scheduled.
        let Some(doublings) = &mut self.pause_doublings else { return };
        *doublings = doublings.saturating_add(1);

        // The partition may have moved during the pause, so leave out the nodes that are not its replicas any more.
        let mut due = self.take_due_retries();
        due.other_replicas.retain(|paused| self.plan.takes_writes(paused.node));

        for paused in due.other_replicas {
            // The client has its answer, so a hint is enough. Another attempt would only add to the replica's load.
            if self.is_answered {
                self.on_replica_failed(paused, now, actions);
                continue;
            }

            // A write is usually replicated in one *round*. If the replicas reveal concurrent versions that it must
            // replace too, a second round sends it again with a context that covers them. A retry sends the object of
            // the current round.
            let object = self.phase.round_mut().version.object.clone();
            let step = self.steps.follow_up(paused, ReplicaTask::Merge);
            actions.push(self.merge_action(step, paused.node, &object, self.replica_deadline(now)));
        }

        if due.includes_own_store {
            // This repeats whichever operation the store has refused, and goes on with the write from there.
            self.repeat_here(now, actions);
        }
    }

    /// Gives up on the replicas that were to be asked again. Each counts as failed, and gets a hint if the write is
    /// durable on this node.
    pub(super) fn give_up_retries(&mut self, now: Now, actions: &mut Actions) {
        let due = self.take_due_retries();
        if due.includes_own_store {
            self.fail_here(actions);
        }
        for paused in due.other_replicas {
            self.on_replica_failed(paused, now, actions);
        }
    }

    /// Closes the steps of all nodes that are waiting to be asked again, and returns them.
    fn take_due_retries(&mut self) -> DueRetries {
        let this = self.plan.this;
        let mut paused = self.steps.close_all(ReplicaTask::AskAgain);

        // A step is outdated if it is from the first sending of the write, and a second round has begun since. This
        // node's store then needs no retry, because that round has asked it again.
        let includes_own_store = paused.iter().any(|step| step.node == this && !step.is_outdated);

        paused.retain(|step| step.node != this);
        DueRetries { includes_own_store, other_replicas: paused }
    }
}
