//! A cluster that obeys its topologies: nodes that install them late, copy partitions, and take reads and writes.
//!
//! Writes reach exactly the nodes that must acknowledge them. Every node serves with the topology that it has
//! installed, also one that has left or was declared lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_ring::topology::{Change, PartitionCopied, Role, TopologyFacts};
use rondo_ring::{NodeId, PartitionId, Phase, Placement, Random, Topology};

use super::member;
use super::regions::REGIONS;
use crate::common::{n, node, partitions};

/// The keys of all buckets with one N, in one partition.
type ReplicaSlot = (PartitionId, u8);

struct Node {
    installed: Arc<Topology>,
    serves: bool,
    /// The writes that the node holds.
    writes: BTreeMap<ReplicaSlot, BTreeSet<usize>>,
    /// The partitions that it has copied without later sources, each with the greatest N for which its reads count (T11).
    partial: BTreeMap<PartitionId, u8>,
}

impl Node {
    fn new(installed: Arc<Topology>) -> Self {
        Self { installed, serves: true, writes: BTreeMap::new(), partial: BTreeMap::new() }
    }

    fn counts(&self, (partition, bucket): ReplicaSlot) -> bool {
        self.partial.get(&partition).is_none_or(|most| bucket <= *most)
    }
}

/// A write with W acknowledgements. A read of R replicas must find it, with R + W = N + 1.
#[derive(Clone, Copy, Debug)]
struct Write {
    id: usize,
    place: ReplicaSlot,
    w: usize,
    /// The region of a client that writes and reads at `local-quorum` instead. `w` is then the smallest majority that it needed.
    region: Option<&'static str>,
}

/// The replicas that count for a request, and how many of them a write and a read need.
struct Votes {
    of: Vec<NodeId>,
    w: usize,
    r: usize,
}

impl Write {
    /// A region without replicas needs a majority of all.
    fn votes(self, topology: &Topology, replicas: &[NodeId]) -> Votes {
        if self.region.is_none() {
            return Votes { of: replicas.to_vec(), w: self.w, r: usize::from(self.place.1) + 1 - self.w };
        }
        let near = Vec::from_iter(replicas.iter().copied().filter(|replica| topology.region(*replica) == self.region));
        let of = if near.is_empty() { replicas.to_vec() } else { near };
        Votes { w: of.len() / 2 + 1, r: of.len() / 2 + 1, of }
    }
}

pub(crate) struct World {
    pub(crate) topology: Arc<Topology>,
    nodes: BTreeMap<NodeId, Node>,
    down: BTreeSet<NodeId>,
    lost: BTreeSet<NodeId>,
    changes: Vec<Change>,
    complete: BTreeSet<PartitionCopied>,
    acknowledged: Vec<Write>,
    writes: usize,
}

impl World {
    /// A cluster of the members 0, 1, …
    pub(crate) fn new(topology: Topology) -> Self {
        let topology = Arc::new(topology);
        let node = |id| (id, Node::new(topology.clone()));
        Self {
            nodes: topology.members().iter().map(|m| node(m.id)).collect(),
            topology,
            down: BTreeSet::new(),
            lost: BTreeSet::new(),
            changes: Vec::new(),
            complete: BTreeSet::new(),
            acknowledged: Vec::new(),
            writes: 0,
        }
    }

    /// Requests a change. A member is only given up if the places of the last one have been filled again, because more
    /// losses at a time can lose data.
    pub(crate) fn request(&mut self, change: Change) {
        if let Change::Remove(id) | Change::Replace { lost: id, .. } = &change {
            if !self.can_give_up(&change) {
                return;
            }
            self.down.insert(*id);
            // Only one member can be given up in one decision, for the same reason.
            self.changes.retain(|other| !matches!(other, Change::Remove(_) | Change::Replace { .. }));
        }
        self.changes.push(change);
    }

    fn can_give_up(&self, change: &Change) -> bool {
        let is_whole = |m: &rondo_ring::TopologyMember| m.role != Role::Lost && self.nodes[&m.id].partial.is_empty();
        self.topology.members().iter().all(is_whole) && self.topology.check(change).is_ok()
    }

    /// A new member with a number that no node had before.
    pub(crate) fn newcomer(&self, zone: &str, weight: u32) -> rondo_ring::TopologyMember {
        let taken = |number: &usize| self.nodes.contains_key(&node(*number)) || self.requested(node(*number));
        let number = (0..).find(|number| !taken(number)).unwrap();
        rondo_ring::TopologyMember { weight, ..member(number, zone) }
    }

    fn requested(&self, id: NodeId) -> bool {
        self.changes.iter().any(|change| match change {
            Change::Join(new) | Change::Replace { by: new, .. } => new.id == id,
            _ => false,
        })
    }

    /// A random member.
    pub(crate) fn any_member(&self, random: &mut Random) -> NodeId {
        random.pick(self.topology.members()).unwrap().id
    }

    /// The node stops, and is considered down.
    pub(crate) fn stop(&mut self, id: NodeId) {
        self.down.insert(id);
        self.nodes.get_mut(&id).unwrap().serves = false;
    }

    /// The members of this node's region are considered down, and serve all the same.
    pub(crate) fn suspect_region_of(&mut self, id: NodeId) {
        let region = self.topology.region(id);
        self.down.extend(self.topology.members().iter().filter(|m| m.region() == region).map(|m| m.id));
    }

    /// The node is considered down, but serves all the same.
    pub(crate) fn suspect(&mut self, id: NodeId) {
        self.down.insert(id);
    }

    /// The node serves, and is considered up.
    pub(crate) fn start(&mut self, id: NodeId) {
        self.down.remove(&id);
        self.nodes.get_mut(&id).unwrap().serves = true;
    }

    /// The voters decide on the next topology. Returns the previous one if there was anything to decide.
    pub(crate) fn decide(&mut self) -> Option<Arc<Topology>> {
        let facts = TopologyFacts {
            changes: std::mem::take(&mut self.changes),
            down: self.down.clone(),
            installed: self.nodes.iter().map(|(id, node)| (*id, node.installed.epoch())).collect(),
            complete: self.complete.clone(),
            ..TopologyFacts::default()
        };
        let next = Arc::new(self.topology.advance(&facts)?);
        let previous = std::mem::replace(&mut self.topology, next);
        for member in self.topology.members() {
            self.nodes.entry(member.id).or_insert(Node::new(self.topology.clone()));
        }
        let gone = |id: &NodeId| self.topology.member(*id).is_none_or(|m| m.role == Role::Lost);
        let given_up = facts.changes.iter().filter_map(|change| match change {
            Change::Remove(id) | Change::Replace { lost: id, .. } => Some(*id).filter(gone),
            _ => None,
        });
        given_up.collect::<Vec<_>>().into_iter().for_each(|id| self.lose(id));
        Some(previous)
    }

    fn lose(&mut self, id: NodeId) {
        self.lost.insert(id);
        // A single acknowledgement may have been that of the lost node.
        self.acknowledged.retain(|write| write.w > 1);
    }

    /// An operator recovers the cluster without this member. All others accept the new topology at once. Enough of them
    /// remain to restore all copies, because the test has further losses.
    pub(crate) fn recover_without(&mut self, id: NodeId) {
        let repaired = self.can_give_up(&Change::Remove(id));
        let survivors = self.topology.members().iter().map(|m| m.id).filter(|survivor| *survivor != id).collect();
        let recovery = self.topology.recover(&survivors, 1 + u64::from(self.topology.epoch().recovery()));
        let Some(recovery) = recovery.ok().filter(|_| repaired) else { return };
        self.topology = Arc::new(recovery.topology);
        self.changes.clear();
        self.lose(id);
        for survivor in survivors {
            self.start(survivor);
            self.install(survivor);
        }
    }

    /// A member installs the last topology, and removes what it must not keep.
    pub(crate) fn install(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        if !node.serves || self.topology.member(id).is_none_or(|m| m.role == Role::Lost) {
            return;
        }
        let previous = std::mem::replace(&mut node.installed, self.topology.clone());
        let topology = &self.topology;
        node.writes.retain(|(partition, bucket), _| {
            let placement = topology.placement(*partition, n(*bucket));
            let reads = placement.read_set().contains(&id);
            let owns = reads || placement.other_set().is_some_and(|other| other.contains(&id));
            // A receiver begins with nothing: what it has may be left from an earlier move.
            let begins = placement.since > previous.epoch() && placement.phase == Phase::Filling && !reads;
            owns && !begins
        });
    }

    /// A member copies the partitions that it receives, as far as its sources have installed the same topology.
    pub(crate) fn copy(&mut self, id: NodeId) {
        let topology = self.nodes[&id].installed.clone();
        if !self.nodes[&id].serves {
            return;
        }
        for partition in partitions(topology.current()) {
            self.refill(&topology, partition, id);
            let Placement { phase, since, .. } = topology.placement(partition, n(1));
            let handovers = topology.handovers(partition);
            let Some(handover) = handovers.iter().find(|h| phase == Phase::Filling && h.receiver == id) else {
                continue;
            };
            let answers = |source: &NodeId| {
                let source = &self.nodes[source];
                source.serves && source.installed.epoch() >= since && !source.partial.contains_key(&partition)
            };
            let silent = Vec::from_iter(handover.sources.iter().copied().filter(|source| !answers(source)));
            let later = topology.later_sources(partition, handover).filter(|_| !silent.is_empty());
            if silent.iter().all(|source| later.as_ref().is_some_and(|later| later.nodes.contains(source))) {
                for bucket in 1..=7 {
                    let handovers = topology.placement(partition, n(bucket)).sources_and_receivers();
                    let sources = handovers.filter(|h| h.receiver == id).flat_map(|h| h.sources);
                    self.copy_bucket((partition, bucket), id, sources.filter(|source| !silent.contains(source)));
                }
                self.nodes.get_mut(&id).unwrap().partial.extend(later.map(|it| (partition, it.n_without.get())));
                self.complete.insert(PartitionCopied { receiver: id, partition, since });
            }
        }
    }

    /// A node that has done without later sources copies from all replicas, once they have installed the same topology.
    fn refill(&mut self, topology: &Topology, partition: PartitionId, id: NodeId) {
        let placement = topology.placement(partition, topology.n());
        let is_source = |replica: &NodeId| placement.takes_writes(id) && !self.lost.contains(replica);
        let sources = Vec::from_iter(placement.read_set().iter().copied().filter(is_source));
        let answers = |source| self.nodes[source].serves && self.nodes[source].installed.epoch() >= placement.since;
        if sources.iter().all(answers) && self.nodes.get_mut(&id).unwrap().partial.remove(&partition).is_some() {
            (1..=7).for_each(|bucket| self.copy_bucket((partition, bucket), id, sources.iter().copied()));
        }
    }

    fn copy_bucket(&mut self, place: ReplicaSlot, id: NodeId, sources: impl Iterator<Item = NodeId>) {
        for source in sources {
            let held = self.nodes[&source].writes.get(&place).cloned().unwrap_or_default();
            self.nodes.get_mut(&id).unwrap().writes.entry(place).or_default().extend(held);
        }
    }

    /// The nodes that serve and accept an operation, in random order. `accepts` gets the node's own placement.
    fn accepting(
        &self,
        place: ReplicaSlot,
        random: &mut Random,
        accepts: impl Fn(NodeId, Placement<'_>) -> bool,
    ) -> Vec<NodeId> {
        let serving = self.nodes.iter().filter(|(_, node)| node.serves);
        let accepting = serving.filter(|(id, node)| accepts(**id, node.installed.placement(place.0, n(place.1))));
        let mut all: Vec<NodeId> = accepting.map(|(id, _)| *id).collect();
        random.shuffle(&mut all);
        all
    }

    fn any_coordinator(&self, random: &mut Random) -> NodeId {
        let all: Vec<NodeId> = self.nodes.iter().filter(|(_, node)| node.serves).map(|(id, _)| *id).collect();
        random.pick(&all).copied().unwrap_or(node(0))
    }

    /// Any node coordinates a write with a random N and W.
    pub(crate) fn write(&mut self, random: &mut Random) {
        let coordinator = self.any_coordinator(random);
        let has_regions = !self.topology.places().is_empty();
        let bucket = 1 + random.below(if has_regions { 7 } else { 5 }) as u8;
        let region = REGIONS.get(random.index(REGIONS.len() + 1)).copied().filter(|_| has_regions);
        let partition = PartitionId(random.below(self.topology.current().partitions().get().into()) as u16);
        let mut write =
            Write { id: self.writes, place: (partition, bucket), w: 1 + random.index(bucket.into()), region };
        self.writes += 1;
        let topology = self.nodes[&coordinator].installed.clone();
        let accepts = |id, placement: Placement<'_>| placement.accepts_write(id, topology.epoch());
        let accepting = self.accepting(write.place, random, accepts);
        let placement = topology.placement(partition, n(bucket));
        let sets = [placement.read_set()].into_iter().chain(placement.other_set());
        let sets = Vec::from_iter(sets.map(|replicas| write.votes(&topology, replicas)));
        write.w = sets.iter().map(|set| set.w).min().unwrap();
        let mut holders: Vec<NodeId> = Vec::new();
        for id in accepting {
            let lacks = |set: &Votes| set.of.iter().filter(|replica| holders.contains(replica)).count() < set.w;
            if sets.iter().any(|set| set.of.contains(&id) && lacks(set)) {
                holders.push(id);
                self.nodes.get_mut(&id).unwrap().writes.entry(write.place).or_default().insert(write.id);
            }
        }
        let enough = |set: &Votes| set.of.iter().filter(|replica| holders.contains(replica)).count() >= set.w;
        // A single acknowledgement of a lost node is outside of the promise.
        if sets.iter().all(enough) && (write.w > 1 || !holders.iter().any(|id| self.lost.contains(id))) {
            self.acknowledged.push(write);
        }
    }

    /// Any node coordinates a read of an acknowledged write, and must find it.
    pub(crate) fn read(&self, random: &mut Random) {
        let Some(write) = random.pick(&self.acknowledged).copied() else { return };
        let coordinator = self.any_coordinator(random);
        let topology = &self.nodes[&coordinator].installed;
        let mut answers = self.accepting(write.place, random, |_, placement| placement.accepts_read(topology.epoch()));
        let placement = topology.placement(write.place.0, n(write.place.1));
        let Votes { of, r, .. } = write.votes(topology, placement.read_set());
        answers.retain(|id| of.contains(id) && self.nodes[id].counts(write.place));
        answers.truncate(r);
        // A read that only lost nodes answer is outside of the promise.
        if answers.len() == r && answers.iter().any(|id| !self.lost.contains(id)) {
            let found = answers.iter().any(|id| self.holds(*id, write));
            assert!(found, "T2: {write:?} is not at {answers:?}, asked by {coordinator}: {placement:?}");
        }
    }

    fn holds(&self, id: NodeId, write: Write) -> bool {
        self.nodes[&id].writes.get(&write.place).is_some_and(|writes| writes.contains(&write.id))
    }

    /// All members are up, and do what the topology asks for, until there is nothing left to decide.
    pub(crate) fn heal(&mut self, mut check: impl FnMut(&Topology, &Topology)) {
        for _ in 0..1_000 {
            let present: Vec<NodeId> = self.topology.members().iter().map(|m| m.id).collect();
            let survivors: Vec<NodeId> = present.iter().copied().filter(|id| !self.lost.contains(id)).collect();
            survivors.iter().for_each(|id| self.start(*id));
            present.iter().for_each(|id| self.install(*id));
            present.iter().for_each(|id| self.copy(*id));
            match self.decide() {
                Some(previous) => check(&previous, &self.topology),
                None => return,
            }
        }
        panic!("T6: the moves do not end");
    }

    /// Every choice of R replicas finds every acknowledged write.
    pub(crate) fn check_all_reads(&self) {
        for write in &self.acknowledged {
            let replicas = self.topology.placement(write.place.0, n(write.place.1)).read_set();
            let Votes { of, r, .. } = write.votes(&self.topology, replicas);
            let missing = of.iter().filter(|id| !self.holds(**id, *write)).count();
            assert!(missing < r, "T2: {write:?} is missing at {missing} of {replicas:?}");
        }
    }
}
