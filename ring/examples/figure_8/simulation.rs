//! The placement strategies of the Dynamo paper, section 6.2, and the measurements of its figure 8.

use rondo_ring::{Layout, Member, NodeId, PartitionCount, PartitionId, Random, ReplicationFactor};

/// The number of nodes in figure 8.
pub(crate) const NODES: usize = 30;
/// The number of replicas in figure 8.
pub(crate) const REPLICAS: usize = 3;
/// The number of fixed partitions in strategy 2.
pub(crate) const STRATEGY_2_PARTITIONS: usize = 1024;

/// A part of the hash space and its replicas.
pub(crate) struct Arc {
    /// Share of the hash space, 0 to 1.
    pub(crate) width: f64,
    /// Indexes of the nodes that own this part.
    pub(crate) replicas: Vec<usize>,
}

/// Mean load / maximal load. The load of a node is the share of the hash space that it owns.
pub(crate) fn efficiency(arcs: &[Arc], nodes: usize) -> f64 {
    let mut loads = vec![0.0; nodes];
    arcs.iter().for_each(|arc| arc.replicas.iter().for_each(|&replica| loads[replica] += arc.width));
    let mean = loads.iter().sum::<f64>() / nodes as f64;
    mean / loads.iter().copied().fold(0.0, f64::max)
}

/// The probability that two nodes picked at random share a part of the hash space.
pub(crate) fn scatter(arcs: &[Arc], nodes: usize) -> f64 {
    let mut meet = vec![false; nodes * nodes];
    for replicas in arcs.iter().map(|arc| &arc.replicas) {
        replicas.iter().for_each(|&a| replicas.iter().for_each(|&b| meet[a * nodes + b] = a != b));
    }
    meet.iter().filter(|&&meet| meet).count() as f64 / (nodes * (nodes - 1)) as f64
}

/// The first distinct nodes clockwise from `start`, one for each replica.
fn successors(ring: &[(u64, usize)], start: usize) -> Vec<usize> {
    let mut replicas = Vec::with_capacity(REPLICAS);
    for &(_, node) in ring[start..].iter().chain(&ring[..start]) {
        if !replicas.contains(&node) {
            replicas.push(node);
        }
        if replicas.len() == REPLICAS {
            break;
        }
    }
    replicas
}

fn random_ring(random: &mut Random, nodes: usize, tokens: usize) -> Vec<(u64, usize)> {
    let mut ring: Vec<(u64, usize)> = (0..nodes * tokens).map(|i| (random.bits(), i % nodes)).collect();
    ring.sort_unstable();
    ring
}

/// Strategy 1: T random tokens per node. The arcs between the tokens are the partitions.
pub(crate) fn strategy_1(random: &mut Random, nodes: usize, tokens: usize) -> Vec<Arc> {
    let ring = random_ring(random, nodes, tokens);
    let before = |at: usize| ring[(at + ring.len() - 1) % ring.len()].0;
    let width = |at: usize| ring[at].0.wrapping_sub(before(at)) as f64 / 2f64.powi(64);
    (0..ring.len()).map(|at| Arc { width: width(at), replicas: successors(&ring, at) }).collect()
}

/// Strategy 2: T random tokens per node. A partition of fixed size belongs to the first nodes clockwise from its end.
pub(crate) fn strategy_2(random: &mut Random, nodes: usize, tokens: usize) -> Vec<Arc> {
    let ring = random_ring(random, nodes, tokens);
    let width = u64::MAX / STRATEGY_2_PARTITIONS as u64 + 1;
    let end = |partition: usize| (partition as u64 * width).wrapping_add(width - 1);
    let start = |partition: usize| ring.partition_point(|&(token, _)| token < end(partition)) % ring.len();
    let arc = |p: usize| Arc { width: 1.0 / STRATEGY_2_PARTITIONS as f64, replicas: successors(&ring, start(p)) };
    (0..STRATEGY_2_PARTITIONS).map(arc).collect()
}

/// Strategy 3: equal partitions, of which each node gets Q/S at random. The next nodes on the ring are replicas too.
pub(crate) fn strategy_3(random: &mut Random, nodes: usize, tokens: usize) -> Vec<Arc> {
    let partitions = nodes * tokens;
    let mut holders: Vec<usize> = (0..partitions).map(|i| i % nodes).collect();
    random.shuffle(&mut holders);
    let ring: Vec<(u64, usize)> = (0..).zip(holders).collect();
    let arc = |p: usize| Arc { width: 1.0 / partitions as f64, replicas: successors(&ring, p) };
    (0..partitions).map(arc).collect()
}

/// One token per node at equal distances. The next nodes on the ring hold a node's replicas.
pub(crate) fn one_token(nodes: usize) -> Vec<Arc> {
    let replicas = |first: usize| (first..first + REPLICAS).map(|node| node % nodes).collect();
    (0..nodes).map(|first| Arc { width: 1.0 / nodes as f64, replicas: replicas(first) }).collect()
}

/// A table that gives each partition to the least loaded nodes and breaks ties at random.
pub(crate) fn least_loaded(random: &mut Random, nodes: usize, partitions: usize) -> Vec<Arc> {
    let mut loads = vec![0_usize; nodes];
    let mut next = || {
        let mut order: Vec<usize> = (0..nodes).collect();
        random.shuffle(&mut order);
        order.sort_by_key(|&node| loads[node]);
        order.truncate(REPLICAS);
        order.iter().for_each(|&node| loads[node] += 1);
        order
    };
    (0..partitions).map(|_| Arc { width: 1.0 / partitions as f64, replicas: next() }).collect()
}

/// Members of equal weight in one zone.
pub(crate) fn members(count: usize) -> Vec<Member> {
    let mut ids = Random::new(count as u64);
    let mut id = || NodeId(u128::from(ids.bits()) << 64 | u128::from(ids.bits()));
    (0..count).map(|_| Member { id: id(), zone: "zone".into(), weight: 1 }).collect()
}

/// A founding layout of this crate.
pub(crate) fn bootstrapped(members: Vec<Member>, partitions: u16) -> Layout {
    let q = PartitionCount::new(partitions).expect("a power of two");
    Layout::bootstrap(members, q, ReplicationFactor::new(REPLICAS as u8).expect("3 is allowed")).expect("valid members")
}

/// The partitions of a layout.
pub(crate) fn arcs(layout: &Layout) -> Vec<Arc> {
    let partitions = layout.partitions().get();
    let index = |node: &NodeId| layout.members().iter().position(|m| m.id == *node).expect("an owner is a member");
    let arc = |p: u16| Arc {
        width: 1.0 / f64::from(partitions),
        replicas: layout.replicas(PartitionId(p)).iter().map(index).collect(),
    };
    (0..partitions).map(arc).collect()
}

/// The mean of a measurement over this many seeds.
pub(crate) fn mean_of_seeds(seeds: u64, measure: impl Fn(&mut Random) -> f64) -> f64 {
    (0..seeds).map(|seed| measure(&mut Random::new(seed))).sum::<f64>() / seeds as f64
}
