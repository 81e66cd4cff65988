//! Which replicas are passed over, and so which one leads a register, judges a condition or coordinates a write (C13, C21, C22).
//!
//! [`Plan::needs`] is the only rule for that. It prevents this race among three replicas:
//!
//! 1. C is dead. A leads, and its disk is slow.
//! 2. B finds A late, and takes over. It needs the promise of A, so it is no quicker than A.
//! 3. A gets its next request and takes the lead back. That outvotes the write of B, which begins again.
//!
//! All nodes should choose the same replica. Every peer notices for itself that a replica has stalled. But only the replica knows that
//! its disk is full or slow, so it declines, and its peers arrive at the same successor as its own clients.

use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, View};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::{Plan, PlannedReplica, Purpose};
use crate::consistency_level::ConsistencyLevel;
use crate::fitness::Fitness;
use crate::quorum::Quorum;

/// The votes that a node needs to carry out a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Votes {
    /// A majority, for a leader or a judge. This does not depend on W, or requests with different W would have different judges.
    #[default]
    Majority,
    /// W of the request.
    Requested,
    /// Those of any nodes, because fallbacks count.
    Sloppy,
}

impl Plan {
    /// Whether a successor of this node would have to wait for its vote (C22). In all of these functions, `view` may be newer than
    /// the plan.
    pub(crate) fn needs(&self, node: NodeId, votes: Votes, view: &View) -> bool {
        if votes == Votes::Sloppy || mutant("passes over needed nodes") {
            return false;
        }
        let quorum = self.quorum_of(votes);

        // A successor gains nothing by waiting for one slow replica instead of another.
        let fitness = Fitness::of(node, view);
        if quorum.is_met_by(|other| other != node && Fitness::of(other, view).can_replace(fitness)) {
            return false;
        }

        // If even its vote is too little, no successor can compete with it, and waiting would only delay the failure.
        quorum.is_met_by(|other| other == node || Fitness::of(other, view).can_vote())
    }

    /// Whether requests turn away from a node without waiting for it.
    pub(crate) fn passes_over(&self, node: NodeId, votes: Votes, view: &View) -> bool {
        Fitness::of(node, view) != Fitness::Prompt && !self.needs(node, votes, view)
    }

    /// The replicas that may lead or judge, in the order in which they are asked.
    pub(crate) fn leaders(&self) -> NodeList {
        let view = &self.scope.view;
        let is_avoided = |node| match node == self.this {
            true => self.steps_down(view),
            false => self.passes_over(node, Votes::Majority, view),
        };
        let avoided = NodeList::from_iter(self.read_set.iter().map(|it| it.node).filter(|node| is_avoided(*node)));
        assert!(self.can_spare(&avoided), "C22: the owners that are not passed over have a majority, if any have");

        let mut replicas = self.read_set.clone();
        replicas.retain(|replica| replica.liveness != Liveness::Down);
        replicas.sort_by_key(|replica| {
            (avoided.contains(&replica.node).then(|| Fitness::of(replica.node, view)), replica.rank)
        });
        replicas.iter().map(|replica| replica.node).collect()
    }

    /// The same after a replica has declined to lead. It cannot write, so it does not stand in for a slow replica.
    ///
    /// 1. The disk of A hangs, and that of B is slow. B does not step down, because a majority needs its vote.
    /// 2. C has not noticed yet that A stores nothing, so it would pass over B.
    /// 3. A declines. If C took the lead now, B and C would outvote each other.
    pub(crate) fn leaders_after_decline(&self, declined: NodeId) -> NodeList {
        let view = &self.scope.view;
        let majority = self.quorum_of(Votes::Majority);
        let mut leaders = self.leaders();

        let is_prompt = |node| node != declined && Fitness::of(node, view) == Fitness::Prompt;
        if !majority.is_met_by(is_prompt) {
            let rank =
                |node: NodeId| self.read_set.iter().find(|replica| replica.node == node).map(|replica| replica.rank);

            // A node that declines the requests of its peers must not lead its own, or it would outvote their leader.
            let declines = |node: NodeId| node == self.this && self.steps_down(view);
            leaders.sort_by_key(|node| (!Fitness::of(*node, view).can_vote(), declines(*node), rank(*node)));
        }

        leaders
    }

    /// Whether a majority is as possible without all of these nodes as it is with them.
    fn can_spare(&self, nodes: &[NodeId]) -> bool {
        if nodes.is_empty() || mutant("passes over needed nodes") {
            return true;
        }
        let majority = self.quorum_of(Votes::Majority);
        let can_vote = |node| Fitness::of(node, &self.scope.view).can_vote();
        majority.is_met_by(|node| can_vote(node) && !nodes.contains(&node)) || !majority.is_met_by(can_vote)
    }

    /// Whether this node leaves the lead and conditions to a later replica.
    pub(crate) fn steps_down(&self, view: &View) -> bool {
        if !self.passes_over(self.this, Votes::Majority, view) || mutant("leads with a sick disk") {
            return false;
        }

        // A successor would store the write and then fail it. This node refuses it before anything is written.
        if view.is_full(self.this) && !self.others_suffice(view) {
            return false;
        }

        // If all replicas declined, no request could succeed.
        let Some(own) = self.read_set.iter().find(|replica| replica.node == self.this) else { return false };
        let fitness = Fitness::of(self.this, view);
        let is_successor = |replica: &PlannedReplica| replica.rank > own.rank && self.quorum.counts(replica.node);
        self.read_set
            .iter()
            .any(|replica| is_successor(replica) && Fitness::of(replica.node, view).can_replace(fitness))
    }

    /// Whether the other replicas can meet the quorum of the request without this node, however slowly.
    pub(crate) fn others_suffice(&self, view: &View) -> bool {
        self.quorum_of(Votes::Requested).is_met_by(|node| node != self.this && Fitness::of(node, view).can_vote())
    }

    /// The pace of the slowest vote that a successor of this node would wait for. Zero if it could get no majority.
    pub(crate) fn pace_without(&self, node: NodeId, view: &View, pace_of: impl Fn(NodeId) -> Duration) -> Duration {
        let others = self.write_set().map(|replica| replica.node).filter(|other| *other != node);
        let voters = others.filter(|other| Fitness::of(*other, view).can_vote());
        let mut paces: SmallVec<_, 7> = voters.map(|voter| (pace_of(voter), voter)).collect();
        paces.sort_unstable();

        let majority = self.quorum_of(Votes::Majority);
        let mut quickest = NodeList::new();
        for (pace, voter) in paces {
            quickest.push(voter);
            if majority.is_met_by(|replica| quickest.contains(&replica)) {
                return pace;
            }
        }
        Duration::ZERO
    }

    fn quorum_of(&self, votes: Votes) -> Quorum {
        let purpose = match (votes, self.scope.purpose) {
            (Votes::Requested | Votes::Sloppy, requested) => requested,
            (Votes::Majority, local @ Purpose::Write(ConsistencyLevel::LocalQuorum)) => local,
            (Votes::Majority, _) => Purpose::Write(ConsistencyLevel::Quorum),
        };
        self.anew(purpose).quorum
    }
}

#[cfg(test)]
mod tests;
