//! Checks every invariant in the first seeds of each kind of run. Each test names the events that must be frequent in its own
//! runs. `make test-long` runs other seeds.
//!
//! No seed is kept because it once found a defect: any change of the node's timing changes what a seed does. A defect gets a
//! test of its rule, a scene or a mutant.

#![allow(clippy::print_stdout, reason = "shows how frequent the events were")]

use rondo_sim::kinds::{self, Kind};
use rondo_sim::many::{Summary, run_all};
use rondo_sim::plan::faults::{Fault, Rates};
use rondo_sim::{Setup, run};

use crate::{dense, scenes};

/// The first seeds. `RONDO_SIM_SEEDS` sets a greater number, and `RONDO_TEST_SEED` another beginning than 0.
pub(crate) fn first(kind: Kind, seeds: u64) -> Vec<Setup> {
    assert!(seeds > 0, "a kind without a seed is not tested");
    let from = setting("RONDO_TEST_SEED");
    (from..from + seeds.max(setting("RONDO_SIM_SEEDS"))).map(kind).collect()
}

/// Seeds that draw something which the [`first`] ones may lack. They begin well after those, so that none runs twice.
fn further_with(kind: Kind, seeds: usize, is_wanted: fn(&Setup) -> bool) -> Vec<Setup> {
    let from = setting("RONDO_TEST_SEED") + 1_000;
    (from..).map(kind).filter(is_wanted).take(seeds).collect()
}

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(0, |number| number.parse().expect("a number"))
}

pub(crate) fn run_these<const N: usize>(setups: [Vec<Setup>; N]) -> Summary {
    let summary = run_all(setups.into_iter().flatten(), |_| {});
    println!("{:?}", summary.happened);
    summary
}

#[test]
fn every_invariant_holds_in_mixed_runs() {
    let has_watch = |setup: &Setup| setup.buckets.iter().any(|bucket| bucket.is_watched);

    run_these([first(kinds::mixed, 12), further_with(kinds::mixed, 3, has_watch)]).check(&[
        "changes of the catalogue",
        "changes of the mode",
        "events of watches",
        "kept changes",
    ]);
}

#[test]
fn every_invariant_holds_while_the_members_stay() {
    run_these([first(kinds::fixed, 4), first(dense::restarts, 8), first(dense::lost_disks, 8)]).check(&[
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
    ]);
}

#[test]
fn the_listings_of_groups_are_complete_and_have_the_right_values() {
    let scene = |seed| Setup { kind: "scene", ..dense::restarts(seed) }.grouped();
    run_these([first(scene, 16)]).check(&["listings", "values in listings"]);
}

#[test]
fn requests_within_a_group_work_whenever_gets_of_its_keys_do() {
    for Setup { seed, .. } in first(kinds::fixed, 2) {
        let report = rondo_sim::groups::lose_replicas(seed);
        assert!(report.violations.is_empty(), "{}", report.complaint());
        for what in ["sloppy listings", "provisional watches", "groups without a quorum"] {
            assert!(report.happened.get(what) > Some(&0), "seed {seed} has no {what}");
        }
    }
}

#[test]
fn the_first_writes_of_a_bucket_succeed_while_it_gets_another_n() {
    run_these([first(scenes::first_writes, 20)]).check(&["writes of other generations refused"]);
}

/// About one seed in a hundred has a read that would miss a write without the wait. The mutant "reads for the former N"
/// searches for such a seed, from 83 on.
#[test]
fn a_read_waits_for_the_new_n_of_a_fenced_bucket() {
    let seeds = (70..90).map(scenes::first_writes_on_slow_links).collect();
    run_these([seeds]).check(&["reads held back by a fence"]);
}

#[test]
fn older_copies_of_disks_hide_nothing() {
    run_these([first(kinds::disks, 3), first(dense::old_disks, 10)]).check(&[
        "old disks",
        "old disks detected",
        "last writes fetched again",
        "crashes",
    ]);
}

/// The danger is a fallback that has delivered its writes of a key and takes a further one, whose context may cover them.
#[test]
fn no_write_is_lost_behind_a_stand_in() {
    let summary = run_these([first(kinds::fallbacks, 1)]);
    summary.check(&["sloppy acknowledgements"]);
    assert!(summary.happened["writes without any owner"] > 50 * summary.runs as u64, "{summary:?}");
    run_these([first(dense::fallbacks, 6)]).check(&["writes of a fallback that has forgotten its earlier ones"]);
}

#[test]
fn a_fallback_alone_honours_the_context_of_a_read() {
    run_these([first(dense::lonely_fallbacks, 3)]).check(&["reads with a context", "writes without any owner"]);
}

#[test]
fn every_invariant_holds_while_members_change() {
    run_these([
        first(kinds::moving, 2),
        first(kinds::losing, 2),
        first(dense::losses, 4),
        first(dense::joins_and_leaves, 2),
        first(dense::naps, 6),
    ])
    .check(&["joins", "leaves", "members removed", "members replaced", "naps of five decisions"]);
}

#[test]
fn every_invariant_holds_while_members_change_all_the_time() {
    run_these([first(kinds::rushed, 1), first(dense::rushed, 2)]).check(&[
        "joins",
        "leaves",
        "operations refused as moved",
        "partitions removed",
        "rows copied",
    ]);
}

#[test]
fn every_invariant_holds_while_the_n_of_the_bucket_changes() {
    run_these([first(kinds::resizing, 2), first(dense::resizes, 2)]).check(&[
        "resizes down",
        "resizes up",
        "rows copied",
    ]);
}

#[test]
fn every_invariant_holds_while_the_default_n_changes() {
    run_these([first(kinds::defaults, 1), first(dense::resizes_of_the_default, 2)]).check(&[
        "resizes down",
        "resizes up",
        "rows copied",
    ]);
}

#[test]
fn nothing_comes_back_after_its_row_is_gone() {
    run_these([first(kinds::reaping, 1), first(dense::reaping, 11)]).check(&[
        "rows reaped",
        "partitions settled",
        "old disks",
        "lost disks",
        "hints sent",
        "pauses",
    ]);
}

#[test]
fn overwrites_and_new_ttls_conflict_with_nothing() {
    run_these([first(scenes::hot_key, 2), first(scenes::late_overwrites, 1), first(scenes::renewals, 1)])
        .check(&["overwrites hidden", "calls that wrote"]);
}

#[test]
fn what_an_absent_replica_holds_undoes_nothing() {
    let scenes = [scenes::late_writes, scenes::split_lives, scenes::stranded_attempts, scenes::read_attempts];
    run_these(scenes.map(|scene| first(scene, 1))).check(&["calls that wrote", "hints kept"]);
}

#[test]
fn every_history_is_linearizable() {
    run_these([
        first(kinds::registers, 2),
        first(dense::moving_registers, 2),
        first(dense::lost_registers, 3),
        first(dense::missed_versions, 3),
        first(kinds::links, 2),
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
    run_these([first(kinds::upgrading, 2), first(dense::upgrade, 26)]).check(&[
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

/// A disk is lost only while no node is away. Otherwise the run would be vacuous.
#[test]
fn frequent_crashes_leave_a_turn_for_the_loss_of_a_disk() {
    let summary = run_these([first(dense::crashes_around_a_lost_disk, 3)]);
    summary.check(&[]);
    assert!(summary.happened["lost disks"] >= summary.runs as u64, "{summary:?}");
}

/// A second break at once could cut a node off, and then requests may fail.
#[test]
fn a_link_breaks_again_only_after_five_seconds() {
    let scene = |seed| scenes::with_faults(scenes::quiet(seed, 3, (3, 3), 30), &[Fault::BrokenLink], Rates::default());
    let summary = run_these([first(scene, 1)]);
    summary.check(&[]);
    assert!(summary.happened["partitions"] <= 30 / 5 * summary.runs as u64, "{summary:?}");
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

#[test]
fn slow_nodes_keep_their_leaders_and_judges() {
    run_these([first(kinds::slow, 6)]).check(&["keys created", "conditions refused"]);
}
