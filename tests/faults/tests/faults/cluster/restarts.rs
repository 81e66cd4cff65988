//! A rolling restart as an orchestrator does it. Each node gets SIGTERM and starts again. The next one follows when it
//! is ready.

use super::world::{World, fault_duration};

#[test]
fn a_rolling_restart_fails_no_quorum_request() {
    let mut world = World::start(3);
    for round in 0..2 {
        for node in 0..3 {
            world.under_load(fault_duration() / 8);
            world.with_fault(node, |world| {
                let ended = world.cluster[node].terminate();
                assert!(ended.success(), "round {round}: {ended}\n{}", world.cluster[node].log_tail());
                world.count("restarts");
                world.cluster[node].start();
                world.cluster[node].wait_ready();
            });
        }
    }
    world.under_load(fault_duration() / 4);
    world.judge(&["restarts"]).is_good();
}
