//! A fixed sample of the cases that `make io-faults` tests.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use rondo_iofaults::case::Stage;
use rondo_iofaults::lab::Lab;
use rondo_iofaults::record::{Class, Record};
use rondo_iofaults::remains::{End, POWER_LOSSES, Remains};
use rondo_iofaults::sweep::{EndRun, Sweep, Work};
use rondo_simulation::Random;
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
    let (binary, only) = (binary().into(), Vec::new());
    let sweep = Sweep { binary, seed: SEED, keep: None, until: Duration::MAX, workers: 6, only };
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

/// Whether a file of the commit log has records under a header that is not its own. A start would report damage.
fn is_misnamed(segment: &Path) -> bool {
    let id = u64::from_str_radix(segment.file_stem().unwrap().to_str().unwrap(), 16).unwrap();
    let bytes = fs::read(segment).unwrap();
    bytes.get(16..24) != Some(&id.to_le_bytes()) && bytes.iter().skip(4_096).any(|&byte| byte != 0)
}

/// Cuts the power after each call that concerns a spare segment or the log's directory. Returns whether that ever leaves a
/// misnamed file. Syncs of a path that `lies` accepts have no effect.
fn leaves_misnamed_segment(log: &[Record], lies: fn(&str) -> bool) -> bool {
    let scratch = tempfile::tempdir_in(rondo_tests::scratch_directory()).unwrap();
    let (mut remains, mut random) = (Remains::of(scratch.path()).unwrap(), Random::new(SEED));
    log.iter().any(|record| {
        let is_lie = !record.class.is_call() && lies(&record.path);
        remains
            .play(&Record { class: if is_lie { Class::new("a lie") } else { record.class.clone() }, ..record.clone() });
        let is_step = record.path == "/engine/log" || [&record.path, &record.to].iter().any(|path| is_spare(path));
        let is_bad = |end| {
            let left = tempfile::tempdir_in(scratch.path()).unwrap();
            remains.write_to(left.path(), end, &mut random).unwrap();
            fs::read_dir(left.path().join("engine/log"))
                .into_iter()
                .flatten()
                .any(|file| is_misnamed(&file.unwrap().path()))
        };
        is_step && POWER_LOSSES.into_iter().any(is_bad)
    })
}

fn is_spare(path: &str) -> bool {
    path.starts_with("/engine/spare/")
}

#[test]
#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), ignore = "needs Linux on x86-64")]
fn no_power_loss_leaves_a_reused_segment_with_the_header_of_another() {
    let recorded = Lab::new(binary(), SEED, None).unwrap().record(Stage::New).unwrap();
    assert!(!leaves_misnamed_segment(&recorded.logs[0], |_| false));
    assert!(leaves_misnamed_segment(&recorded.logs[0], is_spare), "the run must reuse segments, and need their syncs");
}
