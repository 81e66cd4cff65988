//! Clusters over several data centres, with clients at `local-quorum` and `each-quorum`.

use rondo_model::{Bucket, Kind, Workload};
use rondo_sim::many::run_all;
use rondo_sim::plan::geography::Geography;
use rondo_sim::slow_link::{self, Source};
use rondo_sim::{Setup, kinds, starvation};

use crate::scenes::{ms, slow_requests, with_faults};
use crate::seeds::{first, run_these};

/// Quick clients of plain values, in two zones that are far apart.
pub(crate) fn far_zones(seed: u64) -> Setup {
    let drawn = kinds::zones(6 * seed);
    let far = |drawn| Geography { round_trip: ms(200), jitter: ms(60), has_regional_conditions: false, ..drawn };
    let workload = Workload { regions: 2, ..Workload::new(vec![Bucket::of(Kind::Siblings)], (12, 6), ms(20)) };
    Setup { kind: "scene", geography: drawn.geography.map(far), workload: Some(workload), heals_at: ms(5_000), ..drawn }
}

/// Many registers share a partition, and slow messages make replicas in both regions take over.
pub(crate) fn far_concurrent_versions(seed: u64) -> Setup {
    let drawn = kinds::regions(2 * seed);
    let far = |drawn| Geography { round_trip: ms(200), ..drawn };
    let workload = Workload { regions: 2, ..Workload::new(vec![Bucket::of(Kind::Linearizable)], (10, 4), ms(200)) };
    let (geography, workload) = (drawn.geography.map(far), Some(workload));
    let setup = Setup { kind: "scene", partitions: 8, geography, workload, heals_at: ms(6_000), ..drawn };
    with_faults(setup, &[], slow_requests(200))
}

#[test]
fn replicas_that_are_far_apart_stop_deposing_each_other() {
    run_these([first(far_concurrent_versions, 2)]).check(&["leaders", "calls that wrote"]);
}

#[test]
fn a_client_that_stays_in_its_zone_sees_a_single_copy() {
    let summary = run_all([far_zones(0), kinds::zones(5)].into_iter(), |_| {});
    summary.check(&["local calls judged", "calls that wrote", "calls refused"]);
    assert!(summary.happened.contains_key("cuts of a site"), "{summary:?}");
}

#[test]
fn a_renewal_does_not_wait_until_two_clocks_agree_on_an_expiry() {
    let skewed = |seed| {
        let bucket = Bucket { ttl: Some(ms(1_000)), ..Bucket::of(Kind::Siblings) };
        let workload = Workload { regions: 2, ..Workload::new(vec![bucket], (120, 0), ms(600)) };
        Setup { clock_error: ms(490), workload: Some(workload), ..far_zones(seed) }
    };
    run_all((0..2).map(skewed), |_| {}).check(&["local calls judged", "calls refused"]);
}

#[test]
fn a_region_that_is_cut_off_serves_its_clients() {
    let summary = run_all((0..2).map(kinds::regions), |_| {});
    summary.check(&["local calls judged", "calls that wrote", "forwards"]);
    assert!(summary.happened.contains_key("cuts of a site"), "{summary:?}");
}

#[test]
fn a_region_comes_goes_and_is_lost_while_the_other_one_serves() {
    let summary = run_all([0, 2, 4].map(kinds::relocating).into_iter(), |_| {});
    summary.check(&["local calls judged", "calls that wrote", "rows copied"]);
}

/// A member is replaced during a cut, and nothing else fails.
pub(crate) fn replaced_in_a_cut(seed: u64) -> Setup {
    kinds::interrupted(4 * seed)
}

#[test]
fn the_first_region_mends_itself_during_a_cut() {
    let summary = run_all([replaced_in_a_cut(0)].into_iter(), |_| {});
    summary.check(&["requests in long cuts judged"]);
    assert!(summary.happened.contains_key("copies without a later region"), "{summary:?}");
}

#[test]
fn a_cut_during_a_swap_leaves_the_keys_to_the_region_that_has_them() {
    run_all([2, 6].map(kinds::interrupted).into_iter(), |_| {}).check(&["requests in long cuts judged"]);
}

/// Nodes that give up late messages open more than 700 connections in the same time.
#[test]
fn a_starved_link_is_no_outage() {
    let reports = [false, true].map(|is_shared| starvation::starve(0, is_shared));
    for report in reports {
        assert!(report.violations.is_empty(), "{}", report.complaint());
        let times = |what| report.happened.get(what).copied().unwrap_or(0);
        assert_eq!(["members declared down", "clock alarms", "failed local writes"].map(times), [0; 3]);
        assert!(times("connections opened") < 300, "{:?}", report.happened);
    }
}

fn copies_sent(seed: u64, source: Source, mutant: &'static str) -> u64 {
    let report = slow_link::catch_up(seed, source, mutant);
    assert!(report.violations.is_empty() || !mutant.is_empty(), "{}", report.complaint());

    let times = |what| report.happened.get(what).copied().unwrap_or(0);
    times("hints sent") + times("rows moved by exchanges")
}

#[test]
fn large_values_cross_a_slow_link_once() {
    // The replica without hints sends one page of two values in vain, before it notices them.
    let copies_max = slow_link::VALUES + 2;
    for seed in 0..3 {
        let copies = copies_sent(seed, Source::Hints, "");
        assert!(copies <= copies_max, "seed {seed}: {copies} copies");
    }

    assert!(copies_sent(0, Source::Hints, "gives a hint five seconds") > copies_max);
}

/// A11: each further round sends one page in vain, before it learns of the first.
#[test]
fn concurrent_repairs_share_a_slow_link() {
    let copies_max = slow_link::VALUES * 3 / 2;
    for seed in 0..3 {
        let copies = copies_sent(seed, Source::Repair, "");
        assert!(copies <= copies_max, "seed {seed}: {copies} copies");
    }

    assert!(copies_sent(0, Source::Repair, "never yields to another round") > copies_max);
}
