//! The outcome of a proposal. The proposer reports it, and the members that are bound to the proposal ask for it.

use rondo_ring::NodeId;

use super::{Bootstrap, BootstrapRecord, BootstrapState, ProposalOutcome, Request, request_to};
use crate::message::Message;

impl Bootstrap {
    /// Commit messages for the members that have not confirmed yet. They also go to all known addresses, because
    /// members can have other addresses after a restart.
    pub(super) fn commits(&self, bootstrap_record: &BootstrapRecord) -> Vec<Request> {
        if self.unconfirmed.is_empty() {
            return Vec::new();
        }
        let message = Message::Commit(Box::new(bootstrap_record.clone()));
        let unconfirmed = bootstrap_record.members.iter().filter(|member| self.unconfirmed.contains(&member.id));
        let to_seed = |address| Request { address, node: None, message: message.clone() };
        let commits = unconfirmed.map(|member| request_to(member, message.clone()));
        commits.chain(self.known_addresses().into_iter().map(to_seed)).collect()
    }

    /// Asks for the outcome at the old addresses of all members, and at all known addresses. The proposer may have
    /// moved, and another member may know that the proposal was committed. The introductions bring new addresses.
    pub(super) fn ask_outcome(&self, bootstrap_record: &BootstrapRecord) -> Vec<Request> {
        let mut addresses = self.known_addresses();
        addresses.extend(bootstrap_record.members.iter().filter(|m| m.id != self.this.id).map(|m| m.peer_addr.clone()));
        let ask = |address| Request { address, node: None, message: Message::AskOutcome(bootstrap_record.cluster) };
        addresses.into_iter().map(ask).chain(self.introductions()).collect()
    }

    pub(super) fn outcome(&self, cluster: u128) -> ProposalOutcome {
        match &self.state {
            BootstrapState::Formed(bootstrap_record) if bootstrap_record.cluster == cluster => {
                ProposalOutcome::Committed
            }
            BootstrapState::Accepted(bootstrap_record) if bootstrap_record.cluster == cluster => {
                ProposalOutcome::Undecided
            }
            _ => ProposalOutcome::Withdrawn,
        }
    }

    pub(super) fn on_outcome(&mut self, from: NodeId, cluster: u128, outcome: &ProposalOutcome) {
        let BootstrapState::Accepted(bootstrap_record) = &self.state else { return };
        if bootstrap_record.cluster != cluster || from == self.this.id {
            return;
        }
        match outcome {
            // This is true from any node, because only a member of that cluster says so.
            ProposalOutcome::Committed => self.state = BootstrapState::Formed(bootstrap_record.clone()),
            ProposalOutcome::Withdrawn if from == bootstrap_record.proposer => self.state = BootstrapState::Free,
            ProposalOutcome::Withdrawn | ProposalOutcome::Undecided => {}
        }
    }

    /// Accepts a commit only for the proposal that this node has accepted durably (G2).
    pub(super) fn on_commit(&mut self, bootstrap_record: BootstrapRecord) {
        if matches!(&self.state, BootstrapState::Accepted(accepted) if **accepted == bootstrap_record) {
            self.state = BootstrapState::Formed(Box::new(bootstrap_record));
        }
    }

    pub(super) fn on_formed_cluster(&mut self, bootstrap_record: BootstrapRecord) {
        self.foreign_cluster = Some(bootstrap_record.cluster);
        self.on_commit(bootstrap_record.clone());
        self.begin_join(&bootstrap_record);
    }
}
