//! T2: a read sees every acknowledged write while a partition moves. The test tries every quorum of small buckets.
//!
//! The nodes keep three promises, and each mutant breaks one. A receiver is complete before `Filled` begins. Sources
//! have installed `Filled` before `New` begins, so they refuse reads that were planned earlier. A write has W
//! acknowledgements from both sets of replicas while there are two.

use rondo_ring::topology::IncomingReplica;
use rondo_ring::{NodeId, PartitionId, Topology};
use serde_json::{Value, json};

use crate::common::n;

const PHASES: [&str; 4] = ["Old", "Filling", "Filled", "New"];
/// Nodes 0 to 4 are old replicas, 5 to 7 new ones.
const NODES: usize = 8;
const NO_REPLICA: usize = u16::MAX as usize;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mutant {
    OldReplicasAcknowledge,
    ReceiverIsIncomplete,
    SourcesAreNotFenced,
}

/// A set of nodes, with one bit for each.
type Nodes = u8;

/// A bucket with N = n on a partition that moves.
struct Bucket {
    n: u32,
    /// For each phase, the replicas that a read asks, and the sets that a write needs.
    rules: [(Nodes, Vec<Nodes>); 4],
    /// Receivers with their sources.
    handovers: Vec<(Nodes, Nodes)>,
    lost: Nodes,
}

fn id(number: usize) -> NodeId {
    NodeId(number as u128 + 1)
}

fn set(nodes: &[NodeId]) -> Nodes {
    nodes.iter().map(|node| 1 << (node.0 - 1)).sum()
}

fn subsets(of: Nodes) -> impl Iterator<Item = Nodes> {
    (0..=of).filter(move |subset| subset & !of == 0)
}

/// A topology with one partition, which moves from the replicas `old` to `new`.
fn topology(old: &[usize], new: &[usize], lost: Nodes, phase: &str) -> Topology {
    let width = old.len().max(new.len());
    let member = |number: usize| json!({"id": id(number), "zone": "z", "weight": 1});
    let layout = |epoch: u8, replicas: &[usize]| -> Value {
        let places: Vec<usize> = replicas.iter().copied().chain([NO_REPLICA; 5]).take(width).collect();
        let members: Vec<Value> = (0..NODES).map(member).collect();
        json!({"epoch": epoch, "partitions": 1, "n": width, "members": members, "owners": places})
    };
    let in_topology = |number: usize| {
        let role = if lost >> number & 1 == 1 { "Lost" } else { "Normal" };
        json!({"id": id(number), "name": number.to_string(), "zone": "z", "weight": 1, "role": role})
    };
    let value = json!({
        "version": 7, "epoch": 4, "recovery_id": 0, "voters": [id(NODES - 1)], "n": width, "since": [4], "phases": [phase],
        "members": (0..NODES).map(in_topology).collect::<Vec<_>>(), "current": layout(1, old), "next": layout(2, new),
    });
    serde_json::from_value(value).unwrap()
}

impl Bucket {
    fn new(old: &[usize], new: &[usize], lost: Nodes, bucket: u8) -> Self {
        let topologies = PHASES.map(|phase| topology(old, new, lost, phase));
        let placement = |topology| Topology::placement(topology, PartitionId(0), n(bucket));
        let rules = topologies.each_ref().map(|topology| {
            let placement = placement(topology);
            let read = set(placement.read_set());
            (read, placement.other_set().map(set).into_iter().chain([read]).collect())
        });
        let nodes = |h: IncomingReplica| (set(&[h.receiver]), set(&h.sources));
        let handovers = placement(&topologies[0]).sources_and_receivers().map(nodes).collect();
        Self { n: bucket.into(), rules, handovers, lost }
    }

    /// The sets of nodes that can hold a write that was acknowledged by W in this phase.
    fn writes(&self, phase: usize, w: u32, mutant: Option<Mutant>) -> Vec<Nodes> {
        let mut needed = self.rules[phase].1.clone();
        let all = needed.iter().fold(0, |all, set| all | set);
        if mutant == Some(Mutant::OldReplicasAcknowledge) && (phase == 1 || phase == 2) {
            needed = vec![self.rules[0].0];
        }
        let enough = |nodes: &Nodes| needed.iter().all(|set| (nodes & set).count_ones() >= w);
        // A write that only lost nodes hold is lost.
        subsets(all).filter(|nodes| enough(nodes) && nodes & !self.lost != 0).collect()
    }

    /// The nodes that hold a write in the phase `now`.
    fn holders(&self, write: Nodes, written: usize, now: usize, mutant: Option<Mutant>) -> Nodes {
        let copied = now >= 2 && written == 0 && mutant != Some(Mutant::ReceiverIsIncomplete);
        let receivers = self.handovers.iter().filter(|(_, sources)| copied && sources & write != 0);
        receivers.fold(write, |held, (receiver, _)| held | receiver)
    }

    /// The sets of nodes that can answer a read that was planned in the phase `planned`.
    fn reads(&self, planned: usize, now: usize, r: u32, mutant: Option<Mutant>) -> Vec<Nodes> {
        let fenced = now == 3 && planned < 2 && mutant != Some(Mutant::SourcesAreNotFenced);
        let refuse = self.handovers.iter().fold(0, |all, (_, sources)| if fenced { all | sources } else { 0 });
        // A read that only lost nodes answer is outside of the promise.
        let answers = |nodes: &Nodes| nodes.count_ones() == r && nodes & refuse == 0 && nodes & !self.lost != 0;
        subsets(self.rules[planned].0).filter(answers).collect()
    }

    /// Tries all writes and reads with R + W > N. Returns the number of reads, and how many of them miss the write.
    fn try_all(&self, mutant: Option<Mutant>) -> (usize, usize) {
        let (mut tried, mut missed) = (0, 0);
        let choices = (1..=self.n).flat_map(|r| (self.n - r + 1..=self.n).map(move |w| (r, w)));
        for ((r, w), written) in choices.flat_map(|choice| (0..4).map(move |written| (choice, written))) {
            let writes = self.writes(written, w, mutant);
            for (planned, now) in (0..4).flat_map(|p| (written.max(p)..4).map(move |now| (p, now))) {
                let reads = self.reads(planned, now, r, mutant);
                for write in &writes {
                    let holders = self.holders(*write, written, now, mutant);
                    tried += reads.len();
                    missed += reads.iter().filter(|read| *read & holders == 0).count();
                }
            }
        }
        (tried, missed)
    }
}

/// All rows of this length, with distinct nodes.
fn rows(length: usize) -> Vec<Vec<usize>> {
    let mut rows = vec![Vec::new()];
    for _ in 0..length {
        let longer = |row: &Vec<usize>| -> Vec<Vec<usize>> {
            let free = (0..NODES).filter(|node| !row.contains(node));
            free.map(|node| row.iter().copied().chain([node]).collect()).collect()
        };
        rows = rows.iter().flat_map(longer).collect();
    }
    rows
}

/// Rows that can follow the replicas 0, 1, … `length` − 1. Up to three new nodes replace old ones. They are named in
/// order, because their names do not matter. Of five replicas, the others keep their places, or only the order changes.
fn successors(length: usize) -> Vec<Vec<usize>> {
    let mut all = rows(length);
    all.retain(|row| {
        let mut new = row.iter().filter(|node| **node >= length).enumerate();
        let in_place = row.iter().enumerate().all(|(place, node)| *node == place || *node >= length);
        let in_order = new.clone().all(|(at, node)| *node == 5 + at);
        in_order && (length < 5 || in_place || new.next().is_none())
    });
    all
}

/// Every move to this number of replicas, for buckets of every N, with any of the leaving replicas lost. There are fewer
/// old replicas where a small cluster grows.
fn moves(length: usize) -> impl Iterator<Item = Bucket> {
    let olds = move |new: Vec<usize>| (1..=length).map(move |old| ((0..old).collect::<Vec<usize>>(), new.clone()));
    let pairs = successors(length).into_iter().flat_map(olds).filter(|(old, new)| old != new);
    pairs.flat_map(move |(old, new)| {
        let leave: Nodes = old.iter().filter(|node| !new.contains(node)).map(|node| 1 << node).sum();
        let buckets = (1..=length as u8).flat_map(move |bucket| subsets(leave).map(move |lost| (bucket, lost)));
        buckets.map(move |(bucket, lost)| Bucket::new(&old, &new, lost, bucket))
    })
}

#[test]
#[ignore = "takes long: make test-all"]
fn long_t2_a_read_sees_every_acknowledged_write_in_all_phases() {
    let results = (1..=5).flat_map(moves).map(|bucket| bucket.try_all(None));
    let (tried, missed) = results.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    assert!(tried > 10_000_000, "{tried}");
    assert_eq!(missed, 0, "of {tried} reads");
}

#[test]
fn t2_needs_every_promise_of_the_nodes() {
    for mutant in [Mutant::OldReplicasAcknowledge, Mutant::ReceiverIsIncomplete, Mutant::SourcesAreNotFenced] {
        assert!(moves(3).any(|bucket| bucket.try_all(Some(mutant)).1 > 0), "{mutant:?} breaks nothing");
    }
}

/// `quorum` is a majority of the replicas that there are. So it is another number before and after such a move.
#[test]
fn t9_majorities_meet_when_the_number_of_replicas_changes() {
    let majorities = |of: Nodes| subsets(of).filter(move |some| some.count_ones() == of.count_ones() / 2 + 1);
    for (old, new) in (1..=5).flat_map(successors).flat_map(|new| (1..=5).map(move |old| (old, new.clone()))) {
        if old == new.len() {
            continue;
        }
        let bucket = Bucket::new(&Vec::from_iter(0..old), &new, 0, 5);
        for write in majorities(bucket.rules[0].0) {
            let holders = bucket.holders(write, 0, 3, None);
            assert!(
                majorities(bucket.rules[3].0).all(|read| read & holders != 0),
                "{write:b} of {old} owners, then {new:?}"
            );
        }
    }
}
