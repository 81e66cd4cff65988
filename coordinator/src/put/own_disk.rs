//! Forwards a write to the other replicas if this node cannot coordinate it, because its disk is full or slow (C21).
//!
//! A coordinator stores a write on its own disk first, so one bad disk would hold up a write that the other replicas
//! could serve. With the replicas n1, n2 and n3, and a stalled disk on n1, n1 therefore *hands over*: it forwards the
//! write to n2, then to n3, and coordinates it only if both fail. This is unrelated to the handover of a drained node.
//!
//! The `Write` state machine hands over at four points:
//!
//! - When the write begins, if `avoids_own_disk`. This is the usual case.
//! - When the store has refused the write for lack of space, if `may_hand_over`.
//! - Rarely, when the disk stalls in the middle of a conditional write. Such a write reads the key from a quorum, and
//!   syncs the result to this node's disk (`ReplicaTask::MergeRead`) before it evaluates the condition. At each wake-up
//!   during that sync, `notice_own_stall` and then `check_own_sync` are called.
//! - Rarely, when a conditional write finds that this node is about to stop (C31).
//!
//! `plan` has the key's replicas and the quorum, and `plan.this` is this node. A *vote* is an acknowledgement.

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
    /// The write has already been handed over. That happens only once, so if it comes back, this node uses its own
    /// disk.
    Avoided,
}

impl Write {
    /// Whether this node should hand the write over instead of coordinating it: its disk is slow or full, and the write
    /// would do better elsewhere.
    pub(super) fn avoids_own_disk(&self, view: &View) -> bool {
        // The usual case: this node's disk keeps up (`can_write`).
        if view.can_write() || self.own_disk == OwnDisk::Avoided {
            return false;
        }

        // All nodes send a key's conditional writes to the same replica, so that two of them cannot both pass one
        // condition. All nodes must therefore also agree on when that replica is skipped. So the rule for a conditional
        // write ignores where it comes from, whereas any other write is handed over only if it comes from a client.
        if self.kind.is_conditional() {
            // True if a majority can do without this node, and a later replica in the preference list has a healthier
            // disk.
            return self.plan.steps_down(view);
        }

        // `votes_of_coordinator` is the quorum that a coordinator of this write must collect, normally W. `passes_over`
        // is true if this node is slow or full, and that quorum can be met without it. If it cannot, any other
        // coordinator would wait for this disk too.
        self.plan.passes_over(self.plan.this, self.votes_of_coordinator(), view) && self.may_hand_over()
    }

    /// Whether the write can be handed over: it comes directly from a client, this node is a replica (`plan.owns()`),
    /// and other nodes can reach W without this one.
    pub(super) fn may_hand_over(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        if !is_from_client || !self.plan.owns() || self.own_disk == OwnDisk::Avoided {
            return false;
        }

        // With a sloppy quorum, a fallback can take this node's place. Otherwise the other replicas must be enough.
        let has_fallbacks = !self.fallbacks.available().is_empty();
        has_fallbacks || self.plan.others_suffice(&self.plan.scope.view)
    }

    /// Leaves the write to the other replicas. No node has stored it yet, so it goes back to its first phase.
    pub(super) fn hand_over(&mut self, now: Now, actions: &mut Actions) {
        reached("writes handed over");
        self.own_disk = OwnDisk::Avoided;
        self.phase = Phase::Unwritten;

        // A forwarded write is not forwarded again. `LowDisk` makes its sender ask the next replica, whatever this
        // node's reason is.
        if matches!(self.request.origin, Origin::Peer { .. }) {
            return self.answer(Err(Failure::LowDisk), actions);
        }

        // The write starts over with the same replicas. Votes from its quorum read, or a failure of this node's store,
        // must not count in the new attempt.
        self.plan = self.plan.with_fresh_votes(self.plan.scope.purpose);
        self.reset_fallbacks();

        let mut candidates = self.other_coordinators();
        candidates.push(self.plan.this);
        // `forward` asks the candidates in turn. `Stall::None` says that none of them has declined because of a slow
        // disk yet.
        self.forward(candidates, Stall::None, now, actions);
    }

    /// Whether a conditional write is waiting for this node's store to sync the result of its quorum read. This is the
    /// only wait during which a write checks again whether the disk has stalled.
    pub(super) fn awaits_own_sync(&self) -> bool {
        !self.is_answered && self.steps.awaits(self.plan.this, ReplicaTask::MergeRead)
    }

    /// Sets `own_disk` to `Stalled` if the newest view shows that the disk has stalled while the write waits for its
    /// sync. `check_own_sync` then hands the write over.
    ///
    /// That is safe only while no node can have stored the write (`NotApplied`).
    pub(super) fn notice_own_stall(&mut self, view: &View) {
        if self.awaits_own_sync() && self.outcome() == Outcome::NotApplied && self.avoids_own_disk(view) {
            self.own_disk = OwnDisk::Stalled;
        }
    }

    /// Hands the write over if the disk has stalled, and otherwise asks for a wake-up to check again.
    pub(super) fn check_own_sync(&mut self, now: Now, actions: &mut Actions) {
        if self.own_disk == OwnDisk::Stalled {
            // Stop waiting for the sync. Its result is ignored when it arrives.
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
