//! All nodes mark a lost node down within seconds, and avoid a hung node even sooner.

use std::time::Duration;

use rondo_ring::Liveness;

use crate::simulation::seeds;
use crate::simulation::world::{World, ms, percentile, secs};

/// The time until all other nodes believe a lost node to be down, for each seed.
fn detection(nodes: impl Fn(u64) -> usize, loss_percent: u64) -> Vec<Duration> {
    let one = |seed: u64| {
        let nodes = nodes(seed);
        let mut world = World::new(seed, nodes, 1 + seed as usize % 3);
        world.loss_percent = loss_percent;
        world.run(secs(5) + ms(seed * 37 % 1_000));
        let victim = world.random.index(nodes);
        if seed.is_multiple_of(2) {
            world.kill(victim)
        } else {
            world.pause(victim, secs(3_600))
        }
        let took = world.until(secs(30), |world| world.all_believe(victim, Liveness::Down));
        let others = world.running();
        assert!(others.iter().all(|&by| world.nodes[by].gossip.down() <= 1), "seed {seed}: only the lost node is down");
        took.unwrap_or_else(|| panic!("seed {seed}: {nodes} nodes did not notice within 30 s"))
    };
    seeds().map(one).collect()
}

#[test]
fn a_lost_node_is_down_for_everyone_within_five_seconds() {
    for nodes in [3, 5, 10, 25] {
        let mut took = detection(|_| nodes, 0);
        let (half, most) = (percentile(&mut took, 50), percentile(&mut took, 99));
        println!("{nodes} nodes: p50 {half:?}, p99 {most:?}");
        assert!(most <= secs(5), "{nodes} nodes: p99 {most:?}");
        assert!(half >= secs(2), "{nodes} nodes: p50 {half:?} leaves no time to answer");
    }
}

#[test]
fn a_lossy_network_delays_that_little() {
    let mut took = detection(|seed| 3 + seed as usize % 8, 5);
    let most = percentile(&mut took, 99);
    println!("p99 {most:?}");
    assert!(most <= secs(7), "p99 {most:?}");
}

/// When only one node is left, it has no other node to ask, so it needs longer (G8).
#[test]
fn a_lone_survivor_says_so_in_the_end() {
    for seed in seeds() {
        let nodes = 2 + seed as usize % 3;
        let mut world = World::new(seed, nodes, 1 + seed as usize % 3);
        world.run(secs(3));
        (1..nodes).for_each(|victim| world.kill(victim));
        world.run(secs(4));
        assert_eq!(world.nodes[0].gossip.down(), 0, "seed {seed}: a single node must not decide that soon");
        let took = world.until(secs(10), |world| world.nodes[0].gossip.down() == nodes - 1);
        assert!(took.is_some(), "seed {seed}");
    }
}

#[test]
fn routing_diverts_from_a_hung_node_within_a_second() {
    for nodes in [3, 4] {
        let one = |seed: u64| {
            let mut world = World::new(seed, nodes, 1);
            world.run(secs(20) + ms(seed * 37 % 1_000));
            world.pause(0, secs(60));
            world.until(secs(10), |world| !(1..nodes).any(|by| world.liveness(by, 0) == Liveness::Up)).unwrap()
        };
        let mut took: Vec<_> = seeds().map(one).collect();
        let most = percentile(&mut took, 99);
        println!("{nodes} nodes: p50 {:?}, p99 {most:?}", percentile(&mut took, 50));
        assert!(most <= secs(1), "{nodes} nodes: p99 {most:?}");
    }
}

/// If the nodes are in several zones, accusers of one zone are not enough: that zone may itself be cut off.
#[test]
fn one_zone_alone_calls_no_member_down() {
    for seed in seeds() {
        // Node i is in zone i % 2. The even nodes cannot reach node 1, the odd nodes can.
        let mut world = World::new(seed, 6, 2);
        world.run(secs(5));
        for even in [0, 2, 4] {
            world.cuts.extend([(even, 1), (1, even)]);
        }
        world.run_watched(secs(30), |world, by| {
            assert_ne!(world.liveness(by, 1), Liveness::Down, "seed {seed}: by node {by}");
        });
    }
}

/// Nodes that were cut off call all others down. These know better when the two sides meet again.
#[test]
fn a_minority_that_comes_back_calls_no_member_down() {
    for (seed, zones) in seeds().flat_map(|seed| [(seed, 1), (seed, 3)]) {
        // Nodes 0 and 3 are in the same zone.
        let mut world = World::new(seed, 6, zones);
        let is_cut_off = |node: usize| node.is_multiple_of(3);
        world.run(secs(5));
        let pairs = (0..36).map(|pair| (pair / 6, pair % 6));
        world.cuts = pairs.filter(|&(a, b)| is_cut_off(a) != is_cut_off(b)).collect();
        let minority_is_sure = |world: &World| [0, 3].iter().all(|&node| world.nodes[node].gossip.down() >= 2);
        assert!(world.until(secs(30), minority_is_sure).is_some(), "seed {seed}");
        world.cuts.clear();
        world.run_watched(secs(3), |world, by| {
            let others = (0..6).filter(|&node| !is_cut_off(node) && !is_cut_off(by));
            for of in others {
                assert_ne!(world.liveness(by, of), Liveness::Down, "seed {seed}, {zones} zones: {of} by {by}");
            }
        });
    }
}

/// Each half of a partitioned cluster marks the other down. After the partition has healed, no node is down.
#[test]
fn halves_that_lost_each_other_find_each_other_again() {
    for seed in seeds() {
        let mut world = World::new(seed, 6, 1);
        world.run(secs(5));
        let halves = |a: usize, b: usize| (a < 3) != (b < 3);
        world.cuts = (0..36).map(|pair| (pair / 6, pair % 6)).filter(|&(a, b)| halves(a, b)).collect();
        let seen = |world: &World| world.nodes.iter().all(|node| node.gossip.down() == 3);
        assert!(world.until(secs(15), seen).is_some(), "seed {seed}");
        world.cuts.clear();
        let took = world.until(secs(3), World::all_up);
        assert!(took.is_some(), "seed {seed}: nodes are still down 3 s after the partition healed");
    }
}

/// A node that was alone has marked all others down for itself. One of them is lost indeed, and the third node has accused
/// it while it could ask no other. When the two reach each other again, they must agree.
#[test]
fn a_node_that_was_alone_helps_to_mark_a_lost_one_down() {
    for seed in seeds() {
        let mut world = World::new(seed, 3, 1);
        world.run(secs(5));
        world.cuts = vec![(0, 2), (2, 0), (1, 2), (2, 1)];
        assert!(world.until(secs(30), |world| world.nodes[2].gossip.down() == 2).is_some(), "seed {seed}");
        world.kill(1);
        world.run(ms(seed * 170 % 5_000));
        world.cuts.clear();
        let took = world.until(secs(15), |world| world.all_believe(1, Liveness::Down));
        assert!(took.is_some(), "seed {seed}: {:?} and {:?}", world.liveness(0, 1), world.liveness(2, 1));
    }
}

/// Both survivors accuse the lost node while hardly a message arrives. Neither may wait for the other's accusation for ever.
#[test]
fn accusations_whose_messages_were_lost_are_repeated() {
    for seed in 0..200 {
        let mut world = World::new(seed, 3, 1);
        world.run(secs(2));
        world.kill(1);
        world.loss_percent = [60, 80, 100][seed as usize % 3];
        world.run(ms(2_000 + seed * 30));
        world.loss_percent = 0;
        assert!(world.until(secs(60), |world| world.all_believe(1, Liveness::Down)).is_some(), "seed {seed}");
    }
}
