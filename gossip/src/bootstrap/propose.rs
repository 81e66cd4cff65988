//! The first phase of a bootstrap's two-phase commit: one candidate proposes a cluster, and the others accept it.
//!
//! The proposer commits once every member of the proposal has accepted (G2). It withdraws the proposal if a member
//! declines, or if the members take too long. A node accepts only one proposal at a time, so two proposals that share a
//! member cannot both be committed (G1).
//!
//! A *candidate* is a node without a cluster. Its `options` are its bootstrap settings, of which `expect` is the number
//! of initial members. They are `None` on a node that may only join. With `expect` = 3 and the candidates n1, n2 and
//! n3:
//!
//! ```text
//! n1 has the smallest id, and proposes       n1: Free -> Accepted
//! n2 and n3 accept                           n2, n3: Free -> Accepted
//! n1 has both responses, and commits         n1: Accepted -> Formed
//! n1 sends the commit (the second phase)     n2, n3: Accepted -> Formed
//! ```
//!
//! `Accepted` and `Formed` hold the proposal's content, a `BootstrapRecord`. Its `cluster` is a random id, which also
//! identifies the proposal. `self.proposal` is something else: the proposer's list of who has accepted, which a restart
//! loses. `self.failure` tells the operator what the node is waiting for.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::TopologyError;
use rondo_ring::{ClusterVersion, Layout, NodeId};

use super::{
    Bootstrap, BootstrapOptions, BootstrapRecord, BootstrapState, PAUSE_AFTER_DECLINE, PROPOSAL_AGE_MAX, Proposal,
    Request, other_members, request_to,
};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

impl Bootstrap {
    /// Proposes a cluster with the id `cluster`, if enough candidates are known and it is up to this node to propose.
    pub(super) fn propose_if_complete(&mut self, now: Duration, cluster: u128) {
        let Some(options) = self.options else { return };
        if self.state != BootstrapState::Free || now < self.next_proposal {
            return;
        }

        // A node that has heard of an existing cluster never bootstraps another (G3).
        if self.existing_cluster.is_some() {
            return;
        }

        let expected = usize::from(options.expect);
        // `candidates` has the other nodes only, hence the `+ 1`.
        let mut matching: Vec<_> =
            self.candidates.values().filter(|candidate| candidate.options == Some(options)).collect();
        if matching.len() + 1 < expected {
            return;
        }

        // Only the node with the smallest known id proposes, so concurrent proposals are rare. They are harmless (G1).
        if expected > 1 && matching.iter().any(|candidate| candidate.info.id < self.this.id) {
            return;
        }

        // Every proposal includes the first seed that can be a member, if there is one. That seed accepts only one
        // proposal, so nodes with the same seeds cannot commit two. An error names a seed that this node must wait for.
        let required_seed = match self.required_seed(options.expect, now) {
            Ok(seed) => seed,
            Err(awaited) => {
                self.failure = Some(awaited);
                return;
            }
        };

        // There may be more candidates than needed. The required seed sorts first, so that it is among those chosen.
        matching.sort_by_key(|candidate| Some(candidate.info.id) != required_seed);

        // The cluster begins with the highest version that all of its members offer.
        let mut members = vec![self.this.clone()];
        let mut version = self.offered;
        for candidate in matching.iter().take(expected - 1) {
            members.push(candidate.info.clone());
            version = version.min(candidate.version);
        }

        match new_record(cluster, self.this.id, members, options, version) {
            Ok(record) => self.propose(record, now),
            Err(why) => self.failure = Some(format!("a valid bootstrap configuration: {why}")),
        }
    }

    fn propose(&mut self, record: BootstrapRecord, now: Duration) {
        // Members need unique names. `Bootstrap::waiting_for` reports duplicates to the operator.
        let names: BTreeSet<_> = record.members.iter().map(|member| &member.name).collect();
        if names.len() < record.members.len() {
            return;
        }

        self.failure = None;
        self.proposal = Some(Proposal { accepted: BTreeSet::new(), began: now });

        let is_alone = record.members.len() == 1;
        let record = Box::new(record);
        self.state = if is_alone { BootstrapState::Formed(record) } else { BootstrapState::Accepted(record) };
    }

    /// This node's proposal, for each member that has not accepted it yet.
    pub(super) fn proposal_requests(&self, record: &BootstrapRecord) -> Vec<Request> {
        let Some(proposal) = &self.proposal else { return Vec::new() };

        record
            .members
            .iter()
            .filter(|member| member.id != self.this.id && !proposal.accepted.contains(&member.id))
            .map(|member| request_to(member, Message::Propose(Box::new(record.clone()))))
            .collect()
    }

    /// Responds to another node's proposal. A proposal that this node has already accepted gets the same response
    /// again.
    pub(super) fn on_proposal(&mut self, from: NodeId, record: BootstrapRecord) -> Message {
        match &self.state {
            BootstrapState::Formed(own) if own.cluster == record.cluster => Message::Accepted,
            BootstrapState::Formed(own) => Message::Formed(own.clone()),
            BootstrapState::Accepted(earlier) if earlier.cluster == record.cluster => Message::Accepted,
            BootstrapState::Accepted(earlier) => {
                Message::Declined(format!("it has already accepted the proposal of node {}", earlier.proposer))
            }
            BootstrapState::Free => self.accept_if_valid(from, record),
        }
    }

    /// Responds to a proposal while this node is free to accept one.
    fn accept_if_valid(&mut self, from: NodeId, record: BootstrapRecord) -> Message {
        if self.existing_cluster.is_some() {
            return Message::Declined("it knows of an existing cluster".into());
        }

        let is_member = record.members.iter().any(|member| member.id == self.this.id);
        if !is_member || record.proposer != from || self.options.is_none() {
            return Message::Declined("it is not part of this bootstrap".into());
        }

        // `highest` is the highest cluster version that this node's release supports.
        if record.version > self.highest || record.topology().is_err() {
            return Message::Declined("the bootstrap proposal is invalid".into());
        }

        self.state = BootstrapState::Accepted(Box::new(record));
        Message::Accepted
    }

    /// Counts a member's acceptance, and commits the proposal once every member has accepted (G2).
    pub(super) fn on_accepted(&mut self, from: NodeId, cluster: u128) {
        let BootstrapState::Accepted(record) = &self.state else { return };
        // This is `None` unless this process has made the proposal.
        let Some(proposal) = &mut self.proposal else { return };
        if record.cluster != cluster {
            return;
        }

        proposal.accepted.insert(from);

        let others = other_members(record, self.this.id);
        if others.is_subset(&proposal.accepted) {
            // The commit is sent to these members until each has confirmed it.
            self.unconfirmed = others;
            self.state = BootstrapState::Formed(record.clone());
        }
    }

    pub(super) fn on_declined(&mut self, from: NodeId, cluster: u128, why: &str, now: Duration) {
        if self.own_proposal().is_some_and(|record| record.cluster == cluster) {
            self.failure = Some(format!("node {from}, which declined the bootstrap proposal: {why}"));
            self.next_proposal = now + PAUSE_AFTER_DECLINE;
            self.withdraw();
        }
    }

    /// The proposal that this node has made, as long as it is undecided.
    fn own_proposal(&self) -> Option<&BootstrapRecord> {
        match &self.state {
            BootstrapState::Accepted(record) if record.proposer == self.this.id => Some(record),
            _ => None,
        }
    }

    /// Withdraws this node's proposal, and forgets the candidates. Once the new state is durable, the proposal can
    /// never be committed. A new proposal has a new id, and nodes that ask for the outcome of the old one learn that it
    /// was withdrawn.
    fn withdraw(&mut self) {
        self.state = BootstrapState::Free;
        self.proposal = None;
        self.candidates.clear();
    }

    /// Withdraws this node's proposal if it is too old, or was made before a restart.
    pub(super) fn withdraw_if_late(&mut self, now: Duration) {
        if self.own_proposal().is_none() {
            return;
        }

        let is_late = match &self.proposal {
            Some(proposal) => now.saturating_sub(proposal.began) > PROPOSAL_AGE_MAX,
            // This node has restarted, and no longer knows which members had accepted.
            None => true,
        };
        if is_late {
            self.withdraw();
        }
    }
}

/// Describes a new cluster with these members. Fails if they cannot form a valid topology.
fn new_record(
    cluster: u128,
    proposer: NodeId,
    mut members: Vec<NodeInfo>,
    options: BootstrapOptions,
    version: ClusterVersion,
) -> Result<BootstrapRecord, TopologyError> {
    members.sort_by_key(|member| member.id);
    let ring_members = members.iter().map(NodeInfo::member).collect();
    let layout = Layout::bootstrap(ring_members, options.partitions, options.n)?;

    let record = BootstrapRecord { cluster, proposer, members, layout, version };
    record.topology()?;
    Ok(record)
}
