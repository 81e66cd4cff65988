//! Simulations behind the figures in `docs/internals/gossip.md`. `RONDO_GOSSIP_SEEDS` is the number of runs of each kind (`make
//! gossip-sim`: 1,000). `RONDO_GOSSIP_HOURS` is the length of the run with message loss alone (24).

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test")]

mod detection;
mod false_alarms;
mod restarts;
mod scale;
mod spread;
mod world;

/// The seeds that a test runs.
fn seeds() -> std::ops::Range<u64> {
    first_seed()..first_seed() + setting("RONDO_GOSSIP_SEEDS", 40)
}

/// `make test-long` begins at another seed each time.
pub(crate) fn first_seed() -> u64 {
    setting("RONDO_TEST_SEED", 0)
}

fn setting(name: &str, default: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
