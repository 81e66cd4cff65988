//! What clients see after a recovery has given up all copies of some keys.

#![allow(clippy::print_stdout, reason = "shows the time without a quorum")]

use rondo_sim::aftermath::{FENCING, OUTAGE_MS, run};

#[test]
fn no_number_repeats_and_a_lost_context_is_served() {
    for seed in 0..4 {
        let report = run(seed, 8, "");
        assert!(report.violations.is_empty(), "{}", report.complaint());
        assert!(report.happened["reads without a lost write"] >= 3, "{:?}", report.happened);
    }
}

#[test]
fn counters_that_begin_again_are_noticed() {
    let report = run(1, 8, "serves lost registers");
    assert!(report.violations.iter().any(|it| it.invariant == FENCING), "{}", report.complaint());
}

/// The time is virtual.
#[test]
fn with_256_partitions_quorum_requests_work_within_seconds() {
    let report = run(0, 256, "");
    assert!(report.violations.is_empty(), "{}", report.complaint());
    println!("{} {OUTAGE_MS}", report.happened[OUTAGE_MS]);
    assert!(report.happened[OUTAGE_MS] < 5_000);
}
