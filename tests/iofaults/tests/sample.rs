//! A fixed sample of the cases that `make io-faults` tests.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_iofaults::case::Stage;
use rondo_iofaults::remains::End;
use rondo_iofaults::sweep::{EndRun, Sweep, Work};
use rondo_tests::binary;

const SEED: u64 = 1;
/// Most cases that may miss their call. Thread timing differs between runs, and each engine makes other calls.
const MISSED_MAX: usize = 6;

fn ends(stage: Stage, disk: End) -> impl Iterator<Item = Work> {
    (0..2).map(move |part| Work::Ends(EndRun { stage, turn: 1, part, parts: 2, disks: vec![disk] }))
}

#[test]
#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "needs Linux on x86-64")]
fn whatever_the_disk_does_nothing_acknowledged_is_lost() {
    let cases = include_str!("../sample.txt").lines().filter(|line| !line.starts_with('#'));
    let cases = cases.map(|line| Work::One(line.parse().unwrap()));
    let work = ends(Stage::New, End::Ext4).chain(ends(Stage::Killed, End::Strict)).chain(cases).collect();
    let sweep = Sweep { binary: binary().into(), seed: SEED, keep: None, until: Duration::MAX, workers: 6 };
    let results = sweep.sample(work).unwrap();
    assert!(results.is_good(), "{}", results.text(SEED));
    assert!(results.missed <= MISSED_MAX, "{} calls never came, so the run proves little", results.missed);
}
