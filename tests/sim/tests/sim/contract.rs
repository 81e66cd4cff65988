//! The first seeds of the kinds of run in which the reference model judges.

use rondo_model::Kind;
use rondo_sim::kinds;
use rondo_sim::many::run_all;

use crate::scenes;

#[test]
fn the_model_allows_every_answer_under_any_faults() {
    let summary = run_all((0..3).map(kinds::contract), |_| {});
    summary.check(&["calls that read", "calls that wrote when repeated", "calls refused", "keys judged by the model"]);
}

#[test]
fn the_model_allows_every_answer_to_racing_clients() {
    let summary = run_all((0..2).map(kinds::racing), |_| {});
    summary.check(&["calls that read", "calls that wrote when repeated", "hedges before a write"]);
}

#[test]
fn a_repeated_batch_has_the_effect_of_one() {
    // The first four seeds have each kind of bucket. The others have the two kinds that take extra lines.
    let summary = run_all([0, 1, 2, 3, 4, 7, 8].into_iter().map(kinds::batches), |_| {});
    summary.check(&["overtaken lines", "calls that wrote when repeated", "extra lines", "second turns of lines"]);
}

#[test]
fn queries_find_what_gets_show_while_indexes_come_and_go() {
    // With a quick disk, an index is built before most queries can meet it.
    let with_slow_builds = |seed| {
        let mut setup = kinds::querying(seed);
        setup.members.slow_pages = 500;
        setup
    };
    let summary = run_all((0..3).map(kinds::querying).chain([0, 2].map(with_slow_builds)), |_| {});
    summary.check(&["keys judged in queries", "keys indexed by a build", "searches of an unfinished index"]);
}

#[test]
fn queries_have_the_keys_that_match_while_indexed_fields_change() {
    // Each kind of bucket, then groups with faults, then a large board during a join.
    let summary = run_all([0, 1, 2, 3, 5, 7, 8].into_iter().map(kinds::rankings), |_| {});
    summary.check(&[
        "rankings judged",
        "scores written",
        "hits at another position than their nomination",
        "keys that a page names for an earlier position",
    ]);
}

#[test]
fn bounds_and_json_patches_hold_while_leaders_change() {
    let summary = run_all((0..2).map(crate::scenes::guarded_edits), |_| {});
    summary.check(&["sums out of bounds", "failed JSON Patches", "calls that wrote when repeated"]);
}

#[test]
fn no_attempt_is_applied_after_a_final_rejection() {
    run_all((0..6).map(scenes::lost_races), |_| {}).check(&["final rejections"]);
}

#[test]
fn nothing_returns_while_a_link_flaps_during_a_join() {
    run_all((0..1).map(kinds::flapping), |_| {}).check(&["calls that wrote", "forwards", "rows copied"]);
}

#[test]
fn no_read_goes_back_between_the_sides_of_a_split() {
    run_all((1..4).map(kinds::split), |_| {}).check(&["calls that read", "calls that wrote", "hints kept"]);
}

#[test]
fn a_busy_counter_refuses_no_retry_of_clients_that_number_their_writes() {
    let refused = |numbering, seed| {
        let scenes = [Kind::Merge, Kind::Linearizable].map(|kind| scenes::busy_counter(kind, numbering, seed));
        let summary = run_all(scenes.into_iter(), |_| {});
        summary.check(&["calls that wrote"]);
        summary.happened.contains_key("refused retries")
    };
    // Not every seed freezes a node just while a client waits for it.
    let seed = (0..30).find(|&seed| refused(0, seed)).expect("clients without numbers are refused");
    assert!(!refused(3, seed));
}

#[test]
fn a_counter_stays_exact_beyond_what_a_key_remembers() {
    let summary = run_all([kinds::thresholds(1)].into_iter(), |_| {});
    summary.check(&["calls that read", "calls that wrote when repeated"]);
    assert!(summary.happened["calls that wrote"] > 4_096, "{summary:?}");
}

#[test]
fn long_outages_and_large_values_change_no_answer() {
    run_all([0, 2].map(kinds::thresholds).into_iter(), |_| {}).check(&["calls that read", "calls that wrote"]);
}

#[test]
#[ignore = "searches many seeds"]
fn manual_search_with_bounds_and_json_patches() {
    run_all((2..60).map(crate::scenes::guarded_edits), |_| {}).check(&["sums out of bounds", "failed JSON Patches"]);
}
