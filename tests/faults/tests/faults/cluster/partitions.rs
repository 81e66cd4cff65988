//! Network partitions: bytes between nodes wait, and no node gets an error.

use super::world::{World, fault_duration};

#[test]
fn a_node_that_is_cut_off_costs_the_others_nothing() {
    let mut world = World::start(3);
    for victim in [0, 1, 2] {
        world.under_load(fault_duration() / 4);
        world.with_fault(victim, |world| {
            let both_ways = |other| [(victim, other), (other, victim)];
            world.network.cut(world.others(victim).into_iter().flat_map(both_ways));
            world.count("partitions");
            world.under_load(fault_duration() * 2);
            world.network.heal();
            world.until_all_are_up();
        });
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["partitions", "hinted acknowledgements"]).is_good();
}

/// Each key has one replica in each zone, so a quorum is left. A request that has asked the lost zone must notice that and ask another
/// one within its timeout, which six nodes cannot do if other tests take the cores.
#[test]
fn timed_a_zone_that_is_cut_off_costs_the_others_nothing() {
    let mut world = World::with_zones(&["a", "a", "b", "b", "c", "c"]);
    world.under_load(fault_duration() / 4);
    for zone in [[0, 1], [2, 3]] {
        zone.iter().for_each(|&node| world.stage.begin_fault(node));
        let outside = (0..6).filter(|node| !zone.contains(node));
        let pairs = outside.flat_map(|other| zone.map(|inside| [(inside, other), (other, inside)]));
        world.network.cut(pairs.flatten());
        world.count("partitions");
        world.under_load(fault_duration() * 2);
        world.network.heal();
        world.until_all_are_up();
        zone.iter().for_each(|&node| world.stage.end_fault(node));
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["partitions"]).is_good();
}

/// Two nodes cannot reach each other, but both reach the third.
#[test]
fn two_nodes_that_do_not_reach_each_other_lose_nothing() {
    let mut world = World::start(3);
    for (one, other) in [(0, 1), (1, 2)] {
        world.under_load(fault_duration() / 4);
        for cuts in [vec![(one, other)], vec![(one, other), (other, one)]] {
            world.with_fault(one, |world| {
                world.with_fault(other, |world| {
                    world.network.cut(cuts);
                    world.count("partitions");
                    world.under_load(fault_duration());
                    world.network.heal();
                    world.until_all_are_up();
                });
            });
        }
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["partitions"]).has_lost_nothing();
}

/// The cluster splits into two and three nodes. Each side has a quorum for some keys, and fallbacks for the others.
#[test]
fn a_cluster_that_falls_into_two_loses_nothing() {
    let mut world = World::start(5);
    for side in [[0, 1], [2, 4]] {
        world.under_load(fault_duration() / 4);
        (0..5).for_each(|node| world.stage.begin_fault(node));
        let across = |&(one, other): &(usize, usize)| side.contains(&one) != side.contains(&other);
        let pairs = (0..5).flat_map(|one| (0..5).map(move |other| (one, other)));
        world.network.cut(pairs.filter(across));
        world.count("partitions");
        world.under_load(fault_duration() * 2);
        world.network.heal();
        world.until_all_are_up();
        (0..5).for_each(|node| world.stage.end_fault(node));
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["partitions", "sloppy acknowledgements", "hinted acknowledgements"]).has_lost_nothing();
}
