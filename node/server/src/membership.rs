//! The membership task, which finds this node's cluster, tracks which members are alive, and takes part in the voters'
//! decisions on the topology and the catalogue.
//!
//! The rules are state machines in the `gossip` crate. One task on the control thread owns these machines and does
//! their I/O. The rest of the node holds a [`Membership`] handle, through which it sends events to the task and reads
//! the task's [`PublishedMembership`] state.
//!
//! The task has two states: [`FormingNode`] (`forming.rs`) while it looks for a cluster, and [`Member`] (`member.rs`)
//! once the node belongs to one. So the type `Member` is the state of this task, and does not describe another node.
//! Most other submodules add the methods for one subject to it.
//!
//! State that a machine must not forget, such as a vote, is on disk before any response that depends on it is sent
//! (`durable.rs`).
//!
//! Several items here concern a rare case: a disk that is an *old copy*. Each start of a node has a number, which the
//! other members remember. If they remember start 7 of n1, but n1's disk knows only of start 5, then that disk has gone
//! back in time, as after a restore from a snapshot. It may lack writes and votes that n1 has acknowledged.

mod catalogue;
mod changes;
mod clocks;
mod durable;
pub(crate) mod files;
mod forming;
mod health;
mod install;
mod leave;
mod member;
pub(crate) mod refusals;
mod registry;
pub(crate) mod successor;
mod task;
mod topology;
pub(crate) mod transfer_table;
mod upgrade;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rondo_gossip::bootstrap::{BootstrapOptions, Request};
use rondo_gossip::decisions::{RecoverRefused, RequestedChange};
use rondo_gossip::upgrade::{Status, UpgradeOptions};
use rondo_gossip::{Bootstrap, BootstrapRecord, GossipOptions, Message, NodeInfo, Registry};
use rondo_ring::topology::{Change, Recovery};
use rondo_ring::view::Distances;
use rondo_ring::{Epoch, Liveness, NodeId, Topology, View};
use rondo_storage::store::{NodeStart, StartHistory, Store};
use tokio::sync::{mpsc, oneshot, watch};

use crate::base::drain::DrainState;
use crate::base::events::EventLog;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::error::ServerError;
use crate::membership::files::{FileWriter, Files};
use crate::membership::transfer_table::TransferTable;
use crate::time::Clock;
use durable::Writes;
use forming::FormingNode;
pub(crate) use health::NodeHealth;
use member::Member;
use refusals::ChangeError;
use task::MembershipTask;
pub use upgrade::{UpgradeCommand, UpgradeError};

/// Interval of the task's timer.
const TICK: Duration = Duration::from_millis(50);

/// Sends membership messages, and knows the addresses and the health of nodes. `PeerControl` implements it.
pub(crate) trait Network: Send + Sync + 'static {
    /// Sends a message to an address, at which the caller may expect a certain node. If a node responds, calls `reply`
    /// with its id and its response.
    fn call(&self, address: String, expected: Option<NodeId>, message: Message, reply: OnReply);

    /// Whether requests to this node currently fail or stay unanswered.
    fn is_suspect(&self, node: NodeId) -> bool;

    /// Whether all nodes respond late, and this general slowness explains the delays of `node`.
    fn is_as_slow_as_others(&self, node: NodeId) -> bool;

    /// The pauses of this process, and the times of its syncs.
    fn own_times(&self) -> Arc<rondo_peers::OwnTimes>;

    /// Creates the source of the health monitor's measurements.
    fn sampler(&self) -> rondo_peers::Sampler;

    /// Sends a node this many bytes, and calls `on_return` if the node sends them back.
    fn echo(&self, node: NodeId, bytes: usize, on_return: Box<dyn FnOnce() + Send>);

    /// The round-trip times to the nodes that are far away.
    fn distances(&self) -> Distances;

    /// Sets the addresses of these nodes.
    fn addresses(&self, members: &[NodeInfo]);

    /// Frees everything that is kept about a node that is no longer a member.
    fn forget(&self, node: NodeId);

    /// Records the socket address that the node at `peer_addr`, which may be a host name, has announced.
    fn learn(&self, peer_addr: &str, peer_socket: Option<SocketAddr>);

    /// The socket address at which other nodes reach this one, once it is known.
    fn own_socket(&self) -> Option<SocketAddr>;

    /// Sets the topology that this node uses. Requests to other nodes carry its epoch, and members must support its
    /// cluster version.
    fn set_topology(&self, topology: &Topology);
}

/// Callback for a reply. It is dropped if no reply comes.
pub(crate) type OnReply = Box<dyn FnOnce(NodeId, Message) + Send>;

/// Work that another thread hands to the task. `O` is what it runs on: [`Member`], or [`MembershipTask`], which is the
/// part that both states of the task have.
type Continuation<O> = Box<dyn FnOnce(&mut O) + Send>;

/// Everything that the membership task reacts to.
enum MembershipEvent {
    /// The timer has fired.
    Tick,
    /// Another node has sent a request, and waits for the response.
    Message { from: NodeId, message: Message, reply: oneshot::Sender<Message> },
    /// Another node has responded to `request`, which this node had sent. `message` is the response.
    Reply { from: NodeId, request: Box<Request>, message: Message },
    /// A client wants to change bucket properties or access tokens.
    Edit(catalogue::PendingEdit),
    /// The usage of this node's disk was measured.
    Disk { used_bytes: u64, available_bytes: u64 },
    /// A disk write of the state in which this node forms or joins a cluster has ended.
    BootstrapWritten(Continuation<MembershipTask>),
    /// Work that needs a cluster. It is dropped if this node is not a member yet.
    ForMember(Continuation<Member>),
}

/// A handle to the membership task.
#[derive(Clone)]
pub(crate) struct Membership {
    events: mpsc::UnboundedSender<MembershipEvent>,
    published: Arc<ArcSwap<PublishedMembership>>,
    changes: watch::Receiver<()>,
    /// Whether this node is being drained before it stops.
    pub(crate) drain: Arc<DrainState>,
    /// The health verdict on this node and its peers.
    pub(crate) health: Arc<NodeHealth>,
}

/// The state that the membership task publishes. It is replaced as a whole.
#[derive(Clone, Default)]
pub(crate) struct PublishedMembership {
    /// The cluster's id and how it was formed. `None` until this node belongs to a cluster.
    pub(crate) bootstrap_record: Option<Arc<BootstrapRecord>>,
    /// The view for the coordinator, once this node serves requests.
    pub(crate) view: Option<Arc<View>>,
    /// What gossip spreads about each member, such as its name and addresses, in order of names.
    pub(crate) members: Arc<Vec<NodeInfo>>,
    /// The other members that have not yet spoken to this node since it started.
    pub(crate) out_of_reach: Arc<BTreeSet<NodeId>>,
    /// The epoch of the *installed* topology: all operations that this node accepted under an older one have finished.
    /// `view` can already have epoch 8 while this is still 7, because operations of epoch 7 are running.
    pub(crate) installed: Epoch,
    /// Whether the cluster has removed this node and carries on without its data. It must not pass its rows on, because
    /// that could bring back keys that the cluster has deleted since.
    pub(crate) is_given_up: bool,
    /// Whether this node must not deliver its hints either. It is false, even with `is_given_up`, for a node that was
    /// removed while it was leaving.
    pub(crate) are_hints_given_up: bool,
    /// Whether this node does not vote on the topology or the catalogue, because its disk is an old copy that may lack
    /// earlier votes (G14).
    pub(crate) lacks_votes: bool,
    /// Whether this node took part in decisions before it found out that its disk is an old copy. Other members may
    /// then have a different topology (G26).
    pub(crate) may_have_forked: bool,
    /// How far an upgrade has come.
    pub(crate) upgrade: Status,
    /// What a node without a cluster is waiting for.
    pub(crate) waiting_for: String,
    /// Why this process has to end, if it has to.
    pub(crate) end: Option<ProcessEnd>,
}

/// Why a process cannot continue as the node that it started as.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProcessEnd {
    /// The node was asked to leave the cluster, and has handed over all its data.
    Left,
    /// The node was removed while it was away. It must begin again as a new one.
    Removed,
    /// The members remember a later start of this node at the same address, so that process has ended, and this disk
    /// has gone back in time. The node restarts by itself.
    Outdated {
        /// Number of that start.
        start: u64,
    },
    /// This process has a successor: another one, at another address, runs as this node and has started later. This
    /// process exits with an error.
    Succeeded {
        /// Address of the other process.
        address: String,
        /// Number of its start.
        start: u64,
    },
}

impl PublishedMembership {
    /// Whether a member is up. No member is up until this node serves requests.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| view.liveness(node) == Liveness::Up)
    }
}

impl Membership {
    /// Runs `work` on the task. It is dropped if this node is not a member yet.
    fn as_member(&self, work: impl FnOnce(&mut Member) + Send + 'static) {
        let _ = self.events.send(MembershipEvent::ForMember(Box::new(work)));
    }

    /// The current published state. Takes no lock, because every request needs it.
    pub(crate) fn now(&self) -> arc_swap::Guard<Arc<PublishedMembership>> {
        self.published.load()
    }

    /// Returns a receiver that is notified when the published state changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.clone()
    }

    /// Waits until this process has to end.
    pub(crate) async fn ended(&self) -> ProcessEnd {
        let mut changes = self.changes();
        loop {
            changes.mark_unchanged();
            if let Some(end) = &self.now().end {
                return end.clone();
            }

            // An error means that the task is gone, because the process is already ending. There is nothing to return.
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Handles a request of another node, and returns the response.
    pub(crate) async fn handle(&self, from: NodeId, message: Message) -> Message {
        let (reply, response) = oneshot::channel();
        let _ = self.events.send(MembershipEvent::Message { from, message, reply });
        response.await.unwrap_or_else(|_| Message::Declined("shutting down".into()))
    }

    /// Records that this disk is an old copy. The node stops voting, because it may have forgotten earlier votes (G14).
    /// The record is durable when this returns.
    pub(crate) async fn distrust_disk(&self) -> io::Result<()> {
        let (reply, response) = oneshot::channel();
        self.as_member(move |member| member.distrust_disk(reply));

        let written = response.await.unwrap_or_else(|_| Err("shutting down".into()));
        written.map_err(io::Error::other)
    }

    /// Lets this node take requests: the task announces this start to the other members, and publishes a view.
    ///
    /// `start` is this process's start. `starts` is the disk's history of starts, as it was when the node checked
    /// whether the disk is an old copy.
    pub(crate) fn serve(&self, start: NodeStart, starts: StartHistory) {
        self.as_member(move |member| member.serve(start, starts));
    }

    /// Passes a membership change on to the voters, or refuses it.
    pub(crate) async fn request(&self, requested: RequestedChange) -> Result<(), ChangeError> {
        let (reply, response) = oneshot::channel();
        self.as_member(move |member| drop(reply.send(member.request_change(requested))));

        // There is no response if this node is not a member yet, or if the process is ending.
        response.await.unwrap_or(Err(ChangeError::NotServing))
    }

    /// The changes that were requested at this node, and that the voters have yet to decide.
    pub(crate) async fn requested_changes(&self) -> Vec<Change> {
        let (reply, response) = oneshot::channel();
        self.as_member(move |member| {
            let changes = member.chain.reports.changes().cloned().collect();
            let _ = reply.send(changes);
        });
        response.await.unwrap_or_default()
    }

    /// Records in the event histories of all members that this node has all its data again.
    pub(crate) fn repaired(&self, detail: String) {
        self.as_member(move |member| member.announce_repaired(&detail));
    }

    /// Continues the cluster without members that are permanently lost. All other members must agree (G16). This takes
    /// a few seconds. `by` names the operator, for the event history.
    pub(crate) async fn recover(&self, lost: BTreeSet<NodeId>, by: String) -> Result<Recovery, RecoverRefused> {
        let (reply, response) = oneshot::channel();
        self.as_member(move |member| member.recover(&lost, &by, reply));
        response.await.unwrap_or(Err(RecoverRefused::Interrupted))
    }

    /// Sets the usage of this node's disk, which the other nodes show.
    pub(crate) fn disk(&self, used_bytes: u64, available_bytes: u64) {
        let _ = self.events.send(MembershipEvent::Disk { used_bytes, available_bytes });
    }
}

/// What the membership task needs to start.
pub(crate) struct MembershipConfig {
    /// This node's record.
    pub(crate) this: NodeInfo,
    /// The cluster that this node is configured to bootstrap. `None` if it only joins an existing one.
    pub(crate) bootstrap_options: Option<BootstrapOptions>,
    /// How long this node waits for an invitation from an existing cluster before it bootstraps a new one.
    pub(crate) invitation_wait: Duration,
    /// Addresses at which it looks for other nodes.
    pub(crate) seeds: Vec<String>,
    /// Options of gossip.
    pub(crate) options: GossipOptions,
    /// When the cluster version rises.
    pub(crate) upgrade: UpgradeOptions,
    /// The files with the durable state.
    pub(crate) files: Files,
    /// The table that receives bucket properties.
    pub(crate) buckets: Arc<Buckets>,
    /// The table that receives access tokens.
    pub(crate) access: Arc<AccessTokens>,
    /// The transfers of partitions, which installing a topology waits for.
    pub(crate) transfers: Arc<TransferTable>,
    /// The event history.
    pub(crate) history: EventLog,
}

/// Starts the membership task on the current runtime.
pub(crate) fn start(
    config: MembershipConfig,
    network: Arc<dyn Network>,
    store: Arc<Store>,
    clock: Clock,
) -> Result<Membership, ServerError> {
    // Load what earlier processes have stored. The registry is the catalogue's gossiped predecessor, and `votes` has
    // the topology with this node's votes on it.
    let bootstrap_state = config.files.bootstrap_state().clone();
    let registry = Registry::restore(config.files.registry()?);
    let catalogue = config.files.catalogue()?;
    let remembered = config.files.members()?;
    let votes = config.files.topology().cloned();

    // A node that was removed restarts in the same directory, as a new node. Clients may still use its former cluster.
    // This node then looks for it, and must not bootstrap another.
    let former_cluster = config.files.former_cluster()?;
    let bootstrap_options = if former_cluster.is_empty() { config.bootstrap_options } else { None };
    let seeds = config.seeds.iter().cloned().chain(former_cluster).collect();
    // This machine forms or joins a cluster. Until the given time it proposes no new one, and waits for an invitation.
    let bootstrap = Bootstrap::new(config.this.clone(), bootstrap_options, seeds, bootstrap_state.clone())
        .listening_until(clock.now() + config.invitation_wait)
        .with_versions(rondo_host::highest_version(), config.upgrade.offered_version());
    let upgrade = upgrade::UpgradeDriver::new(config.this.id, config.upgrade, config.files.upgrade_hold()?);

    let (events, received) = mpsc::unbounded_channel();
    let (changed, changes) = watch::channel(());
    let published = Arc::new(ArcSwap::from_pointee(PublishedMembership::default()));
    let health = NodeHealth::new(network.own_times());
    let drain = Arc::new(DrainState::default());

    let task = MembershipTask {
        drain: drain.clone(),
        this: config.this,
        seeds: config.seeds,
        files: FileWriter::start(config.files)?,
        bootstrap,
        bootstrap_writes: Writes::new(Some(bootstrap_state)),
        buckets: config.buckets,
        access: config.access,
        network,
        store,
        transfers: config.transfers,
        history: config.history,
        clock,
        health: health.clone(),
        published: published.clone(),
        changed,
        events: events.clone(),
    };
    let forming = FormingNode { task, options: config.options, upgrade, votes, remembered, catalogue, registry };
    forming.publish();

    // A node that restarts has its bootstrap record on disk, so it becomes a member at once.
    let state = TaskState::after(Box::new(forming));
    rondo_host::spawn(state.run(received));
    Ok(Membership { events, published, changes, drain, health })
}

/// The two states of the task. A member never returns to `FormingNode`: a node that has left starts afresh in a new
/// process.
enum TaskState {
    Forming(Box<FormingNode>),
    Member(Box<Member>),
}

impl TaskState {
    /// The state that follows `forming`. The node becomes a member once its bootstrap record is on disk.
    fn after(forming: Box<FormingNode>) -> Self {
        match forming.task.bootstrap_record().cloned() {
            Some(bootstrap_record) => Self::Member(Box::new(forming.into_member(bootstrap_record))),
            None => Self::Forming(forming),
        }
    }

    /// Handles events for as long as the process lives.
    async fn run(mut self, mut events: mpsc::UnboundedReceiver<MembershipEvent>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            let event = tokio::select! {
                biased;
                Some(event) = events.recv() => event,
                _ = ticks.tick() => MembershipEvent::Tick,
            };

            match self {
                Self::Member(ref mut member) => member.on_event(event),
                Self::Forming(mut forming) => {
                    forming.on_event(event);
                    self = Self::after(forming);
                }
            }
        }
    }
}
