//! The client side: sends replica operations to other nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rondo_coordinator::pace::Awaited;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{Now, ReplicaError, ReplicaRequest, Replicas, ReplyTo, Trace, Want};
use rondo_gossip::health::limits::PROBE_TIMEOUT;
use rondo_gossip::health::{Work, pace};
use rondo_ring::{ClusterVersion, Epoch, NodeId};
use rondo_storage::Key;
use rondo_storage::store::{DiskReport, Store};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::address::AddressBook;
use super::batch::DiskState;
use super::connection_worker::{self, Channel};
use super::flights::Flights;
use super::further_connections::{self, Allowance, CHECK_INTERVAL, SlowWrites};
use super::identity::Identity;
use super::options::PeerOptions;
use super::refusal::{Cause, RefusalLog};
use super::reply::Reply;
use super::resolver::Resolver;
use super::stats::{Evidence, Health, PeerStats};
use super::times::own::OwnTimes;
use super::times::pace::class_of;
use super::traffic_class::{ClassQueue, TrafficClass};

/// State that all workers of this node share.
pub struct Network {
    identity: Arc<Identity>,
    addresses: Arc<AddressBook>,
    resolver: Arc<Resolver>,
    own_ip: ArcSwapOption<IpAddr>,
    options: PeerOptions,
    health: Health,
    own_times: Arc<OwnTimes>,
    /// When a peer last asked this node to step down.
    pub(super) asked_to_step_down_at: Mutex<Option<Now>>,
    /// See [`Self::announce_shutdown`].
    pub(super) is_shutting_down: AtomicBool,
    /// See [`DiskState::is_stuck`].
    pub(super) is_stuck: AtomicBool,
    refusals: RefusalLog,
    origin: Instant,
    pub(super) store: OnceLock<Arc<Store>>,
    /// Tells the workers that nodes were forgotten.
    forgotten: watch::Sender<()>,
    pub(super) further_connections: Allowance,
}

impl Network {
    /// `origin` is the zero of [`Now`] in this process.
    pub fn new(
        identity: Arc<Identity>,
        addresses: Arc<AddressBook>,
        options: PeerOptions,
        origin: Instant,
    ) -> Arc<Self> {
        let (health, refusals) = (Health::new(origin), RefusalLog::default());
        let (resolver, own_ip, store) = (Resolver::new(origin), ArcSwapOption::empty(), OnceLock::new());
        let forgotten = watch::Sender::new(());
        Arc::new(Self {
            identity,
            addresses,
            resolver,
            own_ip,
            options,
            health,
            own_times: OwnTimes::new(origin.into()),
            asked_to_step_down_at: Mutex::default(),
            is_shutting_down: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            refusals,
            origin,
            store,
            forgotten,
            further_connections: Allowance::default(),
        })
    }

    /// Forgets a node that is no member any more: its address, its statistics, and the connections of all workers.
    pub fn forget(&self, node: NodeId) {
        self.addresses.remove(node);
        // A node that has left may still greet this one. Then its statistics go with those of the next one.
        self.health.retain(|node| self.addresses.get(node).is_some());
        self.forgotten.send_replace(());
    }

    /// Sets the store whose disk state ([`DiskReport`]) every message carries from now on. Only the first call has an
    /// effect.
    pub fn set_store(&self, store: Arc<Store>) {
        let _ = self.store.set(store);
    }

    /// Calls `report_for`. Default before there is a store.
    pub fn disk_report_for(&self, node: NodeId) -> DiskReport {
        self.store.get().map(|store| store.peer_disks().report_for(node)).unwrap_or_default()
    }

    /// Calls `on_report`. `true` before there is a store.
    pub fn on_disk_report(&self, from: NodeId, report: &DiskReport) -> bool {
        self.store.get().is_none_or(|store| store.peer_disks().on_report(from, report))
    }

    pub(super) fn disk_state_for(&self, node: NodeId) -> DiskState {
        DiskState { report: self.disk_report_for(node), is_stuck: self.is_stuck.load(Ordering::Relaxed) }
    }

    /// Returns the same as [`on_disk_report`](Self::on_disk_report).
    pub(super) fn on_disk_state(&self, from: NodeId, disk: &DiskState) -> bool {
        self.health.note_stuck(from, disk.is_stuck);
        self.on_disk_report(from, &disk.report)
    }

    /// The identity of this node.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Advertised addresses of the other nodes.
    pub fn addresses(&self) -> &Arc<AddressBook> {
        &self.addresses
    }

    /// Resolver for addresses that contain host names.
    pub fn resolver(&self) -> &Arc<Resolver> {
        &self.resolver
    }

    /// Makes each answer to a peer the last one of its connection. Closing a busy connection without notice would race with the peer's
    /// next request, and leave the outcome of a forwarded write unknown.
    pub fn announce_shutdown(&self) {
        self.resolver().close();
        self.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// The IP address from which this node connects to other nodes.
    pub fn own_ip(&self) -> Option<IpAddr> {
        self.own_ip.load().as_deref().copied()
    }

    /// Records an IP address of this node. The previous one stays while it is valid, as a machine may have several.
    pub fn set_own_ip(&self, ip: IpAddr) {
        let is_still_own = |own: IpAddr| own == ip || UdpSocket::bind((own, 0)).is_ok();
        if !ip.is_unspecified() && !self.own_ip().is_some_and(is_still_own) {
            self.own_ip.store(Some(Arc::new(ip)));
        }
    }

    /// Limits and timeouts.
    pub fn options(&self) -> &PeerOptions {
        &self.options
    }

    /// Statistics of each peer.
    pub fn health(&self) -> &Health {
        &self.health
    }

    /// Evidence about a peer; default for one that was never contacted. Costs under a microsecond.
    pub fn evidence(&self, node: NodeId) -> Evidence {
        let (farthest, excused) = (|| self.health.farthest(), |class| self.excused(node, class));
        self.health.get(node).map(|peer| peer.evidence(&self.options, farthest, excused)).unwrap_or_default()
    }

    /// How long a batch to this peer may take, at the pace of all other nodes. Slow disks excuse no read, so a peer that hangs is
    /// noticed as soon as among quick ones.
    pub(super) fn excused(&self, node: NodeId, class: TrafficClass) -> Duration {
        let pace = |works| self.pace(works, |other| other != node);
        match class {
            TrafficClass::Read | TrafficClass::List => Awaited::Step.limit(pace(&[Work::Answer])),
            TrafficClass::Write | TrafficClass::Background | TrafficClass::Hint => {
                Awaited::Step.limit(pace(&Work::ALL))
            }
            TrafficClass::Forward | TrafficClass::LocalForward => Awaited::Request.limit(pace(&Work::ALL)),
        }
    }

    /// Whether all nodes answer late, and this peer has last answered no longer ago than that explains.
    pub fn is_as_slow_as_others(&self, node: NodeId) -> bool {
        let excused = self.excused(node, TrafficClass::Read);
        let has_answered = |peer: Arc<PeerStats>| peer.was_alive_since(peer.now().saturating_sub(excused));
        excused > self.options.read.suspect_after && self.health.get(node).is_some_and(has_answered)
    }

    /// The pace of this node or of most of the chosen peers, whichever is slower.
    pub(super) fn pace(&self, works: &[Work], is_chosen: impl Fn(NodeId) -> bool) -> Duration {
        let peers = self.health.all();
        let chosen = || peers.iter().filter(|(node, _)| is_chosen(**node));
        let of_peers = |work| pace::of_most(chosen().filter_map(|(_, peer)| peer.pace(work)));
        works.iter().map(|&work| self.own_times.pace(work).max(of_peers(work))).max().unwrap_or_default()
    }

    /// The pauses of this process, and the times of its syncs.
    pub fn own_times(&self) -> &Arc<OwnTimes> {
        &self.own_times
    }

    pub(super) fn now(&self) -> Now {
        tokio::time::Instant::from_std(self.origin).elapsed()
    }

    pub(super) fn probe_own_disk(&self) {
        self.store.get().into_iter().for_each(|store| self.own_times.measure_sync(store));
    }

    /// The measured round trip to a far peer. Zero for a near one, and for one that has never answered.
    pub fn distance(&self, node: NodeId) -> Duration {
        self.health.get(node).map(|peer| peer.distance()).unwrap_or_default()
    }

    /// Handshakes that either side refused for this cause, since the process started.
    pub fn refused(&self, cause: Cause) -> u64 {
        self.refusals.count(cause)
    }

    pub(super) fn refusals(&self) -> &RefusalLog {
        &self.refusals
    }

    pub(super) fn note_success(&self, address: &str, node: NodeId, sought: Option<NodeId>) {
        self.refusals.forget(address, sought);
        self.resolver.on_reached(address);
        self.health.entry(node).succeeded();
    }

    pub(super) fn nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        getrandom::fill(&mut nonce).expect("invariant: the system has a source of randomness");
        nonce
    }

    pub(super) fn random(&self) -> u32 {
        rondo_host::random() as u32
    }
}

/// The connections of one worker to all peers. Dropping it closes them and answers the operations that still wait.
pub struct Peers {
    network: Arc<Network>,
    runtime: Handle,
    peers: ArcSwap<BTreeMap<NodeId, Arc<PeerChannels>>>,
}

/// The connections of one worker to one peer. Dropping it ends their tasks.
struct PeerChannels {
    stats: Arc<PeerStats>,
    channels: [OnceLock<Arc<Channel>>; TrafficClass::ALL.len()],
    tasks: Mutex<JoinSet<()>>,
    further: [Mutex<JoinSet<()>>; TrafficClass::ALL.len()],
}

impl Peers {
    /// Must be called on the worker's runtime, because the connections live there.
    pub fn new(network: &Arc<Network>) -> Arc<Self> {
        let this =
            Arc::new(Self { network: Arc::clone(network), runtime: Handle::current(), peers: ArcSwap::default() });
        rondo_host::spawn(Self::drop_forgotten(Arc::downgrade(&this), network.forgotten.subscribe()));
        this
    }

    /// Like [`new`](Self::new), and keeps connections to far peers ready. A request could otherwise wait for several
    /// handshakes in a row, of up to four round trips each.
    pub fn for_clients(network: &Arc<Network>) -> Arc<Self> {
        let this = Self::new(network);
        let weak = Arc::downgrade(&this);
        rondo_host::spawn(async move {
            while weak.upgrade().map(|this| this.connect_to_far_peers()).is_some() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        this
    }

    fn connect_to_far_peers(&self) {
        for (&node, _) in self.network.health.all().iter().filter(|(_, stats)| !stats.distance().is_zero()) {
            if self.is_silent(node) || self.network.addresses.get(node).is_none() {
                continue;
            }
            let peer = self.channels_to(node);
            for class in [TrafficClass::Read, TrafficClass::Write, TrafficClass::Forward] {
                let channel = peer.channels[class as usize].get_or_init(|| self.open(&peer, class, node));
                self.add_connection(&peer, channel, 1);
            }
        }
    }

    /// Opens a further connection, unless the channel has `max` of them.
    fn add_connection(&self, peer: &PeerChannels, channel: &Arc<Channel>, max: usize) {
        let mut tasks = peer.further[channel.class as usize].lock();
        while tasks.try_join_next().is_some() {}
        if tasks.len() < max {
            tasks.spawn_on(rondo_host::task(further_connections::run(Arc::clone(channel))), &self.runtime);
        }
    }

    async fn drop_forgotten(this: Weak<Self>, mut forgotten: watch::Receiver<()>) {
        while forgotten.changed().await.is_ok()
            && let Some(this) = this.upgrade()
        {
            this.peers.rcu(|old| {
                let (mut new, health) = (BTreeMap::clone(old), &this.network.health);
                new.retain(|node, peer| health.get(*node).is_some_and(|stats| Arc::ptr_eq(&stats, &peer.stats)));
                new
            });
        }
    }

    /// Sends in a traffic class of the caller's choice, like [`TrafficClass::Background`] for repair. Otherwise like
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
        let classes = self.channels_to(to);
        let channel = classes.channels[class as usize].get_or_init(|| self.open(&classes, class, to));
        let deadline = tokio::time::Instant::from_std(self.network.origin + deadline);
        if let Err(reply) = channel.queue.push(request, planned, trace, deadline, Reply::new(reply)) {
            // The reply runs in a task of its own, not inside this call (P1).
            let channel = Arc::clone(channel);
            self.runtime.spawn(rondo_host::task(async move { channel.queue.fail([reply], ReplicaError::NotSent) }));
        } else if let wanted @ 1.. = channel.further_connections_wanted() {
            self.add_connection(&classes, channel, wanted);
        }
    }

    /// Gives a peer some work, unless it was measured lately. Only the time of its answer matters.
    fn probe(&self, node: NodeId, work: Work, key: &Key) {
        if self.network.health.entry(node).claim_probe(work) {
            self.send_probe(node, work, key, Box::new(drop));
        }
    }

    /// `reply` is dropped if the peer would not understand the probe.
    pub(super) fn send_probe(&self, node: NodeId, work: Work, key: &Key, reply: ReplyTo) {
        if work == Work::Sync && self.network.identity.cluster_version() < ClusterVersion::CONFIRMATIONS {
            return;
        }
        let request = match work {
            Work::Answer => ReplicaRequest::Read { key: key.clone(), want: Want::Digest },
            Work::Sync => ReplicaRequest::Register(Box::new(RegisterMessage::Sync)),
        };
        self.send_on(class_of(work), node, &request, Epoch::ANY, None, self.network.now() + PROBE_TIMEOUT, reply);
    }

    fn channels_to(&self, node: NodeId) -> Arc<PeerChannels> {
        loop {
            if let Some(classes) = self.peers.load().get(&node) {
                return Arc::clone(classes);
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
            tasks.spawn_on(rondo_host::task(connection_worker::run(Arc::clone(&channel))), &self.runtime);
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

    fn is_silent(&self, node: NodeId) -> bool {
        self.network.evidence(node).suspect()
    }

    fn probe_replicas(&self, key: &Key, awaited: NodeId, others: &[NodeId]) {
        self.network.probe_own_disk();
        self.probe(awaited, Work::Answer, key);
        for &node in others {
            Work::ALL.into_iter().for_each(|work| self.probe(node, work, key));
        }
    }

    fn pace_of(&self, peer: NodeId) -> Duration {
        let stats = self.network.health.get(peer);
        let of_peer = |work| stats.as_ref().and_then(|stats| stats.pace(work)).unwrap_or_default();
        Work::ALL
            .into_iter()
            .map(|work| self.network.own_times().pace(work).max(of_peer(work)))
            .max()
            .unwrap_or_default()
    }

    fn step_down(&self) {
        *self.network.asked_to_step_down_at.lock() = Some(self.network.now());
    }

    fn pace(&self) -> Duration {
        self.network.probe_own_disk();
        self.network.pace(&Work::ALL, |_| true)
    }
}
