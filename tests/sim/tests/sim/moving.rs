//! Checks every invariant while members join, leave, are replaced and are lost, and partitions change hands. `make
//! sim-long` runs thousands of seeds, and `make sim KIND=moving SEED=n` prints one.

use rondo_sim::many::run_all;
use rondo_sim::regression_seeds::{MOVING_REGRESSION_SEEDS, RESIZING_REGRESSION_SEEDS};
use rondo_sim::{Kind, Mutant, run};

use crate::search::seeds;

/// Number of seeds, each a minute of virtual time or more. `RONDO_SIM_SEEDS` sets another number.
const SEEDS: u64 = 40;
/// Number of seeds in which the members change all the time.
const SEEDS_RUSHED: u64 = 10;
/// Number of seeds in which the N of the bucket changes.
const SEEDS_RESIZING: u64 = 20;

/// Events that must be frequent over all runs. Otherwise the runs prove nothing.
const HAPPENS: [&str; 5] = ["joins", "leaves", "members removed", "members replaced", "naps of five decisions"];

#[test]
fn every_invariant_holds_while_members_change() {
    let all = MOVING_REGRESSION_SEEDS.iter().map(|(seed, _)| *seed).chain(seeds(SEEDS));
    run_all(Kind::Moving, all, |_| {}).check(&HAPPENS);
}

#[test]
fn every_invariant_holds_while_members_change_all_the_time() {
    let happens = ["joins", "leaves", "operations refused as moved", "partitions removed", "rows copied"];
    run_all(Kind::Rushed, seeds(SEEDS_RUSHED), |_| {}).check(&happens);
}

#[test]
fn every_invariant_holds_while_the_n_of_the_bucket_changes() {
    let all = RESIZING_REGRESSION_SEEDS.iter().map(|(seed, _)| *seed).chain(seeds(SEEDS_RESIZING));
    run_all(Kind::Resizing, all, |_| {}).check(&["resizes down", "resizes up", "rows copied"]);
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [1, 7] {
        let (one, other) = [(); 2].map(|()| run::run_kind(Kind::Moving, seed, Mutant::None, false)).into();
        assert_eq!((one.hash, one.events), (other.hash, other.events), "seed {seed}");
    }
}
