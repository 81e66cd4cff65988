//! Faults meet, and the operator does only what the status advises.

use rondo_sim::plan::incidents::Incident::{
    self, Join, Leave, LostDirectory, LostDisk, LostMember, OldDisk, Partition,
};
use rondo_sim::plan::incidents::Step;
use rondo_sim::{Setup, kinds, run};

use crate::scenes::ms;
use crate::seeds::{first, run_these};

/// Each step has an incident, its node, and the pause after it in ms.
fn scene(seed: u64, nodes: usize, steps: &[(Incident, usize, u64)]) -> Setup {
    let incidents = steps.iter().map(|&(incident, node, pause)| Step { incident, node, pause: ms(pause) }).collect();
    Setup { kind: "scene", nodes, incidents, heals_at: ms(0), ..kinds::advice(seed) }
}

pub(crate) fn death_at_the_admission(seed: u64) -> Setup {
    scene(seed, 3, &[(Join, 0, 0), (LostMember, 3, 0)])
}

/// Every invariant must hold, and each of these events must happen.
fn check(setups: Vec<Setup>, events: &[&str]) {
    let summary = run_these([setups]);
    summary.check(&["writes acknowledged"]);
    events.iter().for_each(|event| assert!(summary.happened.get(event) > Some(&0), "no run had {event:?}"));
}

#[test]
fn the_advice_leads_out_of_faults_that_meet() {
    let events = ["advised: start", "advised: recover", "advised: set the clocks", "promises of the status tested"];
    // These steps let both incidents of the pair change from run to run.
    check(first(|seed| kinds::advice(seed * 29), 12), &events);
}

#[test]
fn two_histories_of_members_and_modes_become_one() {
    check(
        first(kinds::forks, 3),
        &["documents stored", "excused: old disks decided an epoch again", "refills that waited for one topology"],
    );
}

#[test]
fn a_member_that_is_lost_during_a_leave_is_replaced_if_too_few_would_remain() {
    check(first(|seed| scene(seed, 4, &[(Leave, 1, 0), (LostMember, 0, 0)]), 2), &["advised: replace"]);
}

#[test]
fn a_member_that_dies_at_its_admission_can_be_removed() {
    check(first(death_at_the_admission, 2), &["advised: remove"]);
}

#[test]
fn a_replacement_that_is_lost_before_its_admission_can_be_replaced() {
    check(first(|seed| scene(seed, 3, &[(LostDirectory, 0, 1_200), (LostMember, 3, 0)]), 2), &["advised: replace"]);
}

#[test]
fn a_recovery_names_the_writes_that_a_lost_member_shared_with_a_wiped_disk() {
    let setup = |seed| scene(seed, 3, &[(Partition, 2, 3_000), (LostDisk, 0, 0), (LostMember, 1, 0)]);
    check(first(setup, 2), &["partitions with a confirmed loss"]);
}

#[test]
fn nodes_that_are_starting_make_no_cluster_healthy() {
    check(first(|seed| scene(seed, 3, &[(OldDisk, 0, 0), (LostDisk, 2, 0)]), 6), &["met: LostDisk + OldDisk"]);
}

/// One replica is down and another one waits for its refill, in sets of replicas that only a leader needs together.
#[test]
fn the_status_knows_what_registers_need_during_a_move() {
    let reports_the_bucket = |setup| {
        let report = run(Setup { is_readable: true, ..setup });
        assert!(report.violations.is_empty(), "{}", report.complaint());
        report.lines.iter().any(|line| line.contains("of bucket locks cannot be written"))
    };
    // In this run, the move begins only after the refill.
    reports_the_bucket(kinds::advice(380_395_749));
    // Whether the incidents meet in this way depends on the timing, so the same plan runs with several seeds.
    assert!((0..40).map(|seed| Setup { seed, ..kinds::advice(380_394_543) }).any(reports_the_bucket));
}
