//! One sick node is invisible to clients.

use rondo_sim::sickness::AILMENTS;
use rondo_sim::{Setup, kinds, run};

use crate::seeds::{first, run_these};

const CASES: u64 = AILMENTS.len() as u64;

pub(crate) fn stutter(seed: u64) -> Setup {
    kinds::sick(CASES * seed)
}

pub(crate) fn hung_disk(seed: u64) -> Setup {
    kinds::sick(CASES * seed + 1)
}

#[test]
fn no_request_fails_and_hardly_any_is_late() {
    let summary = run_these([first(kinds::sick, 2 * CASES), first(|seed| stutter(seed + 2), 2)]);
    summary.check(&["timed requests", "stalled nodes passed over", "writes handed over"]);
}

#[test]
fn every_invariant_holds_while_one_node_after_the_other_is_sick() {
    run_these([first(kinds::ailing, 5)]).check(&["calls that wrote", "leaders"]);
}

#[test]
fn a_healthy_cluster_sends_at_most_three_percent_more_messages() {
    let messages = |mutant| run(Setup { mutant, ..kinds::sick(2 * CASES - 1) }).happened["messages"];
    let with_monitor = messages("");
    let without = messages("waits for stalled nodes");
    assert!(with_monitor * 100 <= without * 103, "{with_monitor} instead of {without}");
}
