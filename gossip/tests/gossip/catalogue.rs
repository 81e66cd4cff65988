//! G21 to G25: the catalogues of five members, on a network that loses, delays and reorders messages.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use rondo_gossip::catalogue::{
    Catalogue, CatalogueRequest, CatalogueResponse, ClusterSituation, Edit, EditError, Edited, Edition, Entries, Writes,
};
use rondo_gossip::decisions::{AcceptorState, Decided};
use rondo_gossip::{Entry, Registry};
use rondo_ring::topology::{Change, Role, TopologyFacts};
use rondo_ring::{ClusterVersion, NodeId, PartitionCount, Random, ReplicationFactor, Topology, TopologyMember};

const STEP: Duration = Duration::from_millis(25);
const NODES: usize = 5;

/// Appends its number to the entry `log`, and replaces the entry of an earlier number by its own.
struct Append(usize, mpsc::Sender<(usize, Edited)>);

impl Edit for Append {
    fn apply(&mut self, entries: &dyn Entries) -> Writes {
        assert_eq!(entries.count(), entries.values().count());
        let log = format!("{} {}", entries.value("log").unwrap_or_default(), self.0);
        vec![("log".into(), Some(log)), ((self.0 / 2).to_string(), None), (self.0.to_string(), Some("x".repeat(200)))]
    }

    fn finish(self: Box<Self>, result: Edited) {
        self.1.send((self.0, result)).unwrap();
    }
}

struct World {
    nodes: Vec<Catalogue>,
    registries: [Registry; NODES],
    topology: Topology,
    /// No message reaches or leaves these nodes.
    cut: BTreeSet<NodeId>,
    /// Who has asked whom for what, and the answer if there is one already.
    packets: Vec<(NodeId, NodeId, CatalogueRequest, Option<CatalogueResponse>)>,
    loss_per_mille: u64,
    results: mpsc::Receiver<(usize, Edited)>,
    sender: mpsc::Sender<(usize, Edited)>,
    edits: usize,
    random: Random,
    now: Duration,
}

fn id(index: usize) -> NodeId {
    NodeId(index as u128)
}

fn prevails(entry: &Entry) -> bool {
    entry.value.as_deref() == Some("linearizable")
}

impl World {
    fn new(seed: u64, version: ClusterVersion) -> Self {
        let member =
            |i| TopologyMember { id: id(i), name: format!("n{i}"), zone: "z".into(), weight: 1, role: Role::Normal };
        let (partitions, n) = (PartitionCount::new(8).unwrap(), ReplicationFactor::new(1).unwrap());
        let mut topology = Topology::bootstrap((0..NODES).map(member).collect(), partitions, n).unwrap();
        topology.set_cluster_version(version);
        let (mut random, (sender, results)) = (Random::new(seed), mpsc::channel());
        let first = || AcceptorState::new(Edition::first(&topology));
        let mut nodes: Vec<_> =
            (0..NODES).map(|i| Catalogue::new(id(i), first(), Arc::default(), prevails, random.bits())).collect();
        nodes.iter_mut().for_each(Catalogue::confirm_disk);
        let (registries, cut, packets, now) = Default::default();
        Self { nodes, registries, topology, cut, packets, loss_per_mille: 0, results, sender, edits: 0, random, now }
    }

    fn restart(&mut self, node: usize) {
        let (state, base) = (self.nodes[node].state().clone(), self.nodes[node].base().clone());
        self.nodes[node] = Catalogue::new(id(node), state, base, prevails, self.random.bits());
        self.nodes[node].confirm_disk();
        self.packets.retain(|(asker, ..)| *asker != id(node));
    }

    fn edit(&mut self, node: usize) {
        self.edits += 1;
        self.nodes[node].edit(Box::new(Append(self.edits, self.sender.clone())), self.now);
    }

    /// Makes an edit, and waits for its result.
    fn edited(&mut self, node: usize) -> Edited {
        self.edit(node);
        let result = (0..500).find_map(|_| {
            self.run(1);
            self.results.try_recv().ok()
        });
        result.expect("every edit gets a result").1
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += STEP;
            let (to, from) = (self.random.index(NODES), self.random.index(NODES));
            let epoch = self.nodes[from].state().known.epoch();
            self.nodes[to].hear(id(from), epoch, self.now);
            let (down, silent) = (BTreeSet::new(), self.cut.clone());
            let situation = ClusterSituation {
                topology: &self.topology,
                down,
                silent,
                distance: Default::default(),
                is_serving: true,
            };
            for (i, node) in self.nodes.iter_mut().enumerate() {
                self.packets
                    .extend(node.tick(&situation, self.now).into_iter().map(|(to, asked)| (id(i), to, asked, None)));
            }
            self.deliver();
        }
    }

    fn deliver(&mut self) {
        for (asker, asked, request, answer) in std::mem::take(&mut self.packets) {
            if self.cut.contains(&asker) || self.cut.contains(&asked) || self.random.chance(self.loss_per_mille) {
                continue;
            }
            match answer {
                _ if self.random.chance(300) => self.packets.push((asker, asked, request, answer)),
                Some(answer) => self.nodes[asker.0 as usize].reply(asked, &request, answer, self.now),
                None => {
                    let at = asked.0 as usize;
                    let answer = self.nodes[at].handle(asker, request.clone(), &self.registries[at], self.now);
                    self.packets.push((asker, asked, request, Some(answer)));
                }
            }
        }
    }

    fn entries(&self, node: usize) -> BTreeMap<String, String> {
        self.nodes[node].table().values().map(|(name, value)| (name.into(), value.into())).collect()
    }
}

#[test]
fn an_acknowledged_edit_is_applied_once_and_a_refused_one_never() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..20 {
        let mut world = World::new(seed, ClusterVersion::CATALOGUE);
        world.loss_per_mille = 100;
        for _ in 0..80 {
            let node = world.random.index(NODES);
            match world.random.below(10) {
                0 => world.restart(node),
                1 => world.cut = (0..NODES).map(id).filter(|_| world.random.chance(300)).collect(),
                _ => world.edit(node),
            }
            let steps = world.random.index(20);
            world.run(steps);
        }
        (world.loss_per_mille, world.cut) = (0, BTreeSet::new());
        world.run(700);
        let entries = world.entries(0);
        (1..NODES).for_each(|node| assert_eq!(world.entries(node), entries, "seed {seed}"));
        for (number, result) in world.results.try_iter() {
            let times = entries["log"].split(' ').filter(|logged| *logged == number.to_string()).count();
            let allowed = match result {
                Ok(_) | Err(EditError::NotInForce) => (1, 1),
                Err(EditError::Unconfirmed) => (0, 1),
                Err(_) => (0, 0),
            };
            assert!((allowed.0..=allowed.1).contains(&times), "seed {seed}: {result:?}, but applied {times} times");
            outcomes.insert(allowed);
        }
        assert_eq!(world.edited(0).map(|confirmed| confirmed.len()), Ok(NODES), "seed {seed}");
    }
    assert_eq!(outcomes.len(), 3, "every outcome occurs");
}

#[test]
fn no_node_starves_while_all_have_clients() {
    let mut world = World::new(1, ClusterVersion::CATALOGUE);
    for _ in 0..100 {
        (0..NODES).for_each(|node| world.edit(node));
        world.run(8);
    }
    world.run(500);
    assert_eq!(world.results.try_iter().filter(|(_, result)| result.is_ok()).count(), 100 * NODES);
}

#[test]
fn the_voters_follow_the_topology() {
    let mut world = World::new(1, ClusterVersion::CATALOGUE);
    let leaves =
        TopologyFacts { changes: (0..3).map(|node| Change::Leave(id(node))).collect(), ..TopologyFacts::default() };
    world.topology = world.topology.advance(&leaves).unwrap();
    world.run(40);
    world.cut = (0..3).map(id).collect();
    assert_eq!(world.edited(4), Ok([id(3), id(4)].into()));
}

#[test]
fn a_recovery_keeps_what_any_survivor_knows() {
    for behind in [3, 4] {
        let mut world = World::new(1, ClusterVersion::CATALOGUE);
        world.cut = [id(behind)].into();
        (0..12).for_each(|_| drop(world.edited(0).unwrap()));
        world.cut = (0..3).map(id).collect();
        world.topology = world.topology.recover(&[id(3), id(4)].into(), 7).unwrap().topology;
        world.edited(behind).unwrap();
        assert_eq!(world.entries(behind)["log"], " 1 2 3 4 5 6 7 8 9 10 11 12 13");
    }
}

#[test]
fn the_registries_of_all_members_are_taken_over() {
    let mut world = World::new(1, ClusterVersion::FIRST);
    let mut set = |node: usize, name: &str, value: Option<&str>, wall_us| {
        world.registries[node].set(name, value.map(Into::into), id(node), wall_us).unwrap();
    };
    set(1, "locks", Some("linearizable"), 1);
    set(2, "locks", Some("eventual"), 2);
    set(0, "token:1", Some("leaked"), 3);
    set(4, "token:1", None, 7 * Registry::DRIFT_US_MAX);
    (0..200).for_each(|number| set(3, &format!("b{number}"), Some(&"x".repeat(4_000)), 4));
    world.cut = [id(4)].into();
    assert_eq!(world.edited(1), Err(EditError::AwaitsMembers));
    world.cut.clear();
    world.run(30);
    // This node must fetch a base of several pages.
    world.cut = [id(2)].into();
    world.run(200);
    world.cut.clear();
    world.run(100);
    for node in 0..NODES {
        let entries = world.entries(node);
        assert_eq!((entries.len(), &*entries["locks"], entries.get("token:1")), (201, "linearizable", None));
    }
    world.edited(2).unwrap();
}

#[test]
fn the_members_go_on_after_most_voters_had_old_disks() {
    for old_disks in 1..=NODES {
        let mut world = World::new(1, ClusterVersion::CATALOGUE);
        world.edited(0).unwrap();
        let voters = world.topology.voters().to_vec();
        voters.iter().take(old_disks).for_each(|voter| world.nodes[voter.0 as usize].distrust_disk());
        world.run(400);
        world.edited(4).unwrap();
        assert_eq!(world.entries(4)["log"], " 1 2");
        assert_eq!(world.nodes[4].state().known.epoch().recovery(), u16::from(2 * old_disks > voters.len()));
    }
}

/// G25. Branches of similar lengths have their bases at the same positions.
#[test]
fn the_members_agree_again_after_old_disks_have_decided_a_second_time() {
    for (first, second) in [(1, 1), (2, 5), (5, 2), (7, 7), (7, 8), (8, 7), (7, 45)] {
        let mut world = World::new(1, ClusterVersion::CATALOGUE);
        let snapshots = World::new(2, ClusterVersion::CATALOGUE).nodes;
        (0..first).for_each(|_| drop(world.edited(0).unwrap()));
        world.run(40);
        world.nodes.splice(1.., snapshots.into_iter().skip(1));
        world.cut = [id(0)].into();
        (0..second).for_each(|_| drop(world.edited(1).unwrap()));
        world.cut.clear();
        // A node that starts asks the others for their editions.
        world.packets.push((
            id(0),
            id(1),
            CatalogueRequest::Decision(rondo_gossip::decisions::DecisionRequest::Ask),
            None,
        ));
        world.run(400);
        (1..NODES).for_each(|node| assert_eq!(world.entries(node), world.entries(0), "{first} and {second} edits"));
    }
}

#[test]
fn a_node_has_caught_up_once_it_has_the_editions_of_most_voters() {
    let mut world = World::new(1, ClusterVersion::HIGHEST);
    world.cut = [id(4)].into();
    world.edited(0).unwrap();
    world.run(100);
    world.restart(4);
    world.run(400);
    assert!(!world.nodes[4].has_caught_up(&world.topology), "time alone shows nothing");
    world.cut.clear();
    world.run(200);
    assert!(world.nodes[4].has_caught_up(&world.topology));
}

#[test]
fn the_catalogue_recovers_if_most_voters_have_old_disks_or_have_gone() {
    let mut world = World::new(1, ClusterVersion::HIGHEST);
    world.cut = [id(3), id(4)].into();
    let changes = world.cut.iter().copied().map(Change::Remove).collect();
    world.topology = world
        .topology
        .advance(&TopologyFacts { changes, down: world.cut.clone(), ..TopologyFacts::default() })
        .unwrap();
    world.nodes[..2].iter_mut().for_each(Catalogue::distrust_disk);
    world.run(800);
    world.edited(2).unwrap();
}
