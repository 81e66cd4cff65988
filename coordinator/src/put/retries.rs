//! Replicas that refuse a write for the moment (C11).
//!
//! Such a replica has not begun the write, and is asked again for as long as the client waits. After that it gets a hint, as a replica
//! that is down does. Without the retries, a write with W=3 would fail whenever one queue is full for an instant.
//!
//! It is asked again even if the other replicas could still meet W, because the write may need it later. Another replica may fail or
//! hang, or the partition may begin to move.

use std::time::Duration;

use rondo_backoff::Backoff;

use super::{Step, Task, Write};
use crate::message::{Refusal, ReplicaReply};
use crate::{Action, Actions, Now};

/// The pause before a replica is asked again. It doubles with each wake-up.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

impl Write {
    /// Whether the replica may accept the same write later, and the client still waits.
    pub(super) fn is_worth_asking_again(&self, refused: Step, reply: &ReplicaReply) -> bool {
        let will_pass = match reply {
            ReplicaReply::Refused(refusal) => *refusal == Refusal::Busy,
            // The replica does not know yet that the partition moves, or has not raised its fences yet.
            ReplicaReply::Moved(replicas) => replicas.since <= self.plan.epoch,
            _ => false,
        };
        // The next fallback is quicker than a second try.
        let has_alternative = refused.task == Task::Hint || !self.fallbacks.available().is_empty();
        will_pass && !has_alternative && !self.is_answered
    }

    /// Schedules another attempt. The replica, which may be this node, still counts as one that has not replied.
    pub(super) fn schedule_retry(&mut self, refused: Step, now: Now, actions: &mut Actions) {
        self.steps.follow_up(refused, Task::AskAgain);
        let doublings = *self.pause_doublings.get_or_insert(0);
        let pause = BACKOFF.pause(doublings.into());
        actions.push(Action::WakeAt((now + pause).min(self.request.deadline)));
    }

    /// Asks the replicas again that could not take the write yet. A write that failed locally is not sent again.
    pub(super) fn retry(&mut self, now: Now, actions: &mut Actions) {
        if self.phase.is_lost_here() {
            return self.give_up_retries(now, actions);
        }
        let Some(doublings) = &mut self.pause_doublings else { return };
        *doublings = doublings.saturating_add(1);
        let (is_paused_here, mut others) = self.take_paused();
        others.retain(|paused| self.plan.takes_writes(paused.node));
        for paused in others {
            // The client has its answer, so a hint is enough. Another attempt would only add to the replica's load.
            if self.is_answered {
                self.on_replica_failed(paused, now, actions);
                continue;
            }

            let object = self.phase.round_mut().version.object.clone();
            let step = self.steps.follow_up(paused, Task::Merge);
            actions.push(self.merge_action(step, paused.node, &object, self.replica_deadline(now)));
        }
        if is_paused_here {
            self.repeat_here(now, actions);
        }
    }

    /// Gives up on the replicas that were to be asked again: each has missed the write and gets a hint instead.
    pub(super) fn give_up_retries(&mut self, now: Now, actions: &mut Actions) {
        let (is_paused_here, others) = self.take_paused();
        if is_paused_here {
            self.fail_here(actions);
        }
        for paused in others {
            self.on_replica_failed(paused, now, actions);
        }
    }

    /// Returns whether this node's store is to be asked again, and the steps of the other replicas that are. What the store has
    /// refused in the first round does not matter in the second, which has asked it anew.
    fn take_paused(&mut self) -> (bool, Vec<Step>) {
        let (mut paused, this) = (self.steps.close_all(Task::AskAgain), self.plan.this);
        let is_paused_here = paused.iter().any(|step| step.node == this && !step.is_outdated);
        paused.retain(|step| step.node != this);
        (is_paused_here, paused)
    }
}
