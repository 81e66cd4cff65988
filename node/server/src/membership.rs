//! Drives the state machines of the membership. One task on the control thread owns them, and receives messages.
//!
//! State that a machine must not forget is durable before the answer that depends on it is sent (`durable`).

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
use rondo_storage::store::{Start, StartHistory, Store};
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
use forming::Forming;
pub(crate) use health::NodeHealth;
use member::Member;
use refusals::ChangeError;
use task::Task;
pub use upgrade::{UpgradeCommand, UpgradeError};

/// Interval of the task's timer.
const TICK: Duration = Duration::from_millis(50);

/// Sends membership messages, and knows the addresses and the health of nodes. Implemented over the peer port.
pub(crate) trait Network: Send + Sync + 'static {
    /// Sends a message to an address. If a node answers, calls `reply` with its id and its answer.
    fn call(&self, address: String, expected: Option<NodeId>, message: Message, reply: OnReply);

    /// Whether requests to this node currently fail or stay unanswered.
    fn is_suspect(&self, node: NodeId) -> bool;

    /// Whether all nodes answer late, and this one no later than that explains.
    fn is_as_slow_as_others(&self, node: NodeId) -> bool;

    /// The pauses of this process, and the times of its syncs.
    fn own_times(&self) -> Arc<rondo_peers::OwnTimes>;

    /// Creates the source of the monitor's samples.
    fn sampler(&self) -> rondo_peers::Sampler;

    /// Sends a node this many bytes, and calls `on_return` if the node sends them back.
    fn echo(&self, node: NodeId, bytes: usize, on_return: Box<dyn FnOnce() + Send>);

    /// The nodes that are far away.
    fn distances(&self) -> Distances;

    /// Sets the addresses of these nodes.
    fn addresses(&self, members: &[NodeInfo]);

    /// Frees what is kept of a node that is no member any more.
    fn forget(&self, node: NodeId);

    /// Records the socket address that the node with this address has announced.
    fn learn(&self, peer_addr: &str, peer_socket: Option<SocketAddr>);

    /// The socket address at which other nodes reach this one, once it is known.
    fn own_socket(&self) -> Option<SocketAddr>;

    /// Sets the topology that this node uses. Requests to other nodes carry its epoch, and members must know its version.
    fn set_topology(&self, topology: &Topology);
}

/// Callback for a reply. It is dropped if no reply comes.
pub(crate) type OnReply = Box<dyn FnOnce(NodeId, Message) + Send>;

/// Work that another thread hands to the task.
type Continuation<O> = Box<dyn FnOnce(&mut O) + Send>;

/// Messages to the membership task.
enum MembershipEvent {
    Tick,
    Message {
        from: NodeId,
        message: Message,
        reply: oneshot::Sender<Message>,
    },
    Reply {
        from: NodeId,
        request: Box<Request>,
        message: Message,
    },
    Edit(catalogue::PendingEdit),
    Disk {
        used_bytes: u64,
        available_bytes: u64,
    },
    BootstrapWritten(Continuation<Task>),
    /// Dropped if this node is no member yet.
    ForMember(Continuation<Member>),
}

/// A handle to the membership task.
#[derive(Clone)]
pub(crate) struct Membership {
    events: mpsc::UnboundedSender<MembershipEvent>,
    published: Arc<ArcSwap<Published>>,
    changes: watch::Receiver<()>,
    pub(crate) drain: Arc<DrainState>,
    /// The verdict on this node and its peers.
    pub(crate) health: Arc<NodeHealth>,
}

/// The state that the membership task publishes. It is replaced as a whole.
#[derive(Clone, Default)]
pub(crate) struct Published {
    /// The founding of the cluster, once it is formed.
    pub(crate) bootstrap_record: Option<Arc<BootstrapRecord>>,
    /// The view for the coordinator, once this node serves requests.
    pub(crate) view: Option<Arc<View>>,
    /// The members' records, in order of names.
    pub(crate) members: Arc<Vec<NodeInfo>>,
    /// The other members that have not yet spoken to this node since it started.
    pub(crate) out_of_reach: Arc<BTreeSet<NodeId>>,
    /// The installed topology: everything that was accepted under an older one is done. The view can be ahead of it.
    pub(crate) installed: Epoch,
    /// Whether the cluster goes on without this node's data. Its rows may have been deleted since, so they stay here.
    pub(crate) is_given_up: bool,
    /// Whether its hints stay here too.
    pub(crate) are_hints_given_up: bool,
    /// Whether this node does not vote on the topology or the catalogue, because its disk is an old copy (G14).
    pub(crate) lacks_votes: bool,
    /// Whether it has gone on deciding with that disk, so that other members may have another topology (G26).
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
    /// The node was asked to leave the cluster, and has given back everything.
    Left,
    /// The node was removed while it was away. It must begin again as a new one.
    Removed,
    /// The members remember a later start of this node at this very address. That process has ended, and the disk is an old copy.
    Outdated {
        /// Number of that start.
        start: u64,
    },
    /// Another process runs as this node, with a newer start.
    Succeeded {
        /// Address of the other process.
        address: String,
        /// Number of its start.
        start: u64,
    },
}

impl Published {
    /// Whether a member answers. No member is up until this node serves requests.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| view.liveness(node) == Liveness::Up)
    }
}

impl Membership {
    fn as_member(&self, work: impl FnOnce(&mut Member) + Send + 'static) {
        let _ = self.events.send(MembershipEvent::ForMember(Box::new(work)));
    }

    /// The published state. Takes no lock, because every request needs it.
    pub(crate) fn now(&self) -> arc_swap::Guard<Arc<Published>> {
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
            // An error means that the process is ending.
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Handles a message of another node, and returns the answer.
    pub(crate) async fn handle(&self, from: NodeId, message: Message) -> Message {
        let (reply, answer) = oneshot::channel();
        let _ = self.events.send(MembershipEvent::Message { from, message, reply });
        answer.await.unwrap_or_else(|_| Message::Declined("shutting down".into()))
    }

    /// Notes that this disk is an old copy, so that it may lack votes of this node (G14). That is durable when this
    /// returns.
    pub(crate) async fn distrust_disk(&self) -> io::Result<()> {
        let (done, noted) = oneshot::channel();
        self.as_member(move |member| member.distrust_disk(done));
        noted.await.unwrap_or_else(|_| Err("shutting down".into())).map_err(io::Error::other)
    }

    /// Announces this start and publishes a view, so that this node takes requests. `starts`: those of the disk, as they
    /// were when it was judged.
    pub(crate) fn serve(&self, start: Start, starts: StartHistory) {
        self.as_member(move |member| member.serve(start, starts));
    }

    /// Passes a change of the members on to the voters, or refuses it.
    pub(crate) async fn request(&self, requested: RequestedChange) -> Result<(), ChangeError> {
        let (reply, answer) = oneshot::channel();
        self.as_member(move |member| drop(reply.send(member.request_change(requested))));
        // Without an answer this node is no member yet, or the process is ending.
        answer.await.unwrap_or(Err(ChangeError::NotServing))
    }

    /// The changes that were requested at this node, and that the voters have yet to decide.
    pub(crate) async fn requested_changes(&self) -> Vec<Change> {
        let (reply, answer) = oneshot::channel();
        self.as_member(move |member| drop(reply.send(member.chain.reports.changes().cloned().collect())));
        answer.await.unwrap_or_default()
    }

    /// Lets the event histories of all members know that this node has all its data again.
    pub(crate) fn repaired(&self, detail: String) {
        self.as_member(move |member| member.tell_repaired(&detail));
    }

    /// Continues the cluster without members that are lost for good (G16). All others must agree. This takes a few
    /// seconds.
    pub(crate) async fn recover(&self, lost: BTreeSet<NodeId>, by: String) -> Result<Recovery, RecoverRefused> {
        let (reply, answer) = oneshot::channel();
        self.as_member(move |member| member.recover(&lost, &by, reply));
        answer.await.unwrap_or(Err(RecoverRefused::Interrupted))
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
    /// The cluster that this node is configured to found.
    pub(crate) bootstrap_record: Option<BootstrapOptions>,
    /// How long it waits for an invitation before it founds one.
    pub(crate) listening: Duration,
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
    let state = config.files.bootstrap_record().clone();
    let registry = Registry::restore(config.files.registry()?);
    let catalogue = config.files.catalogue()?;
    let remembered = config.files.members()?;
    let votes = config.files.topology().cloned();
    // An earlier node of this directory had a cluster, with which clients may still work. This one must not found another.
    let former_cluster = config.files.former_cluster()?;
    let bootstrap_record = config.bootstrap_record.filter(|_| former_cluster.is_empty());
    let seeds = config.seeds.iter().cloned().chain(former_cluster).collect();
    let bootstrap = Bootstrap::new(config.this.clone(), bootstrap_record, seeds, state.clone())
        .listening_until(clock.now() + config.listening);
    let bootstrap = bootstrap.with_versions(rondo_host::highest_version(), config.upgrade.offered_version());
    let upgrade = upgrade::UpgradeDriver::new(config.this.id, config.upgrade, config.files.held()?);
    let (events, received) = mpsc::unbounded_channel();
    let (changed, changes) = watch::channel(());
    let published = Arc::new(ArcSwap::from_pointee(Published::default()));
    let health = NodeHealth::new(network.own_times());
    let drain = Arc::new(DrainState::default());
    let task = Task {
        drain: drain.clone(),
        this: config.this,
        seeds: config.seeds,
        files: FileWriter::start(config.files)?,
        bootstrap,
        bootstrap_writes: Writes::new(Some(state)),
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
    let forming = Forming { task, options: config.options, upgrade, votes, remembered, catalogue, registry };
    forming.publish();
    rondo_host::spawn(State::of(Box::new(forming)).run(received));
    Ok(Membership { events, published, changes, drain, health })
}

/// The two states of the task. There is no way back: a node that has left begins anew in another process.
enum State {
    Forming(Box<Forming>),
    Member(Box<Member>),
}

impl State {
    fn of(forming: Box<Forming>) -> Self {
        match forming.task.bootstrap_record().cloned() {
            Some(bootstrap_record) => Self::Member(Box::new(forming.into_member(bootstrap_record))),
            None => Self::Forming(forming),
        }
    }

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
                    self = Self::of(forming);
                }
            }
        }
    }
}
