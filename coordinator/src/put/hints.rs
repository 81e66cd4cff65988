//! Owners that miss a write: they are asked again, or a hint is kept for them, on a fallback or on this node (Dynamo,
//! SOSP 2007, section 4.6).
//!
//! An owner that had no room has not begun the write. If the quorum needs it, it is asked again until the client's
//! deadline. Otherwise it gets a hint, as an owner that is down does.
//!
//! In a strict quorum hints are kept on this node and do not count as acknowledgements. If an owner is known to be
//! down, its hint is in the batch of this node's own write. If an owner does not acknowledge, its hint is kept once the
//! own write is durable. So there is never a hint of a write that is stored nowhere (C3).
//!
//! In a sloppy quorum the next fallback in the preference list is asked to keep the hint, and its acknowledgement
//! counts instead of the owner's. If no fallback is left, or the client has its answer, the hint is kept on this node.
//!
//! If no owner can be reached, a fallback coordinates the write. It creates the dot, based on the hints that it keeps
//! for the owners, and counts as the first fallback itself.

use std::time::Duration;

use rondo_ring::NodeId;
use rondo_simulation::reached;
use smallvec::SmallVec;

use super::{LocalState, Origin, Role, Step, Task, Write, vote};
use crate::message::ReplicaRequest;
use crate::quorum::Decision;
use crate::{Action, Actions, Now};

/// The pause before an owner is asked again. It doubles with each round, up to [`DOUBLINGS_MAX`] times.
const PAUSE: Duration = Duration::from_millis(20);
const DOUBLINGS_MAX: u8 = 4;

impl Write {
    /// Returns true while the client waits for an answer that needs this owner's acknowledgement.
    pub(crate) fn is_needed(&self, owner: NodeId) -> bool {
        let mut without = self.plan.quorum.clone();
        without.fail(owner);
        !self.answered && self.fallbacks.available().is_empty() && without.decision() == Decision::Impossible
    }

    /// Schedules another attempt. The owner still counts as one that has not replied.
    pub(super) fn schedule_retry(&mut self, refused: Step, now: Now, actions: &mut Actions) {
        self.steps.follow_up(refused, Task::AskAgain);
        let pause = PAUSE * (1 << *self.coordination().retries.get_or_insert(0));
        actions.push(Action::WakeAt((now + pause).min(self.request.deadline)));
    }

    /// Asks the owners again that could not take the write yet. A write that failed locally is not sent again.
    pub(crate) fn retry(&mut self, now: Now, actions: &mut Actions) {
        let Role::Coordinating(coordination) = &mut self.role else { return };
        if coordination.local == LocalState::NotStored {
            return self.give_up_retries(now, actions);
        }
        let Some(rounds) = &mut coordination.retries else { return };
        *rounds = (*rounds + 1).min(DOUBLINGS_MAX);
        let object = coordination.updated.as_ref().map(|updated| updated.object.clone());
        let mut here = false;
        for paused in self.steps.close_all(Task::AskAgain) {
            if paused.node == self.plan.this {
                here |= !paused.is_outdated;
            } else if let Some(object) = object.as_ref().filter(|_| self.plan.takes_writes(paused.node)) {
                let step = self.steps.follow_up(paused, Task::Merge);
                self.send_merge(step, paused.node, object, now, actions);
            }
        }
        if here {
            self.repeat_here(now, actions);
        }
    }

    /// Gives up on the busy owners: each has missed the write and gets a hint instead.
    pub(crate) fn give_up_retries(&mut self, now: Now, actions: &mut Actions) {
        let (paused, this) = (self.steps.close_all(Task::AskAgain), self.plan.this);
        if paused.iter().any(|step| step.node == this && !step.is_outdated) {
            self.coordination().local = self.local_after_failure();
        }
        for owner in paused.iter().map(|step| step.node).filter(|&node| node != this) {
            vote(&mut self.plan.quorum, owner, false);
            self.on_missed(owner, now, actions);
        }
    }

    /// Handles an owner that will not take the write, or whose fallback will not.
    pub(crate) fn on_missed(&mut self, owner: NodeId, now: Now, actions: &mut Actions) {
        if !self.plan.quorum.has_failed(owner) {
            // The owner has acknowledged or may still do so, or another fallback was asked for it.
            return;
        }
        if !self.answered && self.send_to_fallback(owner, now, actions) {
            return;
        }
        let coordination = self.coordination();
        coordination.missed_owners.push(owner);
        self.store_hints(actions);
    }

    /// Keeps the hints that are due, once the write is durable here. A write that failed here leaves no hints.
    pub(crate) fn store_hints(&mut self, actions: &mut Actions) {
        if self.coordination().missed_owners.is_empty() {
            return;
        }
        let durability = self.request.change.durability;
        let key = self.request.key.clone();
        let coordination = self.coordination();
        let Some(object) = coordination.durable_object() else { return };
        for target in std::mem::take(&mut coordination.missed_owners) {
            let step = self.steps.open(self.plan.this, Task::HintHere);
            actions.push(Action::HintHere { step, target, key: key.clone(), object: object.clone(), durability });
        }
    }

    /// Sends the write to the next fallback for the owner. Returns false if there is none.
    fn send_to_fallback(&mut self, owner: NodeId, now: Now, actions: &mut Actions) -> bool {
        let Some(to) = self.fallbacks.assign(owner, &mut self.plan.quorum) else { return false };
        self.send_hint(to, owner, now, actions);
        true
    }

    /// Sends the write to the fallbacks of owners known to be down, and requests a wake-up to check for silent owners.
    pub(crate) fn send_to_fallbacks(&mut self, now: Now, actions: &mut Actions) {
        let this = self.plan.this;
        let asked: SmallVec<[(NodeId, NodeId); 2]> = self.fallbacks.asked().iter().copied().collect();
        for (to, owner) in asked.into_iter().filter(|&(to, _)| to != this) {
            self.send_hint(to, owner, now, actions);
        }
        if !self.answered {
            // A forwarded write must be answered before its sender turns to another node.
            let is_forwarded = matches!(self.request.origin, Origin::Peer { .. });
            let patience = self.timers.forward_patience() / if is_forwarded { 2 } else { 1 };
            let at = (self.began + patience).max(now + self.timers.fallback_patience());
            actions.push(Action::WakeAt(at.min(self.request.deadline)));
        }
    }

    fn send_hint(&mut self, to: NodeId, target: NodeId, now: Now, actions: &mut Actions) {
        let (key, durability) = (self.request.key.clone(), self.request.change.durability);
        let deadline = self.request.deadline.max(now + self.timers.background());
        let coordination = self.coordination();
        let Some(object) = coordination.updated.as_ref().map(|updated| updated.object.clone()) else { return };
        let request = ReplicaRequest::Hint { target, key, object, durability };
        let is_outdated = matches!(coordination.local, LocalState::Updating | LocalState::CatchingUp);
        let step = self.steps.open(to, Task::Hint);
        self.steps.outdate(|it| is_outdated && it.number == step);
        actions.push(Action::Send { step, to, request, deadline });
    }

    /// Asks one more fallback for each owner whose vote is outstanding, if the quorum is sloppy (C18). The first of them
    /// to acknowledge counts.
    pub(crate) fn replace_silent_owners(&mut self, now: Now, actions: &mut Actions) {
        if self.answered || self.coordination().updated.is_none() {
            return self.wake_at_deadline(actions);
        }
        let own = self.fallbacks.replaced_owner(self.plan.this).unwrap_or(self.plan.this);
        let owners = self.plan.write_set().map(|owner| owner.node);
        let silent = owners.filter(|&owner| owner != own && self.plan.quorum.is_pending(owner)).collect();
        let mut wake_at = self.request.deadline;
        for (to, owner) in self.fallbacks.pass_over(silent, &mut self.plan.quorum) {
            reached("silent nodes passed over by writes");
            self.send_hint(to, owner, now, actions);
            wake_at = wake_at.min(now + self.timers.fallback_patience());
        }
        actions.push(Action::WakeAt(wake_at));
    }

    /// Returns true if this node coordinates the write in place of an owner.
    pub(crate) fn is_fallback(&self) -> bool {
        self.fallbacks.replaced_owner(self.plan.this).is_some()
    }

    /// Coordinates the write with fallbacks in place of all owners: this node for the first owner, the nodes behind it
    /// for the others. If there are too few, this node also keeps the remaining hints, which do not count.
    pub(crate) fn coordinate_as_fallback(&mut self, now: Now, actions: &mut Actions) {
        let this = self.plan.this;
        self.fallbacks.exclude(&[this]);
        let mut hint_for = SmallVec::new();
        let owners: SmallVec<[NodeId; 7]> = self.plan.write_set().map(|owner| owner.node).collect();
        for owner in owners {
            self.plan.quorum.fail(owner);
            if hint_for.is_empty() {
                self.fallbacks.assign_to(this, owner, &mut self.plan.quorum);
                hint_for.push(owner);
            } else if self.fallbacks.assign(owner, &mut self.plan.quorum).is_none() {
                hint_for.push(owner);
            }
        }
        if self.plan.quorum.decision() == Decision::Impossible {
            self.coordination().local = LocalState::NotStored;
            return self.decide(now, actions);
        }
        self.wake_at_deadline(actions);
        let (key, change) = (self.request.key.clone(), self.change_for_store(None));
        let step = self.steps.open(this, Task::Update);
        actions.push(Action::UpdateHints { step, key, change, hint_for, begin_until: self.begin_until() });
    }
}
