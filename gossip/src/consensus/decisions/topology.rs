//! The parts of [`Decisions`] that are specific to topologies: when a node proposes one, and when it may vote after a
//! start.
//!
//! `Decisions` is one node's Paxos state machine. Each topology is a separate decision, and `known()` is the latest
//! decided one that the node has. Normally only one node proposes changes: the live voter with the smallest id. It is
//! called the *driver* here, which has nothing to do with the code that does a state machine's I/O.
//!
//! A node that starts may have been restored from an old copy of its disk, and so may have forgotten votes. Voting
//! again could contradict them, so it abstains until one of two things happens (G14):
//!
//! - The disk is confirmed, which is the usual case (`assess_disk`). A disk has a history of the node's starts, and the
//!   other members remember those starts too. If they know of none that the disk lacks, it is not an old copy.
//! - A topology is decided after the start (`renew`). Say the node proposes topology 8, and finds that nothing was
//!   decided after 7 yet. Then no vote on 9 has begun, so any forgotten vote is on 8 or earlier. Once the other voters
//!   have decided 8, those votes no longer matter, and the node may vote on 9.

use std::collections::BTreeSet;

use rondo_ring::topology::{Role, TopologyFacts};
use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};

use super::position::RecoveryId;
use super::proposer::is_majority;
use super::{AcceptorState, Decided, Decisions, driver};

impl Decided for Topology {
    fn epoch(&self) -> Epoch {
        Self::epoch(self)
    }

    fn recovery_id(&self) -> RecoveryId {
        // A recovery is an operator's way to continue without a majority of the voters. Its id has the number of
        // recoveries so far, and a random part.
        RecoveryId { count: Self::epoch(self).recovery().into(), random: Self::recovery_id(self) }
    }

    fn voters(&self) -> &[NodeId] {
        Self::voters(self)
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        Self::members(self).iter().map(|member| member.id)
    }
}

impl AcceptorState<Topology> {
    /// The cluster version that a release must support to run with this node's stored Paxos state.
    ///
    /// It is the highest of three versions:
    ///
    /// - That of the known topology.
    /// - That of a proposal that this node has voted for (`accepted`). It may have been decided without the node's
    ///   knowledge.
    /// - The *pledge*. Before the version rises, each member promises not to be downgraded to a release that lacks it.
    pub fn version_needed(&self) -> ClusterVersion {
        let mut needed = self.known.cluster_version();
        if let Some((_, accepted)) = &self.accepted {
            needed = needed.max(accepted.cluster_version());
        }
        if let Some(pledged) = self.pledge {
            needed = needed.max(pledged);
        }
        needed
    }
}

impl Decisions<Topology> {
    /// Pledges to run only releases that support `version`, until the next topology is decided (G18).
    pub(crate) fn pledge(&mut self, version: ClusterVersion) {
        self.acceptor.pledge(version);
    }

    /// Proposes the next topology if this node is the [driver](Self::driver) and the members' reports, summarised in
    /// `facts`, call for one. Must be called often.
    pub fn drive(&mut self, facts: &TopologyFacts) {
        if self.driver(&facts.down) != Some(self.this) || self.is_proposing() {
            return;
        }

        // `advance` returns the topology that should follow, or `None` if nothing has to change.
        if let Some(next) = self.known().advance(facts) {
            self.propose(next);
        }
    }

    /// The voter that should propose changes, see [`driver`]. `None` if all are down.
    pub fn driver(&self, down: &BTreeSet<NodeId>) -> Option<NodeId> {
        driver(self.known().voters(), |voter| !down.contains(&voter))
    }

    /// Proposes an unchanged topology with the next epoch, if this node is a member and still abstains after its start.
    ///
    /// Once that topology is decided, the node votes again (G14). Members that are not voters do so too, because the
    /// next change can make them voters.
    pub fn renew(&mut self) {
        if self.votes() || self.is_proposing() || self.known().member(self.this).is_none() {
            return;
        }

        if let Some(renewed) = self.known().renewed() {
            self.propose(renewed);
        }
    }

    /// Confirms that this node's disk is the one that it last wrote, once enough members have reported on it. The node
    /// then stops abstaining.
    ///
    /// Each member tells a starting node which of its starts it remembers. `reported` are the members that have done
    /// so. The caller compares their reports with the disk. If that shows an old copy, it calls `distrust_disk`, and
    /// the node abstains until the next decision even if its disk is confirmed here.
    pub fn assess_disk(&mut self, reported: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) {
        if self.have_enough_reported(reported, down) {
            self.confirm_disk();
        }
    }

    /// Whether [`assess_disk`](Self::assess_disk) confirms the disk.
    pub fn have_enough_reported(&self, mut reported: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) -> bool {
        reported.insert(self.this);

        // Members that are down are not waited for, as long as a majority of the voters has reported. Otherwise one
        // dead member would keep every node that restarts from voting, and so could never be replaced.
        let members = self.known().members();
        let mut live = members.iter().filter(|member| member.role != Role::Lost && !down.contains(&member.id));
        let have_all_live_reported = live.all(|member| reported.contains(&member.id));

        have_all_live_reported && is_majority(&reported, self.known().voters())
    }
}
