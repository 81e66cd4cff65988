//! Forwarding: a node that may not coordinate a write hands it to an owner, and to another owner only if that is safe.
//!
//! An owner that could not be reached, or that refused, has not begun the write, so the next one is asked at once (C1).
//! A silent owner may have begun it. If the client had to wait for it, one hung node would stall its clients. So after
//! a short time another owner is asked to carry out the same request under the same `write_id`. That attempt is marked
//! as a repetition, and if both are carried out, they count as one write (V10 to V12).
//!
//! An owner must not begin the write after the client has its answer, because it would replace what the client has
//! written since. So an owner begins within a short time or refuses, and the client is answered only once no other
//! owner can still begin.
//!
//! If no node has begun the write, and a disk was too slow or the bucket was fenced, the write begins again after a pause,
//! for as long as its client certainly waits.
//!
//! In a sloppy quorum the fallbacks are asked after the owners, in the order of the preference list. This node may be
//! one of them (`hints.rs`). Nodes that seem to be cut off are left out (`forward/probes.rs`).
//!
//! Every node sends a conditional write to the same owner: the first in the preference list that is up. That owner
//! judges the writes of all clients one after the other (`catch_up.rs`). This is exact while the nodes agree on which
//! owners are up. If they do not, two owners may each accept a write, and the key then has two versions.
//!
//! A node that is no owner any more refuses, and names the present owners. They are asked instead. A node that does not
//! know yet that it has become an owner is asked again after a while.

mod attempts;
mod probes;

use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, Liveness, NodeId};
use smallvec::SmallVec;

use super::{Coordination, LocalState, Origin, Role, Task, Write};
use crate::answer::{Failure, Outcome};
use crate::message::{MovedOwners, ReplicaReply};
use crate::plan::Plan;
use crate::{Action, Actions, Event, Now};
pub(crate) use attempts::Forwarding;
use attempts::{BEGUN_MAX, ForwardContext};

impl Write {
    /// Returns true if a client's conditional write goes to another owner although this node is an owner.
    pub(crate) fn is_judged_elsewhere(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        self.kind.is_conditional() && is_from_client && self.judging_owners().first() != Some(&self.plan.this)
    }

    /// Returns the owners that may judge the condition, in the order in which every node asks them.
    fn judging_order(&self) -> SmallVec<[NodeId; 7]> {
        let mut owners = self.plan.read_set.clone();
        owners.retain(|owner| owner.liveness != Liveness::Down && self.may_coordinate(owner.node));
        owners.sort_by_key(|owner| (owner.liveness, owner.rank));
        owners.iter().map(|owner| owner.node).collect()
    }

    /// Returns the first owners of this order. This node is the last of them.
    fn judging_owners(&self) -> SmallVec<[NodeId; 7]> {
        let mut owners = self.judging_order();
        let this = owners.iter().position(|&owner| owner == self.plan.this);
        owners.truncate(this.map_or(owners.len(), |at| at + 1));
        owners
    }

    /// Returns the owners that may coordinate a write that this node's store has refused.
    pub(crate) fn other_coordinators(&self) -> SmallVec<[NodeId; 7]> {
        if !self.kind.is_conditional() {
            return self.reachable_coordinators();
        }
        let mut owners = self.judging_order();
        owners.retain(|owner| *owner != self.plan.this);
        owners
    }

    /// Returns the nodes that may coordinate the write, in the order in which they are asked.
    pub(crate) fn coordinators(&self) -> SmallVec<[NodeId; 7]> {
        if self.kind.is_conditional() {
            return self.judging_owners();
        }
        if self.plan.owns() {
            return SmallVec::from_slice(&[self.plan.this]);
        }
        let mut owners = self.reachable_coordinators();
        owners.extend(self.coordinating_fallbacks());
        owners
    }

    /// Returns true if another node sent the write to this node as a fallback. It does so in a sloppy quorum if it has
    /// reached no owner.
    pub(crate) fn is_sent_to_fallback(&self) -> bool {
        matches!(self.request.origin, Origin::Peer { .. }) && self.fallbacks.available().contains(&self.plan.this)
    }

    /// Returns the fallbacks that may coordinate the write if no owner does, in the order in which they are asked. The
    /// list ends with this node if it is one of them.
    fn coordinating_fallbacks(&self) -> SmallVec<[NodeId; 4]> {
        let mut order: SmallVec<[NodeId; 4]> = self.fallbacks.available().iter().rev().copied().collect();
        if let Some(index) = order.iter().position(|&node| node == self.plan.this) {
            order.truncate(index + 1);
        }
        order
    }

    /// Forwards the write to one of the candidates, or fails if there are none. A write from another node is refused
    /// with the present owners. `will_pass` is true if this node has refused it for a reason that does not last.
    pub(crate) fn forward(
        &mut self,
        candidates: SmallVec<[NodeId; 7]>,
        will_pass: bool,
        now: Now,
        actions: &mut Actions,
    ) {
        let Origin::Client { write_id } = self.request.origin else {
            self.coordination().local = LocalState::NotStored;
            return self.answer(Err(Failure::Moved(Box::new(self.plan.owners()))), actions);
        };
        self.identity.write_id = write_id.get();
        let begun_max = if self.kind.is_repeatable { BEGUN_MAX } else { 1 };
        let mut forwarding = Forwarding::new(self.plan.this, candidates, begun_max);
        forwarding.will_pass = will_pass;
        self.role = Role::Forwarding(Box::new(forwarding));
        self.with_forwarding(now, actions, Forwarding::ask_next);
    }

    /// Handles an event of a write that this node has forwarded.
    pub(crate) fn on_forward_event(&mut self, event: Event, now: Now, actions: &mut Actions) {
        if let Event::Reply { result: Ok(ReplicaReply::Forwarded(Err(Failure::Moved(owners)))), .. } = &event {
            self.find_coordinators(owners);
        }
        if let Role::Forwarding(forwarding) = &self.role
            && forwarding.is_pausing
            && !self.answered
            && (forwarding.nodes.next_ask_at..self.exclusive_until).contains(&now)
        {
            self.role = Role::Coordinating(Coordination::new(LocalState::NotStored));
            return self.begin_anew(now, actions);
        }
        self.with_forwarding(now, actions, |forwarding, context, actions| match event {
            Event::Wake => forwarding.on_wake(context, actions),
            Event::Reply { from, result } => forwarding.on_reply(from, result, context, actions),
            // No other event results from an action of a forwarded write.
            _ => {}
        });
    }

    /// Replaces the candidates if the partition has other owners by now.
    fn find_coordinators(&mut self, owners: &MovedOwners) {
        let epoch = self.plan.epoch;
        self.plan.follow(owners);
        if self.plan.epoch > epoch {
            self.fallbacks.exclude(&self.plan.write_set().map(|owner| owner.node).collect::<NodeList>());
            let candidates = self.coordinators();
            if let Role::Forwarding(forwarding) = &mut self.role {
                forwarding.replace_candidates(candidates);
            }
        }
    }

    fn with_forwarding(
        &mut self,
        now: Now,
        actions: &mut Actions,
        step: impl FnOnce(&mut Forwarding, &ForwardContext<'_>, &mut Actions),
    ) {
        if let (Role::Forwarding(forwarding), false) = (&mut self.role, self.answered) {
            let (request, plan, timers) = (&self.request, &self.plan, &self.timers);
            let (quorum, exclusive_until) = (&plan.quorum, self.exclusive_until);
            let marks = marks_repetitions(plan);
            let (steps, fallbacks) = (&self.steps, self.fallbacks.available());
            let context = ForwardContext {
                request,
                identity: &self.identity,
                steps,
                fallbacks,
                quorum,
                epoch: plan.epoch,
                view: &plan.scope.view,
                timers,
                exclusive_until,
                marks,
                now,
            };
            let first = actions.len();
            step(forwarding, &context, actions);
            for action in &mut actions[first..] {
                if let Action::Send { step, to, .. } = action {
                    *step = self.steps.open(*to, Task::Forward);
                }
            }
            self.answered = matches!(actions.last(), Some(Action::AnswerWrite(_)));
        }
        if let (Role::Forwarding(forwarding), false) = (&self.role, self.answered)
            && forwarding.is_own_turn
        {
            self.coordinate_here(now, actions);
        }
        self.probe(now, actions);
    }

    /// Coordinates the write here, because no node that was asked has done so. Some of them may have begun it.
    fn coordinate_here(&mut self, now: Now, actions: &mut Actions) {
        let Role::Forwarding(forwarding) = &self.role else { return };
        self.fallbacks.exclude(&forwarding.nodes.asked);
        let may_be_elsewhere = forwarding.outcome() == Outcome::Unknown;
        self.identity.is_repeated |= may_be_elsewhere && marks_repetitions(&self.plan);
        self.decide_kind();
        self.role = Role::Coordinating(Coordination { may_be_elsewhere, ..Coordination::new(LocalState::Updating) });
        if self.plan.owns() { self.coordinate(now, actions) } else { self.coordinate_as_fallback(now, actions) }
    }
}

fn marks_repetitions(plan: &Plan) -> bool {
    plan.scope.view.cluster_version() >= ClusterVersion::EXACT_WRITES
}
