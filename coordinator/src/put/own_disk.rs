//! A write whose coordinator cannot write, because its disk is full or slow (C21).
//!
//! The write goes to the other replicas. This node comes last, so it still serves or refuses the write if none of them does better.
//! A node that is about to stop hands its conditional writes over in the same way (C31).

use rondo_ring::View;
use rondo_simulation::reached;

use super::{Origin, Phase, Stall, Task, Write};
use crate::answer::{Failure, Outcome};
use crate::{Action, Actions, Now};

/// What the write knows of this node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnDisk {
    Usable,
    /// It has stalled since the write began.
    Stalled,
    /// The write was offered to the other replicas. That happens only once.
    Avoided,
}

impl Write {
    /// Whether a replica hands the write over instead of coordinating it.
    pub(super) fn avoids_own_disk(&self, view: &View) -> bool {
        if view.can_write() || self.own_disk == OwnDisk::Avoided {
            return false;
        }
        if self.kind.is_conditional() {
            return self.plan.steps_down(view);
        }
        self.plan.passes_over(self.plan.this, self.votes_of_coordinator(), view) && self.may_hand_over()
    }

    /// Whether another replica could complete the write of this node's client.
    pub(super) fn may_hand_over(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        if !is_from_client || !self.plan.owns() || self.own_disk == OwnDisk::Avoided {
            return false;
        }
        !self.fallbacks.available().is_empty() || self.plan.others_suffice(&self.plan.scope.view)
    }

    /// Leaves the write to the other replicas. The sender of a forwarded write asks them itself.
    pub(super) fn hand_over(&mut self, now: Now, actions: &mut Actions) {
        reached("writes handed over");
        self.own_disk = OwnDisk::Avoided;
        self.phase = Phase::Unwritten;
        if matches!(self.request.origin, Origin::Peer { .. }) {
            return self.answer(Err(Failure::LowDisk), actions);
        }
        self.plan = self.plan.anew(self.plan.scope.purpose);
        self.renew_fallbacks();
        let mut candidates = self.other_coordinators();
        candidates.push(self.plan.this);
        self.forward(candidates, Stall::None, now, actions);
    }

    /// Whether a judge waits for its own sync. No other step of a write depends on this node's disk alone.
    pub(super) fn awaits_own_sync(&self) -> bool {
        !self.is_answered && self.steps.awaits(self.plan.this, Task::MergeRead)
    }

    pub(super) fn notice_own_stall(&mut self, view: &View) {
        if self.awaits_own_sync() && self.outcome() == Outcome::NotApplied && self.avoids_own_disk(view) {
            self.own_disk = OwnDisk::Stalled;
        }
    }

    /// Stops waiting for the sync if the disk has stalled, and otherwise checks again soon.
    pub(super) fn check_own_sync(&mut self, now: Now, actions: &mut Actions) {
        if self.own_disk == OwnDisk::Stalled {
            self.steps.close_all(Task::MergeRead);
            self.hand_over(now, actions);
        } else if let Some(delay) = self.plan.scope.view.failover_delay() {
            actions.push(Action::WakeAt((now + delay).min(self.request.deadline)));
        }
    }
}
