//! Proposals. The founder with the smallest id makes one, and it is accepted by every member or withdrawn.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::TopologyError;
use rondo_ring::{ClusterVersion, Layout, NodeId};

use super::{
    Bootstrap, BootstrapOptions, BootstrapRecord, BootstrapState, PAUSE_AFTER_DECLINE, PROPOSAL_AGE_MAX, Proposal,
    Request, others, request_to,
};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

impl Bootstrap {
    /// Proposes a founding if enough candidates are known, and no formed cluster is (G3). Only the node with the
    /// smallest known id proposes, so concurrent proposals are rare. They are harmless (G1).
    pub(super) fn propose_if_complete(&mut self, now: Duration, cluster: u128) {
        let Some(options) = self.options else { return };
        if self.state != BootstrapState::Free || self.foreign_cluster.is_some() || now < self.next_proposal {
            return;
        }
        let mut initial_members: Vec<_> = self.candidates.values().filter(|c| c.options == Some(options)).collect();
        let other_proposes = options.expect > 1 && initial_members.iter().any(|c| c.info.id < self.this.id);
        if initial_members.len() + 1 < usize::from(options.expect) || other_proposes {
            return;
        }
        match self.first_initial_member(options.expect, now) {
            Ok(first) => initial_members.sort_by_key(|c| Some(c.info.id) != first),
            Err(awaited) => return self.failure = Some(awaited),
        }
        let chosen = initial_members.iter().take(usize::from(options.expect) - 1);
        let version = chosen.clone().map(|c| c.version).fold(self.offered, Ord::min);
        let members: Vec<_> = std::iter::once(self.this.clone()).chain(chosen.map(|c| c.info.clone())).collect();
        match found(cluster, self.this.id, members, options, version) {
            Ok(bootstrap_record) => self.propose(bootstrap_record, now),
            Err(why) => self.failure = Some(format!("a valid bootstrap configuration: {why}")),
        }
    }

    pub(super) fn propose(&mut self, bootstrap_record: BootstrapRecord, now: Duration) {
        let names: BTreeSet<_> = bootstrap_record.members.iter().map(|member| &member.name).collect();
        if names.len() < bootstrap_record.members.len() {
            return;
        }
        self.failure = None;
        let alone = bootstrap_record.members.len() == 1;
        self.proposal = Some(Proposal { accepted: BTreeSet::new(), began: now });
        let bootstrap_record = Box::new(bootstrap_record);
        self.state =
            if alone { BootstrapState::Formed(bootstrap_record) } else { BootstrapState::Accepted(bootstrap_record) };
    }

    pub(super) fn proposals(&self, bootstrap_record: &BootstrapRecord) -> Vec<Request> {
        let Some(proposal) = &self.proposal else { return Vec::new() };
        let missing =
            bootstrap_record.members.iter().filter(|m| m.id != self.this.id && !proposal.accepted.contains(&m.id));
        missing.map(|member| request_to(member, Message::Propose(Box::new(bootstrap_record.clone())))).collect()
    }

    pub(super) fn on_proposal(&mut self, from: NodeId, bootstrap_record: BootstrapRecord) -> Message {
        let member = bootstrap_record.members.iter().any(|member| member.id == self.this.id);
        match &self.state {
            BootstrapState::Formed(own) if own.cluster == bootstrap_record.cluster => Message::Accepted,
            BootstrapState::Formed(own) => Message::Formed(own.clone()),
            BootstrapState::Accepted(other) if other.cluster == bootstrap_record.cluster => Message::Accepted,
            BootstrapState::Accepted(other) => {
                Message::Declined(format!("it has already accepted the proposal of node {}", other.proposer))
            }
            BootstrapState::Free if self.foreign_cluster.is_some() => {
                Message::Declined("it knows of an existing cluster".into())
            }
            BootstrapState::Free if !member || bootstrap_record.proposer != from || self.options.is_none() => {
                Message::Declined("it is not part of this bootstrap".into())
            }
            BootstrapState::Free if bootstrap_record.version > self.highest || bootstrap_record.topology().is_err() => {
                Message::Declined("the bootstrap proposal is invalid".into())
            }
            BootstrapState::Free => {
                self.state = BootstrapState::Accepted(Box::new(bootstrap_record));
                Message::Accepted
            }
        }
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, cluster: u128) {
        let BootstrapState::Accepted(bootstrap_record) = &self.state else { return };
        let Some(proposal) = self.proposal.as_mut().filter(|_| bootstrap_record.cluster == cluster) else { return };
        proposal.accepted.insert(from);
        let others = others(bootstrap_record, self.this.id);
        if others.is_subset(&proposal.accepted) {
            self.unconfirmed = others;
            self.state = BootstrapState::Formed(bootstrap_record.clone());
        }
    }

    pub(super) fn on_declined(&mut self, from: NodeId, cluster: u128, why: &str, now: Duration) {
        if self.own_proposal().is_some_and(|bootstrap_record| bootstrap_record.cluster == cluster) {
            self.failure = Some(format!("node {from}, which declined the bootstrap proposal: {why}"));
            self.next_proposal = now + PAUSE_AFTER_DECLINE;
            self.withdraw();
        }
    }

    pub(super) fn own_proposal(&self) -> Option<&BootstrapRecord> {
        match &self.state {
            BootstrapState::Accepted(bootstrap_record) if bootstrap_record.proposer == self.this.id => {
                Some(bootstrap_record)
            }
            _ => None,
        }
    }

    /// Withdraws this node's proposal. Once this is durable, the proposal can never be committed. A new proposal has a
    /// new id, and nodes that ask for the outcome of the old one learn that it was withdrawn.
    pub(super) fn withdraw(&mut self) {
        self.state = BootstrapState::Free;
        self.proposal = None;
        self.candidates.clear();
    }

    /// Withdraws this node's proposal if it is too old. Also withdraws it after a restart, because this node no longer
    /// knows which members had accepted.
    pub(super) fn withdraw_if_late(&mut self, now: Duration) {
        let late = self.proposal.as_ref().is_none_or(|proposal| now.saturating_sub(proposal.began) > PROPOSAL_AGE_MAX);
        if self.own_proposal().is_some() && late {
            self.withdraw();
        }
    }
}

fn found(
    cluster: u128,
    proposer: NodeId,
    mut members: Vec<NodeInfo>,
    options: BootstrapOptions,
    version: ClusterVersion,
) -> Result<BootstrapRecord, TopologyError> {
    members.sort_by_key(|member| member.id);
    let layout = Layout::bootstrap(members.iter().map(NodeInfo::member).collect(), options.partitions, options.n)?;
    let bootstrap_record = BootstrapRecord { cluster, proposer, members, layout, version };
    bootstrap_record.topology().map(|_| bootstrap_record)
}
