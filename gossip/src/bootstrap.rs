//! Gives an empty node a cluster: the node either forms a new cluster with other empty nodes, or joins an existing one.
//!
//! A cluster is formed exactly once, by a two-phase commit among its *initial members*:
//!
//! 1. Nodes without a cluster, called *candidates*, introduce themselves to their seeds and to each other
//!    (`introduce`).
//! 2. Once enough candidates know each other and the seeds have had time to respond (`seeds`), the candidate with the
//!    smallest id proposes a [`BootstrapRecord`], which describes the new cluster (`propose`).
//! 3. When every initial member has accepted the proposal, the proposer commits it and tells the others (`commit`).
//!
//! A node that hears of an existing cluster, in a `Message::Formed`, asks to be admitted to it instead (`join`). So a
//! node is in one of these situations:
//!
//! | `state` | situation | `tick` sends |
//! |---|---|---|
//! | `Free` | It looks for other candidates, or for a cluster. | introductions |
//! | `Free`, with a `join_request` | It has heard of a cluster. | requests to join |
//! | `Accepted`, its own proposal | It waits for the others to accept. | the proposal |
//! | `Accepted`, another node's | It waits for the commit or the withdrawal. | requests for the outcome |
//! | `Formed` | It has bootstrapped or joined a cluster. | the commit, to `unconfirmed` |
//!
//! The caller does the I/O. [`Bootstrap::tick`] returns the requests to send, [`Bootstrap::handle`] responds to another
//! node's request, and [`Bootstrap::reply`] takes a response. Whenever [`Bootstrap::state`] has changed, the caller
//! makes it durable before it sends anything, so that a node cannot forget a proposal and accept a second one (G1).
//! Nothing else needs to survive a restart.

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
/// Interval between two rounds of commit messages. It can be long, because members that wait for the outcome also ask
/// for it.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a member has declined. That member is bound to another proposal, so it would decline again at once.
const PAUSE_AFTER_DECLINE: Duration = Duration::from_secs(1);
/// Maximum number of candidates (G6).
const CANDIDATES_MAX: usize = 64;

/// The part of the state that must be durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapState {
    /// The node is free to propose and to accept.
    #[default]
    Free,
    /// The node has made or accepted this proposal, and accepts no other until it learns the outcome (G1).
    Accepted(Box<BootstrapRecord>),
    /// The node is a member of this cluster for good.
    Formed(Box<BootstrapRecord>),
}

/// Another node that has introduced itself to this one.
#[derive(Clone, Debug)]
struct Candidate {
    info: NodeInfo,
    /// `None` if the candidate only waits for a cluster to join.
    options: Option<BootstrapOptions>,
    /// The highest cluster version with which the candidate would bootstrap a cluster.
    version: ClusterVersion,
    last_heard: Duration,
}

/// The progress of a proposal that this node has made.
#[derive(Clone, Debug)]
struct Proposal {
    /// The other members that have accepted so far.
    accepted: BTreeSet<NodeId>,
    began: Duration,
}

/// The state machine that forms or joins a cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    this: NodeInfo,
    /// `None` if this node only joins a cluster, and never bootstraps one.
    options: Option<BootstrapOptions>,
    /// The highest cluster version that this node's release supports. Its requests to join name this version.
    highest: ClusterVersion,
    /// The highest cluster version with which this node would bootstrap a cluster. Its upgrade settings can keep this
    /// below `highest`.
    offered: ClusterVersion,
    seeds: Vec<String>,
    /// The node that has responded at each seed address.
    seed_nodes: BTreeMap<String, NodeId>,
    state: BootstrapState,
    candidates: BTreeMap<NodeId, Candidate>,
    /// Addresses of candidates that other candidates have told this node about.
    indirect_candidates: BTreeMap<NodeId, String>,
    /// Set on the proposer while it collects acceptances. The proposed record itself is in `state`.
    proposal: Option<Proposal>,
    /// On the proposer, the members that have not confirmed the commit yet.
    unconfirmed: BTreeSet<NodeId>,
    /// The id of an existing cluster that this node has heard of. If there is one, the node bootstraps no other (G3).
    existing_cluster: Option<u128>,
    /// This node's request to join an existing cluster.
    join_request: Option<JoinRequest>,
    /// The response that granted the request to join.
    admission: Option<Box<Admission>>,
    /// Why the last attempt to propose failed, as text for [`Bootstrap::waiting_for`].
    failure: Option<String>,
    /// When the next requests are due.
    next_round: Duration,
    /// Earliest time of the next proposal.
    next_proposal: Duration,
}

impl Bootstrap {
    /// Continues from the persisted `state`. `options` has the settings that all initial members must share, such as
    /// their number. It is `None` for a node that only joins a cluster.
    pub fn new(this: NodeInfo, options: Option<BootstrapOptions>, seeds: Vec<String>, state: BootstrapState) -> Self {
        // Confirmations are not persisted, so a proposer that restarts sends its commit to every member again.
        let unconfirmed = match &state {
            BootstrapState::Formed(record) if record.proposer == this.id => other_members(record, this.id),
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
            existing_cluster: None,
            join_request: None,
            admission: None,
            failure: None,
            next_round: Duration::ZERO,
            next_proposal: Duration::ZERO,
        }
    }

    /// Sets the highest cluster version that this node supports, and the highest with which it bootstraps a cluster.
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
            BootstrapState::Formed(record) => Some(record),
            _ => None,
        }
    }

    /// Whether the cluster is formed, and this node has no member left to send the commit to.
    pub fn is_quiet(&self) -> bool {
        self.formed().is_some() && self.unconfirmed.is_empty()
    }

    /// What the node is waiting for, as text for `/readyz` and the log.
    pub fn waiting_for(&self) -> String {
        if let Some(admission) = self.waiting_for_admission() {
            return admission;
        }
        // An obstacle is a duplicate name, or bootstrap settings that differ between the candidates.
        if self.formed().is_none()
            && let Some(obstacle) = self.obstacle().or_else(|| self.failure.clone())
        {
            return obstacle;
        }

        match &self.state {
            BootstrapState::Formed(_) => "nothing: the cluster is bootstrapped".into(),
            BootstrapState::Accepted(record) => {
                format!("the outcome of the bootstrap that node {} proposed", record.proposer)
            }
            BootstrapState::Free if let Some(cluster) = self.existing_cluster => {
                format!("a response from the existing cluster {cluster:032x}, which other nodes know about")
            }
            BootstrapState::Free => match self.options {
                None => self.missing_cluster(),
                Some(options) => self.missing_initial_members(usize::from(options.expect)),
            },
        }
    }

    /// What the operator can do about a node that has no cluster and does not bootstrap one, as text for `waiting_for`.
    fn missing_cluster(&self) -> String {
        if self.seeds.is_empty() {
            return "a cluster to join, but no seeds are set. To run a single node, add --bootstrap-expect 1. To join a \
                    cluster, set --seeds to a member's peer address. To try a local cluster, run `rondo dev`"
                .into();
        }

        if self.seed_nodes.is_empty() {
            let seeds = self.seeds.join(", ");
            return format!(
                "a cluster to join, but no seed responds ({seeds}). Seeds must be peer addresses of running nodes"
            );
        }

        let responding: Vec<&str> = self.seed_nodes.keys().map(String::as_str).collect();
        format!(
            "a cluster to join, but the seeds that respond ({}) do not belong to one. To bootstrap a new cluster, start its \
             first K nodes with --bootstrap-expect K",
            responding.join(", ")
        )
    }

    /// How many initial members are missing, as text for `waiting_for`.
    fn missing_initial_members(&self, expect: usize) -> String {
        // A candidate without options only waits for a cluster, so it does not count.
        let others = self.candidates.values().filter(|candidate| candidate.options.is_some()).count();
        let here = 1 + others;

        let missing = expect.saturating_sub(here);
        if missing == 0 {
            return "the cluster to bootstrap: every node is here".into();
        }

        let more_nodes = if missing == 1 { "1 more node".into() } else { format!("{missing} more nodes") };
        if here == 1 {
            format!("{more_nodes}: 1 of {expect} is here")
        } else {
            format!("{more_nodes}: {here} of {expect} are here")
        }
    }

    /// Responds to another node's request.
    pub fn handle(&mut self, from: NodeId, message: Message, now: Duration) -> Message {
        match message {
            Message::Introduce(candidates) => self.on_introduction(from, candidates, now),
            Message::Formed(record) => {
                self.on_formed_cluster(*record);
                Message::Ok
            }
            Message::Propose(record) => self.on_proposal(from, *record),
            Message::Commit(record) => {
                self.on_commit(*record);
                Message::Ok
            }
            Message::AskOutcome(cluster) => Message::Outcome(self.outcome(cluster)),
            _ => Message::Declined("not a bootstrap request".into()),
        }
    }

    /// Returns the requests to send now, which may be none. Must be called often.
    ///
    /// If this call proposes a cluster, `fresh_cluster_id` becomes the cluster's id.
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
            BootstrapState::Accepted(record) if record.proposer == self.this.id => self.proposal_requests(record),
            BootstrapState::Accepted(record) => self.outcome_requests(record),
            BootstrapState::Formed(record) => {
                self.next_round = now + COMMIT_INTERVAL;
                self.commit_requests(record)
            }
        }
    }

    /// Takes the response of `from` to a request of [`Bootstrap::tick`]. A request that got no response need not be
    /// reported.
    pub fn reply(&mut self, from: NodeId, request: &Message, reply: Message, now: Duration) {
        match (request, reply) {
            (_, Message::Formed(record)) => self.on_formed_cluster(*record),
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

    /// Stops sending the commit to a node that already acts as a member, and so must know of the commit. The node may
    /// have left its old address, in which case the commit would never be confirmed.
    pub fn on_member_informed(&mut self, member: NodeId) {
        self.unconfirmed.remove(&member);
    }
}

/// The initial members other than `this`.
fn other_members(record: &BootstrapRecord, this: NodeId) -> BTreeSet<NodeId> {
    record.members.iter().map(|member| member.id).filter(|&id| id != this).collect()
}

/// A request that only this member may receive.
fn request_to(member: &NodeInfo, message: Message) -> Request {
    Request { address: member.peer_addr.clone(), node: Some(member.id), message }
}

/// A request for any node that listens at this address.
fn request_at(address: String, message: Message) -> Request {
    Request { address, node: None, message }
}
