//! One conditional write wins, while the replica that evaluates them changes for a planned reason.

use rondo_sim::conditions::{CHANGES, Change};
use rondo_sim::{Setup, kinds};

use crate::seeds::{first, run_these};

fn with(change: Change, seed: u64) -> Setup {
    let index = CHANGES.iter().position(|it| *it == change).expect("one of all changes");
    kinds::conditions(seed * CHANGES.len() as u64 + index as u64)
}

pub(crate) fn races_through_restarts(seed: u64) -> Setup {
    with(Change::Restart, seed)
}

pub(crate) fn races_beside_a_full_disk(seed: u64) -> Setup {
    with(Change::FullDisk, seed)
}

#[test]
fn one_conditional_write_wins_through_restarts_step_downs_and_moves() {
    let summary = run_these([first(kinds::conditions, CHANGES.len() as u64)]);
    summary.check(&["conditional races", "other evaluators asked", "other evaluators waited for"]);
}
