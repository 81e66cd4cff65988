//! Checks every invariant in every run: first the seeds that once found a defect, then some more. `make
//! sim-long` runs thousands, and `make sim SEED=n` prints one.

use rondo_sim::many::run_all;
use rondo_sim::regression_seeds::REGRESSION_SEEDS;
use rondo_sim::{Kind, Mutant, run};

use crate::search::seeds;

/// Number of seeds, each a minute of virtual time. `RONDO_SIM_SEEDS` sets another number.
const SEEDS: u64 = 40;

/// Events that must be frequent over all runs. Otherwise the runs prove nothing.
const HAPPENS: [&str; 27] = [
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
    "last writes fetched again",
    "listings",
    "lost disks",
    "members declared down",
    "old disks",
    "old disks detected",
    "partitions",
    "partitions refilled",
    "pauses",
    "power losses",
    "reads failed",
    "reads with a context",
    "repairs",
    "siblings shown",
    "sloppy acknowledgements",
    "writes failed",
    "writes not applied",
];

#[test]
fn every_invariant_holds_in_every_run() {
    let all = REGRESSION_SEEDS.iter().map(|(seed, _)| *seed).chain(seeds(SEEDS));
    run_all(Kind::Fixed, all, |_| {}).check(&HAPPENS);
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [1, 7, 42] {
        let (one, other) = (run(seed, Mutant::None, false), run(seed, Mutant::None, false));
        assert_eq!((one.hash, one.events), (other.hash, other.events), "seed {seed}");
        assert!(one.events > 500, "{} events", one.events);
    }
    assert_ne!(run(1, Mutant::None, false).hash, run(2, Mutant::None, false).hash);
}
