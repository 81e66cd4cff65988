//! Disks go back to an earlier state again and again while other nodes die. The nodes get no sign of it: the protocol
//! must detect it (docs/decisions/0004-storage-instances.md). There are few writes, so that an old value is not
//! replaced at once.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_sim::Mutant;
use rondo_sim::fault_plan::Fault;
use rondo_sim::invariants::read_your_writes;
use rondo_sim::run::{Report, add, run_of};
use rondo_sim::setup::Setup;

use crate::search::{find, seeds};

const SEEDS: u64 = 20;

fn run(seed: u64, faults: &[Fault], mutant: Mutant) -> Report {
    let mut setup = Setup::draw(seed);
    setup.plan.faults = faults.iter().map(|&fault| (fault, Duration::from_secs(5))).collect();
    setup.plan.away_max = 2;
    setup.writes = 80;
    run_of(setup, mutant, false)
}

#[test]
fn older_copies_of_disks_hide_nothing() {
    let mut happened = BTreeMap::new();
    for seed in seeds(SEEDS) {
        let report = run(seed, &[Fault::OldDisk, Fault::Crash], Mutant::None);
        add(&mut happened, &report);
        assert!(report.violations.is_empty(), "{}", report.complaint());
    }
    for what in ["old disks", "old disks detected", "last writes fetched again", "crashes"] {
        assert!(happened.get(what).is_some_and(|&times| times >= SEEDS), "hardly any {what}: {happened:?}");
    }
}

#[test]
fn a_node_that_does_not_listen_is_found() {
    find(0, Mutant::BelievesItsDisk, read_your_writes::NAME, |seed, mutant| run(seed, &[Fault::OldDisk], mutant));
}
