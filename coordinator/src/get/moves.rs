//! Reads whose partition changes hands meanwhile.
//!
//! A replica that has given up the partition refuses the read, and names the present replicas. The read goes on with those
//! (C15). What was merged stays merged, and votes of replicas that stay remain valid. But no vote outlasts a resize: the
//! replicas that stay copy from the others then, and what they said before may lack a write.

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, NodeId};

use super::repair::Held;
use super::{Pending, Read, Replica};
use crate::Now;
use crate::message::MovedReplicas;

impl Read {
    /// Returns the epoch that the driver sends with every operation of this read. It changes when the read continues with
    /// other replicas.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Handles a replica's refusal. After the answer it is one repair less: the partition's new replicas copy the data.
    pub(super) fn on_moved(&mut self, from: NodeId, replicas: &MovedReplicas, now: Now) {
        let n_before = self.plan.quorum.n();
        if self.answered || now >= self.request.deadline || !self.plan.follow(replicas) {
            return self.on_done(from, false);
        }
        let plan = &self.plan;
        self.fallbacks.exclude(&plan.read_set.iter().map(|planned| planned.node).collect::<NodeList>());
        self.replicas.retain(|replica| replica.is_fallback || plan.reads_from(replica.node));
        for planned in &plan.read_set {
            if !self.replicas.iter().any(|replica| replica.node == planned.node) {
                self.replicas.push(Replica::new(planned.node, planned.liveness, None));
            }
        }
        self.ask_again(from);
        if self.plan.quorum.n() != n_before {
            self.forget_votes();
        }
    }

    /// Asks all replicas anew. One whose reply is outstanding is asked when that has come.
    fn forget_votes(&mut self) {
        for index in 0..self.replicas.len() {
            match &mut self.replicas[index] {
                replica if replica.is_fallback || replica.holds == Held::Failed => {}
                replica if replica.is_waiting() => {
                    (replica.is_outdated, replica.holds) = (true, Held::NoReply);
                    self.plan.quorum.reopen(replica.node);
                    self.plan.quorum.ask(replica.node);
                }
                _ => self.forget_vote(index),
            }
        }
    }

    pub(super) fn forget_vote(&mut self, index: usize) {
        let Replica { node, liveness, read_p95, .. } = self.replicas[index];
        self.replicas[index] = Replica::new(node, liveness, read_p95);
        self.plan.quorum.reopen(node);
    }

    /// Prepares a replica that refused for the next request. If it has sent its digest, only the object is missing.
    fn ask_again(&mut self, node: NodeId) {
        let asked = self.replicas.iter_mut().find(|replica| replica.node == node && replica.is_waiting());
        match asked {
            Some(replica) if replica.holds == Held::NoReply => {
                (replica.pending, replica.is_outdated) = (Pending::Unasked, false);
                self.plan.quorum.reopen(node);
            }
            Some(replica) => replica.pending = Pending::Nothing,
            None => {}
        }
    }
}
