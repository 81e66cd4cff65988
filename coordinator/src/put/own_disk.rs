//! Hands a write over to the other replicas if this node cannot write, because its disk is full or slow (C21).
//!
//! The write is forwarded to the other replicas in turn. This node is the last candidate, so it still serves or refuses
//! the write if none of them does better. A node that is about to stop hands over its conditional writes in the same
//! way (C31).
//!
//! The check is made when the write begins. A conditional write checks again while it waits for its own store to sync
//! what it has read from a quorum, because the disk may stall during that wait. Handing over a write is unrelated to
//! the glossary's handover, in which a drained node copies its data.

use rondo_ring::View;
use rondo_simulation::reached;

use super::{Origin, Phase, ReplicaTask, Stall, Write};
use crate::answer::{Failure, Outcome};
use crate::{Action, Actions, Now};

/// What the write knows of this node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnDisk {
    Usable,
    /// The disk has stalled since the write began.
    Stalled,
    /// The write was already offered to the other replicas. That happens only once.
    Avoided,
}

impl Write {
    /// Whether this node hands the write over instead of coordinating it.
    pub(super) fn avoids_own_disk(&self, view: &View) -> bool {
        if view.can_write() || self.own_disk == OwnDisk::Avoided {
            return false;
        }

        // All nodes must choose the same replica to evaluate a condition, so a stricter rule applies.
        if self.kind.is_conditional() {
            // This node steps down if the others can do without its vote, and a later replica is fitter than it is.
            return self.plan.steps_down(view);
        }

        // `passes_over` is true if this node is slow or full, and another coordinator would not need its vote
        // (acknowledgement).
        self.plan.passes_over(self.plan.this, self.votes_of_coordinator(), view) && self.may_hand_over()
    }

    /// Whether the write can be handed over: it comes directly from a client, this node is a replica (`plan.owns()`),
    /// and other nodes can reach W without this one.
    pub(super) fn may_hand_over(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        if !is_from_client || !self.plan.owns() || self.own_disk == OwnDisk::Avoided {
            return false;
        }

        let has_fallbacks = !self.fallbacks.available().is_empty();
        has_fallbacks || self.plan.others_suffice(&self.plan.scope.view)
    }

    /// Leaves the write to the other replicas.
    pub(super) fn hand_over(&mut self, now: Now, actions: &mut Actions) {
        reached("writes handed over");
        self.own_disk = OwnDisk::Avoided;
        self.phase = Phase::Unwritten;

        // The sender of a forwarded write asks the other replicas itself.
        if matches!(self.request.origin, Origin::Peer { .. }) {
            return self.answer(Err(Failure::LowDisk), actions);
        }

        // Keep the replicas, and forget their votes.
        self.plan = self.plan.anew(self.plan.scope.purpose);
        self.reset_fallbacks();

        let mut candidates = self.other_coordinators();
        candidates.push(self.plan.this);
        // `Stall::None`: no candidate has yet declined because of a slow disk or a fenced bucket.
        self.forward(candidates, Stall::None, now, actions);
    }

    /// Whether a conditional write is waiting for this node's store to sync the result of its quorum read. No other
    /// step of a write depends on this node's disk alone.
    pub(super) fn awaits_own_sync(&self) -> bool {
        !self.is_answered && self.steps.awaits(self.plan.this, ReplicaTask::MergeRead)
    }

    /// Checks in the newest view whether the disk has stalled during that sync, while no node can have stored the
    /// write. The next wake-up acts on the result, in `check_own_sync`.
    pub(super) fn notice_own_stall(&mut self, view: &View) {
        if self.awaits_own_sync() && self.outcome() == Outcome::NotApplied && self.avoids_own_disk(view) {
            self.own_disk = OwnDisk::Stalled;
        }
    }

    /// Stops waiting for the sync if the disk has stalled, and otherwise checks again soon.
    pub(super) fn check_own_sync(&mut self, now: Now, actions: &mut Actions) {
        if self.own_disk == OwnDisk::Stalled {
            self.steps.close_all(ReplicaTask::MergeRead);
            return self.hand_over(now, actions);
        }

        // The failover delay is how long a request waits for a stalled node. It is `None` until it has been measured.
        if let Some(delay) = self.plan.scope.view.failover_delay() {
            let check_at = now + delay;
            actions.push(Action::WakeAt(check_at.min(self.request.deadline)));
        }
    }
}
