//! Chooses the nodes that may coordinate a write, and the order in which they are asked.
//!
//! There are three kinds of writes:
//!
//! - An *ordinary* write can be coordinated by any replica: this node if it is one, and otherwise the nearest.
//! - A *conditional* write goes to the key's *evaluator*, the first replica in an order that all nodes share. Two
//!   racing writes then have their conditions checked by the same replica.
//! - A *serial* write has no condition, but goes to the evaluator too. All writes are serial while their bucket is
//!   being restored, so that they cannot race with the restore's conditional writes.
//!
//! For example, take the replicas A, B and C, the fallback D, and a client's write that arrives at B:
//!
//! | write | nodes to ask, in order |
//! |---|---|
//! | ordinary | B |
//! | conditional or serial | A, and then B itself |
//!
//! At a node E that is no replica and is nearest to C, an ordinary write would go to C, then to A and B, and last to D.
//! Fallbacks are used only in a sloppy quorum, and never for a conditional write.
//!
//! Five methods return lists of nodes:
//!
//! | method | returns |
//! |---|---|
//! | `evaluators` | the replicas in the order that all nodes share |
//! | `reachable_coordinators` | the other replicas, nearest first |
//! | `all_coordinators` | one of those two lists and then the fallbacks, or only this node |
//! | `coordinators` | `all_coordinators`, cut off after this node: the nodes to ask, as in the example |
//! | `other_coordinators` | the replicas to ask instead if this node's store refuses the write |
//!
//! `Write` is the state machine of one write. Its `plan` holds the key's replicas, and `plan.this` is this node.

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

    /// The acknowledgements that the next candidate must be able to collect without a slow one, if that is to be
    /// skipped: a majority, the request's W (`Requested`), or those of any nodes, including fallbacks (`Sloppy`).
    ///
    /// If A is slow but the write needs A's acknowledgement anyway, turning to B gains nothing. For an evaluator, the
    /// result must not depend on W. Otherwise a write with W=2 would skip A, a racing one with W=3 would not, and
    /// different replicas would check their conditions.
    pub(in crate::put) fn votes_of_coordinator(&self) -> VotesToLead {
        if self.kind.is_conditional() {
            return VotesToLead::Majority;
        }
        // Only a sloppy quorum has available fallbacks.
        if !self.fallbacks.available().is_empty() {
            return VotesToLead::Sloppy;
        }
        if self.request.locality.is_serial { VotesToLead::Majority } else { VotesToLead::Requested }
    }

    /// Whether this write has come from a client and needs the evaluator, which is another node. It is then forwarded
    /// even if this node is a replica.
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
        // `owns` is true if this node is a replica that serves reads. One that is still receiving the partition may not
        // coordinate.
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
        // `leaders` is the preference list without the replicas that are down, and with slow ones moved to the end.
        // Registers choose their leaders from the same list.
        let mut replicas = self.plan.leaders();
        replicas.retain(|replica| self.may_coordinate(*replica));
        replicas
    }

    /// The other replicas that may coordinate the write, nearest first, without those that are down.
    fn reachable_coordinators(&self) -> NodeList {
        self.plan.reachable_in_read_set().into_iter().filter(|&replica| self.may_coordinate(replica)).collect()
    }

    /// Whether a replica may coordinate the write. Usually any replica may.
    ///
    /// The exception is a write that `stays_in_site`: it has `local-quorum`, and its condition, if any, can be checked
    /// in the client's site (its region, or its zone if there are no regions).
    pub(in crate::put) fn may_coordinate(&self, replica: NodeId) -> bool {
        // If the acknowledgements of fallbacks count towards W, the choice is not restricted to a site.
        let fallbacks_count = self.request.quorum == QuorumKind::Sloppy && !self.kind.is_conditional();
        if fallbacks_count || !self.request.stays_in_site() {
            return true;
        }

        // Only the replicas in the client's site count towards W, so only they coordinate. A replica in another site
        // would just have to send the write back there.
        self.plan.quorum.counts(replica)
    }
}
