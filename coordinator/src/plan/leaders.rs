//! The order in which owners lead a register or judge a condition (C13, C21).
//!
//! All nodes should choose the same owner. Every peer notices for itself that an owner has stalled. But only the owner knows that
//! its disk is full or slow, so it declines, and its peers arrive at the same successor as its own clients.

use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, View};
use rondo_simulation::mutant;

use super::{Owner, Plan, Purpose};
use crate::consistency_level::ConsistencyLevel;
use crate::quorum::Decision;

impl Plan {
    /// The owners that may lead or judge, in the order in which they are asked.
    pub(crate) fn leaders(&self) -> NodeList {
        let view = &self.scope.view;
        let is_avoided = |node| if node == self.this { self.steps_down(view) } else { self.passes_over(node, view) };
        let mut owners = self.read_set.clone();
        owners.retain(|owner| owner.liveness != Liveness::Down);
        owners.sort_by_key(|owner| (owner.liveness, is_avoided(owner.node), owner.rank));
        owners.iter().map(|owner| owner.node).collect()
    }

    /// Whether a node has stalled, and the others are a majority. Otherwise a successor would wait for the same node, and then
    /// compete with it. `view` may be newer than the plan.
    pub(crate) fn passes_over(&self, node: NodeId, view: &View) -> bool {
        view.is_stalled(node) && self.has_majority_without(node, view)
    }

    /// Whether this node leaves the lead and conditions to a later owner.
    pub(crate) fn steps_down(&self, view: &View) -> bool {
        if !self.passes_over(self.this, view) || mutant("leads with a sick disk") {
            return false;
        }
        // A successor would store the write and then fail it. This node refuses it before anything is written.
        if view.is_full(self.this) && !self.others_suffice(view) {
            return false;
        }
        // If all owners declined, no request could succeed.
        let Some(own) = self.read_set.iter().find(|owner| owner.node == self.this) else { return false };
        let is_successor = |owner: &Owner| owner.rank > own.rank && self.quorum.counts(owner.node);
        self.read_set.iter().any(|owner| is_successor(owner) && can_vote(view, owner))
    }

    /// This does not depend on W, or requests with different W would have different judges.
    fn has_majority_without(&self, node: NodeId, view: &View) -> bool {
        let majority = match self.scope.purpose {
            local @ Purpose::Write(ConsistencyLevel::LocalQuorum) => local,
            _ => Purpose::Write(ConsistencyLevel::Quorum),
        };
        self.is_met_without(node, majority, view)
    }

    /// Whether the other owners can meet the quorum of the request without this node.
    pub(crate) fn others_suffice(&self, view: &View) -> bool {
        self.is_met_without(self.this, self.scope.purpose, view)
    }

    fn is_met_without(&self, node: NodeId, purpose: Purpose, view: &View) -> bool {
        let mut votes = self.anew(purpose).quorum;
        for owner in self.write_set().filter(|owner| owner.node != node && can_vote(view, owner)) {
            votes.ack(owner.node);
        }
        votes.decision() == Decision::Satisfied
    }
}

fn can_vote(view: &View, owner: &Owner) -> bool {
    view.liveness(owner.node) == Liveness::Up && !view.is_stalled(owner.node) && !view.is_full(owner.node)
}
