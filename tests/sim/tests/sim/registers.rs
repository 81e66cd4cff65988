//! Linearizable buckets: with faults and changes of the members, every history of a key is one of a single copy.
//! `make sim KIND=registers SEED=n` prints one.

use rondo_sim::many::run_all;
use rondo_sim::run::run_kind;
use rondo_sim::{Kind, Mutant};

use crate::search::{find, seeds};

/// The seeds that found defects while the protocol was built.
const FOUND: [u64; 9] = [8, 45, 55, 59, 79, 117, 119, 219, 327];

#[test]
fn every_history_is_linearizable() {
    let summary = run_all(Kind::Registers, FOUND.into_iter().chain(seeds(20).map(|seed| 1_000 + seed)), |_| {});
    summary.check(&[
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

/// Runs the mutant until a history is not linearizable.
#[track_caller]
fn is_found(first: u64, mutant: Mutant) {
    find(first, mutant, "linearizability", |seed, mutant| run_kind(Kind::Registers, seed, mutant, false));
}

#[test]
fn a_promise_must_not_overtake_earlier_writes() {
    is_found(0, Mutant::PromisesAtOnce);
}

#[test]
fn a_new_leader_must_ask_a_majority() {
    is_found(0, Mutant::JudgesAlone);
}

#[test]
fn a_lease_must_end() {
    is_found(0, Mutant::StretchesLeases);
}

#[test]
fn versions_need_the_authority_of_a_round() {
    is_found(0, Mutant::AcceptsFromAnyLeader);
}
