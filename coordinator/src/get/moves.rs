//! Lets a read continue when its partition moves to other replicas while it runs (C15).
//!
//! A replica that has given up the partition refuses the read, and names the current replicas. Say the read has asked A
//! and B of the replicas A, B and C. A replies, but B refuses and names A, C and D. The read keeps A's *vote*, its
//! reply that counts towards R, and what it has merged so far. It drops B, and can ask C or D instead.
//!
//! The rare exception is a *resize*, which changes the bucket's N. It discards the replicas' votes, because:
//!
//! 1. N is 5. A write is acknowledged by C, D and E. A and B reply to this read without it.
//! 2. N falls to 3, so the replicas are A, B and C. As part of that, A and B copy the write.
//! 3. Their old replies would now be a majority, and the read would miss the write.
//!
//! The code here only changes the state of the `Read`, which sends the resulting requests afterwards. That state is:
//!
//! - `plan`: the replicas that serve reads (`read_set`), and the tally of who was asked and who has voted (`quorum`).
//! - `replicas`: for each replica or fallback, what it has reported (`holds`), and its one open request (`pending`).

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, NodeId};

use super::{HeldCopy, PendingRequest, Read, ReplicaState};
use crate::Now;
use crate::message::MovedReplicas;

impl Read {
    /// Returns the epoch of the topology from which the replicas were chosen. The driver sends it with every operation.
    /// It changes when the read continues with other replicas.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles a replica that has refused a request because the partition has other replicas.
    ///
    /// If the read cannot follow the move, `on_failed` marks only that replica as failed. The others may still answer.
    pub(super) fn on_moved(&mut self, from: NodeId, replicas: &MovedReplicas, now: Now) {
        // Once the client is answered or the deadline has passed, the move is not followed. At most a read repair is
        // lost, and the partition's new replicas copy the data anyway.
        if self.is_answered || now >= self.request.deadline {
            return self.on_failed(from);
        }

        let old_n = self.plan.quorum.n();
        // `follow` switches the plan to the reported replicas if they are newer. It returns true if the plan is now
        // newer than the refused request. Say the request had epoch 4. If this refusal or an earlier one has brought
        // the plan to epoch 5, a repetition can succeed. If the plan is still at 4, it would be refused again.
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
        // A node that has become a replica must not be chosen as a fallback.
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
            // The votes of fallbacks are not discarded, and a replica that has failed is not asked again.
            if replica.is_fallback || replica.holds == HeldCopy::Failed {
                continue;
            }

            if replica.is_waiting() {
                // A replica has one request at a time, so it cannot be asked again yet. `is_outdated` makes the read
                // drop the reply when it arrives, and call `forget_vote` then.
                replica.is_outdated = true;
                replica.holds = HeldCopy::NoReply;
                // Until then, the tally must show the replica as asked, but without a vote. `reopen` discards the vote,
                // and `ask` marks the replica as asked. Neither sends anything.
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

    /// Closes the request that a replica has refused, so that the read can repeat it with the new epoch.
    fn ask_again(&mut self, node: NodeId) {
        // There is nothing to repeat if the node is not among the new replicas, and so has just been dropped.
        let Some(index) = self.index_of_awaited(node) else { return };
        let replica = &mut self.replicas[index];

        // A read can ask a replica twice: for its digest, and later for its object. If the replica has reported
        // something, it has refused only the second request. Its vote stays, and only the object has to be fetched
        // again.
        if replica.holds != HeldCopy::NoReply {
            replica.pending = PendingRequest::Nothing;
            return;
        }

        // It has refused its first request, so it starts afresh. No outdated reply can come from it any more.
        replica.pending = PendingRequest::Unasked;
        replica.is_outdated = false;
        self.plan.quorum.reopen(node);
    }
}
