//! Decides which replica leads a register, evaluates a condition or coordinates a write when some replicas are
//! unhealthy (C13, C21, C22).
//!
//! A replica's [`VoterFitness`] is *prompt* (it keeps up), *slow* (it may still vote in time) or *unable* (it is down,
//! or cannot store a write). Normally the first replica in the preference list is chosen. If it is not prompt, requests
//! *pass over* it and go to its *successor*, the next replica. But a node is never passed over if its successor would
//! need its vote. With the preference list A, B, C:
//!
//! ```text
//! A        B        C        first choice
//! prompt   any      any      A
//! slow     prompt   prompt   B, because B and C are a majority
//! slow     prompt   unable   A, because B would need its vote
//! ```
//!
//! [`Plan::needs`] is the rule for the last row. It prevents this race:
//!
//! 1. C is dead. A leads, and its disk is slow.
//! 2. B finds A late, and takes over. It needs the vote of A, so it is no quicker than A.
//! 3. A gets its next request and takes the lead back. That *outvotes* B: its write is rejected, and begins again.
//!
//! All nodes should choose the same replica. Every peer notices for itself that a replica has stalled. But only the
//! replica knows that its disk is full or slow. So it *steps down*: it declines requests from its peers, which then
//! arrive at the same successor as its own clients do.
//!
//! A `Plan` has the replicas and the quorum of one request, and `this` is the node that runs it. The `read_set` is the
//! key's replicas, each with its `rank` in the preference list. The `write_set` adds the other side of a move. A
//! function that takes a `view` of the cluster can be given a newer one than the plan was made from (`scope.view`).

use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, View};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::{Plan, QuorumPurpose};
use crate::consistency_level::ConsistencyLevel;
use crate::fitness::VoterFitness;
use crate::quorum::Quorum;

/// The votes that a node needs to carry out a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VotesToLead {
    /// A majority, for a leader or an evaluator. This must not depend on W, or requests with different W could choose
    /// different evaluators.
    #[default]
    Majority,
    /// W of the request.
    Requested,
    /// Votes from any nodes, because fallbacks count. No particular replica is then needed.
    Sloppy,
}

impl Plan {
    /// Whether a successor of `node` would have to wait for its vote (C22).
    pub(crate) fn needs(&self, node: NodeId, votes: VotesToLead, view: &View) -> bool {
        if mutant("passes over needed nodes") {
            return false;
        }
        if votes == VotesToLead::Sloppy {
            return false;
        }
        let quorum = self.quorum_of(votes);

        // The node is not needed if the replicas that can replace it make a quorum. `can_replace` requires them to be
        // prompt or fitter than the node, because a successor gains nothing by waiting for one slow replica instead of
        // another.
        let fitness = VoterFitness::of(node, view);
        if quorum.is_met_by(|other| other != node && VoterFitness::of(other, view).can_replace(fitness)) {
            return false;
        }

        // Otherwise the node is needed, provided that it makes a quorum with those that `can_vote`: the prompt and the
        // slow ones. If it does not, waiting for the node would only delay the failure.
        quorum.is_met_by(|other| other == node || VoterFitness::of(other, view).can_vote())
    }

    /// Whether requests turn away from a node without waiting for it.
    pub(crate) fn passes_over(&self, node: NodeId, votes: VotesToLead, view: &View) -> bool {
        VoterFitness::of(node, view) != VoterFitness::Prompt && !self.needs(node, votes, view)
    }

    /// The replicas that may lead a register or evaluate a condition, in the order in which they are asked.
    ///
    /// This is the preference list without the replicas that are down, and with the *avoided* ones moved to its end.
    pub(crate) fn leaders(&self) -> NodeList {
        let view = &self.scope.view;
        let avoided: NodeList =
            self.read_set.iter().map(|replica| replica.node).filter(|&node| self.avoids_as_leader(node)).collect();
        // A replica is avoided only if `needs` has found that a majority does not depend on it.
        assert!(self.can_spare(&avoided), "C22: the replicas that are not passed over have a majority, if any have");

        let mut replicas = self.read_set.clone();
        replicas.retain(|replica| replica.liveness != Liveness::Down);

        // `None` sorts first. So the avoided replicas come last, and among them the fittest comes first.
        replicas.sort_by_key(|replica| {
            let demotion =
                if avoided.contains(&replica.node) { Some(VoterFitness::of(replica.node, view)) } else { None };
            (demotion, replica.rank)
        });
        replicas.iter().map(|replica| replica.node).collect()
    }

    /// Whether the replica is avoided: another node if it is passed over, and this node if it steps down.
    fn avoids_as_leader(&self, node: NodeId) -> bool {
        let view = &self.scope.view;
        if node == self.this { self.steps_down(view) } else { self.passes_over(node, VotesToLead::Majority, view) }
    }

    /// The order of the [leaders](Self::leaders) after the replica `declined` has stepped down.
    ///
    /// This node's view may still show that replica as prompt. But it cannot write, so it must not count as a
    /// substitute for a slow replica. This node is C in the example:
    ///
    /// 1. The disk of A hangs, and the disk of B is slow. B does not step down, because a majority needs its vote.
    /// 2. C has not noticed yet that A stores nothing, so it would pass over B.
    /// 3. A declines. If C took the lead now, B and C would keep taking it from each other. So C asks B.
    pub(crate) fn leaders_after_decline(&self, declined: NodeId) -> NodeList {
        let view = &self.scope.view;
        let majority = self.quorum_of(VotesToLead::Majority);
        let mut leaders = self.leaders();

        let is_prompt = |node| node != declined && VoterFitness::of(node, view) == VoterFitness::Prompt;
        if majority.is_met_by(is_prompt) {
            return leaders;
        }

        // The slow replicas are needed, so they get their places in the preference list back. `false` sorts first.
        leaders.sort_by_key(|&node| {
            let cannot_vote = !VoterFitness::of(node, view).can_vote();

            // A node that declines the requests of its peers must not lead its own, or it would outvote their leader.
            let declines = node == self.this && self.steps_down(view);
            (cannot_vote, declines, self.rank_of(node))
        });
        leaders
    }

    /// The node's position in the preference list, if it is in the read set.
    fn rank_of(&self, node: NodeId) -> Option<u8> {
        self.read_set.iter().find(|replica| replica.node == node).map(|replica| replica.rank)
    }

    /// Whether a majority can vote without these nodes, or cannot vote even with them.
    fn can_spare(&self, nodes: &[NodeId]) -> bool {
        if mutant("passes over needed nodes") {
            return true;
        }
        if nodes.is_empty() {
            return true;
        }

        let majority = self.quorum_of(VotesToLead::Majority);
        let can_vote = |node| VoterFitness::of(node, &self.scope.view).can_vote();
        let has_majority_without = majority.is_met_by(|node| can_vote(node) && !nodes.contains(&node));
        has_majority_without || !majority.is_met_by(can_vote)
    }

    /// Whether this node declines to lead registers and evaluate conditions, in favour of a later replica in the
    /// preference list.
    ///
    /// It does so if requests would pass over it, with the two exceptions below.
    pub(crate) fn steps_down(&self, view: &View) -> bool {
        if mutant("leads with a sick disk") {
            return false;
        }
        if !self.passes_over(self.this, VotesToLead::Majority, view) {
            return false;
        }

        // If this node's disk is full and the request needs its vote, a successor would store the write and then miss
        // its quorum. It is better that this node refuses before anything is written.
        if view.is_full(self.this) && !self.others_suffice(view) {
            return false;
        }

        // A node steps down only for a fitter replica later in the list. If all declined, no request could succeed.
        // `counts` leaves out the replicas in other sites if the quorum is local.
        let Some(own_rank) = self.rank_of(self.this) else { return false };
        let own_fitness = VoterFitness::of(self.this, view);
        self.read_set
            .iter()
            .filter(|replica| replica.rank > own_rank && self.quorum.counts(replica.node))
            .any(|successor| VoterFitness::of(successor.node, view).can_replace(own_fitness))
    }

    /// Whether the other replicas can meet the quorum of the request without this node, however slowly.
    pub(crate) fn others_suffice(&self, view: &View) -> bool {
        self.quorum_of(VotesToLead::Requested)
            .is_met_by(|node| node != self.this && VoterFitness::of(node, view).can_vote())
    }

    /// The [pace](crate::pace) of the slowest replica in the quickest majority without `node`. A successor of that node
    /// would have to wait this long. Zero if it could get no majority. A replica's pace is the time that it currently
    /// takes to respond or to sync its disk.
    pub(crate) fn pace_without(&self, node: NodeId, view: &View, pace_of: impl Fn(NodeId) -> Duration) -> Duration {
        let mut paces = SmallVec::<(Duration, NodeId), 7>::new();
        for other in self.write_set() {
            if other.node != node && VoterFitness::of(other.node, view).can_vote() {
                paces.push((pace_of(other.node), other.node));
            }
        }
        paces.sort_unstable();

        let majority = self.quorum_of(VotesToLead::Majority);
        let mut quickest = NodeList::new();
        for (pace, voter) in paces {
            quickest.push(voter);
            if majority.is_met_by(|replica| quickest.contains(&replica)) {
                return pace;
            }
        }
        Duration::ZERO
    }

    /// Returns the quorum that `votes` stands for, with no votes cast, so that `is_met_by` can test a set of replicas.
    /// For a write with a local quorum, a majority is that of the client's site.
    fn quorum_of(&self, votes: VotesToLead) -> Quorum {
        let purpose = match (votes, self.scope.purpose) {
            (VotesToLead::Requested | VotesToLead::Sloppy, requested) => requested,
            (VotesToLead::Majority, local @ QuorumPurpose::Write(ConsistencyLevel::LocalQuorum)) => local,
            (VotesToLead::Majority, _) => QuorumPurpose::Write(ConsistencyLevel::Quorum),
        };
        self.with_fresh_votes(purpose).quorum
    }
}

#[cfg(test)]
mod tests;
