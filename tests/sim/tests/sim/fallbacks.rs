//! Owners are cut off again and again, and fallbacks take their writes. A fallback delivers its hints, forgets them,
//! and then takes writes for the same key once more.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_sim::fault_plan::{Fault, FaultPlan};
use rondo_sim::setup::Setup;
use rondo_sim::{Mutant, run};

const SEEDS: u64 = 12;

/// Draws a setup with one owner for each key. The owner is soon away, back, and away again.
fn of_one_owner(seed: u64) -> Setup {
    let mut setup = Setup::draw(seed);
    (setup.nodes, setup.zones, setup.n) = (4, 1, 1);
    setup.keys.truncate(3);
    (setup.clients, setup.think, setup.writes, setup.sloppy) = (4, Duration::from_millis(60), 800, 900);
    setup.plan =
        FaultPlan { faults: vec![(Fault::Partition, Duration::from_secs(1))], away_max: 1, ..FaultPlan::default() };
    setup
}

#[test]
fn no_write_is_lost_behind_a_stand_in() {
    let mut happened = BTreeMap::new();
    for seed in 0..SEEDS {
        let report = run::run_of(of_one_owner(seed), Mutant::None, false);
        assert!(report.violations.is_empty(), "{}", report.complaint());
        run::add(&mut happened, &report);
    }
    let coordinated = happened["writes without any owner"];
    assert!(coordinated > 50 * SEEDS, "only {coordinated} writes without any owner");
}
