//! Lets a write continue when its partition moves to other replicas while it runs (C15).
//!
//! Every operation carries the epoch for which it was planned. A replica refuses one that was planned for outdated
//! replicas. Its refusal has `MovedReplicas`: the replicas that it knows, and in `since` the epoch in which they last
//! changed. For example:
//!
//! 1. A plans a write for A, B and C in epoch 7, stores it, and sends it. B acknowledges it.
//! 2. C refuses: since epoch 8, writes go to A, B, C and D.
//! 3. A switches its plan to epoch 8 (`follow`). B's *vote*, its acknowledgement, stays valid.
//! 4. A sends the write to C again, and to D (`ask_current_replicas`). That costs one round trip.
//!
//! There are three ways into this file:
//!
//! - Another replica refuses, as above (`follow_refusal`).
//! - This node's own store refuses (`on_moved_here`).
//! - The bucket has got another N before the write was stored (`on_other_n`).
//!
//! What happens next depends on whether this node's store has given the write its dot. Until then, `phase.round()` is
//! `None`, and the write can begin again, here or at another replica. Afterwards, the write is in a *round*, in which
//! its version is sent to the replicas. This node then coordinates it to the end, even if it is no longer a replica,
//! because another coordinator would give it a second dot (C1).
//!
//! The write's `plan` holds the replicas, their epoch and their votes. Its *write set* has all nodes that take writes,
//! which during a move are the old replicas and the new ones. To `reopen` a replica is to discard its vote and mark it
//! as not asked (`is_open`), so that `send_to_unasked` sends it the write again.
//!
//! `self.phase` is how far the write has come. A `MovePhase` is how far the partition's move has come.

use rondo_ring::{Epoch, FirstN, NodeId, Phase as MovePhase};
use rondo_storage::store::StoreError;

use super::phase::{LocalCommit, ReplicationRound};
use super::{OpenStep, Phase, ReplicaTask, Write};
use crate::answer::Outcome;
use crate::message::MovedReplicas;
use crate::plan::{Fallbacks, Plan, QuorumPurpose};
use crate::{Actions, Now};

impl Write {
    /// Returns the epoch that the driver sends with every operation of this write. It changes when the write continues
    /// with other replicas.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles an operation that this node's own store has refused because the partition has other replicas.
    ///
    /// `step` is the record of that operation. Its `task` is `Merge` if the store was to take a version that already
    /// has its dot. Otherwise the store was to make a version, or to merge what the write has read.
    pub(super) fn on_moved_here(&mut self, step: OpenStep, replicas: &MovedReplicas, now: Now, actions: &mut Actions) {
        // The usual case: the refusal names newer replicas, and the plan switches to them.
        let can_repeat = self.follow(replicas, now, actions);
        if can_repeat {
            return self.repeat_here(now, actions);
        }

        // If the refusal names nothing newer than the plan, the write has learnt from another node that this node is a
        // replica, and this node's store does not know yet. Try again a little later.
        let is_store_behind = replicas.since <= self.plan.epoch;
        if is_store_behind && !self.is_answered {
            return self.schedule_retry(step, now, actions);
        }

        // Give up on this node's store, for example after the deadline or after too many moves. A refused `Merge` costs
        // only this node's vote. After any other refusal, the write is forwarded or fails.
        if step.task == ReplicaTask::Merge {
            self.on_commit_failed(now, actions);
        } else {
            self.on_store_error(StoreError::Moved, now, actions);
        }
    }

    /// Begins again, because the bucket has got another N. The replicas for the old N may not be those that serve
    /// reads, so a read could miss the acknowledged write.
    pub(super) fn on_other_n(&mut self, n: FirstN, now: Now, actions: &mut Actions) {
        // It is too late to begin again, so this counts as a failure of this node's store.
        if self.is_answered || self.phase.round().is_some() {
            return self.on_store_error(StoreError::GivenUp, now, actions);
        }

        self.request.follow_n(n);
        let key = &self.request.key;
        let scope = &self.plan.scope;
        let replication = scope.view.replication(key.bucket(), n);
        let purpose = QuorumPurpose::Write(self.request.w);
        self.plan = Plan::for_client_of(scope.entry, &scope.view, key.token(), replication, purpose);

        self.restart(now, actions);
    }

    /// Repeats the operation that this node's own store has refused.
    pub(super) fn repeat_here(&mut self, now: Now, actions: &mut Actions) {
        match self.phase.round() {
            None => self.restart(now, actions),
            // Rare (`Rewriting`): the write has found concurrent versions on the replicas, and has asked the store for
            // a second version that replaces them. `update` repeats that request.
            Some(ReplicationRound { here: LocalCommit::Rewriting, .. }) => self.update(actions),
            Some(round) => {
                // The version exists already, so the store only has to merge it, like any other replica.
                self.merge_here(round.version.object.clone(), actions);
                self.send_to_unasked(now, actions);
            }
        }
    }

    /// Switches to the replicas that another replica has named in its refusal. Returns true if the write can be sent
    /// again at once.
    pub(super) fn follow_refusal(&mut self, replicas: &MovedReplicas, now: Now, actions: &mut Actions) -> bool {
        // A version that this node has failed to store is sent to no further replica.
        if self.phase.is_lost_here() {
            return false;
        }
        self.follow(replicas, now, actions)
    }

    /// Sends the write to the replicas that the plan has now, after another replica has refused this step.
    pub(super) fn ask_current_replicas(&mut self, refused: OpenStep, now: Now, actions: &mut Actions) {
        // `refused` is the record of the request. It is *outdated* if an earlier refusal has already discarded this
        // replica's vote and sent it the write again, so that a third request is not needed.
        if !refused.is_outdated {
            // Mark the replica as not asked yet, so that it gets the write again.
            self.plan.quorum.reopen(refused.node);
        }

        self.send_to_unasked(now, actions);
        // Answers the client if W is now reached, or impossible.
        self.decide(now, actions);
    }

    /// Switches the plan to the reported replicas if they are newer. Returns true if the refused operation is worth
    /// repeating, because the plan is now newer than the one with which that operation was sent.
    fn follow(&mut self, replicas: &MovedReplicas, now: Now, actions: &mut Actions) -> bool {
        // After the deadline the remaining replicas get hints. Hinted handoff finds the current replicas by itself.
        if now >= self.request.deadline {
            return false;
        }

        let old_plan = self.plan.clone();
        // The plan switches only a limited number of times. `can_repeat` can also be true without a switch: if B and C
        // both refuse a request of epoch 7, B's refusal switches the plan to 8, and both are asked again.
        let can_repeat = self.plan.follow(replicas);
        // The write's *kind* records, among other things, whether W is a majority. That depends on the replicas.
        if self.plan.epoch > old_plan.epoch {
            self.decide_kind();
            self.forget_votes(&old_plan, replicas.phase);
            self.on_new_replicas(&old_plan, now, actions);
        }
        can_repeat
    }

    /// Forgets the votes of replicas that may have removed the write since. Their outstanding requests are marked as
    /// outdated, so that a late acknowledgement does not count either.
    fn forget_votes(&mut self, old_plan: &Plan, phase: MovePhase) {
        let mut doubtful_replicas = self.plan.write_set_nodes();
        doubtful_replicas.retain(|node| self.may_have_dropped_write(*node, old_plan, phase));

        for node in doubtful_replicas {
            // `Merge` is a request to store the write, and `AskAgain` one that waits to be repeated.
            if node != self.plan.this {
                self.steps.outdate(|step| {
                    step.node == node && matches!(step.task, ReplicaTask::Merge | ReplicaTask::AskAgain)
                });
            }
            self.plan.quorum.reopen(node);
        }
    }

    /// Whether a replica may have dropped its copy of the partition since the write was planned.
    fn may_have_dropped_write(&self, node: NodeId, old_plan: &Plan, phase: MovePhase) -> bool {
        // A replica that is receiving the partition now may have started its copy over:
        //
        // 1. D is receiving the partition, and acknowledges the write.
        // 2. The members change again, so D drops its copy and starts over.
        // 3. If its vote still counted, the client would be told of W copies, of which one is gone.
        //
        // A receiver is a replica that serves no reads in the phase `Filling`, in which the new replicas copy the data.
        let is_receiving = phase == MovePhase::Filling && !self.plan.reads_from(node);
        if is_receiving {
            return true;
        }

        // Several moves may lie between the two plans. So a replica that was joining or leaving in the old plan may
        // have left, and returned without the write. `is_in_all_sets` is false for such a replica, which was only among
        // the old replicas or only among the new ones.
        //
        // The exception is a replica for which a fallback was asked to store the write. It is not asked again.
        let was_moving = !old_plan.quorum.is_in_all_sets(node);
        let has_fallback = self.fallbacks.asked().iter().any(|(_, replica)| *replica == node);
        was_moving && !has_fallback
    }

    /// Prepares the write for the replicas that the old plan did not have. Those that are down have missed the write.
    fn on_new_replicas(&mut self, old_plan: &Plan, now: Now, actions: &mut Actions) {
        let mut new_replicas = self.plan.write_set_nodes();
        new_replicas.retain(|node| !old_plan.takes_writes(*node));
        self.fallbacks.exclude(&new_replicas);
        if self.phase.round().is_none() {
            return;
        }

        // A node that is no longer a replica needs no hint.
        self.phase.round_mut().missed_replicas.retain(|replica| self.plan.takes_writes(*replica));

        // `on_missed` arranges a hint for a replica that is marked as failed, and ignores any other. So after these two
        // loops, the new replicas that are down get hints.
        for replica in self.plan.down_in_write_set() {
            self.plan.quorum.fail(replica);
        }
        for replica in new_replicas {
            self.on_missed(replica, now, actions);
        }
    }

    /// Sends the write to the replicas that were not asked yet, or must be asked again.
    fn send_to_unasked(&mut self, now: Now, actions: &mut Actions) {
        let Some(round) = self.phase.round() else { return };

        // The version is about to be replaced by a new one, which all replicas will get.
        if round.here == LocalCommit::Rewriting {
            return;
        }

        let object = round.version.object.clone();
        let mut replicas = self.plan.reachable_in_write_set();
        replicas.retain(|replica| self.plan.quorum.is_open(*replica));
        self.send_to(&replicas, &object, now, actions);

        // This node's own vote was reopened, because it may have dropped the partition and now receives it again.
        if self.plan.quorum.is_open(self.plan.this) {
            self.merge_here(object, actions);
        }
    }

    /// Forgets which fallbacks were chosen.
    pub(super) fn reset_fallbacks(&mut self) {
        let scope = &self.plan.scope;
        self.fallbacks = Fallbacks::new(&scope.view, self.request.key.token(), scope.n, self.request.quorum);

        // The plan may know newer replicas than the view does, and a replica is never a fallback.
        let replicas = self.plan.write_set_nodes();
        self.fallbacks.exclude(&replicas);
    }

    /// Begins the write again. This node has not stored it, but a node that was asked before this one may have.
    pub(super) fn restart(&mut self, now: Now, actions: &mut Actions) {
        assert!(self.phase.round().is_none(), "C1: a write that has a dot does not begin anew");

        self.phase = Phase::Unwritten;
        self.plan = self.plan.with_fresh_votes(self.plan.scope.purpose);
        self.decide_kind();
        self.reset_fallbacks();

        // `earlier_outcome` is `Unknown` if this node has forwarded the write before, and the other node may have
        // stored it. `begin` chooses a coordinator afresh, and may forward the write. `coordinate` carries it out here,
        // for which this node must be a replica (`owns`).
        match self.earlier_outcome {
            Outcome::NotApplied => self.begin(now, actions),
            Outcome::Unknown if self.plan.owns() => self.coordinate(now, actions),
            // Forwarding would start without knowing of the earlier attempt. It could then tell the client that nothing
            // was written, which may be false (C3).
            Outcome::Unknown => self.answer_unavailable(actions),
        }
    }
}
