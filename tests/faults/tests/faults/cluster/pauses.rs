//! SIGSTOP: a node hangs with its sockets open, and later resumes.

use super::world::{World, fault_duration};

#[test]
fn a_node_that_hangs_is_not_waited_for() {
    let mut world = World::start(3);
    for victim in [2, 0, 1] {
        world.under_load(fault_duration() / 4);
        world.with_fault(victim, |world| {
            world.cluster[victim].pause();
            world.count("pauses");
            world.under_load(fault_duration());
            world.stage.resumes(victim);
            world.cluster[victim].resume();
            // Requests from before the pause end now, because their deadline has passed.
            world.under_load(fault_duration() / 2);
        });
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["pauses"]).is_good();
}
