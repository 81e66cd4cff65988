//! Evens out a layout: moves replicas, or positions among the replicas, from nodes with too many to nodes with too few.
//!
//! A new layout uses the algorithm in two ways. In `table.rs`, a *unit* is one replica of a partition. In `order.rs`,
//! it is one position among a partition's replicas, such as the first. A node's *load* is the number of units that it
//! holds. Nodes are indexes into the members.
//!
//! A node's *share* is the load that it should have. The `exact` share is seldom a whole number, so any load from its
//! `floor` to its `ceil` counts as balanced. With 16 replicas on three equal nodes, `exact` is 5.33, so 5 and 6 are
//! balanced. The loads 8, 5, 3 become 6, 5, 5 when the first node hands two units to the third.
//!
//! Sometimes A cannot hand a unit to C directly, because the rules for placing replicas forbid it for each of A's
//! partitions. Then A hands one to B, and B hands another to C. This is a *chain*, and B's load stays the same.

use std::collections::VecDeque;

use crate::share::Share;

/// Units that nodes hold and hand to each other, one unit of one partition at a time.
///
/// [`balance`] finds a shortest chain first, and then carries out its exchanges one by one. So an implementation must
/// ensure that no exchange in such a chain makes another impossible.
///
/// Take a rule such as "one replica per zone", and a chain A → B → C → D. A → B and C → D could get in each other's way
/// only if they were in the same partition, and B and D in the same zone. But then A could hand its unit to D directly,
/// so the chain is not a shortest one. (In general, the allowed sets of replicas must be the bases of a matroid.)
pub(crate) trait UnitExchange {
    /// The share that each node should hold.
    fn shares(&self) -> &[Share];

    /// The number of units that a node holds.
    fn load(&self, node: u16) -> usize;

    /// Whether `from` can hand a unit of any partition to `to`.
    fn can_hand_over(&self, from: u16, to: u16) -> bool;

    /// The best partition whose unit `from` can hand to `to`, if there is one.
    fn best_partition(&self, from: u16, to: u16) -> Option<u16>;

    /// Hands the unit of `partition` from `from` to `to`.
    fn hand_over(&mut self, partition: u16, from: u16, to: u16);
}

/// A test of a node's load against its share.
type LoadTest = fn(usize, &Share) -> bool;

/// One step in a chain of nodes: `from` hands a unit to `to`.
#[derive(Clone, Copy)]
struct Link {
    from: u16,
    to: u16,
}

/// Brings every load between the floor and the ceiling of its share. Each step takes one unit from one node and adds
/// one to another, directly if possible, otherwise over the shortest chain of nodes. The chain is an augmenting path of
/// a maximum flow, so every load that can be balanced is balanced.
pub(crate) fn balance(units: &mut impl UnitExchange) {
    let has_too_many: LoadTest = |load, share| load > share.ceil;
    let has_too_few: LoadTest = |load, share| load < share.floor;
    let has_room: LoadTest = |load, share| load < share.ceil;
    let can_spare: LoadTest = |load, share| load > share.floor;

    // The moves that help both of their nodes come first. After them, loads can still be too high or too low. Those are
    // corrected with the help of balanced nodes, which stay balanced.
    while move_one_unit(units, has_too_many, has_too_few) {}
    while move_one_unit(units, has_too_many, has_room) {}
    while move_one_unit(units, can_spare, has_too_few) {}
}

/// Takes one unit from a node that passes `is_source`, and adds one to a node that passes `is_sink`. Returns false if
/// that is impossible.
fn move_one_unit(units: &mut impl UnitExchange, is_source: LoadTest, is_sink: LoadTest) -> bool {
    let mut sources = nodes_that_pass(units, is_source);
    let mut sinks = nodes_that_pass(units, is_sink);
    if sources.is_empty() || sinks.is_empty() {
        return false;
    }

    // In both lists, the node that is furthest from its exact share comes first.
    let surplus = |node: u16| units.load(node) as f64 - units.shares()[usize::from(node)].exact;
    sources.sort_by(|&a, &b| surplus(b).total_cmp(&surplus(a)));
    sinks.sort_by(|&a, &b| surplus(a).total_cmp(&surplus(b)));

    // Try a direct move from the fullest node first. An empty chain means that no move is possible.
    let fullest = sources[0];
    let chain = match sinks.iter().find(|&&sink| units.can_hand_over(fullest, sink)) {
        Some(&sink) => vec![Link { from: fullest, to: sink }],
        None => shortest_chain(units, &sources, &sinks),
    };

    for &Link { from, to } in &chain {
        // No shorter chain exists, so no link depends on another: each exchange stays possible after the others.
        let partition =
            units.best_partition(from, to).expect("invariant: the links of a shortest chain are independent");
        units.hand_over(partition, from, to);
    }
    !chain.is_empty()
}

fn nodes_that_pass(units: &impl UnitExchange, test: LoadTest) -> Vec<u16> {
    let shares = units.shares();
    (0..shares.len() as u16).filter(|&node| test(units.load(node), &shares[usize::from(node)])).collect()
}

/// Searches breadth-first from all sources at once. Returns the links of the chain to the first sink reached, the last
/// link first. The result is empty if no sink can be reached.
fn shortest_chain(units: &impl UnitExchange, sources: &[u16], sinks: &[u16]) -> Vec<Link> {
    let node_count = units.shares().len();
    let mut reached_from: Vec<Option<u16>> = vec![None; node_count];
    let mut unvisited: Vec<u16> = (0..node_count as u16).filter(|node| !sources.contains(node)).collect();
    let mut frontier: VecDeque<u16> = sources.iter().copied().collect();

    while let Some(from) = frontier.pop_front() {
        let reached: Vec<u16> = unvisited.iter().copied().filter(|&to| units.can_hand_over(from, to)).collect();
        unvisited.retain(|node| !reached.contains(node));
        for &to in &reached {
            reached_from[usize::from(to)] = Some(from);
            frontier.push_back(to);
        }

        if let Some(&sink) = sinks.iter().find(|sink| reached.contains(sink)) {
            return trace_back(sink, &reached_from);
        }
    }

    Vec::new()
}

/// Follows the search backwards from `sink` to the source at which it began.
fn trace_back(sink: u16, reached_from: &[Option<u16>]) -> Vec<Link> {
    let mut chain = Vec::new();
    let mut to = sink;
    while let Some(from) = reached_from[usize::from(to)] {
        chain.push(Link { from, to });
        to = from;
    }
    chain
}
