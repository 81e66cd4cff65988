//! Keeps the nodes of a cluster informed of each other's addresses, and of who is alive. This is a state machine
//! without I/O. Its *driver* (`node/server/src/membership`) supplies the time and sends the messages.
//!
//! - Each node publishes a *record* about itself ([`NodeInfo`]), whose version is called its *stamp*.
//! - A node contacts the other members in turn. The request and the reply each carry an *exchange*: a heartbeat with
//!   some recent *updates*, which are new records and accusations.
//! - A node *accuses* a member that neither it nor its *helpers*, a few other members that it asks to try, can reach.
//!   A live member refutes the accusation by raising its stamp. Otherwise it is marked down after a few seconds.
//! - Only for compatibility: below cluster version 7, gossip also spreads bucket properties and access tokens, as the
//!   entries of the [`Registry`]. In later clusters the catalogue has them, and the registry is empty.
//!
//! [`Gossip::handle`] answers a request, [`Gossip::reply`] takes a reply, and [`Gossip::tick`] advances the time. After
//! each of these calls, [`Gossip::take_requests`] returns the requests to send. The driver need not report a request
//! that got no reply, because it times out. All messages are of bounded size. The code is split by event:
//!
//! | file | what it does |
//! |---|---|
//! | `gossip/exchange.rs` | sends and receives updates |
//! | `gossip/probe.rs` | contacts members in turn, directly and through helpers |
//! | `gossip/suspect.rs` | accuses members, marks them down, and derives the liveness of each |
//! | `gossip/differences.rs` | repairs differences between two nodes' member tables or registries |
//! | `gossip/search.rs` | asks the seeds when no other member is heard from |

pub mod arrivals;
mod differences;
mod exchange;
pub mod local_health;
pub mod members;
pub mod options;
mod probe;
mod queue;
mod search;
mod suspect;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rondo_ring::view::Distances;
use rondo_ring::{Epoch, NodeId, Random};

use crate::consensus::decisions::Position;
use crate::health::Pauses;
use crate::message::{Message, Request};
use crate::records::node_info::NodeInfo;
use crate::records::registry::{Entry, Registry};
use arrivals::Arrivals;
use local_health::LocalHealth;
use members::Members;
use options::{FAN_OUT, GossipOptions};
use probe::{IndirectProbe, Probe};
use queue::UpdateQueue;
use suspect::Accusation;

/// Maximum number of members that get a registry change directly from the node where it was made.
const DIRECT_SENDS_MAX: usize = 16;
/// A pause of this node adds one penalty point to `Gossip::local_health`, and another for each whole second, up to this
/// many seconds.
const PAUSE_SECONDS_MAX: u8 = 2;

/// The gossip state machine.
#[derive(Clone, Debug)]
pub struct Gossip {
    options: GossipOptions,
    seeds: Vec<String>,
    random: Random,
    /// The *member table*: this node's own record, and the record and state of each other member.
    members: Members,
    registry: Registry,
    /// The epoch of the catalogue, once the catalogue has replaced the registry.
    catalogue: Option<Epoch>,
    /// Identifies the topology that this node uses. Exchanges carry it, so that a node notices when it is behind.
    topology: Position,

    /// Detects pauses of this process from the gaps between the driver's calls.
    pauses: Pauses,
    /// The present time on a clock that stands still during pauses, so that a pause of this node does not look like
    /// silence of the others (G9). The times and deadlines in the other fields are on this clock.
    running_time: Duration,
    /// Counts the signs that this node is slow itself as penalty points. Each point lengthens its timeouts.
    local_health: LocalHealth,
    /// The round trip to each member that is far away.
    distances: Distances,
    /// How regularly each member is heard from, for the φ failure detector.
    arrivals: BTreeMap<NodeId, Arrivals>,
    /// Members that have sent a request to this node since it started.
    reached_by: BTreeSet<NodeId>,
    /// Members that this node has contacted, and that have not answered yet. Each such wait is a *probe*.
    probes: BTreeMap<NodeId, Probe>,
    /// The probes that this node makes as a helper, with their deadlines.
    indirect_probes: BTreeMap<IndirectProbe, Duration>,
    /// Members that this node could not reach.
    accusations: BTreeMap<NodeId, Accusation>,
    /// This node's wall clock, which exchanges report to the other members.
    wall_us: u64,
    /// The record of another process that has this node's id and started later (G11).
    successor: Option<Box<NodeInfo>>,
    /// Members that only this node treats as down, because no other node was up to confirm its accusation (G8).
    locally_down: BTreeSet<NodeId>,
    /// Members with which this node does not gossip, because the path to them loses large packets (G29).
    cut_off: BTreeSet<NodeId>,

    /// The members about which this node has an update to pass on.
    updates: UpdateQueue<NodeId>,
    /// The names of the registry entries that this node has to pass on.
    entry_updates: UpdateQueue<String>,
    /// New registry entries from other nodes, which wait for the driver to make them durable.
    incoming: Vec<Entry>,

    /// The order in which members are contacted. It differs between nodes. Each contact is that member's *turn*.
    rotation: Vec<NodeId>,
    /// The index in `rotation` of the member to contact next.
    turn: usize,
    /// When each member last had its turn.
    last_contact: BTreeMap<NodeId, Duration>,
    /// The time at which the next member is contacted. Unlike `turn`, this is not an index.
    next_turn: Duration,
    /// When this node next looks for missing members through the seeds.
    next_search: Duration,
    /// The earliest time for the next comparison of the member table with another node's.
    next_comparison: Duration,
    /// The same for the registry.
    next_registry_comparison: Duration,

    /// The requests that the driver has not taken yet.
    outbox: Vec<Request>,
}

impl Gossip {
    /// Creates the state machine of the node `this`.
    ///
    /// - `known` has the records of the initial members, or the records that this node has persisted since.
    /// - `seeds` has the `host:port` addresses of any nodes.
    /// - `seed` is the random seed. It decides in which order this node contacts others, and must differ between nodes.
    pub fn new(
        this: NodeInfo,
        known: Vec<NodeInfo>,
        registry: Registry,
        seeds: Vec<String>,
        options: GossipOptions,
        now: Duration,
        seed: u64,
    ) -> Self {
        let mut pauses = Pauses::new(2 * options.turn_interval());
        pauses.note_running(now);

        let mut gossip = Self {
            options,
            seeds,
            random: Random::new(seed),
            members: Members::new(this, known),
            registry,
            catalogue: None,
            topology: Position::NONE,
            pauses,
            running_time: now,
            local_health: LocalHealth::default(),
            distances: Distances::new(),
            arrivals: BTreeMap::new(),
            reached_by: BTreeSet::new(),
            probes: BTreeMap::new(),
            indirect_probes: BTreeMap::new(),
            accusations: BTreeMap::new(),
            wall_us: 0,
            successor: None,
            locally_down: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            updates: UpdateQueue::default(),
            entry_updates: UpdateQueue::default(),
            incoming: Vec::new(),
            rotation: Vec::new(),
            turn: 0,
            last_contact: BTreeMap::new(),
            next_turn: Duration::ZERO,
            next_search: Duration::ZERO,
            next_comparison: Duration::ZERO,
            next_registry_comparison: Duration::ZERO,
            outbox: Vec::new(),
        };

        let others: Vec<_> = gossip.members.others().keys().copied().collect();
        for node in others {
            gossip.track(node);
        }
        gossip
    }

    /// Announces that this node serves requests from now on. `instance` is the id of its storage instance. `start` is
    /// not a time, but a number that rises with each start of the node ([`NodeInfo::start`]).
    pub fn begin(&mut self, instance: u64, start: u64) {
        self.members.change_this(|this| {
            this.instance = instance;
            this.start = start;

            // Stamps are compared by their incarnation first. Rarely, the data directory is an old copy. Its
            // incarnation may then be lower than one that other nodes have seen, and they would ignore this record.
            // `start` is higher than all of those incarnations.
            this.incarnation = this.incarnation.max(start);
            this.raise_stamp(this.stamp());
        });
        self.updates.push(self.members.this().id);
    }

    /// Sets this node's current address and announces it to all members.
    pub fn set_socket(&mut self, socket: Option<SocketAddr>) {
        self.members.change_this(|this| {
            this.peer_socket = socket;
            this.raise_stamp(this.stamp());
        });
        self.updates.push(self.members.this().id);
    }

    /// Sets the topology that this node uses. Exchanges carry its position, so that a node notices when it has missed a
    /// decision ([`Decisions::hear`](crate::decisions::Decisions::hear)).
    ///
    /// `members` maps each member to its zone in the topology, which can differ from the zone in its record. All other
    /// nodes are dropped from the member table and kept out. Otherwise a member that has left would come back from the
    /// table of a node that has missed the decision.
    pub fn set_topology(&mut self, position: Position, members: BTreeMap<NodeId, String>) {
        self.topology = position;

        let former_members = self.members.restrict_to(members);
        for node in former_members {
            self.forget(node);
        }
    }

    /// Sets this node's wall clock, in µs since 1970. Exchanges carry it.
    pub fn set_wall_clock(&mut self, wall_us: u64) {
        self.wall_us = wall_us;
    }

    /// Sets which nodes are far away. Their probes get more time.
    pub fn set_distances(&mut self, mut distances: Distances) {
        distances.retain(|node, _| self.members.get(*node).is_some());
        self.distances = distances;
    }

    /// The round trip to each member that is far away.
    pub fn distances(&self) -> &Distances {
        &self.distances
    }

    /// Stops gossip with these members, because the paths to them lose large packets (G29).
    ///
    /// Heartbeats are small, so they would still pass and clear every accusation. Once they stop, the usual rules for a
    /// cut link decide which nodes are suspect or down.
    pub fn set_cut_off(&mut self, members: BTreeSet<NodeId>) {
        self.cut_off = members;
    }

    /// Advances the time. Must be called several times in a heartbeat interval.
    pub fn tick(&mut self, now: Duration) {
        self.advance_time(now);

        // A node that is still starting probes and accuses no member.
        if self.members.this().serves() {
            self.expire_probes();
            self.expire_indirect_probes();
            self.check_accusations();
            self.probe_accused();
            self.probe_next();
        }

        self.search();
    }

    /// Answers another node's request.
    pub fn handle(&mut self, from: NodeId, message: Message, now: Duration) -> Message {
        self.advance_time(now);
        if self.members.get(from).is_some() {
            self.reached_by.insert(from);
        }

        if from == self.members.this().id {
            return Message::Declined("the request came from this node itself".into());
        }
        if self.cut_off.contains(&from) {
            return Message::Declined("large packets are lost on this path".into());
        }

        match message {
            Message::Exchange(exchange) => self.on_exchange_request(from, *exchange),
            // The sender asks this node to be its helper. A helper sends its result later, as a `ProbeReport`.
            Message::AskProbe(node) => self.on_probe_request(from, node),
            Message::ProbeReport(report) => {
                self.on_probe_report(from, report);
                Message::Ok
            }
            // A summary has one hash for each part of the member table or registry, to find where two nodes differ.
            Message::Summary(their_hashes) => self.on_member_summary(&their_hashes),
            Message::RegistrySummary(their_hashes) => self.on_registry_summary(&their_hashes),
            // `wants` names the entries that the sender lacks.
            Message::Registry { entries, wants } => {
                self.receive_entries(entries);
                Message::Registry { entries: self.registry.entries_to_send(&wants), wants: Vec::new() }
            }
            Message::AskMembers(info) => self.on_members_request(from, *info),
            _ => Message::Declined("not a request between members".into()),
        }
    }

    /// Takes the reply that `from` has sent to one of this node's requests.
    pub fn reply(&mut self, from: NodeId, request: &Request, reply: Message, now: Duration) {
        self.advance_time(now);
        if from == self.members.this().id || self.cut_off.contains(&from) {
            return;
        }

        match (&request.message, reply) {
            (Message::Exchange(sent), Message::Exchange(exchange)) => {
                self.on_exchange_reply(from, request, sent, *exchange)
            }
            (Message::AskProbe(node), Message::Declined(_)) => self.on_probe_declined(from, *node),
            // The replies to summaries. `buckets` numbers the parts whose hashes differ; these are not buckets of keys.
            (_, Message::Digests { buckets, digests }) => self.on_member_digests(from, &buckets, &digests),
            (_, Message::RegistryDigests { buckets, digests }) => self.on_registry_digests(from, &buckets, &digests),
            (_, Message::Registry { entries, .. }) => self.receive_entries(entries),
            (_, Message::Members(infos)) => self.on_members_reply(infos),
            _ => {}
        }
    }

    /// Returns the requests to send. Must be called after each call of another method.
    pub fn take_requests(&mut self) -> Vec<Request> {
        let is_cut_off = |request: &Request| request.node.is_some_and(|node| self.cut_off.contains(&node));
        self.outbox.retain(|request| !is_cut_off(request));
        std::mem::take(&mut self.outbox)
    }

    /// Returns the new registry entries that other nodes have sent. The caller merges them into a copy of the registry,
    /// makes the copy durable, and passes it to [`Gossip::adopt`]. Until then the entries are neither in force nor
    /// passed on.
    pub fn take_incoming(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.incoming)
    }

    /// Like [`Gossip::adopt`], for a change that was made on this node. In addition, some members get the changed
    /// entries at once, and pass them on.
    pub fn publish(&mut self, registry: Registry, names: Vec<String>) {
        let entries = registry.entries_to_send(&names);
        self.adopt(registry, names);

        let mut others = self.rotation.clone();
        self.random.shuffle(&mut others);
        for to in others.into_iter().take(DIRECT_SENDS_MAX) {
            self.send(to, Message::Registry { entries: entries.clone(), wants: Vec::new() });
        }
    }

    /// Replaces the registry after a durable change. The entries named in `changed` are sent with the next exchanges.
    pub fn adopt(&mut self, registry: Registry, changed: Vec<String>) {
        self.registry = registry;
        for name in changed {
            self.entry_updates.push(name);
        }
    }

    /// Sets the epoch of the catalogue that is in force, and discards the registry, which the catalogue replaces.
    /// Exchanges carry the epoch instead of the registry's hash from now on.
    pub fn set_catalogue(&mut self, epoch: Epoch) {
        self.catalogue = Some(epoch);
        self.registry = Registry::default();
    }

    /// Another process that began to serve as this node after this one. If there is one, this process must exit (G11).
    pub fn successor(&self) -> Option<&NodeInfo> {
        self.successor.as_deref()
    }

    /// The member table.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns the members whose records have changed since the last call.
    pub fn take_changed(&mut self) -> BTreeSet<NodeId> {
        self.members.take_changed()
    }

    /// The registry that is in force.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Sets the disk usage that this node reports from now on.
    pub fn set_disk(&mut self, used_bytes: u64, available_bytes: u64) {
        self.members.set_disk(self.members.this().id, used_bytes, available_bytes);
    }

    /// The members that have connected to this node since it started, and so know its address.
    pub fn reached_by(&self) -> &BTreeSet<NodeId> {
        &self.reached_by
    }

    /// The number of members that are down: marked so for the whole cluster, or only in this node's opinion.
    pub fn down(&self) -> usize {
        let marked_down = self.members.others().values().filter(|member| member.down).count();

        let locally_down = self.locally_down.iter().filter_map(|&node| self.members.get(node));
        let only_locally_down = locally_down.filter(|member| !member.down).count();

        marked_down + only_locally_down
    }

    /// The factor by which this node lengthens its timeouts at the moment, 1 to 9. See [`LocalHealth`].
    pub fn patience(&self) -> u32 {
        self.local_health.timeout_factor()
    }

    /// Advances the time. A pause of this process is not counted (G9), and a long one worsens the local health.
    fn advance_time(&mut self, now: Duration) {
        let pause = self.pauses.note_running(now);
        self.running_time = self.pauses.running_time(now);

        if pause >= self.options.probe_timeout() {
            let seconds = u8::try_from(pause.as_secs()).unwrap_or(u8::MAX);
            self.local_health.add_points(1 + seconds.min(PAUSE_SECONDS_MAX));
        }
    }

    /// The time without pauses. It is behind the `now` that the driver passes in by the length of those pauses.
    fn now(&self) -> Duration {
        self.running_time
    }

    /// Gives a new member a random place in the rotation, and begins to expect messages from it.
    fn track(&mut self, node: NodeId) {
        let position = self.random.index(self.rotation.len() + 1);
        self.rotation.insert(position, node);

        // The member contacts this node as often as this node contacts it. So it is heard twice in each interval: once
        // with a request, and once with a reply.
        let contact_interval = self.rotation_time().max(self.options.heartbeat());
        let arrival_interval_ms = contact_interval.as_secs_f64() * 1e3 / 2.0;
        self.arrivals.insert(node, Arrivals::new(arrival_interval_ms, self.now()));
    }

    /// The time that it takes to give every member one turn.
    fn rotation_time(&self) -> Duration {
        self.options.turn_interval() * self.rotation.len() as u32
    }

    /// Drops everything about a node that is no longer a member.
    fn forget(&mut self, node: NodeId) {
        self.rotation.retain(|member| *member != node);
        self.arrivals.remove(&node);
        self.last_contact.remove(&node);
        self.reached_by.remove(&node);

        self.probes.remove(&node);
        self.indirect_probes.retain(|probe, _| probe.target != node && probe.requester != node);

        self.accusations.remove(&node);
        self.locally_down.remove(&node);
    }

    /// Queues a request to another member. Does nothing if `to` is not in the member table.
    fn send(&mut self, to: NodeId, message: Message) {
        let Some(member) = self.members.get(to) else { return };
        let address = member.info.peer_addr.clone();
        self.outbox.push(Request { address, node: Some(to), message });
    }

    /// How often each node passes an update on: about 2·log₂ n + 2 times in a cluster of n nodes. This is often enough
    /// that the probability of reaching every node does not fall with the size of the cluster.
    fn sends_per_update(&self) -> u32 {
        let cluster_size = self.members.others().len() + 1;
        let sends = 2 * (cluster_size + 1).ilog2() + 2;
        sends.max(2 * FAN_OUT)
    }
}
