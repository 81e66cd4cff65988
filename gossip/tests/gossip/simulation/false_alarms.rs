//! A node that is alive is not marked down: neither because messages are lost, nor by a node that is itself slow.

use std::time::Duration;

use rondo_ring::Liveness;

use crate::simulation::world::{World, id, ms, secs};
use crate::simulation::{first_seed, seeds, setting};

/// Simulates `RONDO_GOSSIP_HOURS` hours of virtual time, each with another cluster.
#[test]
#[ignore = "takes long: make test-all"]
fn long_lost_messages_call_no_member_down() {
    // Three or four members rarely need an indirect probe. Of two hours in a row, at least one has a larger cluster.
    let hours = setting("RONDO_GOSSIP_HOURS", 2);
    let mut asked_for_help = 0;
    for hour in first_seed()..first_seed() + hours {
        let nodes = 3 + (hour as usize * 3 + 3) % 10;
        let mut world = World::new(hour, nodes, 1 + hour as usize % 3);
        world.loss_percent = 5;
        world.run_watched(secs(3_600), |world, by| {
            assert_eq!(world.nodes[by].gossip.down(), 0, "hour {hour}, after {:?}", world.now);
        });
        asked_for_help += world.asked_for_help;
    }
    println!("{hours} hours, {asked_for_help} indirect probes");
    assert!(asked_for_help > 100 * hours, "vacuous: only {asked_for_help} indirect probes");
}

#[test]
fn far_members_have_time_to_answer_and_a_dead_one_is_still_found() {
    let mut world = World::new(0, 12, 3);
    world.round_trip = ms(400);
    let distances = || (0..12).map(|node| (id(node), ms(400))).collect();
    world.nodes.iter_mut().for_each(|node| node.gossip.set_distances(distances()));
    world.run(secs(60));
    assert_eq!(world.asked_for_help, 0);
    world.kill(0);
    assert!(world.until(secs(10), |world| world.all_believe(0, Liveness::Down)).is_some());
}

/// In a large cluster, the turn of a member comes only after seconds.
#[test]
fn no_member_of_a_large_cluster_is_suspect_after_a_start_or_after_growth() {
    for (initial_members, joining) in [(40, 0), (3, 37)] {
        let mut world = World::new(0, initial_members, 1);
        world.run(secs(if joining > 0 { 10 } else { 0 }));
        for _ in 0..joining {
            world.join(0);
        }
        world.until(secs(10), World::all_up).expect("all members get to know each other");
        for _ in 0..80 {
            assert!(world.all_up(), "{initial_members} founders, after {:?}", world.now);
            world.run(ms(250));
        }
    }
}

/// Disturbs one node again and again. It must not mark other nodes down.
fn disturbed(disturb: impl Fn(&mut World, usize, u64)) {
    for seed in seeds() {
        let nodes = 3 + seed as usize % 6;
        let mut world = World::new(seed, nodes, 1 + seed as usize % 3);
        world.loss_percent = if seed % 2 == 0 { 0 } else { 5 };
        world.run(secs(3) + ms(seed * 53 % 700));
        for round in 0..3 {
            let victim = world.random.index(nodes);
            let accused = |world: &World, by: usize| {
                for of in (0..nodes).filter(|&of| of != victim && of != by) {
                    assert_ne!(world.liveness(by, of), Liveness::Down, "seed {seed}, round {round}: {of} by {by}");
                }
            };
            disturb(&mut world, victim, seed);
            world.run_watched(secs(12), accused);
        }
    }
}

#[test]
fn a_node_that_was_stopped_for_three_seconds_accuses_no_member() {
    disturbed(|world, victim, _| world.pause(victim, secs(3)));
}

#[test]
#[ignore = "takes long: make test-all"]
fn long_a_node_that_was_stopped_for_a_minute_accuses_no_member() {
    disturbed(|world, victim, _| {
        world.pause(victim, secs(60));
        world.run(secs(60));
    });
}

#[test]
fn a_node_whose_clock_stood_still_accuses_no_member() {
    disturbed(|world, victim, seed| {
        world.freeze_clock(victim);
        world.run(secs(1 + seed % 7));
        world.thaw_clock(victim, Duration::ZERO);
    });
}

#[test]
fn a_node_whose_clock_jumps_ahead_accuses_no_member() {
    disturbed(|world, victim, _| world.thaw_clock(victim, secs(3_600)));
}

/// Node 0 receives nothing, but the other nodes hear it. Its accusations alone are not enough.
#[test]
fn a_deaf_node_is_not_believed() {
    for seed in seeds() {
        let mut world = World::new(seed, 5, 1 + seed as usize % 3);
        world.run(secs(5));
        world.cuts = (1..5).map(|other| (other, 0)).collect();
        world.run_watched(secs(30), |world, by| {
            for of in (1..5).filter(|&of| by > 0 && of != by) {
                assert_ne!(world.liveness(by, of), Liveness::Down, "seed {seed}: {of} by {by}");
            }
        });
    }
}

/// Only the path between two nodes is cut. Neither is marked down by any node, not even by the other one.
#[test]
fn one_cut_path_calls_no_member_down() {
    for seed in seeds() {
        let mut world = World::new(seed, 3 + seed as usize % 4, 1 + seed as usize % 3);
        world.run(secs(5));
        world.cuts = if seed % 2 == 0 { vec![(0, 1), (1, 0)] } else { vec![(0, 1)] };
        world.run_watched(secs(60), |world, by| assert_eq!(world.nodes[by].gossip.down(), 0, "seed {seed}"));
    }
}

/// The nodes of the zone call all others down meanwhile. In a large cluster, most members were not heard lately.
#[test]
fn a_zone_that_comes_back_is_not_believed() {
    for (seed, nodes, zones) in [(0, 6, 3), (1, 30, 3), (2, 30, 2)] {
        let mut world = World::new(seed, nodes, zones);
        world.run(secs(5));
        let (inside, outside): (Vec<_>, Vec<_>) = (0..nodes).partition(|node| node % zones == 0);
        let both_ways = |&one| outside.iter().flat_map(move |&other| [(one, other), (other, one)]);
        world.cuts = inside.iter().flat_map(both_ways).collect();
        world.run(secs(30));
        assert!(outside.iter().any(|&of| world.liveness(0, of) == Liveness::Down), "vacuous: seed {seed}");
        world.cuts.clear();
        world.run_watched(secs(10), |world, by| {
            for &of in outside.iter().filter(|_| outside.contains(&by)) {
                assert_ne!(world.liveness(by, of), Liveness::Down, "seed {seed}: {of} by {by} after {:?}", world.now);
            }
        });
        assert!(world.all_up(), "seed {seed}");
    }
}
