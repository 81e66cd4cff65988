//! Tests of the load-balancing comparison in the Dynamo paper: the simulation agrees with the published figure, and the
//! layouts of this crate are better than all of its strategies.

#[path = "../../examples/figure_8/published.rs"]
mod published;
#[allow(dead_code, reason = "the example prints more than these tests check")]
#[path = "../../examples/figure_8/simulation.rs"]
mod simulation;

use rondo_ring::Random;
use simulation::{NODES, arcs, bootstrapped, efficiency, mean_of_seeds, members, scatter};

#[test]
fn the_simulated_strategies_agree_with_the_published_figure() {
    let strategies = [simulation::strategy_1, simulation::strategy_2, simulation::strategy_3];
    for point in published::FIGURE_8.iter().take(7) {
        for (number, strategy) in strategies.iter().enumerate() {
            let once = |random: &mut Random| efficiency(&strategy(random, NODES, point.tokens / NODES), NODES);
            let (simulated, published) = (mean_of_seeds(40, once), point.strategies[number]);
            let difference = (simulated - published).abs();
            assert!(difference < 0.02, "strategy {}, {}: {simulated}, not {published}", number + 1, point.tokens);
        }
    }
}

/// The maximum efficiency of a table. Loads are whole partitions, so the greatest is at least the mean rounded up.
fn best_possible(nodes: usize, partitions: usize) -> f64 {
    let replicas = partitions * simulation::REPLICAS;
    replicas as f64 / nodes as f64 / replicas.div_ceil(nodes) as f64
}

#[test]
fn r3_efficiency_is_the_best_possible_from_5_to_100_equal_nodes() {
    let mut below = Vec::new();
    for nodes in 5..=100 {
        let reached = efficiency(&arcs(&bootstrapped(members(nodes), 1024)), nodes);
        assert!((reached - best_possible(nodes, 1024)).abs() < 1e-9, "{nodes} nodes: {reached}");
        if reached < 0.985 {
            below.push(nodes);
        }
    }
    // Here 3,072 replicas are slightly more than a whole number per node. One more partition is then 1.5 to 3 %.
    assert_eq!(below, [52, 59, 60, 65, 68, 71, 73, 78, 80, 83, 85, 87, 90, 92, 93, 95, 98, 99]);
}

#[test]
fn r3_efficiency_is_at_least_0_985_from_5_to_100_equal_nodes_with_2048_partitions() {
    for nodes in 5..=100 {
        let reached = efficiency(&arcs(&bootstrapped(members(nodes), 2048)), nodes);
        assert!(reached >= 0.985, "{nodes} nodes: {reached}");
    }
}

#[test]
fn r3_efficiency_stays_the_best_possible_while_a_cluster_grows_one_by_one() {
    let all = members(100);
    let mut layout = bootstrapped(all[..5].to_vec(), 1024);
    for nodes in 6..=100 {
        layout = layout.successor(all[..nodes].to_vec()).unwrap();
        let reached = efficiency(&arcs(&layout), nodes);
        assert!((reached - best_possible(nodes, 1024)).abs() < 1e-9, "{nodes} nodes: {reached}");
    }
}

#[test]
fn r7_few_pairs_of_nodes_share_a_partition() {
    let all = members(60);
    let mut grown = bootstrapped(all[..3].to_vec(), 1024);
    for nodes in 4..=60 {
        grown = grown.successor(all[..nodes].to_vec()).unwrap();
    }
    let least_loaded = mean_of_seeds(3, |random| scatter(&simulation::least_loaded(random, 60, 1024), 60));
    assert!(scatter(&arcs(&bootstrapped(all, 1024)), 60) < 0.15);
    assert!(scatter(&arcs(&grown), 60) < 0.7 * least_loaded, "{} grown", scatter(&arcs(&grown), 60));
}

#[test]
fn r7_a_bootstrap_layout_bounds_the_neighbours_of_every_node() {
    for nodes in 13..=100 {
        let table = arcs(&bootstrapped(members(nodes), 1024));
        for node in 0..nodes {
            let shared = table.iter().filter(|arc| arc.replicas.contains(&node)).flat_map(|arc| &arc.replicas);
            let neighbours: std::collections::BTreeSet<_> = shared.filter(|&&other| other != node).collect();
            assert!(neighbours.len() <= 12, "node {node} of {nodes} has {} neighbours", neighbours.len());
        }
    }
}
