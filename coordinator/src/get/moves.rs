//! Lets a read continue when its partition moves to other replicas while it runs (C15).
//!
//! A replica that has given up the partition refuses the read, and names the current replicas. The read continues with
//! those. What was merged stays merged, and the votes of replicas that stay remain valid.
//!
//! A *resize*, which changes the bucket's N, is an exception. The replicas that stay copy data from the others during a
//! resize, so their earlier replies may lack a write. All votes are then discarded.
//!
//! `plan` has the replicas that serve reads (`read_set`) and the tally of votes (`quorum`). In the tally, `ask` records
//! that a replica was asked, and `reopen` discards its vote so that it is asked again.

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, NodeId};

use super::{HeldCopy, PendingRequest, Read, ReplicaState};
use crate::Now;
use crate::message::MovedReplicas;

impl Read {
    /// Returns the epoch that the driver sends with every operation of this read. It changes when the read continues
    /// with other replicas.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles a replica that has refused a request because the partition has other replicas.
    pub(super) fn on_moved(&mut self, from: NodeId, replicas: &MovedReplicas, now: Now) {
        // After the answer, only a repair is lost. The partition's new replicas copy the data anyway.
        if self.is_answered || now >= self.request.deadline {
            return self.on_failed(from);
        }

        let old_n = self.plan.quorum.n();
        // The plan switches to the reported replicas if they are newer. The result is true if the refused request was
        // planned for older replicas than the plan now has.
        let can_repeat = self.plan.follow(replicas);
        if !can_repeat {
            return self.on_failed(from);
        }

        self.adopt_planned_replicas();
        self.ask_again(from);
        if self.plan.quorum.n() != old_n {
            self.forget_votes();
        }
    }

    /// Drops the replicas that the plan no longer has, and adds its new ones.
    fn adopt_planned_replicas(&mut self) {
        let plan = &self.plan;
        let planned_nodes: NodeList = plan.read_set.iter().map(|planned| planned.node).collect();
        self.fallbacks.exclude(&planned_nodes);

        self.replicas.retain(|replica| replica.is_fallback || plan.reads_from(replica.node));
        for planned in &plan.read_set {
            if !self.replicas.iter().any(|replica| replica.node == planned.node) {
                self.replicas.push(ReplicaState::new(planned.node, planned.liveness, None));
            }
        }
    }

    /// Discards the votes of all replicas, so that they are asked again.
    fn forget_votes(&mut self) {
        for index in 0..self.replicas.len() {
            let replica = &mut self.replicas[index];
            if replica.is_fallback || replica.holds == HeldCopy::Failed {
                continue;
            }

            if replica.is_waiting() {
                // A replica has one request at a time, so it is asked again only when its outdated reply has arrived.
                replica.is_outdated = true;
                replica.holds = HeldCopy::NoReply;
                self.plan.quorum.reopen(replica.node);
                self.plan.quorum.ask(replica.node);
            } else {
                self.forget_vote(index);
            }
        }
    }

    /// Treats the replica with this index as if it had never been asked.
    pub(super) fn forget_vote(&mut self, index: usize) {
        let ReplicaState { node, liveness, read_p95, .. } = self.replicas[index];
        self.replicas[index] = ReplicaState::new(node, liveness, read_p95);
        self.plan.quorum.reopen(node);
    }

    /// Prepares a replica that has refused, so that the read repeats its request.
    fn ask_again(&mut self, node: NodeId) {
        let Some(index) = self.index_of_awaited(node) else { return };
        let replica = &mut self.replicas[index];

        // The replica has already sent its digest, so only the object has to be fetched again.
        if replica.holds != HeldCopy::NoReply {
            replica.pending = PendingRequest::Nothing;
            return;
        }

        replica.pending = PendingRequest::Unasked;
        replica.is_outdated = false;
        self.plan.quorum.reopen(node);
    }
}
