//! Damaged files never lead to a wrong value, or to a silent loss of data that was on disk.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::path::{Path, PathBuf};

use crate::engine_support::{commit, copy_dir, eventually, from_env, put, tiny};
use rondo_ring::Random;
use rondo_storage_engine::{Batch, Damage, DiskEngine, Durability, Engine, EngineError, EngineOptions, Keyspace};

const ROWS: u64 = 300;
const RECORDS_START: usize = 4_096;

fn key(row: u64) -> String {
    format!("row {row:05}")
}

fn value(row: u64) -> String {
    format!("{row} {}", "v".repeat(usize::try_from(row % 97).unwrap() * 8))
}

/// A data directory with one row per batch.
fn written(options: &EngineOptions) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), options).unwrap();
    for row in 0..ROWS {
        commit(&engine, Batch::from_vec(vec![put(Keyspace::Objects, &key(row), &value(row))])).unwrap();
    }
    engine.close().unwrap();
    dir
}

/// Options with which all rows stay in the log.
fn log_only() -> EngineOptions {
    EngineOptions { memtable_bytes: 64 << 20, log_bytes_max: 64 << 20, ..tiny() }
}

fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(dir.join(part)).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// The log files that have records.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let has_records = |path: &PathBuf| !records(&fs::read(path).unwrap()).is_empty();
    files(dir, "log").into_iter().filter(has_records).collect()
}

/// The start and length of each record in a segment.
fn records(bytes: &[u8]) -> Vec<(usize, usize)> {
    let (mut at, mut found) = (RECORDS_START, Vec::new());
    while bytes.get(at..at + 4) == Some(b"RREC") {
        let len = 48 + u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize;
        found.push((at, len));
        at += len;
    }
    found
}

/// Opens a damaged copy of the directory.
fn reopened(dir: &Path, options: &EngineOptions, damage: impl FnOnce(&Path)) -> Result<DiskEngine, EngineError> {
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir, copy.path());
    damage(copy.path());
    let opened = DiskEngine::open(copy.path(), options);
    // Keeps the copy, because the engine still has its files open.
    opened.inspect(|_| drop(copy.keep()))
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// The path of the same file in a copy of the directory.
fn in_copy(copy: &Path, part: &str, path: &Path) -> PathBuf {
    copy.join(part).join(path.file_name().unwrap())
}

/// The number of rows. Checks that all of them are correct.
fn count_rows(engine: &DiskEngine) -> u64 {
    let rows = engine.scan(Keyspace::Objects, b"", None, usize::MAX).unwrap();
    for (found, held) in &rows {
        let row = std::str::from_utf8(found).unwrap().strip_prefix("row ").unwrap().parse().unwrap();
        assert_eq!(*held, value(row));
    }
    rows.len() as u64
}

/// Checks that the engine reports the log as damaged: any row of any keyspace may be missing.
fn assert_log_is_damaged(engine: &DiskEngine, what: &str) {
    let all = Keyspace::ALL.map(|keyspace| Damage { keyspace, first: Default::default(), last: None });
    let mut found = engine.damage();
    found.sort_by_key(|damage| damage.keyspace);
    assert_eq!(found, all, "{what}");
    assert!(engine.status().trouble.is_some());
}

#[test]
fn damage_before_the_tail_of_the_log_is_said_and_costs_one_record() {
    let dir = written(&log_only());
    let segments = segments(dir.path());
    assert!(segments.len() > 2, "the test needs several segments: {segments:?}");
    let mut random = Random::new(from_env("RONDO_TEST_SEED", 24));
    for round in 0..from_env("RONDO_DAMAGE_ROUNDS", 24) {
        let at = random.index(segments.len());
        let mut records = records(&fs::read(&segments[at]).unwrap());
        if at + 1 == segments.len() {
            records.pop();
        }
        if records.is_empty() {
            continue;
        }
        let (start, len) = records[random.index(records.len())];
        let byte = start + random.index(len);
        let opened = reopened(dir.path(), &log_only(), |copy| {
            change(&in_copy(copy, "log", &segments[at]), |bytes| bytes[byte] ^= 1 << random.below(8));
        });
        let engine = opened.unwrap();
        assert_log_is_damaged(&engine, &format!("round {round}, byte {byte} of {}", segments[at].display()));
        assert_eq!(count_rows(&engine), ROWS - 1);
    }
}

/// A damaged end of a segment looks like a torn write and is cut off. If later segments show that it was on disk, the
/// damaged file is kept for inspection.
#[test]
fn a_damaged_end_of_a_segment_is_kept_aside() {
    let dir = written(&log_only());
    let first = segments(dir.path()).remove(0);
    let (start, len) = *records(&fs::read(&first).unwrap()).last().unwrap();
    let mut damaged = Vec::new();
    let mut kept = Default::default();
    let engine = reopened(dir.path(), &log_only(), |copy| {
        let path = in_copy(copy, "log", &first);
        change(&path, |bytes| bytes[start + len - 1] ^= 1);
        damaged = fs::read(&path).unwrap();
        kept = in_copy(copy, "damaged", &first);
    });
    assert_log_is_damaged(&engine.unwrap(), "the last record of the first segment");
    assert_eq!(fs::read(kept).unwrap(), damaged);
}

#[test]
fn a_segment_that_is_missing_zeroed_or_without_a_header_is_damage() {
    let dir = written(&log_only());
    let segments = segments(dir.path());
    for segment in &segments[..segments.len() - 1] {
        let lost = records(&fs::read(segment).unwrap()).len() as u64;
        let damages: [fn(&Path); 3] = [
            |path| fs::remove_file(path).unwrap(),
            |path| change(path, |bytes| bytes.fill(0)),
            |path| change(path, |bytes| bytes[20] ^= 1),
        ];
        for damage in damages {
            let engine = reopened(dir.path(), &log_only(), |copy| damage(&in_copy(copy, "log", segment))).unwrap();
            assert_log_is_damaged(&engine, &segment.display().to_string());
            assert_eq!(count_rows(&engine), ROWS - lost);
        }
    }
}

#[test]
fn the_damage_of_a_log_is_said_until_the_store_has_given_it_up() {
    let dir = written(&log_only());
    change(&segments(dir.path())[0], |bytes| bytes[RECORDS_START + 60] ^= 1);
    for _ in 0..2 {
        // Everything is flushed meanwhile. The log is then needed only as evidence of the damage.
        let engine = DiskEngine::open(dir.path(), &tiny()).unwrap();
        commit(&engine, Batch::from_vec(vec![put(Keyspace::Meta, "more", &"x".repeat(9_000))])).unwrap();
        commit(&engine, Batch::from_vec(vec![put(Keyspace::Meta, "more", "x")])).unwrap();
        assert_log_is_damaged(&engine, "before the damage is given up");
        eventually("a flush", || engine.status().flushes_total > 0);
    }
    let engine = DiskEngine::open(dir.path(), &tiny()).unwrap();
    engine.damage().iter().for_each(|damage| engine.give_up(damage));
    assert_eq!(engine.damage(), []);
    eventually("the log is removed", || segments(dir.path()).len() <= 1);
    drop(engine);
    assert_eq!(DiskEngine::open(dir.path(), &tiny()).unwrap().damage(), []);
    assert!(!files(dir.path(), "damaged").is_empty(), "the damaged file is kept");
}

#[test]
fn a_cut_tail_is_dropped_and_what_was_before_it_stays() {
    let dir = written(&log_only());
    let last = segments(dir.path()).pop().unwrap();
    for (lost, (start, len)) in records(&fs::read(&last).unwrap()).iter().rev().enumerate() {
        for cut in [*start, start + 1, start + len / 2, start + len - 1] {
            let opened = reopened(dir.path(), &log_only(), |copy| {
                change(&in_copy(copy, "log", &last), |bytes| bytes.truncate(cut));
            });
            let engine = opened.unwrap();
            assert_eq!((count_rows(&engine), engine.damage()), (ROWS - 1 - lost as u64, Vec::new()), "cut at {cut}");
        }
    }
}

#[test]
fn writes_go_on_after_a_cut_tail_and_both_sides_are_kept() {
    let dir = written(&log_only());
    let last = segments(dir.path()).pop().unwrap();
    let (start, len) = records(&fs::read(&last).unwrap()).pop().unwrap();
    // The damage looks like a torn write: the end of the last record did not reach the disk.
    change(&last, |bytes| bytes[start + len / 2..start + len].fill(0));
    for round in 0..3 {
        let engine = DiskEngine::open(dir.path(), &log_only()).unwrap();
        assert_eq!(engine.get(Keyspace::Objects, key(ROWS - 1).as_bytes()), Ok(None));
        let mark = |round: u64| format!("after {round}");
        commit(&engine, Batch::from_vec(vec![put(Keyspace::Meta, &mark(round), "here")])).unwrap();
        for earlier in 0..=round {
            assert!(engine.get(Keyspace::Meta, mark(earlier).as_bytes()).unwrap().is_some(), "{earlier} in {round}");
        }
        assert_eq!((count_rows(&engine), engine.damage()), (ROWS - 1, Vec::new()));
    }
}

/// After a crash, bytes behind the tail may look like a record of a later batch. Its number is used for another batch,
/// and the old bytes must never be read.
#[test]
fn what_a_crash_left_behind_the_tail_never_comes_back() {
    let dir = written(&log_only());
    let last = segments(dir.path()).pop().unwrap();
    let records = records(&fs::read(&last).unwrap());
    assert!(records.len() > 3, "{records:?}");
    // The third last record did not reach the disk, but the two after it did. According to the records, none of them
    // was synced.
    let (start, len) = records[records.len() - 3];
    change(&last, |bytes| bytes[start..start + len].fill(0));
    let expected = |engine: &DiskEngine| count_rows(engine) == ROWS - 3 || !engine.damage().is_empty();
    for _ in 0..2 {
        let engine = DiskEngine::open(dir.path(), &log_only()).unwrap();
        assert!(expected(&engine));
    }
}

/// Writes without an fsync are followed by many with one. The record which shows that the first writes were on disk
/// comes much later.
#[test]
fn damage_among_writes_that_were_synced_later_costs_one_record() {
    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), &EngineOptions { sync_interval_ms: 60_000, ..log_only() }).unwrap();
    for row in 0..40 {
        let durability = if row < 5 { Durability::Interval } else { Durability::Fsync };
        let batch = Batch::from_vec(vec![put(Keyspace::Objects, &key(row), &value(row))]);
        crate::engine_support::commit_with(&engine, batch, durability).unwrap();
    }
    drop(engine);
    change(&segments(dir.path())[0], |bytes| bytes[RECORDS_START + 60] ^= 1);
    for _ in 0..2 {
        let engine = DiskEngine::open(dir.path(), &log_only()).unwrap();
        assert_log_is_damaged(&engine, "the first record");
        assert_eq!(count_rows(&engine), 39);
    }
}

/// The manifest may be only in the kernel's memory when a start reads it, and be lost in a later power loss.
#[test]
fn a_start_writes_the_list_of_tables_again_before_it_removes_anything() {
    let dir = written(&tiny());
    let manifest = |dir: &Path| {
        let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        files.into_iter().find(|path| path.is_file()).unwrap()
    };
    let before = manifest(dir.path());
    drop(DiskEngine::open(dir.path(), &tiny()).unwrap());
    assert_ne!(manifest(dir.path()), before);
    assert!(!before.exists());
}

/// Returns the number of rows that are reported as damaged. Checks that all other values are correct.
fn count_damaged(engine: &DiskEngine) -> usize {
    let read = |row: u64| match engine.get(Keyspace::Objects, key(row).as_bytes()) {
        Ok(Some(found)) => {
            assert_eq!(found, value(row), "a wrong value");
            false
        }
        Err(EngineError::Damaged(_)) => true,
        other => panic!("row {row}: {other:?}"),
    };
    (0..ROWS).filter(|&row| read(row)).count()
}

#[test]
fn damaged_tables_never_give_a_wrong_value() {
    let dir = written(&tiny());
    let tables = files(dir.path(), "tables");
    assert!(!tables.is_empty(), "nothing was flushed");
    let (mut random, mut noticed) = (Random::new(from_env("RONDO_TEST_SEED", 7)), 0);
    let rounds = from_env("RONDO_DAMAGE_ROUNDS", 60);
    for round in 0..rounds {
        let table = &tables[random.index(tables.len())];
        let opened = reopened(dir.path(), &tiny(), |copy| {
            change(&in_copy(copy, "tables", table), |bytes| {
                let at = random.index(bytes.len());
                if round % 4 == 0 {
                    let end = bytes.len().min(at + RECORDS_START);
                    bytes[at..end].fill(0);
                } else {
                    bytes[at] ^= 1 << random.below(8);
                }
            });
        });
        let engine = opened.unwrap();
        noticed += u64::from(count_damaged(&engine) > 0);
    }
    assert!(noticed * 2 > rounds, "only {noticed} of {rounds} damages were found: the test may not read the tables");
}

#[test]
fn the_bytes_left_to_scrub_fall_with_every_step() {
    // The first batch fills the memtable. There is only one table, so no merge can add to the pass.
    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), &EngineOptions { table_bytes: 1 << 20, ..tiny() }).unwrap();
    for rows in [0..50, 50..51] {
        let writes = rows.map(|row| put(Keyspace::Objects, &key(row), &value(row)));
        commit(&engine, Batch::from_vec(writes.collect())).unwrap();
    }
    eventually("a flush", || engine.status().table_bytes > 0);

    let mut before = u64::MAX;
    while before > 0 {
        let left = engine.scrub(1).unwrap().left_bytes;
        assert!(left < before, "{left} bytes are left, after {before}");
        before = left;
    }
}

#[test]
fn a_damaged_table_is_found_by_a_scrub_given_up_and_written_anew() {
    let dir = written(&tiny());
    let table = files(dir.path(), "tables").into_iter().max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap();
    change(&table, |bytes| bytes[100] ^= 1);
    let engine = DiskEngine::open(dir.path(), &tiny()).unwrap();
    assert_eq!(engine.damage(), [], "the damaged block was not read yet");
    while engine.scrub(4 << 10).unwrap().left_bytes > 0 {}
    let found = engine.damage();
    assert!(matches!(&found[..], [Damage { keyspace: Keyspace::Objects, .. }]), "{found:?}");
    let unknown = count_damaged(&engine);
    assert!(unknown > 0 && unknown < 100, "{unknown} rows are damaged, not those of one block");
    engine.give_up(&found[0]);
    eventually("the table is replaced", || !table.exists());
    assert_eq!((count_rows(&engine), engine.damage()), (ROWS - unknown as u64, Vec::new()));
    assert!(in_copy(dir.path(), "damaged", &table).exists());
    drop(engine);
    assert_eq!(count_rows(&DiskEngine::open(dir.path(), &tiny()).unwrap()), ROWS - unknown as u64);
}

#[test]
fn a_missing_table_is_damage_of_its_range() {
    let dir = written(&tiny());
    for table in files(dir.path(), "tables") {
        let remove = |copy: &Path| fs::remove_file(in_copy(copy, "tables", &table)).unwrap();
        let engine = reopened(dir.path(), &tiny(), remove).unwrap();
        assert_eq!(engine.damage().len(), 1, "{}", table.display());
        count_damaged(&engine);
    }
}

#[test]
fn without_a_whole_list_of_tables_nothing_is_opened_and_nothing_changed() {
    let dir = written(&tiny());
    let manifest = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let manifest = manifest.into_iter().find(|path| path.is_file()).unwrap();
    let len = fs::metadata(&manifest).unwrap().len() as usize;
    let flip = |places: [usize; 2]| {
        reopened(dir.path(), &tiny(), |copy| {
            change(&copy.join(manifest.file_name().unwrap()), |bytes| places.iter().for_each(|&at| bytes[at] ^= 0x10));
        })
    };
    assert_eq!(count_rows(&flip([40, 50]).unwrap()), ROWS, "one intact copy of two is enough");
    assert!(matches!(flip([40, len / 2 + 40]), Err(EngineError::Damaged(_))));
    let (tables, log) = (files(dir.path(), "tables"), files(dir.path(), "log"));
    fs::remove_file(&manifest).unwrap();
    let missing = DiskEngine::open(dir.path(), &tiny()).unwrap_err();
    assert!(missing.to_string().contains("the manifest is missing"), "{missing}");
    assert_eq!((files(dir.path(), "tables"), files(dir.path(), "log")), (tables, log));
}

#[test]
fn a_directory_whose_making_was_interrupted_is_made_again() {
    for content in [&b""[..], b"RONDOMAN", &[0; 4_096]] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("manifest-0000000000000001"), content).unwrap();
        let engine = DiskEngine::open(dir.path(), &tiny()).unwrap();
        assert_eq!(engine.damage(), []);
    }
}
