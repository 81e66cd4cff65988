//! Writes whose partition changes hands meanwhile.
//!
//! A replica refuses an operation that was planned for other replicas than its partition has now, and names the present
//! ones. The write then goes on with those (C15). Acknowledgements of replicas that stay remain valid. All other
//! replicas are asked, or asked again. This costs one round trip.
//!
//! If this node's own store refuses the write, it has not begun, so it begins anew: here, or at one of the present replicas.
//! Once the write is stored here, this node coordinates it to the end, even if it is no replica any more. Another
//! coordinator would give the write a second dot (C1).

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, FirstN, Phase as MovePhase};
use rondo_storage::store::StoreError;

use super::phase::{Here, Round};
use super::{Phase, Step, Task, Write};
use crate::answer::Outcome;
use crate::message::MovedReplicas;
use crate::plan::{Fallbacks, Plan, PlannedReplica, Purpose};
use crate::{Actions, Now};

impl Write {
    /// Returns the epoch that the driver sends with every operation of this write. It changes when the write continues
    /// with other replicas.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles the refusal of this node's own store.
    pub(super) fn on_moved_here(&mut self, step: Step, replicas: &MovedReplicas, now: Now, actions: &mut Actions) {
        if self.follow(replicas, now, actions) {
            self.repeat_here(now, actions);
        } else if replicas.since <= self.plan.epoch && !self.is_answered {
            // Another replica has told this node that it is one, and its own store is the last to learn that.
            self.schedule_retry(step, now, actions);
        } else if step.task == Task::Merge {
            self.on_committed(false, now, actions);
        } else {
            self.on_store_error(StoreError::Moved, now, actions);
        }
    }

    /// Begins anew for the N that the bucket has got. The replicas for the old N may not be those that reads ask, so a read could miss
    /// the acknowledged write.
    pub(super) fn on_other_n(&mut self, n: FirstN, now: Now, actions: &mut Actions) {
        if self.is_answered || self.phase.round().is_some() {
            return self.on_store_error(StoreError::GivenUp, now, actions);
        }
        self.request.follow_n(n);
        let (key, scope) = (&self.request.key, &self.plan.scope);
        let n = scope.view.replication(key.bucket(), n);
        self.plan = Plan::for_client_of(scope.entry, &scope.view, key.token(), n, Purpose::Write(self.request.w));
        self.begin_anew(now, actions);
    }

    /// Repeats the operation that this node's own store has refused.
    pub(super) fn repeat_here(&mut self, now: Now, actions: &mut Actions) {
        match self.phase.round() {
            None => self.begin_anew(now, actions),
            Some(Round { here: Here::Rewriting, .. }) => self.update(actions),
            Some(round) => {
                self.merge_here(round.version.object.clone(), actions);
                self.send_to_open(now, actions);
            }
        }
    }

    /// Follows the refusal of another replica. Returns false if that replica cannot be asked again at once.
    pub(super) fn follow_refusal(&mut self, replicas: &MovedReplicas, now: Now, actions: &mut Actions) -> bool {
        !self.phase.is_lost_here() && self.follow(replicas, now, actions)
    }

    /// Sends the write to the replicas that the plan has now, after another replica has refused this step.
    pub(super) fn ask_present_replicas(&mut self, refused: Step, now: Now, actions: &mut Actions) {
        // If the step is outdated, the replica was already sent what it needs.
        if !refused.is_outdated {
            self.plan.quorum.reopen(refused.node);
        }
        self.send_to_open(now, actions);
        self.decide(now, actions);
    }

    /// Continues with the present replicas. Returns false if the refused operation cannot be repeated. After the deadline
    /// the remaining replicas get hints, which find the partition's replicas by themselves.
    fn follow(&mut self, replicas: &MovedReplicas, now: Now, actions: &mut Actions) -> bool {
        if now >= self.request.deadline {
            return false;
        }
        let before = self.plan.clone();
        let can_repeat = self.plan.follow(replicas);
        if self.plan.epoch > before.epoch {
            self.decide_kind();
            self.forget_votes(&before, replicas.phase);
            self.on_new_replicas(&before, now, actions);
        }
        can_repeat
    }

    /// Forgets the votes of replicas that may have removed the write since, and outdates their open steps.
    ///
    /// Receiver D acknowledges the write. Then the members change again, and D drops its copy and begins anew. If its vote still
    /// counted, the client would be told of W copies, of which one is gone. And any number of moves may have passed: a replica that was
    /// coming or going may have gone, and returned without the write.
    fn forget_votes(&mut self, before: &Plan, phase: MovePhase) {
        let receives = |node| phase == MovePhase::Filling && !self.plan.reads_from(node);
        let has_fallback = |node| self.fallbacks.asked().iter().any(|(_, replica)| *replica == node);
        let was_moving = |node| !before.quorum.is_in_all_sets(node) && !has_fallback(node);
        let replicas = self.plan.write_set().map(|replica| replica.node);
        for node in replicas.filter(|&node| receives(node) || was_moving(node)).collect::<NodeList>() {
            if node != self.plan.this {
                self.steps.outdate(|step| step.node == node && matches!(step.task, Task::Merge | Task::AskAgain));
            }
            self.plan.quorum.reopen(node);
        }
    }

    /// Prepares the write for the replicas that the plan did not have `before`. Those that are down have missed it.
    fn on_new_replicas(&mut self, before: &Plan, now: Now, actions: &mut Actions) {
        let is_new = |replica: &&PlannedReplica| !before.takes_writes(replica.node);
        let new: NodeList = self.plan.write_set().filter(is_new).map(|replica| replica.node).collect();
        self.fallbacks.exclude(&new);
        if self.phase.round().is_none() {
            return;
        }
        self.phase.round_mut().missed_replicas.retain(|replica| self.plan.takes_writes(*replica));
        for replica in self.plan.down_in_write_set() {
            self.plan.quorum.fail(replica);
        }
        for replica in new {
            self.on_missed(replica, now, actions);
        }
    }

    /// Sends the write to the replicas that were not asked yet, or must be asked again. One of them can be this node, if it
    /// has given the partition up and receives it again. A write that is being replaced by a new version is not sent: all
    /// replicas get the new one.
    fn send_to_open(&mut self, now: Now, actions: &mut Actions) {
        let Some(round) = self.phase.round().filter(|round| round.here != Here::Rewriting) else { return };
        let object = round.version.object.clone();
        let mut replicas = self.plan.reachable_in_write_set();
        replicas.retain(|replica| self.plan.quorum.is_open(*replica));
        self.send_to(&replicas, &object, now, actions);
        if self.plan.quorum.is_open(self.plan.this) {
            self.merge_here(object, actions);
        }
    }

    /// Forgets which fallbacks were chosen.
    pub(super) fn renew_fallbacks(&mut self) {
        let scope = &self.plan.scope;
        self.fallbacks = Fallbacks::new(&scope.view, self.request.key.token(), scope.n, self.request.quorum);
        self.fallbacks.exclude(&self.plan.write_set().map(|replica| replica.node).collect::<NodeList>());
    }

    /// Begins the write again. This node has not stored it, but a node that was asked before this one may have.
    pub(super) fn begin_anew(&mut self, now: Now, actions: &mut Actions) {
        assert!(self.phase.round().is_none(), "C1: a write that has a dot does not begin anew");
        self.phase = Phase::Unwritten;
        self.plan = self.plan.anew(self.plan.scope.purpose);
        self.decide_kind();
        self.renew_fallbacks();
        match self.elsewhere {
            Outcome::NotApplied => self.begin(now, actions),
            Outcome::Unknown if self.plan.owns() => self.coordinate(now, actions),
            // Forwarding would begin without knowing of the earlier attempt, and could deny the write (C3).
            Outcome::Unknown => self.answer_unavailable(actions),
        }
    }
}
