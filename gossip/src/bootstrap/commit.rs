//! The second phase of a bootstrap's two-phase commit: the members learn the outcome of the proposal.
//!
//! A member that has accepted a proposal can accept no other until it knows the outcome (G1). The proposer therefore
//! repeats its commit until every member has confirmed it, and the members that are still waiting ask for the outcome.
//!
//! A node's state is `Free`, `Accepted` while it is bound to a proposal, or `Formed` once it is a member. The last two
//! hold the `BootstrapRecord`, which describes the cluster: its id, its proposer and its initial members.

use rondo_ring::NodeId;

use super::{Bootstrap, BootstrapRecord, BootstrapState, ProposalOutcome, Request, request_at, request_to};
use crate::message::Message;

impl Bootstrap {
    /// The proposer's commit, for the members that have not confirmed it yet.
    pub(super) fn commit_requests(&self, record: &BootstrapRecord) -> Vec<Request> {
        if self.unconfirmed.is_empty() {
            return Vec::new();
        }

        let message = Message::Commit(Box::new(record.clone()));
        let mut requests = Vec::new();
        for member in &record.members {
            if self.unconfirmed.contains(&member.id) {
                requests.push(request_to(member, message.clone()));
            }
        }

        // A member that has restarted may have another address than the one in the record. So the commit also goes to
        // any node that listens at a seed's address, or at another address that this node has heard of.
        for address in self.known_addresses() {
            requests.push(request_at(address, message.clone()));
        }
        requests
    }

    /// The requests with which a waiting member asks for the outcome.
    ///
    /// They go to all members and all known addresses, because the proposer may have moved, and another member may know
    /// that the proposal was committed.
    pub(super) fn outcome_requests(&self, record: &BootstrapRecord) -> Vec<Request> {
        let mut addresses = self.known_addresses();
        for member in &record.members {
            if member.id != self.this.id {
                addresses.insert(member.peer_addr.clone());
            }
        }

        let mut requests: Vec<_> =
            addresses.into_iter().map(|address| request_at(address, Message::AskOutcome(record.cluster))).collect();

        // An introduction is the message with which nodes without a cluster find each other. The responses reveal the
        // new addresses of members that have moved.
        requests.extend(self.introductions());
        requests
    }

    /// The outcome of the proposal with this cluster id, as far as this node can tell. A proposal that the node does
    /// not know is reported as withdrawn.
    pub(super) fn outcome(&self, cluster: u128) -> ProposalOutcome {
        match &self.state {
            BootstrapState::Formed(record) if record.cluster == cluster => ProposalOutcome::Committed,
            BootstrapState::Accepted(record) if record.cluster == cluster => ProposalOutcome::Undecided,
            _ => ProposalOutcome::Withdrawn,
        }
    }

    /// Takes the outcome that another node has reported.
    pub(super) fn on_outcome(&mut self, from: NodeId, cluster: u128, outcome: &ProposalOutcome) {
        let BootstrapState::Accepted(record) = &self.state else { return };
        if record.cluster != cluster || from == self.this.id {
            return;
        }

        match outcome {
            // Any node can be believed here, because only a member of the formed cluster reports a commit.
            ProposalOutcome::Committed => self.state = BootstrapState::Formed(record.clone()),
            // Only the proposer can release this node (G1). Another node may simply not have seen the proposal.
            ProposalOutcome::Withdrawn if from == record.proposer => self.state = BootstrapState::Free,
            ProposalOutcome::Withdrawn | ProposalOutcome::Undecided => {}
        }
    }

    /// Takes a commit, but only for the proposal that this node has accepted durably (G2).
    pub(super) fn on_commit(&mut self, record: BootstrapRecord) {
        if let BootstrapState::Accepted(accepted) = &self.state
            && **accepted == record
        {
            self.state = BootstrapState::Formed(Box::new(record));
        }
    }

    /// Takes the news that a cluster exists. If this node has accepted that cluster's proposal, the news serves as the
    /// commit. If this node is free, it asks to join.
    pub(super) fn on_formed_cluster(&mut self, record: BootstrapRecord) {
        self.existing_cluster = Some(record.cluster);
        self.on_commit(record.clone());
        self.begin_join(&record);
    }
}
