//! Checks every invariant in the first seeds of each kind of run. `make sim-long` runs thousands.

use rondo_sim::kinds::{self, Kind};
use rondo_sim::many::run_all;
use rondo_sim::{Setup, run};

use crate::scenes;

/// The number of seeds of each kind. `RONDO_SIM_SEEDS` sets another one for all.
const SEEDS: [(Kind, u64); 14] = [
    (kinds::mixed, 16),
    (kinds::fixed, 2),
    (kinds::disks, 11),
    (kinds::fallbacks, 1),
    (kinds::moving, 3),
    (kinds::losing, 14),
    (kinds::rushed, 4),
    (kinds::resizing, 2),
    (kinds::reaping, 2),
    (kinds::registers, 4),
    (kinds::upgrading, 2),
    (scenes::upgrade, 20),
    (scenes::restarts, 6),
    (scenes::resizes, 2),
];

/// Events that must be frequent over all runs. Otherwise the runs prove nothing.
const HAPPENS: &[&str] = &[
    "blocked files",
    "changes of the catalogue",
    "changes of the mode",
    "clock jumps",
    "conditions refused",
    "crashes",
    "damaged rows",
    "earlier releases refused",
    "events of watches",
    "exchanges that found differences",
    "failed commits",
    "forwards",
    "hedges",
    "hints kept",
    "hints sent",
    "joins",
    "last writes fetched again",
    "leaders",
    "leaves",
    "linearizable histories",
    "listings",
    "lost disks",
    "members declared down",
    "members removed",
    "members replaced",
    "naps during an installation",
    "old disks",
    "old disks detected",
    "operations refused as moved",
    "partitions",
    "partitions removed",
    "partitions settled",
    "pauses",
    "power losses",
    "reads failed",
    "reads with a context",
    "reads with a lease",
    "refills",
    "registers added to",
    "registers read",
    "registers settled",
    "registers written",
    "repairs",
    "requests on registers with an unknown outcome",
    "resizes down",
    "resizes up",
    "restarts",
    "rows copied",
    "rows reaped",
    "siblings shown",
    "sloppy acknowledgements",
    "upgrades finished",
    "upgrades held",
    "ways back",
    "writes failed",
    "writes not applied",
    "writes without any owner",
];

#[test]
fn every_invariant_holds_in_every_kind_of_run() {
    let wanted = std::env::var("RONDO_SIM_SEEDS").ok().map(|seeds| seeds.parse().expect("a number of seeds"));
    let setups = SEEDS.into_iter().flat_map(|(kind, seeds)| (0..wanted.unwrap_or(seeds)).map(kind));
    run_all(setups, |_| {}).check(HAPPENS);
}

#[test]
fn the_same_seed_is_the_same_run_whether_it_is_shown_or_not() {
    let hashes = |is_readable| (0..3).map(move |seed| run(Setup { is_readable, ..kinds::mixed(seed) }).hash);
    let first: Vec<u64> = hashes(false).collect();
    assert_eq!(first, hashes(true).collect::<Vec<_>>());
    assert_ne!(first[0], first[1]);
}
