//! Whole clusters of the real state machine under virtual time. The seed determines every delay, loss and fault.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use rondo_gossip::bootstrap::Request;
use rondo_gossip::{Gossip, GossipOptions, Message, NodeInfo, Registry};
use rondo_ring::{Liveness, NodeId, Random};

/// Interval between the ticks of a node.
const TICK: Duration = Duration::from_millis(50);
/// Maximum delay of a message, as within one data centre. One message in a hundred takes up to `LATE_MS`.
const DELAY_MS: u64 = 10;
const LATE_MS: u64 = 150;

pub(crate) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

enum Event {
    Tick,
    Request { from: usize, request: Box<Request> },
    Reply { from: NodeId, request: Box<Request>, reply: Box<Message> },
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Running,
    Killed,
    /// The process is stopped. Messages that arrive wait until this time.
    PausedUntil(Duration),
}

pub(crate) struct Node {
    pub gossip: Gossip,
    state: State,
    /// The address at which the node currently listens.
    address: String,
    /// The reading at which the node's clock stands still, if it does.
    frozen: Option<Duration>,
    /// How far the node's clock is ahead.
    ahead: Duration,
    seeds: Vec<String>,
    zone: String,
    life: u64,
    /// Number of starts. Events of earlier starts are dropped.
    starts: u64,
}

pub(crate) struct World {
    pub now: Duration,
    pub nodes: Vec<Node>,
    pub random: Random,
    /// Percentage of requests and replies that are lost.
    pub loss_percent: u64,
    /// The distance between any two nodes.
    pub round_trip: Duration,
    /// Pairs of nodes. Messages from the first to the second are lost.
    pub cuts: Vec<(usize, usize)>,
    /// Total encoded size of all messages sent.
    pub bytes: u64,
    pub messages: u64,
    /// How often a node asked another to probe a node that did not answer.
    pub asked_for_help: u64,
    options: GossipOptions,
    queue: BinaryHeap<Reverse<(Duration, u64)>>,
    events: BTreeMap<u64, (usize, u64, Event)>,
    pushed: u64,
    addresses: BTreeMap<String, usize>,
}

pub(crate) fn id(node: usize) -> NodeId {
    // Ids are spread over the whole range, like real ones.
    let mut random = Random::new(node as u64 + 1);
    NodeId(u128::from(random.bits()) << 64 | u128::from(random.bits()))
}

impl World {
    /// A formed cluster in `zones` zones. All nodes know each other.
    pub(crate) fn new(seed: u64, nodes: usize, zones: usize) -> Self {
        let mut world = Self::empty(seed);
        let infos: Vec<_> = (0..nodes).map(|node| world.info(node, 1, &format!("z{}", node % zones))).collect();
        // The records that all nodes have once every node serves.
        let serving = |info| {
            let options = world.options.clone();
            let mut alone = Gossip::new(info, Vec::new(), Registry::default(), Vec::new(), options, world.now, 0);
            alone.begin(1, 1);
            alone.members().this().clone()
        };
        let infos: Vec<_> = infos.into_iter().map(serving).collect();
        for node in 0..nodes {
            world.boot(node, infos.clone(), vec![infos[0].peer_addr.clone()], infos[node].zone.clone());
            world.nodes[node].gossip.begin(1, 1);
        }
        world
    }

    pub(crate) fn empty(seed: u64) -> Self {
        Self {
            now: secs(1),
            nodes: Vec::new(),
            random: Random::new(seed),
            loss_percent: 0,
            round_trip: Duration::ZERO,
            cuts: Vec::new(),
            bytes: 0,
            messages: 0,
            asked_for_help: 0,
            options: GossipOptions::default(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            pushed: 0,
            addresses: BTreeMap::new(),
        }
    }

    fn info(&self, node: usize, life: u64, zone: &str) -> NodeInfo {
        NodeInfo {
            id: id(node),
            name: format!("node-{node}"),
            zone: zone.into(),
            weight: 1,
            peer_addr: format!("node-{node}.life-{life}.example:7701"),
            peer_socket: None,
            client_addr: format!("node-{node}.life-{life}.example:7700"),
            version: "0.1.0".into(),
            incarnation: life,
            instance: 0,
            start: 0,
            disk_used_bytes: 123_456_789,
            disk_available_bytes: 9_876_543_210,
            heartbeat: 0,
        }
    }

    /// Starts a node, which does not serve yet.
    fn boot(&mut self, node: usize, known: Vec<NodeInfo>, seeds: Vec<String>, zone: String) {
        let (life, starts) = self.nodes.get(node).map_or((1, 1), |node| (node.life, node.starts + 1));
        let info = self.info(node, life, &zone);
        let address = info.peer_addr.clone();
        self.addresses.retain(|_, at| *at != node);
        self.addresses.insert(address.clone(), node);
        let seed = self.random.bits();
        let gossip = Gossip::new(info, known, Registry::default(), seeds.clone(), self.options.clone(), self.now, seed);
        let state = State::Running;
        let fresh = Node { gossip, state, address, frozen: None, ahead: Duration::ZERO, seeds, zone, life, starts };
        if node < self.nodes.len() {
            self.nodes[node] = fresh;
        } else {
            self.nodes.push(fresh);
        }
        let phase = ms(self.random.below(TICK.as_millis() as u64));
        self.push(self.now + phase, node, Event::Tick);
    }

    /// Adds a node that only knows one address. It serves at once.
    pub(crate) fn join(&mut self, through: usize) -> usize {
        let (node, seed) = (self.nodes.len(), self.nodes[through].address.clone());
        self.boot(node, Vec::new(), vec![seed], "z0".into());
        self.nodes[node].gossip.begin(1, 1);
        node
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].state = State::Killed;
    }

    pub(crate) fn pause(&mut self, node: usize, duration: Duration) {
        self.nodes[node].state = State::PausedUntil(self.now + duration);
    }

    /// Restarts a killed node with the records it had persisted, at another address if `moved`. It does not serve yet.
    pub(crate) fn restart(&mut self, node: usize, moved: bool, seeds: Option<Vec<String>>) {
        let known = self.nodes[node].gossip.members().infos();
        let (seeds, zone) = (seeds.unwrap_or(self.nodes[node].seeds.clone()), self.nodes[node].zone.clone());
        self.nodes[node].life += 1;
        let address = self.nodes[node].address.clone();
        self.boot(node, known, seeds, zone);
        if !moved {
            self.addresses.insert(address, node);
        }
    }

    /// Replaces the node's directory by a copy from its first start.
    pub(crate) fn forget_lives(&mut self, node: usize) {
        self.nodes[node].life = 0;
        let (seeds, zone) = (self.nodes[node].seeds.clone(), self.nodes[node].zone.clone());
        let this = self.info(node, 1, &zone);
        let initial_members =
            (0..self.nodes.len()).filter(|&other| other != node).map(|other| self.info(other, 1, "z0"));
        let known = initial_members.collect();
        self.nodes[node].gossip =
            Gossip::new(this, known, Registry::default(), seeds, self.options.clone(), self.now, 1);
    }

    pub(crate) fn serve(&mut self, node: usize) {
        let life = self.nodes[node].life;
        self.nodes[node].gossip.begin(life, life);
    }

    pub(crate) fn address(&self, node: usize) -> String {
        self.nodes[node].address.clone()
    }

    /// Stops the node's clock, while everything else goes on.
    pub(crate) fn freeze_clock(&mut self, node: usize) {
        self.nodes[node].frozen = Some(self.local(node));
    }

    pub(crate) fn thaw_clock(&mut self, node: usize, ahead: Duration) {
        self.nodes[node].frozen = None;
        self.nodes[node].ahead += ahead;
    }

    fn local(&self, node: usize) -> Duration {
        self.nodes[node].frozen.unwrap_or(self.now + self.nodes[node].ahead)
    }

    pub(crate) fn liveness(&self, by: usize, of: usize) -> Liveness {
        self.nodes[by].gossip.liveness(id(of), self.local(by))
    }

    fn push(&mut self, at: Duration, node: usize, event: Event) {
        self.pushed += 1;
        self.queue.push(Reverse((at, self.pushed)));
        self.events.insert(self.pushed, (node, self.nodes[node].starts, event));
    }

    fn post(&mut self, from: usize, to: usize, event: Event, bytes: usize) {
        self.bytes += bytes as u64;
        self.messages += 1;
        if self.random.below(100) < self.loss_percent || self.cuts.contains(&(from, to)) {
            return;
        }
        let most = if self.random.below(100) == 0 { LATE_MS } else { DELAY_MS };
        let delay = ms(1 + self.random.below(most)) + self.round_trip / 2;
        self.push(self.now + delay, to, event);
    }

    /// Processes one event. Returns the node that it concerned, if that node is running.
    fn step(&mut self) -> Option<usize> {
        let Reverse((at, key)) = self.queue.pop().expect("invariant: there is always a next tick");
        let (node, starts, event) = self.events.remove(&key).expect("invariant: every key in the queue has an event");
        self.now = self.now.max(at);
        match self.nodes[node].state {
            State::Running => {}
            State::PausedUntil(until) if until <= self.now => self.nodes[node].state = State::Running,
            State::PausedUntil(until) => {
                if starts == self.nodes[node].starts {
                    self.push(until, node, event);
                }
                return None;
            }
            State::Killed => return None,
        }
        if starts != self.nodes[node].starts {
            return None;
        }
        self.happen(node, event);
        Some(node)
    }

    fn happen(&mut self, node: usize, event: Event) {
        let local = self.local(node);
        match event {
            Event::Tick => {
                self.nodes[node].gossip.tick(local);
                self.push(self.now + TICK, node, Event::Tick);
            }
            Event::Request { from, request } => {
                let reply = self.nodes[node].gossip.handle(id(from), request.message.clone(), local);
                let (bytes, reply) = (reply.encode().len(), Box::new(reply));
                self.post(node, from, Event::Reply { from: id(node), request, reply }, bytes);
            }
            Event::Reply { from, request, reply } => {
                self.nodes[node].gossip.reply(from, &request, *reply, local);
            }
        }
        self.carry_out(node);
    }

    /// Does what a driver does after each event: makes the registry durable and sends requests.
    fn carry_out(&mut self, node: usize) {
        let gossip = &mut self.nodes[node].gossip;
        let incoming = gossip.take_incoming();
        if !incoming.is_empty() {
            let mut registry = gossip.registry().clone();
            let changed = registry.merge(incoming, 1_000_000);
            gossip.adopt(registry, changed);
        }
        for request in gossip.take_requests() {
            let bytes = request.message.encode().len();
            self.asked_for_help += u64::from(matches!(request.message, Message::AskProbe(_)));
            let Some(&to) = self.addresses.get(&request.address) else { continue };
            if request.node.is_none_or(|expected| expected == id(to)) {
                self.post(node, to, Event::Request { from: node, request: Box::new(request) }, bytes);
            }
        }
    }

    /// Sets the properties of a bucket on a node.
    pub(crate) fn set(&mut self, node: usize, name: &str, value: &str) {
        let gossip = &mut self.nodes[node].gossip;
        let mut registry = gossip.registry().clone();
        registry.set(name, Some(value.into()), id(node), 1).unwrap();
        gossip.publish(registry, vec![name.into()]);
        self.carry_out(node);
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        self.run_watched(duration, |_, _| {});
    }

    /// Runs for `duration`, and calls `look` for a node after each of its events.
    pub(crate) fn run_watched(&mut self, duration: Duration, mut look: impl FnMut(&Self, usize)) {
        let end = self.now + duration;
        while self.queue.peek().is_some_and(|Reverse((at, _))| *at <= end) {
            if let Some(node) = self.step() {
                look(self, node);
            }
        }
        self.now = end;
    }

    /// Runs until a condition holds. Returns how long that took, or `None` if it took longer than `limit`.
    pub(crate) fn until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> Option<Duration> {
        let begin = self.now;
        while self.now < begin + limit {
            if holds(self) {
                return Some(self.now - begin);
            }
            self.run(ms(10));
        }
        None
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].state == State::Running).collect()
    }

    /// Whether all other running nodes believe this about a node.
    pub(crate) fn all_believe(&self, of: usize, liveness: Liveness) -> bool {
        self.running().into_iter().filter(|&by| by != of).all(|by| self.liveness(by, of) == liveness)
    }

    pub(crate) fn all_up(&self) -> bool {
        let running = self.running();
        running.iter().all(|&of| self.all_believe(of, Liveness::Up))
    }
}

/// The value that `percent` of the values do not exceed.
pub(crate) fn percentile(values: &mut [Duration], percent: usize) -> Duration {
    values.sort();
    let rank = (values.len() * percent).div_ceil(100).max(1) - 1;
    values[rank]
}
