//! The order in which owners lead a register or judge a condition (C13, C21).
//!
//! All nodes should choose the same owner. Every peer notices for itself that an owner has stalled. But only the owner knows that
//! its disk is full or slow, so it declines, and its peers arrive at the same successor as its own clients.

use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, View};
use rondo_simulation::mutant;

use super::{Owner, Plan, Purpose};
use crate::consistency_level::ConsistencyLevel;
use crate::quorum::Decision;

impl Plan {
    /// The owners that may lead or judge, in the order in which they are asked.
    pub(crate) fn leaders(&self) -> NodeList {
        let view = &self.scope.view;
        let steps_down = self.steps_down(view);
        let is_avoided = |node| if node == self.this { steps_down } else { view.is_stalled(node) };
        let mut owners = self.read_set.clone();
        owners.retain(|owner| owner.liveness != Liveness::Down);
        owners.sort_by_key(|owner| (owner.liveness, is_avoided(owner.node), owner.rank));
        owners.iter().map(|owner| owner.node).collect()
    }

    /// Whether this node leaves the lead and conditions to a later owner. `view` may be newer than the plan.
    pub(crate) fn steps_down(&self, view: &View) -> bool {
        if view.can_write() || mutant("leads with a sick disk") {
            return false;
        }
        // A successor would store the write and then fail it. This node refuses it before anything is written.
        if view.is_full(self.this) && !self.others_suffice(view) {
            return false;
        }
        let Some(own) = self.read_set.iter().find(|owner| owner.node == self.this) else { return false };
        // Otherwise the choice must not depend on W, or requests with different W would have different judges.
        let majority = match self.scope.purpose {
            Purpose::Write(ConsistencyLevel::LocalQuorum) => self.anew(self.scope.purpose),
            _ => self.anew(Purpose::Write(ConsistencyLevel::Quorum)),
        };
        // If all owners declined, no request could succeed.
        let is_successor = |owner: &Owner| owner.rank > own.rank && majority.quorum.counts(owner.node);
        let has_successor = self.read_set.iter().any(|owner| is_successor(owner) && can_vote(view, owner));
        has_successor && majority.others_suffice(view)
    }

    /// Whether the other owners can meet the quorum without this node.
    pub(crate) fn others_suffice(&self, view: &View) -> bool {
        let mut votes = self.anew(self.scope.purpose).quorum;
        for owner in self.write_set().filter(|owner| owner.node != self.this && can_vote(view, owner)) {
            votes.ack(owner.node);
        }
        votes.decision() == Decision::Satisfied
    }
}

fn can_vote(view: &View, owner: &Owner) -> bool {
    owner.liveness == Liveness::Up && !view.is_stalled(owner.node) && !view.is_full(owner.node)
}
