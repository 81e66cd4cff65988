//! Checks every invariant while nodes get a new release or go back, and the cluster version rises.

use rondo_sim::fault_plan::FaultPlan;
use rondo_sim::many::run_all;
use rondo_sim::member_plan::MemberPlan;
use rondo_sim::run::run_of;
use rondo_sim::setup::Setup;
use rondo_sim::upgrades::KNOWN_BY_ALL;
use rondo_sim::{Kind, Mutant};

use crate::search::{find, seeds};

/// Number of seeds. `RONDO_SIM_SEEDS` sets another number.
const SEEDS: u64 = 24;

#[test]
fn every_invariant_holds_during_an_upgrade() {
    run_all(Kind::Upgrading, seeds(SEEDS), |_| {}).check(&[
        "upgrades finished",
        "upgrades held",
        "ways back",
        "earlier releases refused",
    ]);
}

#[test]
fn a_pledge_that_is_not_on_disk_is_found() {
    find(0, Mutant::PledgesTooEarly, KNOWN_BY_ALL, |seed, mutant| {
        let mut setup = Setup { nodes: 4, n: 3, n_max: 3, plan: FaultPlan::default(), ..Setup::draw_upgrading(seed) };
        setup.members = MemberPlan { slow_files: 300, ..MemberPlan::default() };
        run_of(setup, mutant, false)
    });
}
