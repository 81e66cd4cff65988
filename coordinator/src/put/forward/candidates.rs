//! Chooses the nodes that may coordinate a write, and the order in which they are asked.
//!
//! Any replica can coordinate an ordinary write, so the nearest one is asked first. In a sloppy quorum the fallbacks
//! follow. A conditional write goes to the key's *evaluator*, which is the replica that all nodes choose for conditions
//! on that key. So does a *serial* write, which has no condition but must not race with writes that have one.
//!
//! `Write` is the state machine of one write. Its `plan` holds the key's replicas, and `plan.this` is this node.
//! `plan.owns()` is true if this node is a replica that serves reads, and so may coordinate. `fallbacks` is empty in a
//! strict quorum.

use rondo_ring::NodeId;
use rondo_ring::view::NodeList;

use crate::bucket::QuorumKind;
use crate::plan::VotesToLead;
use crate::put::{Origin, Write};

impl Write {
    /// Whether every node sends the write to the same replica.
    pub(in crate::put) fn goes_to_evaluator(&self) -> bool {
        self.kind.is_conditional() || self.request.locality.is_serial
    }

    /// The votes that any coordinator of the write needs. A slow replica is skipped only if the next one can get these
    /// votes without it. `VotesToLead::Requested` is W of the request, and `VotesToLead::Sloppy` means that fallbacks
    /// can vote too.
    pub(in crate::put) fn votes_of_coordinator(&self) -> VotesToLead {
        if self.kind.is_conditional() {
            return VotesToLead::Majority;
        }
        if !self.fallbacks.available().is_empty() {
            return VotesToLead::Sloppy;
        }
        if self.request.locality.is_serial { VotesToLead::Majority } else { VotesToLead::Requested }
    }

    /// Whether a client's write goes to another replica although this node is a replica.
    pub(in crate::put) fn is_evaluated_elsewhere(&self) -> bool {
        let is_from_client = matches!(self.request.origin, Origin::Client { .. });
        self.goes_to_evaluator() && is_from_client && self.evaluators().first() != Some(&self.plan.this)
    }

    /// Whether another node has sent the write to this node as a fallback. That happens in a sloppy quorum, if the
    /// sender has reached no replica.
    pub(in crate::put) fn is_sent_to_fallback(&self) -> bool {
        matches!(self.request.origin, Origin::Peer { .. }) && self.fallbacks.available().contains(&self.plan.this)
    }

    /// The nodes that may coordinate the write. If this node is one of them, the list ends there, because this node
    /// then coordinates the write itself.
    pub(in crate::put) fn coordinators(&self) -> NodeList {
        let mut nodes = self.all_coordinators();
        if let Some(index) = nodes.iter().position(|&node| node == self.plan.this) {
            nodes.truncate(index + 1);
        }
        nodes
    }

    /// The nodes that may coordinate the write, in the order in which they are asked.
    fn all_coordinators(&self) -> NodeList {
        if self.kind.is_conditional() {
            return self.evaluators();
        }

        let is_serial = self.request.locality.is_serial;
        if !is_serial && self.plan.owns() {
            return NodeList::from([self.plan.this]);
        }

        let mut nodes = if is_serial { self.evaluators() } else { self.reachable_coordinators() };
        nodes.extend(self.fallbacks.best_first());
        nodes
    }

    /// The replicas that may coordinate a write that this node's store has refused.
    pub(in crate::put) fn other_coordinators(&self) -> NodeList {
        let mut replicas = if self.goes_to_evaluator() { self.evaluators() } else { self.reachable_coordinators() };
        replicas.retain(|replica| *replica != self.plan.this);
        replicas
    }

    /// The replicas that may evaluate a condition, in an order that is the same on every node (C13).
    fn evaluators(&self) -> NodeList {
        // The order is the one in which replicas are asked to lead a register. It omits those that are down.
        let mut replicas = self.plan.leaders();
        replicas.retain(|replica| self.may_coordinate(*replica));
        replicas
    }

    /// The other replicas that may coordinate the write, nearest first, without those that are down.
    fn reachable_coordinators(&self) -> NodeList {
        self.plan.reachable_in_read_set().into_iter().filter(|&replica| self.may_coordinate(replica)).collect()
    }

    /// Whether a replica may coordinate the write.
    pub(in crate::put) fn may_coordinate(&self, replica: NodeId) -> bool {
        // True if the votes of fallbacks count towards W.
        let fallbacks_count = self.request.quorum == QuorumKind::Sloppy && !self.kind.is_conditional();
        if fallbacks_count || !self.request.stays_in_site() {
            return true;
        }

        // Only the replicas in the client's site count towards W, so only they coordinate. A replica in another site
        // would just have to send the write back there.
        self.plan.quorum.counts(replica)
    }
}
