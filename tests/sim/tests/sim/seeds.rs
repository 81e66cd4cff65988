//! Checks every invariant in each kind of run: in the seeds that once found a defect, and in the first ones. Each test names
//! the events that must be frequent in its own runs. `make sim-long` runs thousands of seeds.

#![allow(clippy::print_stdout, reason = "shows how frequent the events were")]

use rondo_sim::kinds::{self, Kind};
use rondo_sim::many::{Summary, run_all};
use rondo_sim::{Setup, run};

use crate::{dense, regressions, scenes};

/// The first seeds. `RONDO_SIM_SEEDS` sets a greater number.
fn first(kind: Kind, seeds: u64) -> Vec<Setup> {
    let wanted = std::env::var("RONDO_SIM_SEEDS").map_or(0, |seeds| seeds.parse().expect("a number of seeds"));
    (0..seeds.max(wanted)).map(kind).collect()
}

fn again(kind: Kind, seeds: &[u64]) -> Vec<Setup> {
    seeds.iter().copied().map(kind).chain(first(kind, 0)).collect()
}

fn run_these<const N: usize>(setups: [Vec<Setup>; N]) -> Summary {
    let summary = run_all(setups.into_iter().flatten(), |_| {});
    println!("{:?}", summary.happened);
    summary
}

#[test]
fn every_invariant_holds_in_mixed_runs() {
    run_these([regressions::MIXED.iter().copied().map(kinds::mixed).collect(), first(kinds::mixed, 6)]).check(&[
        "changes of the catalogue",
        "changes of the mode",
        "events of watches",
    ]);
}

#[test]
fn every_invariant_holds_while_the_members_stay() {
    run_these([again(kinds::fixed, regressions::FIXED), first(dense::restarts, 8), first(dense::lost_disks, 8)]).check(
        &[
            "blocked files",
            "clock jumps",
            "crashes",
            "damaged rows",
            "exchanges that found differences",
            "failed commits",
            "forwards",
            "hedges",
            "hints kept",
            "hints sent",
            "keys repaired by exchanges",
            "listings",
            "lost disks",
            "members declared down",
            "partitions",
            "partitions refilled",
            "pauses",
            "power losses",
            "reads failed",
            "reads with a context",
            "repairs",
            "restarts",
            "siblings shown",
            "sloppy acknowledgements",
            "writes failed",
            "writes not applied",
        ],
    );
}

#[test]
fn older_copies_of_disks_hide_nothing() {
    run_these([first(kinds::disks, 0), first(dense::old_disks, 10)]).check(&[
        "old disks",
        "old disks detected",
        "last writes fetched again",
        "crashes",
    ]);
}

#[test]
fn no_write_is_lost_behind_a_stand_in() {
    let summary = run_these([first(kinds::fallbacks, 1)]);
    summary.check(&["sloppy acknowledgements"]);
    assert!(summary.happened["writes without any owner"] > 50 * summary.runs as u64, "{summary:?}");
}

#[test]
fn every_invariant_holds_while_members_change() {
    run_these([
        again(kinds::moving, regressions::MOVING),
        first(kinds::losing, 0),
        first(dense::losses, 4),
        first(dense::joins_and_leaves, 2),
        first(dense::naps, 6),
    ])
    .check(&["joins", "leaves", "members removed", "members replaced", "naps of five decisions"]);
}

#[test]
fn every_invariant_holds_while_members_change_all_the_time() {
    run_these([first(kinds::rushed, 0), first(dense::rushed, 2)]).check(&[
        "joins",
        "leaves",
        "operations refused as moved",
        "partitions removed",
        "rows copied",
    ]);
}

#[test]
fn every_invariant_holds_while_the_n_of_the_bucket_changes() {
    run_these([again(kinds::resizing, regressions::RESIZING), first(dense::resizes, 2)]).check(&[
        "resizes down",
        "resizes up",
        "rows copied",
    ]);
}

#[test]
fn nothing_comes_back_after_its_row_is_gone() {
    run_these([first(kinds::reaping, 1), first(dense::reaping, 8)]).check(&[
        "rows reaped",
        "partitions settled",
        "old disks",
        "lost disks",
        "hints sent",
        "pauses",
    ]);
}

#[test]
fn overwrites_and_new_lifetimes_conflict_with_nothing() {
    run_these([
        first(scenes::hot_key, 2),
        first(scenes::late_overwrites, 0),
        regressions::RENEWALS.iter().copied().map(scenes::renewals).collect(),
        first(scenes::renewals, 3),
    ])
    .check(&["overwrites hidden", "lifetimes renewed"]);
}

#[test]
fn every_history_is_linearizable() {
    run_these([
        again(dense::short_registers, regressions::REGISTERS),
        first(dense::missed_versions, 3),
        again(kinds::links, regressions::LINKS),
    ])
    .check(&[
        "linearizable histories",
        "registers read",
        "registers written",
        "registers added to",
        "conditions refused",
        "registers settled",
        "requests on registers with an unknown outcome",
        "leaders",
        "reads with a lease",
        "partitions refilled",
        "operations refused as moved",
    ]);
}

#[test]
fn every_invariant_holds_during_an_upgrade() {
    run_these([first(kinds::upgrading, 0), first(dense::upgrade, 26)]).check(&[
        "upgrades finished",
        "upgrades held",
        "ways back",
        "earlier releases refused",
    ]);
}

#[test]
fn a_cluster_goes_on_after_each_recovery() {
    run_these([first(dense::recoveries, 4)]).check(&["recoveries"]);
}

#[test]
fn the_same_seed_is_the_same_run_whether_it_is_shown_or_not() {
    let runs = |is_readable| {
        [0, 1].map(|seed| run(Setup { is_readable, ..kinds::mixed(seed) })).map(|it| (it.hash, it.events))
    };
    let first = runs(false);
    assert_eq!(first, runs(true));
    assert_ne!(first[0].0, first[1].0);
    assert!(first.iter().all(|(_, events)| *events > 500), "{first:?}");
}
