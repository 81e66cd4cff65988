//! Forms a cluster exactly once, by a two-phase commit among its founders. The founder with the smallest id proposes.
//!
//! Every exchange is a request and its reply. [`Bootstrap::tick`] returns the requests to send, [`Bootstrap::handle`]
//! answers a request, and [`Bootstrap::reply`] takes a reply. Whenever [`Bootstrap::state`] has changed, the driver
//! makes it durable before it sends anything (G1). Nothing else must survive a restart. The module `introduce` handles
//! introductions, `propose` proposals, `commit` their outcome, and `join` a node that joins a formed cluster.

mod commit;
mod introduce;
mod join;
mod propose;
mod seeds;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId};
use serde::{Deserialize, Serialize};

use crate::message::Message;
pub use crate::message::Request;
pub use crate::message::bootstrap::{
    Admission, BootstrapOptions, BootstrapRecord, CandidateAddress, Candidates, ProposalOutcome,
};
use crate::records::node_info::NodeInfo;
use join::JoinRequest;

/// A candidate is removed after this time without a message from it.
const CANDIDATE_AGE_MAX: Duration = Duration::from_secs(5);
/// A proposal is withdrawn if not every member has accepted it in this time.
const PROPOSAL_AGE_MAX: Duration = Duration::from_secs(10);
/// Interval between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two rounds of commit messages. Members that wait for the outcome also ask for it.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a member declined. It is bound to another proposal, so asking it again at once would be useless.
const PAUSE_AFTER_DECLINE: Duration = Duration::from_secs(1);
/// Maximum number of candidates (G6).
const CANDIDATES_MAX: usize = 64;

/// The part of the state that must be durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    /// The node is free to propose and to accept.
    #[default]
    Free,
    /// The node has accepted this proposal. It is bound to it until it learns the outcome (G1).
    Accepted(Box<BootstrapRecord>),
    /// The node is a member of this cluster for good.
    Formed(Box<BootstrapRecord>),
}

#[derive(Clone, Debug)]
struct Candidate {
    info: NodeInfo,
    options: Option<BootstrapOptions>,
    version: ClusterVersion,
    last_heard: Duration,
}

/// A proposal that this node made.
#[derive(Clone, Debug)]
struct Proposal {
    accepted: BTreeSet<NodeId>,
    began: Duration,
}

/// The state machine that forms a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    this: NodeInfo,
    options: Option<BootstrapOptions>,
    /// The highest cluster version that this node knows, and the highest one with which it founds a cluster.
    highest: ClusterVersion,
    offered: ClusterVersion,
    seeds: Vec<String>,
    /// The nodes that have answered at the seeds.
    seed_nodes: BTreeMap<String, NodeId>,
    state: BootstrapState,
    candidates: BTreeMap<NodeId, Candidate>,
    /// Addresses of candidates that this node only knows from others.
    indirect_candidates: BTreeMap<NodeId, String>,
    proposal: Option<Proposal>,
    /// Members that have not confirmed the commit yet.
    unconfirmed: BTreeSet<NodeId>,
    foreign_cluster: Option<u128>,
    /// The request to join a formed cluster.
    join_request: Option<JoinRequest>,
    admission: Option<Box<Admission>>,
    /// Why the last proposal failed.
    failure: Option<String>,
    next_round: Duration,
    /// Earliest time of the next proposal.
    next_proposal: Duration,
}

impl Bootstrap {
    /// `state`: as it was persisted. `options`: `None` for a node that does not found a cluster.
    pub fn new(this: NodeInfo, options: Option<BootstrapOptions>, seeds: Vec<String>, state: BootstrapState) -> Self {
        let unconfirmed = match &state {
            BootstrapState::Formed(bootstrap_record) if bootstrap_record.proposer == this.id => {
                others(bootstrap_record, this.id)
            }
            _ => BTreeSet::new(),
        };
        Self {
            this,
            options,
            highest: ClusterVersion::FIRST,
            offered: ClusterVersion::FIRST,
            seeds,
            seed_nodes: BTreeMap::new(),
            state,
            candidates: BTreeMap::new(),
            indirect_candidates: BTreeMap::new(),
            proposal: None,
            unconfirmed,
            foreign_cluster: None,
            join_request: None,
            admission: None,
            failure: None,
            next_round: Duration::ZERO,
            next_proposal: Duration::ZERO,
        }
    }

    /// Sets the highest cluster version that this node knows, and the highest one with which it founds a cluster.
    #[must_use]
    pub fn with_versions(self, highest: ClusterVersion, offered: ClusterVersion) -> Self {
        Self { highest, offered: offered.min(highest), ..self }
    }

    /// Sets this node's current address.
    pub fn set_socket(&mut self, socket: Option<SocketAddr>) {
        self.this.peer_socket = socket;
    }

    /// The state that must be durable before anything is sent.
    pub fn state(&self) -> &BootstrapState {
        &self.state
    }

    /// The cluster, once it is formed.
    pub fn formed(&self) -> Option<&BootstrapRecord> {
        match &self.state {
            BootstrapState::Formed(bootstrap_record) => Some(bootstrap_record),
            _ => None,
        }
    }

    /// Whether the cluster is formed and all other founders are known to know it.
    pub fn is_quiet(&self) -> bool {
        self.formed().is_some() && self.unconfirmed.is_empty()
    }

    /// What the node is waiting for, as text for `/readyz` and the log.
    pub fn waiting_for(&self) -> String {
        if let Some(admission) = self.waiting_for_admission() {
            return admission;
        }
        if self.formed().is_none()
            && let Some(obstacle) = self.obstacle().or_else(|| self.failure.clone())
        {
            return obstacle;
        }
        match (&self.state, self.foreign_cluster, self.options) {
            (BootstrapState::Formed(_), ..) => "nothing: the cluster is bootstrapped".into(),
            (BootstrapState::Accepted(bootstrap_record), ..) => {
                format!("the outcome of the bootstrap that node {} proposed", bootstrap_record.proposer)
            }
            (BootstrapState::Free, Some(cluster), _) => {
                format!("a response from the existing cluster {cluster:032x}, which other nodes know about")
            }
            (BootstrapState::Free, None, None) => self.missing_cluster(),
            (BootstrapState::Free, None, Some(options)) => self.missing_initial_members(usize::from(options.expect)),
        }
    }

    /// What the operator can do about a node that has no cluster and does not bootstrap one, as text for `waiting_for`.
    fn missing_cluster(&self) -> String {
        if self.seeds.is_empty() {
            return "a cluster to join, but no seeds are set. To run a single node, add --bootstrap-expect 1. To join a \
                    cluster, set --seeds to a member's peer address. To try a local cluster, run `rondo dev`"
                .into();
        }
        let seeds = self.seeds.join(", ");
        if self.seed_nodes.is_empty() {
            return format!(
                "a cluster to join, but no seed responds ({seeds}). Seeds must be peer addresses of running nodes"
            );
        }
        format!(
            "a cluster to join, but the seeds that respond ({}) do not belong to one. To bootstrap a new cluster, start its \
             first K nodes with --bootstrap-expect K",
            self.seed_nodes.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
        )
    }

    /// How many founders are missing, as text for `waiting_for`. A node that only waits for a cluster is no founder.
    fn missing_initial_members(&self, expect: usize) -> String {
        let here = 1 + self.candidates.values().filter(|candidate| candidate.options.is_some()).count();
        let nodes = |missing: usize| if missing == 1 { "1 more node".into() } else { format!("{missing} more nodes") };
        match expect.saturating_sub(here) {
            0 => "the cluster to bootstrap: every node is here".into(),
            missing if here == 1 => format!("{}: 1 of {expect} is here", nodes(missing)),
            missing => format!("{}: {here} of {expect} are here", nodes(missing)),
        }
    }

    /// Answers another node's request.
    pub fn handle(&mut self, from: NodeId, message: Message, now: Duration) -> Message {
        match message {
            Message::Introduce(candidates) => self.on_introduction(from, candidates, now),
            Message::Formed(bootstrap_record) => {
                self.on_formed_cluster(*bootstrap_record);
                Message::Ok
            }
            Message::Propose(bootstrap_record) => self.on_proposal(from, *bootstrap_record),
            Message::Commit(bootstrap_record) => {
                self.on_commit(*bootstrap_record);
                Message::Ok
            }
            Message::AskOutcome(cluster) => Message::Outcome(self.outcome(cluster)),
            _ => Message::Declined("not a bootstrap request".into()),
        }
    }

    /// Returns the requests to send now, which may be none. Must be called often.
    pub fn tick(&mut self, now: Duration, fresh_cluster_id: u128) -> Vec<Request> {
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now + INTERVAL;
        self.candidates.retain(|_, candidate| now.saturating_sub(candidate.last_heard) <= CANDIDATE_AGE_MAX);
        self.withdraw_if_late(now);
        self.propose_if_complete(now, fresh_cluster_id);
        match &self.state {
            BootstrapState::Free if self.join_request.is_some() => self.join_requests(now),
            BootstrapState::Free => self.introductions(),
            BootstrapState::Accepted(bootstrap_record) if bootstrap_record.proposer == self.this.id => {
                self.proposals(bootstrap_record)
            }
            BootstrapState::Accepted(bootstrap_record) => self.ask_outcome(bootstrap_record),
            BootstrapState::Formed(bootstrap_record) => {
                self.next_round = now + COMMIT_INTERVAL;
                self.commits(bootstrap_record)
            }
        }
    }

    /// Takes the reply of `from` to a request of [`Bootstrap::tick`]. A request that got no reply need not be reported.
    pub fn reply(&mut self, from: NodeId, request: &Message, reply: Message, now: Duration) {
        match (request, reply) {
            (_, Message::Formed(bootstrap_record)) => self.on_formed_cluster(*bootstrap_record),
            (_, Message::Introduce(candidates)) => self.note_candidates(from, candidates, now),
            (Message::Propose(proposed), Message::Accepted) => self.on_accepted(from, proposed.cluster),
            (Message::Propose(proposed), Message::Declined(why)) => self.on_declined(from, proposed.cluster, &why, now),
            (Message::Commit(_), Message::Ok) => {
                self.unconfirmed.remove(&from);
            }
            (Message::Join(..), Message::Admitted(admission)) => self.on_admitted(*admission),
            (Message::Join(..), Message::Declined(why)) => self.on_not_admitted(why),
            (Message::AskOutcome(cluster), Message::Outcome(outcome)) => self.on_outcome(from, *cluster, &outcome),
            _ => {}
        }
    }

    /// Notes that a member knows of the commit, because it speaks as a member. It may have left its old address, so it
    /// need not be sent the commit any more.
    pub fn on_member_informed(&mut self, member: NodeId) {
        self.unconfirmed.remove(&member);
    }
}

fn others(bootstrap_record: &BootstrapRecord, this: NodeId) -> BTreeSet<NodeId> {
    bootstrap_record.members.iter().map(|member| member.id).filter(|&id| id != this).collect()
}

fn request_to(member: &NodeInfo, message: Message) -> Request {
    Request { address: member.peer_addr.clone(), node: Some(member.id), message }
}
