//! The state of peer communication that all worker threads share: this node's identity, the peers' addresses, and what
//! has been measured of each peer. A node has one [`Network`], which both the sending and the accepting side use.
//!
//! Two ideas recur here:
//!
//! - A node's *pace* is how long it has recently taken to respond to a read (`WorkKind::Answer`) or to sync a write
//!   (`WorkKind::Sync`). If all nodes are slow, a slow response from one peer is *excused*: it is no sign of a failure.
//!   For example, a read that is unanswered for 300 ms normally makes its peer suspect. But if the other nodes take 200
//!   ms, it is excused for six times that, 1.2 s.
//! - Messages carry a [`DiskReport`], which says up to which write the sender's disk is durable, and what the sender
//!   remembers of the receiver's disk. If a peer remembers write 900, and this disk ends at 700, this node learns that
//!   its disk has lost writes.

use std::net::{IpAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use rondo_coordinator::Now;
use rondo_coordinator::pace::AwaitedReply;
use rondo_gossip::health::{WorkKind, pace};
use rondo_ring::NodeId;
use rondo_storage::store::{DiskReport, Store};
use tokio::sync::watch;

use crate::address::AddressBook;
use crate::batch::DiskState;
use crate::further_connections::ConnectionAllowance;
use crate::identity::Identity;
use crate::options::PeerOptions;
use crate::refusal::{Cause, RefusalLog};
use crate::resolver::Resolver;
use crate::stats::{LivenessEvidence, PeerStats, PeerStatsTable};
use crate::times::own::OwnTimes;
use crate::traffic_class::TrafficClass;

/// State that all workers of this node share.
pub struct Network {
    pub(super) identity: Arc<Identity>,
    pub(super) addresses: Arc<AddressBook>,
    resolver: Arc<Resolver>,
    own_ip: ArcSwapOption<IpAddr>,
    pub(super) options: PeerOptions,
    /// The statistics of each peer.
    pub(super) health: PeerStatsTable,
    own_times: Arc<OwnTimes>,
    /// When a peer last asked this node to *step down*: to let other replicas lead registers for a while.
    pub(crate) asked_to_step_down_at: Mutex<Option<Now>>,
    /// Once this is set, each response to a peer is the last one on its connection.
    pub(crate) is_shutting_down: AtomicBool,
    /// Whether this node's disk completes no write in time. Every batch and response tells the peer.
    pub(crate) is_stuck: AtomicBool,
    refusals: RefusalLog,
    /// The zero of [`Now`] in this process.
    pub(super) origin: Instant,
    /// Empty until [`Self::set_store`] is called.
    pub(crate) store: OnceLock<Arc<Store>>,
    /// Tells the workers to drop their connections to the nodes that `forget` has removed.
    pub(super) forgotten: watch::Sender<()>,
    /// Limits the temporary connections that queues open beyond their regular ones, over the whole node.
    pub(crate) further_connections: ConnectionAllowance,
}

impl Network {
    /// `origin` is the zero of [`Now`] in this process.
    pub fn new(
        identity: Arc<Identity>,
        addresses: Arc<AddressBook>,
        options: PeerOptions,
        origin: Instant,
    ) -> Arc<Self> {
        let health = PeerStatsTable::new(origin);
        let refusals = RefusalLog::default();
        let resolver = Resolver::new(origin);

        Arc::new(Self {
            identity,
            addresses,
            resolver,
            own_ip: ArcSwapOption::empty(),
            options,
            health,
            own_times: OwnTimes::new(origin.into()),
            asked_to_step_down_at: Mutex::default(),
            is_shutting_down: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            refusals,
            origin,
            store: OnceLock::new(),
            forgotten: watch::Sender::new(()),
            further_connections: ConnectionAllowance::default(),
        })
    }

    /// Forgets a node that is no longer a member: its address, its statistics, and the connections of all workers.
    pub fn forget(&self, node: NodeId) {
        self.addresses.remove(node);

        // A node that was forgotten earlier may have connected since, which creates its statistics again. So the
        // statistics of every node without an address are removed.
        self.health.retain(|node| self.addresses.get(node).is_some());
        self.forgotten.send_replace(());
    }

    /// Sets the store whose disk state ([`DiskReport`]) every message carries from now on. Only the first call has an
    /// effect.
    pub fn set_store(&self, store: Arc<Store>) {
        let _ = self.store.set(store);
    }

    /// The disk report for a message that is about to be sent to `node`. It is empty before there is a store.
    pub fn disk_report_for(&self, node: NodeId) -> DiskReport {
        self.store.get().map(|store| store.peer_disks().report_for(node)).unwrap_or_default()
    }

    /// Processes the disk report of a received message. Returns `false` if the report shows that this node's disk lacks
    /// writes that it once had. The message must then not be combined with earlier reads from this disk, because those
    /// may be stale.
    ///
    /// Returns `true` before there is a store.
    pub fn on_disk_report(&self, from: NodeId, report: &DiskReport) -> bool {
        self.store.get().is_none_or(|store| store.peer_disks().on_report(from, report))
    }

    /// What a batch or a response to `node` says about this node's disk.
    pub(crate) fn disk_state_for(&self, node: NodeId) -> DiskState {
        DiskState { report: self.disk_report_for(node), is_stuck: self.is_stuck.load(Ordering::Relaxed) }
    }

    /// Processes what a peer says about its disk. Returns the same as [`on_disk_report`](Self::on_disk_report).
    pub(crate) fn on_disk_state(&self, from: NodeId, disk: &DiskState) -> bool {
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

    /// Makes each response to a peer the last one on its connection. Closing a busy connection without notice would
    /// race with the peer's next request, and leave the outcome of a forwarded write unknown.
    pub fn announce_shutdown(&self) {
        // From now on, no host names are looked up.
        self.resolver().close();
        self.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// The IP address from which this node connects to other nodes.
    pub fn own_ip(&self) -> Option<IpAddr> {
        self.own_ip.load().as_deref().copied()
    }

    /// Records an IP address of this node. The previous one stays while it is valid, as a machine may have several.
    pub fn set_own_ip(&self, ip: IpAddr) {
        if ip.is_unspecified() {
            return;
        }

        // A socket can only be bound to an address that this machine has.
        let is_still_own = |previous: IpAddr| previous == ip || UdpSocket::bind((previous, 0)).is_ok();
        if !self.own_ip().is_some_and(is_still_own) {
            self.own_ip.store(Some(Arc::new(ip)));
        }
    }

    /// Limits and timeouts.
    pub fn options(&self) -> &PeerOptions {
        &self.options
    }

    /// Statistics of each peer.
    pub fn health(&self) -> &PeerStatsTable {
        &self.health
    }

    /// The signs that a peer is failing, such as overdue batches, for the failure detector. There are none for a peer
    /// that was never contacted. Costs under a microsecond.
    pub fn evidence(&self, node: NodeId) -> LivenessEvidence {
        let Some(peer) = self.health.get(node) else { return LivenessEvidence::default() };

        // These are closures because both look at all peers, and are needed only if a batch is already late. `farthest`
        // is the round trip to the farthest peer.
        let farthest = || self.health.farthest();
        let excused = |class| self.tolerated_delay(node, class);
        peer.evidence(&self.options, farthest, excused)
    }

    /// How long a batch to this peer may take and still be excused, given the pace of all other nodes.
    ///
    /// The limit for reads ignores the time of syncs. So slow disks in the cluster do not delay the detection of a peer
    /// that hangs.
    pub(crate) fn tolerated_delay(&self, node: NodeId, class: TrafficClass) -> Duration {
        let pace = |works| self.pace(works, |other| other != node);
        // The limit is a multiple of the pace: a small one for a single response or sync (`Step`), and a larger one for
        // a request that the peer has to coordinate (`Request`).
        match class {
            TrafficClass::Read | TrafficClass::List => AwaitedReply::Step.limit(pace(&[WorkKind::Answer])),
            TrafficClass::Write | TrafficClass::Background | TrafficClass::Hint => {
                AwaitedReply::Step.limit(pace(&WorkKind::ALL))
            }
            TrafficClass::Forward | TrafficClass::LocalForward => AwaitedReply::Request.limit(pace(&WorkKind::ALL)),
        }
    }

    /// Whether this peer is merely as slow as the others: their pace excuses more than the normal limit, and the peer
    /// has shown a sign of life within the excused time.
    pub fn is_as_slow_as_others(&self, node: NodeId) -> bool {
        let excused = self.tolerated_delay(node, TrafficClass::Read);
        // `suspect_after` is the fixed time after which an unanswered batch normally makes a peer suspect.
        let are_all_slow = excused > self.options.read.suspect_after;

        let has_responded = |peer: Arc<PeerStats>| peer.was_alive_since(peer.now().saturating_sub(excused));
        are_all_slow && self.health.get(node).is_some_and(has_responded)
    }

    /// For each kind of work, takes the slower of this node's own pace and the median pace of the chosen peers. Returns
    /// the slowest of those.
    pub(crate) fn pace(&self, works: &[WorkKind], is_chosen: impl Fn(NodeId) -> bool) -> Duration {
        let peers = self.health.all();
        let chosen = || peers.iter().filter(|(node, _)| is_chosen(**node));
        let median_of_peers = |work| pace::median(chosen().filter_map(|(_, peer)| peer.pace(work)));

        works.iter().map(|&work| self.own_times.pace(work).max(median_of_peers(work))).max().unwrap_or_default()
    }

    /// This node's own pace: how long the process has recently been kept from running, and how long its syncs take.
    pub fn own_times(&self) -> &Arc<OwnTimes> {
        &self.own_times
    }

    pub(crate) fn now(&self) -> Now {
        tokio::time::Instant::from_std(self.origin).elapsed()
    }

    /// Times a sync of this node's disk, unless that was done recently.
    pub(crate) fn probe_own_disk(&self) {
        if let Some(store) = self.store.get() {
            self.own_times.measure_sync(store);
        }
    }

    /// The measured round trip to a far peer. Zero for a near one, and for one that has never responded.
    pub fn distance(&self, node: NodeId) -> Duration {
        self.health.get(node).map(|peer| peer.distance()).unwrap_or_default()
    }

    /// Handshakes that either side refused for this cause, since the process started.
    pub fn refused(&self, cause: Cause) -> u64 {
        self.refusals.count(cause)
    }

    pub(crate) fn refusals(&self) -> &RefusalLog {
        &self.refusals
    }

    /// Records that `node` has responded at `address`. `sought` is the node that the caller expected there, if any.
    pub(crate) fn note_success(&self, address: &str, node: NodeId, sought: Option<NodeId>) {
        // Earlier refusals of handshakes there no longer apply.
        self.refusals.forget(address, sought);
        self.resolver.on_reached(address);
        self.health.entry(node).succeeded();
    }

    /// A nonce for a handshake, from the operating system's source of randomness.
    pub(crate) fn nonce(&self) -> [u8; 32] {
        let mut nonce = [0; 32];
        getrandom::fill(&mut nonce).expect("invariant: the system has a source of randomness");
        nonce
    }

    /// A random number for jitter. In the simulator, the seed determines it.
    pub(crate) fn random(&self) -> u32 {
        rondo_host::random() as u32
    }
}
