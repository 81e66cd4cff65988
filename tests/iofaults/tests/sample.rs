//! A fixed sample of the cases that `make io-faults` tests.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_iofaults::case::Stage;
use rondo_iofaults::lab::Lab;
use rondo_iofaults::record::Record;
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
#[ignore = "starts hundreds of nodes, and needs Linux on x86-64: `make io-sample`"]
fn whatever_the_disk_does_nothing_acknowledged_is_lost() {
    let cases = include_str!("../sample.txt").lines().filter(|line| !line.starts_with('#'));
    let cases = cases.map(|line| Work::One(line.parse().unwrap()));
    let work = ends(Stage::New, End::Ext4).chain(ends(Stage::Killed, End::Strict)).chain(cases).collect();
    let sweep = Sweep { binary: binary().into(), seed: SEED, keep: None, until: Duration::MAX, workers: 6 };
    let results = sweep.sample(work).unwrap();
    assert!(results.is_good(), "{}", results.text(SEED));
    assert!(results.missed <= MISSED_MAX, "{} calls never came, so the run proves little", results.missed);
}

/// Whether the call writes a whole value table. These are named like other tables. But they have no filter, and the other
/// tables without one are not compressed in these short runs (`docs/internals/formats.md`).
fn writes_value_table(record: &Record) -> bool {
    let Some(footer) = record.data.last_chunk::<48>().filter(|footer| footer.starts_with(b"RONDOTAB")) else {
        return false;
    };
    let (has_filter, is_compressed) = (footer[24..28] != 16_u32.to_le_bytes(), record.data[12] == 1);
    record.at == 0 && !has_filter && is_compressed && record.data.len() > 2_048
}

#[test]
#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "needs Linux on x86-64")]
fn the_runs_write_and_rewrite_value_tables() {
    let mut lab = Lab::new(binary(), SEED, None).unwrap();
    let recorded = lab.record(Stage::New).unwrap();
    let writes = recorded.logs[0].iter().filter(|record| writes_value_table(record));
    let threads: Vec<&str> = writes.map(|record| record.class.thread()).collect();
    assert!(threads.contains(&"engine-flush") && threads.contains(&"engine-compact"), "{threads:?}");
}
