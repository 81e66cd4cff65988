//! Writes in a sloppy quorum, where fallbacks take the place of replicas (Dynamo, SOSP 2007, section 4.6).
//!
//! If a replica is down, fails or is silent, the next fallback in the preference list is asked to keep a hint for it.
//! The fallback's acknowledgement counts instead of the replica's.
//!
//! Rarely, no replica can be reached, and a fallback coordinates the write (`coordinate_as_fallback`). It creates the
//! dot, based on the hints that it keeps for the replicas, and counts as the first fallback itself.
//!
//! For example, with W = 2, replica A coordinates, B is down and C is cut off. Fallback D is asked for B at once, and
//! its acknowledgement makes two votes. If D is silent too, `replace_silent_replicas` later asks the next fallbacks for
//! B and C.
//!
//! `fallbacks` records which fallback stands in for which replica. `plan.quorum` has one vote (acknowledgement) for
//! each replica, which the replica or one of its fallbacks can cast. `plan.this` is this node. `steps` numbers the open
//! requests, so that replies can be matched to them.
//!
//! `phase.round()` is the version that is being replicated, with its state. It is `None` until this node's store has
//! created the version.

use rondo_ring::NodeId;
use rondo_simulation::reached;
use smallvec::SmallVec;

use super::phase::LocalCommit;
use super::{Origin, Phase, ReplicaTask, Write};
use crate::bucket::QuorumKind;
use crate::message::ReplicaRequest;
use crate::quorum::Decision;
use crate::{Action, Actions, Now};

impl Write {
    /// Sends a new version to the fallbacks that were chosen so far, and requests a wake-up to check for silent
    /// replicas.
    pub(super) fn send_to_fallbacks(&mut self, now: Now, actions: &mut Actions) {
        let chosen: SmallVec<(NodeId, NodeId), 2> = self.fallbacks.asked().iter().copied().collect();
        for (fallback, replica) in chosen {
            if fallback != self.plan.this {
                self.send_hint(fallback, replica, now, actions);
            }
        }
        if self.is_answered {
            return;
        }

        // Choose when `replace_silent_replicas` runs. A write from a client gives the replicas as long as a forwarded
        // write would wait for one node before it asked another (`forward_timeout`).
        let patience = match self.request.origin {
            Origin::Client { .. } => self.timers.forward_timeout(),
            // This write was forwarded, so its sender turns to another node after that time. Half of it leaves the
            // fallbacks time to reply before then.
            Origin::Peer { .. } => self.timers.forward_timeout() / 2,
        };
        // That time counts from the start of the write, and may be over already. The nodes that were just asked still
        // get a short time to reply (`fallback_patience`).
        let earliest = now + self.timers.fallback_patience();
        let check_at = (self.began + patience).max(earliest);
        actions.push(Action::WakeAt(check_at.min(self.request.deadline)));
    }

    /// Asks a fallback to keep the current version as a hint for the replica.
    pub(super) fn send_hint(&mut self, fallback: NodeId, replica: NodeId, now: Now, actions: &mut Actions) {
        let round = self.phase.round_mut();
        let step = self.steps.open(fallback, ReplicaTask::Hint);

        // Rare: a write without a context has missed versions on other replicas, and is being written again to replace
        // them (its *second round*). In the state `Rewriting`, this node's store has yet to make that second version,
        // so the fallback gets the first. Its acknowledgement must not count as a vote for the second, which marking
        // the step as outdated ensures.
        if round.here == LocalCommit::Rewriting {
            self.steps.outdate(|open| open.number == step);
        }

        let request = ReplicaRequest::Hint {
            target: replica,
            key: self.request.key.clone(),
            object: round.version.object.clone(),
            durability: self.request.change.durability,
        };
        actions.push(Action::Send { step, to: fallback, request, deadline: self.replica_deadline(now) });
    }

    /// Asks one more fallback for each replica whose vote is outstanding. The replica or its fallback, whichever
    /// acknowledges first, counts. Without this, a replica that is cut off, but still believed to be up, would make the
    /// client wait until its deadline (C18).
    pub(super) fn replace_silent_replicas(&mut self, now: Now, actions: &mut Actions) {
        // No further vote is needed, or there is no version to send yet.
        if self.is_answered || self.phase.round().is_none() {
            return self.wake_at_deadline(actions);
        }

        // The vote that this node casts waits for its own disk, and gets no fallback.
        let own_vote = self.represented_replica();
        let mut silent = self.plan.write_set_nodes();
        silent.retain(|replica| *replica != own_vote && self.plan.quorum.is_pending(*replica));

        // If more fallbacks are asked, check again once they have had time to reply.
        let mut wake_at = self.request.deadline;
        // `pass_over` assigns one more fallback to each silent replica, as far as there are any left.
        for (fallback, replica) in self.fallbacks.pass_over(silent, &mut self.plan.quorum) {
            reached("silent nodes passed over by writes");
            self.send_hint(fallback, replica, now, actions);
            wake_at = wake_at.min(now + self.timers.fallback_patience());
        }
        actions.push(Action::WakeAt(wake_at));
    }

    /// Returns true if this node coordinates the write in place of a replica.
    pub(super) fn is_fallback(&self) -> bool {
        self.fallbacks.replaced_replica(self.plan.this).is_some()
    }

    /// The replica whose vote this node casts: the one that it replaces as a fallback, or else itself.
    pub(super) fn represented_replica(&self) -> NodeId {
        self.fallbacks.replaced_replica(self.plan.this).unwrap_or(self.plan.this)
    }

    /// Coordinates the write with fallbacks in place of all replicas. This node replaces the first replica, and the
    /// next fallbacks replace the others.
    pub(super) fn coordinate_as_fallback(&mut self, actions: &mut Actions) {
        assert!(self.request.quorum == QuorumKind::Sloppy, "C1: in a strict quorum only a replica coordinates");
        let this = self.plan.this;
        // This node is assigned by hand below, so `assign` must not choose it for a second replica.
        self.fallbacks.exclude(&[this]);

        // The replicas whose hints this node keeps itself.
        let mut hint_for = SmallVec::new();
        for (index, replica) in self.plan.write_set_nodes().into_iter().enumerate() {
            // No replica can be reached, so each is marked as failed. Assigning a fallback opens its vote again.
            self.plan.quorum.fail(replica);

            if index == 0 {
                self.fallbacks.assign_to(this, replica, &mut self.plan.quorum);
                hint_for.push(replica);
            } else if self.fallbacks.assign(replica, &mut self.plan.quorum).is_none() {
                // The replica has no fallback, so this node keeps its hint too. That hint does not count towards W.
                hint_for.push(replica);
            }
        }
        // There are too few fallbacks to reach W.
        if self.plan.quorum.decision() == Decision::Impossible {
            return self.answer_unavailable(actions);
        }

        self.wake_at_deadline(actions);
        // The write has no version yet. `UpdateHints` has this node's store create it and keep it as a hint. The other
        // fallbacks then get it from `send_to_fallbacks`. A forwarded write must not begin after `begin_until`, when
        // its sender turns to another node.
        self.phase.enter_before_version(Phase::Updating);

        let key = self.request.key.clone();
        let change = self.change_for_store();
        let begin_until = self.begin_until();
        let step = self.steps.open(this, ReplicaTask::Update);
        actions.push(Action::UpdateHints { step, key, change, hint_for, begin_until });
    }
}
