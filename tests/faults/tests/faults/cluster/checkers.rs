//! Tests of the checkers. They must notice writes that are really lost, and clients that misreport.

use std::fs;
use std::time::Duration;

use rondo_tests::copy_directory;

use super::stage::Misreport;
use super::world::World;

const A_WHILE: Duration = Duration::from_secs(2);

/// No cluster promises to survive this: all three nodes forget the same writes.
#[test]
fn a_cluster_set_back_to_an_older_copy_is_seen_to_have_lost_writes() {
    let mut world = World::start(3);
    world.under_load(A_WHILE);
    let copies = world.cluster.directory().join("copies");
    for loses in [false, true] {
        (0..3).for_each(|node| world.stage.begin_fault(node));
        (0..3).for_each(|node| world.cluster[node].begin_kill());
        (0..3).for_each(|node| world.cluster[node].kill());
        for node in world.cluster.nodes() {
            let (directory, copy) = (node.data_dir(), copies.join(node.name()));
            let (from, to) = if loses { (&*copy, directory) } else { (directory, &*copy) };
            let _ = fs::remove_dir_all(to);
            copy_directory(from, to);
        }
        world.cluster.start_missing();
        (0..3).for_each(|node| world.stage.end_fault(node));
        world.under_load(A_WHILE);
    }
    world.judge(&[]).shows("no acknowledged write is lost");
}

#[test]
fn one_vote_that_is_said_to_be_a_quorum_is_seen() {
    let mut world = World::with_clients(3, Misreport::Quorums);
    // Alone, each node acknowledges writes that the others cannot know.
    world.network.cut((0..3).flat_map(|node| world.others(node).into_iter().map(move |other| (node, other))));
    world.under_load(A_WHILE);
    world.network.heal();
    world.under_load(A_WHILE);
    world.judge(&[]).shows("R + W > N means read-your-writes");
}

#[test]
fn the_value_of_another_key_is_seen() {
    let mut world = World::with_clients(3, Misreport::Keys);
    world.under_load(A_WHILE);
    world.judge(&[]).shows("no phantom");
}

/// With one node down a write with W=3 fails, although two nodes have taken it.
#[test]
fn a_write_that_is_said_to_be_nowhere_is_seen() {
    let mut world = World::with_clients(3, Misreport::Outcomes);
    world.with_fault(0, |world| {
        world.cluster[0].kill();
        world.under_load(A_WHILE);
        world.cluster[0].start();
        world.until_ready(0);
    });
    world.judge(&["writes failed"]).shows("no phantom");
}
