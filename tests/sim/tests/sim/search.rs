//! Which seeds the tests run.

#![allow(clippy::print_stdout, reason = "shows which seed found a mutant")]

use std::ops::Range;

use rondo_sim::Mutant;
use rondo_sim::run::Report;

/// Most runs until a checker must have noticed a mutant.
const TRIES: u64 = 60;

/// Returns the first seeds. `RONDO_SIM_SEEDS` sets another number.
pub(crate) fn seeds(default: u64) -> Range<u64> {
    0..std::env::var("RONDO_SIM_SEEDS").map_or(default, |seeds| seeds.parse().expect("a number of seeds"))
}

/// Runs the mutant from the seed `first` on, until it violates the invariant. The real code must pass with that seed.
#[track_caller]
pub(crate) fn find(first: u64, mutant: Mutant, invariant: &str, run: impl Fn(u64, Mutant) -> Report) {
    let mut others = Vec::new();
    for seed in first..first + TRIES {
        let violations = run(seed, mutant).violations;
        if violations.iter().any(|violation| violation.invariant == invariant) {
            let real = run(seed, Mutant::None);
            assert!(real.violations.is_empty(), "{}", real.complaint());
            return println!("{mutant:?}: seed {seed}");
        }
        others.extend(violations.into_iter().map(|violation| violation.invariant));
    }
    panic!("{mutant:?} was not found in {TRIES} runs; other violations: {others:?}");
}
