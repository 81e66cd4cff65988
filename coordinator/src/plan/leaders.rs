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
        let Some(own) = self.read_set.iter().find(|owner| owner.node == self.this) else { return false };
        // The choice must not depend on W, or requests with different W would have different judges.
        let majority = match self.scope.purpose {
            Purpose::Write(ConsistencyLevel::LocalQuorum) => self.anew(self.scope.purpose),
            _ => self.anew(Purpose::Write(ConsistencyLevel::Quorum)),
        };
        // If all disks are full, one owner must still take deletes.
        let is_successor = |owner: &Owner| owner.rank > own.rank && majority.quorum.counts(owner.node);
        let has_successor = self.read_set.iter().any(|owner| is_successor(owner) && answers(view, owner));
        has_successor && majority.others_suffice(view)
    }

    /// Whether the other owners that answer can meet the quorum without this node.
    pub(crate) fn others_suffice(&self, view: &View) -> bool {
        let mut votes = self.anew(self.scope.purpose).quorum;
        for owner in self.write_set().filter(|owner| owner.node != self.this && answers(view, owner)) {
            votes.ack(owner.node);
        }
        votes.decision() == Decision::Satisfied
    }
}

fn answers(view: &View, owner: &Owner) -> bool {
    owner.liveness == Liveness::Up && !view.is_stalled(owner.node)
}
