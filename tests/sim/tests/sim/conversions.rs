//! A conversion loses nothing and misleads no client, whatever fails in whichever step.

use rondo_sim::Report;
use rondo_sim::conversions::{self, ConversionStep, Mishap, Scene, convert};
use serde_json::{Value, json};

/// The properties before, and the fields of the conversion. Each kind is on both sides, and N goes both ways.
fn pairs() -> [(Value, Value); 7] {
    [
        (json!({"conflict": "siblings"}), json!({"conflict": "merge"})),
        (json!({"mode": "linearizable", "n": 3}), json!({"n": 4})),
        (json!({"conflict": "merge"}), json!({"mode": "linearizable"})),
        (json!({"mode": "linearizable", "lease_reads": true}), json!({"conflict": "lww"})),
        (json!({"conflict": "lww", "keep_changes": "1h"}), json!({"conflict": "siblings", "n": 2})),
        (json!({"mode": "linearizable", "n": 4}), json!({"n": 3})),
        (json!({"mode": "linearizable"}), json!({"conflict": "merge"})),
    ]
}

fn scene(pair: usize, mishap: Option<(ConversionStep, Mishap)>) -> Scene {
    let (from, to) = pairs()[pair % pairs().len()].clone();
    Scene { from, to, mishap }
}

#[track_caller]
fn check(report: &Report) {
    assert!(report.violations.is_empty(), "{}", report.complaint());
}

/// Each step meets every mishap, with another pair of kinds than the other steps. `CONVERSION_SEEDS` runs further seeds.
fn survives_every_mishap_in(step: ConversionStep, shift: usize) {
    let seeds = std::env::var("CONVERSION_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"));
    for seed in 0..seeds {
        for (index, mishap) in Mishap::ALL.into_iter().enumerate() {
            let scene = scene(index + shift + seed, Some((step, mishap)));
            let report = convert((7 * seed + index) as u64, &scene, "");
            assert!(report.violations.is_empty(), "{scene:?}: {}", report.complaint());
            assert!(report.happened.contains_key("requests that a client has to retry"), "{scene:?}");
        }
    }
}

#[test]
fn a_conversion_survives_failures_while_it_drains() {
    survives_every_mishap_in(ConversionStep::Draining, 0);
}

#[test]
fn a_conversion_survives_failures_while_it_copies() {
    survives_every_mishap_in(ConversionStep::Copying, 1);
}

#[test]
fn a_conversion_survives_failures_while_it_fills() {
    survives_every_mishap_in(ConversionStep::Filling, 2);
}

#[test]
fn a_conversion_survives_failures_while_it_cleans_up() {
    survives_every_mishap_in(ConversionStep::Cleaning, 3);
}

#[test]
fn a_bucket_that_was_resized_becomes_linearizable_with_any_n() {
    check(&conversions::convert_after_a_resize(0));
}

#[test]
fn an_operator_has_a_way_out_if_a_replica_is_gone() {
    check(&conversions::lose_a_replica(0, false));
    check(&conversions::lose_a_replica(1, true));
}

#[test]
fn a_conversion_waits_for_the_upgrade() {
    check(&conversions::convert_during_an_upgrade(0));
}

fn finds(mutant: &'static str, scene: &Scene, invariant: &str) -> bool {
    (0..4).any(|seed| convert(seed, scene, mutant).violations.iter().any(|it| it.invariant == invariant))
}

#[test]
fn a_conversion_needs_the_hints() {
    assert!(finds("converts without the hints", &scene(0, None), conversions::KEEPS_WRITES));
}

#[test]
fn a_conversion_needs_a_higher_round() {
    assert!(finds("converts to lower rounds", &scene(1, None), conversions::VERSIONS_ARE_NEW));
}

#[test]
fn a_conversion_needs_every_replica_of_an_eventual_bucket() {
    let scene = scene(0, Some((ConversionStep::Filling, Mishap::ReplicaIsCutOff)));
    assert!(finds("fills a majority", &scene, conversions::TELLS_THE_TRUTH));
}

#[test]
fn a_conversion_needs_the_receipts() {
    let scene = scene(1, Some((ConversionStep::Cleaning, Mishap::AllDie)));
    assert!(finds("converts without the receipts", &scene, conversions::COUNTS_ONCE));
}

#[test]
fn a_retry_brings_no_deleted_or_expired_value_back() {
    for pair in 0..pairs().len() {
        let scene = scene(pair, None);
        check(&conversions::restart_after_converting(0, &scene, ""));

        let careless = conversions::restart_after_converting(0, &scene, "converts without the deleted keys");
        assert!(careless.violations.iter().any(|it| it.invariant == conversions::COUNTS_ONCE), "{scene:?}");
    }
}
