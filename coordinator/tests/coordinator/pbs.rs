//! The staleness model agrees with the published table of PBS (VLDB 2012), and the state machines agree with the model
//! in every trial.

#[path = "../../examples/pbs/distributions.rs"]
mod distributions;
#[path = "../../examples/pbs/machines.rs"]
mod machines;
#[path = "../../examples/pbs/published.rs"]
mod published;

use distributions::{FITS, N};
use machines::{Cluster, Hedging, Trial};
use published::{CONSISTENT_AT_ONCE, DISK_AFTER_10_MS, P, TABLE, TRIALS};
use rondo_coordinator::staleness::{Delays, ReadsFrom, Trials, fresh_from_ms};
use rondo_ring::Random;

#[test]
fn the_model_agrees_with_the_published_table() {
    for (index, fit) in FITS.iter().enumerate() {
        let mut random = Random::new(7);
        let trials = Trials::draw(N, 4 * TRIALS, |replicas| {
            fit.draw(&mut random, replicas);
        });
        for row in &TABLE {
            let what = format!("{}, R={}, W={}", fit.name, row.r, row.w);
            let [read, write, window] = row.fits[index];
            let reads = trials.read_latency(row.r, ReadsFrom::Fastest).quantile(P);
            let writes = trials.write_latency(row.w).quantile(P);
            let after = trials.staleness(row.r, row.w, ReadsFrom::Fastest).consistent_after_ms(P);
            assert!(published::latency_agrees(reads, read), "{what}: reads take {reads} ms, not {read}");
            assert!(published::latency_agrees(writes, write), "{what}: writes take {writes} ms, not {write}");
            assert!(published::window_agrees(row, after, window), "{what}: consistent after {after} ms, not {window}");
        }
        let staleness = trials.staleness(1, 1, ReadsFrom::Fastest);
        let (found, published) = (staleness.p_consistent(0.0), CONSISTENT_AT_ONCE[index]);
        assert!(published::probability_agrees(found, published), "{}: {found}, not {published}", fit.name);
        if fit.name == "LNKD-DISK" {
            assert!(published::probability_agrees(staleness.p_consistent(10.0), DISK_AFTER_10_MS));
        }
    }
}

/// A read just before the time of the model misses the write, and one just after it sees the write. Digests, fetches
/// and merges do not change that.
#[test]
fn the_machines_agree_with_the_model_in_every_trial() {
    const MARGIN_MS: f64 = 1e-4;
    let cluster = Cluster::new();
    let (mut stale, mut fresh) = (0, 0);
    for fit in &FITS {
        let mut random = Random::new(11);
        for trial in 0..150 {
            let mut delays = [Delays::default(); N];
            let writer = fit.draw(&mut random, &mut delays);
            for (r, w) in (1..=N).flat_map(|r| (1..=N).map(move |w| (r, w))) {
                let from = fresh_from_ms(&delays, r, w, ReadsFrom::Nearest);
                let sees = |age_ms| {
                    let hedging = Hedging::Never;
                    cluster.sees(Trial { delays: &delays, writer, r, w, age_ms, hedging })
                };
                let what = || format!("{}, trial {trial}, R={r}, W={w}, from {from} ms", fit.name);
                assert!(sees(from.max(0.0) + MARGIN_MS), "{}", what());
                fresh += 1;
                if from > MARGIN_MS {
                    assert!(!sees(from - MARGIN_MS), "{}", what());
                    stale += 1;
                }
            }
        }
    }
    assert!(stale > 300 && fresh > stale, "{stale} trials could be stale, {fresh} in all");
}

/// The model leaves out hedges, which only make reads fresher. Here the replica that is asked is slow and lacks the
/// write, and the hedge asks the replica that has it.
#[test]
fn a_hedge_can_find_what_the_model_misses() {
    let late = Delays { write_ms: 1_000.0, ack_ms: 1.0, read_ms: 1.0, answer_ms: 1.0 };
    let slow = Delays { read_ms: 200.0, answer_ms: 200.0, ..late };
    let delays = [late, slow, Delays { write_ms: 10.0, ack_ms: 10.0, ..late }];
    let cluster = Cluster::new();
    let sees = |hedging| cluster.sees(Trial { delays: &delays, writer: 2, r: 2, w: 1, age_ms: 0.0, hedging });
    assert!(!sees(Hedging::Never) && sees(Hedging::Always));
}
