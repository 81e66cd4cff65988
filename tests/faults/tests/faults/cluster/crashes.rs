//! SIGKILL of one node after the other, and of all nodes at once.

use super::world::{World, fault_duration};

#[test]
fn nodes_killed_one_after_the_other_cost_nothing() {
    let mut world = World::start(3);
    for victim in [0, 1, 2, 1] {
        world.under_load(fault_duration() / 4);
        world.killed_under_load(victim);
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["kills", "hinted acknowledgements"]).is_good();
}

/// There are more nodes than replicas. So fallbacks take writes, and forwarded writes may be carried out twice.
#[test]
fn two_of_five_killed_at_a_time_lose_nothing() {
    let mut world = World::start(5);
    for (one, other) in [(0, 1), (2, 3), (4, 0)] {
        world.under_load(fault_duration() / 4);
        world.with_fault(one, |world| {
            world.with_fault(other, |world| {
                world.cluster[one].begin_kill();
                world.cluster[other].kill();
                world.cluster[one].kill();
                world.count("kills");
                world.under_load(fault_duration());
                world.cluster.start_missing();
            });
        });
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["kills", "hinted acknowledgements", "sloppy acknowledgements"]).has_lost_nothing();
}

#[test]
fn all_nodes_killed_at_once_lose_nothing() {
    let mut world = World::start(3);
    for _ in 0..3 {
        world.under_load(fault_duration() / 2);
        (0..3).for_each(|node| world.stage.begin_fault(node));
        (0..3).for_each(|node| world.cluster[node].begin_kill());
        (0..3).for_each(|node| world.cluster[node].kill());
        world.count("kills");
        world.cluster.start_missing();
        (0..3).for_each(|node| world.stage.end_fault(node));
    }
    world.under_load(fault_duration() / 2);
    world.judge(&["kills"]).has_lost_nothing();
}
