//! Sends a coordinator's operations to the replicas on other nodes.
//!
//! Each worker thread has one [`Peers`], and what all workers share is in [`Network`]. A `Peers` keeps a *channel* for
//! each peer and *traffic class* (a kind of operation, such as reads or synced writes). A channel is a queue, and the
//! connections that send its operations in batches:
//!
//! ```text
//! send(to: B, a read) -> queue of (B, Read) -+-> regular connections: a fixed number
//!                                            +-> further connections: temporary
//! ```
//!
//! `send` only queues the operation, and creates the channel if this is its first use. The result arrives later through
//! a reply callback. A connection has one batch in flight. So if all are busy with long waits, as with a *far* peer
//! (one in a distant data centre), the channel opens further ones.
//!
//! The coordinator also asks this file how slow the nodes are, to tell one failing replica from a cluster that is slow
//! as a whole. A node's *pace* is how long it has recently taken to respond to a read (`WorkKind::Answer`) or to sync a
//! write (`WorkKind::Sync`). A *probe* is an operation that is sent only to measure that. The paces are among the
//! statistics of each peer, in `network.health`.

mod network;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{Now, ReplicaError, ReplicaRequest, Replicas, ReplyContent, ReplyTo, Trace};
use rondo_gossip::health::WorkKind;
use rondo_gossip::health::limits::PROBE_TIMEOUT;
use rondo_ring::{ClusterVersion, Epoch, NodeId};
use rondo_storage::Key;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::connection_worker::{self, Channel};
use super::flights::Flights;
use super::further_connections::{self, CHECK_INTERVAL, SlowWrites};
use super::reply::Reply;
use super::stats::PeerStats;
use super::times::pace::class_of;
use super::traffic_class::{ClassQueue, TrafficClass};
pub use network::Network;

/// The connections of one worker to all peers. Dropping it closes them and fails the operations that still wait.
pub struct Peers {
    network: Arc<Network>,
    runtime: Handle,
    peers: ArcSwap<BTreeMap<NodeId, Arc<PeerChannels>>>,
}

/// The connections of one worker to one peer. Dropping it ends their tasks.
struct PeerChannels {
    stats: Arc<PeerStats>,
    /// Indexed by traffic class.
    channels: [OnceLock<Arc<Channel>>; TrafficClass::ALL.len()],
    /// The tasks of the regular connections, of all classes.
    tasks: Mutex<JoinSet<()>>,
    /// The tasks of the further connections (`further_connections.rs`), indexed by traffic class.
    further: [Mutex<JoinSet<()>>; TrafficClass::ALL.len()],
}

impl Peers {
    /// Must be called on the worker's runtime, because the connections live there.
    pub fn new(network: &Arc<Network>) -> Arc<Self> {
        let this =
            Arc::new(Self { network: Arc::clone(network), runtime: Handle::current(), peers: ArcSwap::default() });

        let forgotten = network.forgotten.subscribe();
        rondo_host::spawn(Self::drop_forgotten(Arc::downgrade(&this), forgotten));
        this
    }

    /// Like [`new`](Self::new), and keeps connections to far peers ready. A request could otherwise wait for several
    /// handshakes in a row, of up to four round trips each.
    pub fn for_clients(network: &Arc<Network>) -> Arc<Self> {
        let this = Self::new(network);
        let weak = Arc::downgrade(&this);

        rondo_host::spawn(async move {
            loop {
                // No strong reference is held during the sleep, so this task does not keep the connections open.
                match weak.upgrade() {
                    Some(this) => this.connect_to_far_peers(),
                    None => return,
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        this
    }

    /// Keeps a connection open to each reachable far peer, in the classes that most client requests use.
    fn connect_to_far_peers(&self) {
        for (&node, stats) in self.network.health.all().iter() {
            // `distance` is the round trip time of a far peer, and zero for any other.
            let is_near = stats.distance().is_zero();
            if is_near || self.is_silent(node) || self.network.addresses.get(node).is_none() {
                continue;
            }

            let peer = self.channels_to(node);
            for class in [TrafficClass::Read, TrafficClass::Write, TrafficClass::Forward] {
                let channel = peer.channels[class as usize].get_or_init(|| self.open(&peer, class, node));

                // A regular connection waits for its first operation, whereas a further one connects at once.
                // So the channel is given one further connection.
                self.add_connection(&peer, channel, 1);
            }
        }
    }

    /// Opens a further connection, unless the channel has `max` of them.
    fn add_connection(&self, peer: &PeerChannels, channel: &Arc<Channel>, max: usize) {
        let mut tasks = peer.further[channel.class as usize].lock();

        // Tasks that have ended must not count towards the maximum.
        while tasks.try_join_next().is_some() {}

        if tasks.len() < max {
            let task = rondo_host::task(further_connections::run(Arc::clone(channel)));
            tasks.spawn_on(task, &self.runtime);
        }
    }

    /// Closes this worker's channels to nodes that have left the cluster. [`Network::forget`] removes such a node's
    /// statistics, and then signals `forgotten`.
    async fn drop_forgotten(this: Weak<Self>, mut forgotten: watch::Receiver<()>) {
        while forgotten.changed().await.is_ok()
            && let Some(this) = this.upgrade()
        {
            let health = &this.network.health;
            this.peers.rcu(|old| {
                let mut new = BTreeMap::clone(old);
                // Keep a peer only if its channels still use its current statistics. A node that has connected again
                // since it was forgotten has new ones, so the pointers are compared.
                new.retain(|node, peer| health.get(*node).is_some_and(|stats| Arc::ptr_eq(&stats, &peer.stats)));
                new
            });
        }
    }

    /// Sends in a traffic class of the caller's choice, like [`TrafficClass::Background`] for repair. `planned` is the
    /// epoch of the topology from which the replicas were chosen. Otherwise like
    /// [`Replicas::send`].
    #[allow(clippy::too_many_arguments, reason = "the parts of one operation, passed on")]
    pub fn send_on(
        &self,
        class: TrafficClass,
        to: NodeId,
        request: &ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Now,
        reply: ReplyTo,
    ) {
        let peer = self.channels_to(to);
        let channel = peer.channels[class as usize].get_or_init(|| self.open(&peer, class, to));
        // A `Now` is the time since `origin`.
        let deadline = tokio::time::Instant::from_std(self.network.origin + deadline);

        if let Err(reply) = channel.queue.push(request, planned, trace, deadline, Reply::new(reply)) {
            // The queue has refused the operation. Callers rely on their callback never running inside this call
            // (invariant P1 of the crate), so a new task reports the failure.
            let channel = Arc::clone(channel);
            let refuse = async move { channel.queue.fail([reply], ReplicaError::NotSent) };
            self.runtime.spawn(rondo_host::task(refuse));
            return;
        }

        // The number of further connections that the channel may have. It is 0 while a connection is free.
        let wanted = channel.further_connections_wanted();
        if wanted > 0 {
            self.add_connection(&peer, channel, wanted);
        }
    }

    /// Sends a probe, unless the peer's pace was measured recently. Only the response time matters, not the result.
    fn probe(&self, node: NodeId, work: WorkKind, key: &Key) {
        // If several callers want a probe at once, `claim_probe` is true for only one.
        if self.network.health.entry(node).claim_probe(work) {
            self.send_probe(node, work, key, Box::new(drop));
        }
    }

    /// Sends an operation that makes the peer do this kind of work. `reply` is dropped if the cluster version is too
    /// low for the peer to understand the probe.
    pub(super) fn send_probe(&self, node: NodeId, work: WorkKind, key: &Key, reply: ReplyTo) {
        // Releases before the cluster version `CONFIRMATIONS` do not know the request `Sync`.
        if work == WorkKind::Sync && self.network.identity.cluster_version() < ClusterVersion::CONFIRMATIONS {
            return;
        }

        // `Sync` only makes the peer sync its disk. It is a message of the register protocol, but names no key.
        let request = match work {
            WorkKind::Answer => ReplicaRequest::Read { key: key.clone(), want: ReplyContent::Digest },
            WorkKind::Sync => ReplicaRequest::Register(Box::new(RegisterMessage::Sync)),
        };
        let deadline = self.network.now() + PROBE_TIMEOUT;
        // `Epoch::ANY` is accepted whichever topology the peer has.
        self.send_on(class_of(work), node, &request, Epoch::ANY, None, deadline, reply);
    }

    /// Returns this worker's channels to a node. The first call adds an entry without any channels.
    fn channels_to(&self, node: NodeId) -> Arc<PeerChannels> {
        loop {
            if let Some(peer) = self.peers.load().get(&node) {
                return Arc::clone(peer);
            }

            self.peers.rcu(|old| {
                let mut new = BTreeMap::clone(old);
                new.entry(node).or_insert_with(|| {
                    let stats = self.network.health.entry(node);
                    Arc::new(PeerChannels {
                        stats,
                        channels: Default::default(),
                        tasks: Mutex::default(),
                        further: Default::default(),
                    })
                });
                new
            });
        }
    }

    /// Creates the channel of a class, and starts a task for each of its regular connections.
    fn open(&self, peer: &PeerChannels, class: TrafficClass, node: NodeId) -> Arc<Channel> {
        let network = Arc::clone(&self.network);
        let options = *network.options.class(class);
        let stats = Arc::clone(&peer.stats);
        let queue = ClassQueue::new(class, options, Arc::clone(&stats));
        let channel = Arc::new(Channel {
            network,
            node,
            class,
            stats,
            queue,
            flights: Flights::default(),
            slow_writes: SlowWrites::default(),
        });

        let mut tasks = peer.tasks.lock();
        for _ in 0..options.connections.max(1) {
            let task = rondo_host::task(connection_worker::run(Arc::clone(&channel)));
            tasks.spawn_on(task, &self.runtime);
        }
        channel
    }
}

impl Replicas for Peers {
    fn send(
        &self,
        to: NodeId,
        request: ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Now,
        reply: ReplyTo,
    ) {
        tracing::trace!(target: "rondo::step", "send to {to}: {:?}", request.subject());
        self.send_on(TrafficClass::of(&request), to, &request, planned, trace, deadline, reply);
    }

    fn read_p95(&self, of: NodeId) -> Option<Duration> {
        self.network.health.read_p95(of)
    }

    /// Whether a batch to the node is overdue, or the node has failed and has not responded since.
    fn is_silent(&self, node: NodeId) -> bool {
        self.network.evidence(node).suspect()
    }

    /// Called when a request for `key` is late because of the replica `awaited`. Probes whether that replica still
    /// responds. Also measures this node and the replicas in `others`, whose pace shows whether the wait is unusual.
    fn probe_replicas(&self, key: &Key, awaited: NodeId, others: &[NodeId]) {
        self.network.probe_own_disk();
        self.probe(awaited, WorkKind::Answer, key);

        for &node in others {
            for work in WorkKind::ALL {
                self.probe(node, work, key);
            }
        }
    }

    /// The pace of the peer or of this node, whichever is slower, for the slower kind of work.
    fn pace_of(&self, peer: NodeId) -> Duration {
        let stats = self.network.health.get(peer);
        let of_peer = |work| stats.as_ref().and_then(|stats| stats.pace(work)).unwrap_or_default();
        let slower_of_both = |work| self.network.own_times().pace(work).max(of_peer(work));

        WorkKind::ALL.into_iter().map(slower_of_both).max().unwrap_or_default()
    }

    /// Notes a peer's complaint that this node keeps stalling, and should let other replicas lead linearizable keys for
    /// a while. This only records the time, which the health monitor finds in its next sample.
    fn step_down(&self) {
        *self.network.asked_to_step_down_at.lock() = Some(self.network.now());
    }

    /// The pace of this node or the median pace of all peers, whichever is slower. Also starts to time a sync of this
    /// node's disk, unless that was done recently.
    fn pace(&self) -> Duration {
        self.network.probe_own_disk();
        // The closure selects the peers for the median.
        self.network.pace(&WorkKind::ALL, |_| true)
    }
}
