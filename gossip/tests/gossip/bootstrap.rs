//! Tests of G1 to G3 with message loss, delay, reordering and restarts. No two foundings share a member. When the
//! network has healed, exactly the expected number of nodes form one cluster.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_gossip::bootstrap::{BootstrapOptions, CandidateAddress, Candidates, Request};
use rondo_gossip::{Bootstrap, BootstrapState, Message, NodeInfo};
use rondo_ring::{ClusterVersion, NodeId, PartitionCount, Random, ReplicationFactor};

#[derive(Clone)]
enum InFlight {
    Request { from: usize, to: usize, request: Box<Request> },
    Reply { from: usize, to: usize, request: Box<Request>, reply: Box<Message> },
}

struct Cluster {
    random: Random,
    nodes: Vec<Bootstrap>,
    expect: u8,
    network: BTreeMap<(Duration, u64), InFlight>,
    now: Duration,
    sent: u64,
    loss_percent: u64,
    restart_per_mille: u64,
    restarts: u64,
    committed: BTreeSet<u128>,
}

fn info(i: usize) -> NodeInfo {
    // The ids are in another order than the addresses, so the proposer is not always the first node.
    let id = NodeId(((i as u128 * 7) % 11) << 64 | i as u128);
    NodeInfo {
        id,
        name: format!("n{i}"),
        zone: "z".into(),
        weight: 1,
        peer_addr: format!("host{i}:1"),
        peer_socket: None,
        client_addr: format!("host{i}:2"),
        version: "test".into(),
        incarnation: 1,
        instance: 0,
        start: 0,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}

fn options_of(expect: u8) -> Option<BootstrapOptions> {
    let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
    Some(BootstrapOptions { expect, partitions, n })
}

impl Cluster {
    fn new(seed: u64, nodes: usize, expect: u8) -> Self {
        let mut random = Random::new(seed);
        let (loss_percent, restart_per_mille) = (random.below(40), random.below(8));
        let machine = |i| Self::boot(i, nodes, expect, BootstrapState::Free);
        Self {
            random,
            nodes: (0..nodes).map(machine).collect(),
            expect,
            network: BTreeMap::new(),
            now: Duration::ZERO,
            sent: 0,
            loss_percent,
            restart_per_mille,
            restarts: 0,
            committed: BTreeSet::new(),
        }
    }

    /// Every node has two seeds: the first node and the next one.
    fn boot(i: usize, nodes: usize, expect: u8, state: BootstrapState) -> Bootstrap {
        let seeds = vec![info(0).peer_addr, info((i + 1) % nodes).peer_addr];
        Bootstrap::new(info(i), options_of(expect), seeds, state)
    }

    fn send(&mut self, message: InFlight) {
        if self.random.below(100) >= self.loss_percent {
            let delay = Duration::from_millis(1 + self.random.below(400));
            self.sent += 1;
            self.network.insert((self.now + delay, self.sent), message);
        }
    }

    fn step(&mut self) {
        self.now += Duration::from_millis(10);
        while let Some(entry) = self.network.first_entry().filter(|entry| entry.key().0 <= self.now) {
            match entry.remove() {
                InFlight::Request { from, to, request } => {
                    let reply = self.nodes[to].handle(info(from).id, request.message.clone(), self.now);
                    self.send(InFlight::Reply { from: to, to: from, request, reply: Box::new(reply) });
                }
                InFlight::Reply { from, to, request, reply } => {
                    self.nodes[to].reply(info(from).id, &request.message, *reply, self.now);
                }
            }
        }
        for i in 0..self.nodes.len() {
            if self.random.below(1_000) < self.restart_per_mille {
                self.nodes[i] = Self::boot(i, self.nodes.len(), self.expect, self.nodes[i].state().clone());
                self.restarts += 1;
            }
            let fresh = u128::from(self.random.bits());
            for request in self.nodes[i].tick(self.now, fresh) {
                let to = (0..self.nodes.len()).find(|&j| info(j).peer_addr == request.address).unwrap();
                self.send(InFlight::Request { from: i, to, request: Box::new(request) });
            }
        }
        self.check();
    }

    /// G1: no node is in two foundings. G2: every cluster has the expected number of members.
    fn check(&mut self) {
        let formed: BTreeMap<_, _> = self.nodes.iter().filter_map(Bootstrap::formed).map(|f| (f.cluster, f)).collect();
        let mut members = BTreeSet::new();
        for bootstrap_record in formed.values() {
            assert_eq!(bootstrap_record.members.len(), usize::from(self.expect));
            assert!(
                bootstrap_record.members.iter().all(|member| members.insert(member.id)),
                "a node is a member of two clusters"
            );
        }
        assert!(self.committed.iter().all(|cluster| formed.contains_key(cluster)), "a commit was undone");
        self.committed.extend(formed.keys());
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
    }

    fn heal(&mut self) {
        (self.loss_percent, self.restart_per_mille) = (0, 0);
        self.run(Duration::from_secs(40));
    }

    fn formed(&self) -> usize {
        self.nodes.iter().filter(|node| node.formed().is_some()).count()
    }
}

#[test]
fn exactly_the_expected_nodes_form_one_cluster_whatever_the_network_does() {
    let mut restarts = 0;
    for seed in 0..120 {
        let expect = 1 + (seed % 7) as u8;
        let mut cluster = Cluster::new(seed, usize::from(expect), expect);
        cluster.run(Duration::from_secs(20));
        cluster.heal();
        assert_eq!(cluster.formed(), usize::from(expect), "seed {seed}");
        assert_eq!(cluster.committed.len(), 1, "seed {seed}");
        assert!(cluster.nodes.iter().all(Bootstrap::is_quiet), "seed {seed}");
        restarts += cluster.restarts;
    }
    assert!(restarts > 100, "vacuous: only {restarts} restarts");
}

#[test]
fn two_nodes_too_many_are_told_and_found_nothing() {
    for seed in 0..60 {
        let expect = 2 + (seed % 4) as u8;
        let mut cluster = Cluster::new(1_000 + seed, usize::from(expect) + 2, expect);
        cluster.loss_percent = cluster.loss_percent.min(10);
        cluster.run(Duration::from_secs(20));
        cluster.heal();
        // With two spare nodes, a second cluster needs a partitioned network. Even then no node is in both (`check`).
        let clusters = cluster.committed.len();
        assert_eq!(cluster.formed(), clusters * usize::from(expect), "seed {seed}");
        assert!(clusters >= 1, "seed {seed}");
        for spare in cluster.nodes.iter().filter(|node| node.formed().is_none()) {
            assert!(spare.waiting_for().contains("existing cluster"), "seed {seed}: {}", spare.waiting_for());
        }
    }
}

#[test]
fn an_initial_member_says_how_many_nodes_are_missing() {
    let mut node = Bootstrap::new(info(0), options_of(4), Vec::new(), BootstrapState::Free);
    assert_eq!(node.waiting_for(), "3 more nodes: 1 of 4 is here");
    for (other, options, expected) in [
        (1, options_of(4), "2 more nodes: 2 of 4 are here"),
        (2, None, "2 more nodes: 2 of 4 are here"),
        (3, options_of(4), "1 more node: 3 of 4 are here"),
        (4, options_of(4), "the cluster to bootstrap: every node is here"),
    ] {
        let introduction =
            Candidates { this: info(other), options, known: Vec::new(), formed: None, version: ClusterVersion::FIRST };
        node.handle(info(other).id, Message::Introduce(introduction), Duration::ZERO);
        assert_eq!(node.waiting_for(), expected);
    }
}

#[test]
fn a_node_without_a_cluster_says_how_to_get_one() {
    let node = |seeds| Bootstrap::new(info(0), None, seeds, BootstrapState::Free);
    let alone = node(Vec::new()).waiting_for();
    assert!(["--bootstrap-expect 1", "--seeds", "rondo dev"].iter().all(|remedy| alone.contains(remedy)), "{alone}");

    // A mistyped seed must not lead to a second cluster.
    let mut seeded = node(vec!["a:1".into(), "b:2".into()]);
    let unanswered = seeded.waiting_for();
    assert!(unanswered.contains("no seed responds (a:1, b:2)") && !unanswered.contains("bootstrap"), "{unanswered}");
    seeded.on_answer_at("b:2", info(1).id);
    let answered = seeded.waiting_for();
    assert!(answered.contains("(b:2)") && answered.contains("--bootstrap-expect K"), "{answered}");
}

#[test]
fn initial_members_who_disagree_say_so() {
    let mut cluster = Cluster::new(5, 2, 2);
    let options = BootstrapOptions {
        expect: 2,
        partitions: PartitionCount::new(32).unwrap(),
        n: ReplicationFactor::new(3).unwrap(),
    };
    cluster.nodes[1] = Bootstrap::new(info(1), Some(options), vec![info(0).peer_addr], BootstrapState::Free);
    cluster.heal();
    assert_eq!(cluster.formed(), 0);
    for node in &cluster.nodes {
        assert!(node.waiting_for().contains("32") && node.waiting_for().contains("16"), "{}", node.waiting_for());
    }
}

#[test]
fn two_nodes_of_one_name_say_so() {
    let mut cluster = Cluster::new(6, 2, 2);
    let duplicate = NodeInfo { name: info(0).name, ..info(1) };
    cluster.nodes[1] = Bootstrap::new(duplicate, options_of(2), vec![info(0).peer_addr], BootstrapState::Free);
    cluster.heal();
    assert_eq!(cluster.formed(), 0);
    assert!(cluster.nodes.iter().all(|node| node.waiting_for().contains("both called \"n0\"")));
}

/// Delivers the requests of all nodes, each to the node that has the address at the moment.
fn exchange(nodes: &mut [Bootstrap], addresses: &[String], now: Duration) {
    for from in 0..nodes.len() {
        for Request { address, node, message } in nodes[from].tick(now, now.as_millis()) {
            let Some(to) = addresses.iter().position(|at| *at == address) else { continue };
            let id = info(to).id;
            if node.is_none_or(|node| node == id) {
                let reply = nodes[to].handle(info(from).id, message.clone(), now);
                nodes[from].reply(id, &message, reply, now);
            }
        }
    }
}

/// n0 has the smallest id and proposes. Then all nodes restart at other addresses, with one seed that is not the
/// proposer. If `committed` is set, n0 knows by then that all have accepted; otherwise no node does.
fn restart_elsewhere(committed: bool) {
    let boot = |i: usize, address: &str, state| {
        let this = NodeInfo { peer_addr: address.into(), ..info(i) };
        Bootstrap::new(this, options_of(3), vec!["host1:new".into()], state)
    };
    let mut nodes: Vec<_> = (0..3).map(|i| boot(i, &info(i).peer_addr, BootstrapState::Free)).collect();
    let everyone = [0, 1, 2].map(info);
    for other in &everyone[1..] {
        let known =
            |info: &NodeInfo| CandidateAddress { node: info.id, peer_addr: info.peer_addr.clone(), peer_socket: None };
        let known = everyone.iter().map(known).collect();
        let introduction = Candidates {
            this: other.clone(),
            options: options_of(3),
            known,
            formed: None,
            version: ClusterVersion::FIRST,
        };
        nodes[0].handle(other.id, Message::Introduce(introduction), Duration::ZERO);
    }
    nodes[0].on_answer_at("host1:new", everyone[1].id);
    let now = Duration::from_secs(1);
    nodes[0].tick(now, 1);
    let proposals = nodes[0].tick(now + Duration::from_millis(200), 2);
    assert_eq!(proposals.len(), 2, "one proposal to each other founder");
    for Request { node, message, .. } in proposals {
        let to = everyone.iter().position(|info| Some(info.id) == node).unwrap();
        let reply = nodes[to].handle(everyone[0].id, message.clone(), now);
        assert_eq!(reply, Message::Accepted);
        if committed || to == 1 {
            nodes[0].reply(everyone[to].id, &message, reply, now);
        }
    }
    assert_eq!(nodes[0].formed().is_some(), committed);

    let addresses = ["host0:new", "host1:new", "host2:new"].map(String::from);
    let states: Vec<_> = nodes.iter().map(|node| node.state().clone()).collect();
    let mut nodes: Vec<_> = (0..3).map(|i| boot(i, &addresses[i], states[i].clone())).collect();
    for tick in 0..100 {
        exchange(&mut nodes, &addresses, now + Duration::from_millis(100 * tick));
    }
    let clusters: BTreeSet<_> = nodes.iter().map(|node| node.formed().map(|formed| formed.cluster)).collect();
    assert_eq!(clusters.len(), 1, "{clusters:?}");
    assert!(clusters.iter().all(Option::is_some));
}

#[test]
fn a_bootstrap_cut_short_is_found_again_at_other_addresses() {
    restart_elsewhere(false);
}

#[test]
fn a_commit_cut_short_is_found_again_at_other_addresses() {
    restart_elsewhere(true);
}

/// G3: there are enough nodes for several foundings.
#[test]
fn nodes_with_the_same_first_seed_found_one_cluster() {
    for (seed, expect) in (0..12).zip([1, 2, 3].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, 7, expect);
        (cluster.loss_percent, cluster.restart_per_mille) = (10, 0);
        (0..1_500).for_each(|_| cluster.step());
        let bootstrapped: BTreeSet<_> = cluster.nodes.iter().filter_map(|node| Some(node.formed()?.cluster)).collect();
        assert_eq!(bootstrapped.len(), 1, "seed {seed}");
    }
}
