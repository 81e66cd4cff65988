//! The topology as the decided value: what a node proposes, and when it trusts its disk.

use std::collections::BTreeSet;

use rondo_ring::topology::{Facts, Role};
use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};

use super::position::RecoveryId;
use super::proposer::is_majority;
use super::{AcceptorState, Decided, Decisions, driver};

impl Decided for Topology {
    fn epoch(&self) -> Epoch {
        Self::epoch(self)
    }

    fn recovery_id(&self) -> RecoveryId {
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
    /// The cluster version that a release must know to run with this state.
    pub fn version_needed(&self) -> ClusterVersion {
        let accepted = self.accepted.iter().map(|(_, topology)| topology.cluster_version());
        accepted.chain(self.pledge).fold(self.known.cluster_version(), Ord::max)
    }
}

impl Decisions<Topology> {
    /// See [`AcceptorState::pledge`].
    pub(crate) fn pledge(&mut self, version: ClusterVersion) {
        self.acceptor.pledge(version);
    }

    /// Proposes the next topology if this node is the driver and the facts demand one. Must be called often.
    pub fn drive(&mut self, facts: &Facts) {
        if self.driver(&facts.down) != Some(self.this) || self.is_proposing() {
            return;
        }
        if let Some(next) = self.known().advance(facts) {
            self.propose(next);
        }
    }

    /// The voter that should propose changes, see [`driver`]. `None` if all are down.
    pub fn driver(&self, down: &BTreeSet<NodeId>) -> Option<NodeId> {
        driver(self.known().voters(), |voter| !down.contains(&voter))
    }

    /// Proposes an unchanged topology if this node is a member and does not vote. Once that is decided, it votes (G14).
    /// Members that are no voters do so too, because the next change can make them voters.
    pub fn renew(&mut self) {
        if self.votes() || self.is_proposing() || self.known().member(self.this).is_none() {
            return;
        }
        if let Some(renewed) = self.known().renewed() {
            self.propose(renewed);
        }
    }

    /// Confirms the disk if no member remembers more of it than it has. `reported`: the other members that have told
    /// this node what they remember, and it was no more than that.
    ///
    /// Members that are down are not waited for if a majority of the voters is left, this node included. One dead member
    /// would otherwise keep every node that restarts from voting, and so could never be replaced.
    pub fn assess_disk(&mut self, reported: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) {
        if self.have_enough_reported(reported, down) {
            self.confirm_disk();
        }
    }

    /// Whether [`assess_disk`](Self::assess_disk) confirms the disk.
    pub fn have_enough_reported(&self, mut reported: BTreeSet<NodeId>, down: &BTreeSet<NodeId>) -> bool {
        reported.insert(self.this);
        let mut expected = self.known().members().iter().filter(|m| m.role != Role::Lost && !down.contains(&m.id));
        expected.all(|m| reported.contains(&m.id)) && is_majority(&reported, self.known().voters())
    }
}
