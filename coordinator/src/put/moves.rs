//! Writes whose partition changes hands meanwhile.
//!
//! A replica refuses an operation that was planned for other owners than its partition has now, and names the present
//! ones. The write then goes on with those (C15). Acknowledgements of owners that stay remain valid. All other
//! owners are asked, or asked again. This costs one round trip.
//!
//! If this node's own store refuses the write, it has not begun, so it begins anew: here, or at one of the present owners.
//! Once the write is stored here, this node coordinates it to the end, even if it is no owner any more. Another
//! coordinator would give the write a second dot (C1).

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, NodeId, Phase, ReplicationFactor};
use rondo_storage::store::StoreError;
use smallvec::SmallVec;

use super::{Coordination, LocalState, Role, Step, Task, Write};
use crate::answer::Outcome;
use crate::message::{MovedOwners, Refusal, ReplicaError, ReplicaReply};
use crate::plan::{Fallbacks, Owner, Plan, Purpose};
use crate::{Actions, Now};

impl Write {
    /// Returns the epoch that the driver sends with every operation of this write. It changes when the write continues
    /// with other owners.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles the refusal of this node's own store. The store may be the last one to learn of a move.
    pub(super) fn on_moved_here(&mut self, step: Step, owners: &MovedOwners, now: Now, actions: &mut Actions) {
        if self.follow(owners, now, actions) {
            self.repeat_here(now, actions);
        } else if owners.since <= self.plan.epoch && !self.answered {
            self.schedule_retry(step, now, actions);
        } else if step.task == Task::Merge {
            self.on_committed(false, now, actions);
        } else {
            self.on_store_error(StoreError::Moved, now, actions);
        }
    }

    /// Begins anew for the N that the bucket has got. The owners for the old N may not be those that reads ask.
    pub(crate) fn on_other_n(&mut self, n: ReplicationFactor, now: Now, actions: &mut Actions) {
        if self.answered || self.coordination().updated.is_some() {
            return self.on_store_error(StoreError::GivenUp, now, actions);
        }
        self.request.follow_n(n);
        let (key, scope) = (&self.request.key, &self.plan.scope);
        let n = scope.view.replication(key.bucket(), n);
        self.plan = Plan::for_client_of(scope.entry, &scope.view, key.token(), n, Purpose::Write(self.request.w));
        self.begin_anew(now, actions);
    }

    /// Repeats the operation that this node's own store has refused.
    pub(crate) fn repeat_here(&mut self, now: Now, actions: &mut Actions) {
        match self.coordination() {
            Coordination { updated: None, .. } => self.begin_anew(now, actions),
            Coordination { local: LocalState::Updating, .. } => self.update(actions),
            Coordination { updated: Some(updated), .. } => {
                let object = updated.object.clone();
                self.merge_here(object, actions);
                self.send_to_open(now, actions);
            }
        }
    }

    /// Handles another owner's refusal. Returns false if the owner cannot be asked again.
    pub(super) fn on_moved(&mut self, step: Step, owners: &MovedOwners, now: Now, actions: &mut Actions) -> bool {
        if self.coordination().local == LocalState::NotStored || !self.follow(owners, now, actions) {
            return false;
        }
        // If the refusal is outdated, the owner was already sent what it needs.
        if !step.is_outdated {
            self.plan.quorum.reopen(step.node);
        }
        self.send_to_open(now, actions);
        self.decide(now, actions);
        true
    }

    /// Returns true if an owner that refused may accept the same write later: it has no room at the moment, does not know
    /// yet that the partition moves, or knows it and has not raised its fences yet.
    pub(crate) fn may_accept_later(&self, result: &Result<ReplicaReply, ReplicaError>) -> bool {
        match result {
            Ok(ReplicaReply::Refused(refusal)) => *refusal == Refusal::Busy,
            Ok(ReplicaReply::Moved(owners)) => owners.since <= self.plan.epoch,
            _ => false,
        }
    }

    /// Continues with the present owners. Returns false if the refused operation cannot be repeated. After the deadline
    /// the remaining owners get hints, which find the partition's owners by themselves.
    fn follow(&mut self, owners: &MovedOwners, now: Now, actions: &mut Actions) -> bool {
        if now >= self.request.deadline {
            return false;
        }
        let before = self.plan.clone();
        let can_repeat = self.plan.follow(owners);
        if self.plan.epoch > before.epoch {
            self.decide_kind();
            self.forget_votes(&before, owners.phase);
            self.on_new_owners(&before, now, actions);
        }
        can_repeat
    }

    /// Forgets the votes of owners that may have removed the write since, and ignores their outstanding replies. A receiver
    /// begins with nothing. And any number of moves may have passed: an owner that was coming or going may have gone, and
    /// returned without the write.
    fn forget_votes(&mut self, before: &Plan, phase: Phase) {
        let receives = |node| phase == Phase::Filling && !self.plan.reads_from(node);
        let has_fallback = |node| self.fallbacks.asked().iter().any(|(_, owner)| *owner == node);
        let is_doubtful =
            |&node: &NodeId| receives(node) || (!before.quorum.is_in_all_sets(node) && !has_fallback(node));
        let doubtful: NodeList = self.plan.write_set().map(|owner| owner.node).filter(is_doubtful).collect();
        for node in doubtful {
            if node != self.plan.this {
                self.steps.outdate(|step| step.node == node && matches!(step.task, Task::Merge | Task::AskAgain));
            }
            self.plan.quorum.reopen(node);
        }
    }

    /// Prepares the write for the owners that the plan did not have `before`. Those that are down have missed it.
    fn on_new_owners(&mut self, before: &Plan, now: Now, actions: &mut Actions) {
        let is_new = |owner: &&Owner| !before.takes_writes(owner.node);
        let new: SmallVec<[NodeId; 2]> = self.plan.write_set().filter(is_new).map(|owner| owner.node).collect();
        self.fallbacks.exclude(&new);
        let Role::Coordinating(coordination) = &mut self.role else { return };
        if coordination.updated.is_none() {
            return;
        }
        coordination.missed_owners.retain(|owner| self.plan.takes_writes(*owner));
        for owner in self.plan.down_in_write_set() {
            self.plan.quorum.fail(owner);
        }
        for owner in new {
            self.on_missed(owner, now, actions);
        }
    }

    /// Sends the write to the owners that were not asked yet, or must be asked again. One of them can be this node, if it
    /// has given the partition up and receives it again. A write that is being replaced by a new version is not sent: all
    /// owners get the new one.
    fn send_to_open(&mut self, now: Now, actions: &mut Actions) {
        let Coordination { local, updated: Some(updated), .. } = self.coordination() else { return };
        if matches!(local, LocalState::Updating | LocalState::CatchingUp) {
            return;
        }
        let object = updated.object.clone();
        let mut owners = self.plan.reachable_in_write_set();
        owners.retain(|owner| self.plan.quorum.is_open(*owner));
        self.send_to(&owners, &object, now, actions);
        if self.plan.quorum.is_open(self.plan.this) {
            self.merge_here(object, actions);
        }
    }

    /// Begins the write again. This node has not stored it, but a node that was asked before this one may have.
    pub(crate) fn begin_anew(&mut self, now: Now, actions: &mut Actions) {
        self.plan = self.plan.anew(self.plan.scope.purpose);
        self.decide_kind();
        let (view, key) = (&self.plan.scope.view, &self.request.key);
        self.fallbacks = Fallbacks::new(view, key.token(), self.plan.scope.n, self.request.quorum);
        self.fallbacks.exclude(&self.plan.write_set().map(|owner| owner.node).collect::<SmallVec<[NodeId; 7]>>());
        self.coordination().local = LocalState::NotStored;
        match self.coordination().outcome() {
            Outcome::NotApplied => self.begin(now, actions),
            Outcome::Unknown if self.plan.owns() => self.coordinate(now, actions),
            Outcome::Unknown => self.answer(Err(self.plan.quorum.unavailable(Outcome::Unknown)), actions),
        }
    }
}
