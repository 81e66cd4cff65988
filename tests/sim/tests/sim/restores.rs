//! A conditional restore does no harm to clients that write the same keys.

use rondo_sim::restores::{UNMIXED, YIELDS, race};
use rondo_sim::sickness::AILMENTS;

#[test]
fn a_client_wins_against_a_restore_beside_any_sick_node() {
    // The last two seeds have five nodes.
    for seed in 0..AILMENTS.len() as u64 + 2 {
        let report = race(seed, "");
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        let count = |what| report.happened.get(what).copied().unwrap_or(0);
        assert!(count("restored keys") >= 10 && count("keys that a client wrote first") >= 10, "{:?}", report.happened);
    }
}

#[test]
fn a_restore_needs_both_its_low_rank_and_one_coordinator() {
    let violates = |seed, mutant, invariant| race(seed, mutant).violations.iter().any(|it| it.invariant == invariant);
    assert!((0..20).any(|seed| violates(seed, "restores like any other write", YIELDS)));
    let mut healthy = (0..40).filter(|seed| AILMENTS[*seed as usize % AILMENTS.len()].is_none());
    assert!(healthy.any(|seed| violates(seed, "coordinates writes anywhere during a restore", UNMIXED)));
}
