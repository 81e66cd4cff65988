//! Lost disks, and a full one.

use std::fs;

use super::world::{World, fault_duration};

/// The node loses its whole directory, including its identity. It comes back under its name and is refilled
/// (docs/internals/ring.md#deciding-the-topology).
#[test]
fn a_node_whose_disk_is_wiped_comes_back_and_nothing_is_lost() {
    let mut world = World::start(3);
    for victim in [1, 2] {
        world.under_load(fault_duration() / 4);
        world.with_fault(victim, |world| {
            world.wipe(victim);
            world.under_load(fault_duration());
            world.cluster[victim].start();
            world.until_ready(victim);
        });
        world.until_all_are_up();
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["wipes"]).is_good();
}

/// A node with a full disk refuses writes. To the other nodes it is a replica that has failed.
#[test]
fn a_node_whose_disk_is_full_costs_the_others_nothing() {
    let mut world = World::start(3);
    let victim = 1;
    world.under_load(fault_duration() / 4);
    world.with_fault(victim, |world| {
        // No disk has an exbibyte of free space.
        let full = world.cluster.directory().join("full.toml");
        fs::write(&full, format!("[disk]\nreserve_bytes = {}\n", 1_u64 << 60)).unwrap();
        world.cluster[victim].flag("--config", full.to_str().unwrap());
        world.cluster[victim].restart();
        assert_eq!(world.cluster[victim].metric("rondo_store_low_disk"), 1.0);
        world.count("full disks");
        world.under_load(fault_duration());
        fs::write(&full, "[disk]\nreserve_bytes = 0\n").unwrap();
        world.cluster[victim].restart();
    });
    world.under_load(fault_duration() / 4);
    world.judge(&["full disks"]).is_good();
}
