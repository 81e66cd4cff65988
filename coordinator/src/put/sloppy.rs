//! Writes in a sloppy quorum, where fallbacks take the place of replicas (Dynamo, SOSP 2007, section 4.6).
//!
//! If a replica is down, fails or is silent, the next fallback in the preference list is asked to keep its hint. That
//! acknowledgement counts instead of the replica's.
//!
//! If no replica can be reached, a fallback coordinates the write. It creates the dot, based on the hints that it keeps
//! for the replicas, and counts as the first fallback itself.

use rondo_ring::NodeId;
use rondo_ring::view::NodeList;
use rondo_simulation::reached;
use smallvec::SmallVec;

use super::phase::Here;
use super::{Origin, Phase, Task, Write};
use crate::bucket::QuorumKind;
use crate::message::ReplicaRequest;
use crate::quorum::Decision;
use crate::{Action, Actions, Now};

impl Write {
    /// Sends the write to the next fallback for the replica. Returns false if there is none.
    pub(super) fn send_to_fallback(&mut self, replica: NodeId, now: Now, actions: &mut Actions) -> bool {
        let Some(to) = self.fallbacks.assign(replica, &mut self.plan.quorum) else { return false };
        self.send_hint(to, replica, now, actions);
        true
    }

    /// Sends a new version to the fallbacks that were chosen so far, and requests a wake-up to check for silent replicas.
    pub(super) fn send_to_fallbacks(&mut self, now: Now, actions: &mut Actions) {
        let this = self.plan.this;
        let asked: SmallVec<(NodeId, NodeId), 2> = self.fallbacks.asked().iter().copied().collect();
        for (to, replica) in asked.into_iter().filter(|&(to, _)| to != this) {
            self.send_hint(to, replica, now, actions);
        }
        if !self.is_answered {
            // A forwarded write must be answered before its sender turns to another node.
            let is_forwarded = matches!(self.request.origin, Origin::Peer { .. });
            let patience = self.timers.forward_patience() / if is_forwarded { 2 } else { 1 };
            let at = (self.began + patience).max(now + self.timers.fallback_patience());
            actions.push(Action::WakeAt(at.min(self.request.deadline)));
        }
    }

    fn send_hint(&mut self, to: NodeId, target: NodeId, now: Now, actions: &mut Actions) {
        let (round, step) = (self.phase.round_mut(), self.steps.open(to, Task::Hint));
        if round.here == Here::Rewriting {
            // The fallback gets the first version, in case the store refuses the second one. That is no vote in the second round.
            self.steps.outdate(|open| open.number == step);
        }
        let (key, object) = (self.request.key.clone(), round.version.object.clone());
        let request = ReplicaRequest::Hint { target, key, object, durability: self.request.change.durability };
        actions.push(Action::Send { step, to, request, deadline: self.replica_deadline(now) });
    }

    /// Asks one more fallback for each replica whose vote is outstanding (C18). The first of them to acknowledge counts. Otherwise a
    /// replica that is cut off, but still believed to be up, would make the client wait until its deadline.
    pub(super) fn replace_silent_replicas(&mut self, now: Now, actions: &mut Actions) {
        if self.is_answered || self.phase.round().is_none() {
            return self.wake_at_deadline(actions);
        }
        let own = self.fallbacks.replaced_replica(self.plan.this).unwrap_or(self.plan.this);
        let replicas = self.plan.write_set().map(|replica| replica.node);
        let silent = replicas.filter(|&replica| replica != own && self.plan.quorum.is_pending(replica)).collect();
        let mut wake_at = self.request.deadline;
        for (to, replica) in self.fallbacks.pass_over(silent, &mut self.plan.quorum) {
            reached("silent nodes passed over by writes");
            self.send_hint(to, replica, now, actions);
            wake_at = wake_at.min(now + self.timers.fallback_patience());
        }
        actions.push(Action::WakeAt(wake_at));
    }

    /// Returns true if this node coordinates the write in place of a replica.
    pub(super) fn is_fallback(&self) -> bool {
        self.fallbacks.replaced_replica(self.plan.this).is_some()
    }

    /// Coordinates the write with fallbacks in place of all replicas: this node for the first replica, the nodes behind it
    /// for the others. If there are too few, this node also keeps the remaining hints, which do not count.
    pub(super) fn coordinate_as_fallback(&mut self, actions: &mut Actions) {
        assert!(self.request.quorum == QuorumKind::Sloppy, "C1: in a strict quorum only an owner coordinates");
        let this = self.plan.this;
        self.fallbacks.exclude(&[this]);
        let mut hint_for = SmallVec::new();
        for replica in self.plan.write_set().map(|replica| replica.node).collect::<NodeList>() {
            self.plan.quorum.fail(replica);
            if hint_for.is_empty() {
                self.fallbacks.assign_to(this, replica, &mut self.plan.quorum);
                hint_for.push(replica);
            } else if self.fallbacks.assign(replica, &mut self.plan.quorum).is_none() {
                hint_for.push(replica);
            }
        }
        if self.plan.quorum.decision() == Decision::Impossible {
            return self.answer_unavailable(actions);
        }
        self.wake_at_deadline(actions);
        self.phase.enter_before_version(Phase::Updating);
        let (key, change, begin_until) = (self.request.key.clone(), self.change_for_store(), self.begin_until());
        let step = self.steps.open(this, Task::Update);
        actions.push(Action::UpdateHints { step, key, change, hint_for, begin_until });
    }
}
