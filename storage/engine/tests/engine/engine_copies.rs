//! Copies bypass the commit log, and are written once if they come in the order of their keys. E7 holds all the same.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use crate::engine_support::{commit, commit_with, from_env, put, tiny};
use rondo_ring::Random;
use rondo_storage_engine::{Batch, DiskEngine, Durability, Engine, EngineError, EngineOptions, Keyspace};

const DIR: &str = "RONDO_KILL_DIR";
const VALUE_BYTES: usize = 1_000;

fn open(dir: &Path) -> DiskEngine {
    DiskEngine::open(dir, &EngineOptions { memtable_bytes: 64 << 10, table_bytes: 64 << 10, ..tiny() }).unwrap()
}

fn key(number: u64) -> String {
    format!("key {number:08}")
}

/// Copies an object and its name for each number. The value begins with `mark`, and the rest cannot be
/// compressed.
fn copy(engine: &DiskEngine, numbers: Range<u64>, mark: &str) -> Result<(), EngineError> {
    let mut random = Random::new(numbers.start);
    for key in numbers.map(key) {
        let mut value = mark.to_owned();
        value.extend((mark.len()..VALUE_BYTES).map(|_| char::from(random.below(128) as u8)));
        let batch = Batch::from_iter([put(Keyspace::Objects, &key, &value), put(Keyspace::Names, &key, "")]);
        let (done, result) = mpsc::channel();
        engine.submit_copy(engine.generation(), batch, Box::new(move |outcome| done.send(outcome).unwrap()))?;
        result.recv().unwrap()?;
    }
    Ok(())
}

/// A write that is no copy. It says how many copies came before it.
fn note(count: u64) -> Batch {
    Batch::from_iter([put(Keyspace::Meta, "count", &count.to_string())])
}

/// Returns the number of copies, after it has checked that none is missing before the last one or the last note.
fn count(engine: &DiskEngine) -> u64 {
    let keys = |keyspace| {
        let rows = engine.scan_bytes(keyspace, b"", None, usize::MAX, usize::MAX).unwrap();
        rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    let objects = keys(Keyspace::Objects);
    let count = objects.len() as u64;
    assert!(objects.iter().cloned().eq((0..count).map(key)), "the {count} copies have a gap");
    assert!(objects == keys(Keyspace::Names), "E1: objects and names differ");
    let noted = engine.get(Keyspace::Meta, b"count").unwrap();
    let noted = noted.map_or(0, |noted| std::str::from_utf8(&noted).unwrap().parse().unwrap());
    assert!(noted <= count, "a later write is there, but only {count} of {noted} copies");
    assert_eq!(engine.damage(), []);
    count
}

#[test]
#[cfg(target_os = "linux")]
fn copies_in_the_order_of_their_keys_are_written_once() {
    const COPIES: u64 = 4_000;
    /// The bytes that the threads of this process have written. Other tests run in other threads, so this is a child.
    fn written() -> u64 {
        let text = fs::read_to_string("/proc/self/io").unwrap();
        text.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
    }
    let Ok(dir) = std::env::var(DIR) else {
        let dir = tempfile::tempdir().unwrap();
        let child = this_program("copies_in_the_order_of_their_keys_are_written_once", dir.path()).output().unwrap();
        assert!(child.status.success(), "{child:?}");
        return assert_eq!(count(&open(dir.path())), COPIES);
    };
    let (engine, before) = (open(Path::new(&dir)), written());
    copy(&engine, 0..COPIES, "a").unwrap();
    engine.close().unwrap();
    // The rest is names, indexes and manifests. The log or a merge would each add 1.
    let times = (written() - before) as f64 / (COPIES as usize * VALUE_BYTES) as f64;
    assert!(times < 1.7, "the copies were written {times:.2} times");
}

#[test]
fn copies_are_compressed_although_no_merge_rewrites_them() {
    for plain_bytes in [VALUE_BYTES / 2, VALUE_BYTES] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        copy(&engine, 0..2_000, &"a".repeat(plain_bytes)).unwrap();
        engine.close().unwrap();
        let saved = 1.0 - engine.status().table_bytes as f64 / (2_000 * VALUE_BYTES) as f64;
        assert!(saved > 0.6 * (plain_bytes as f64 / VALUE_BYTES as f64), "{saved:.2} with {plain_bytes} equal bytes");
    }
}

#[test]
fn later_copies_replace_earlier_ones() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    for (numbers, mark) in [(0..900, "a"), (300..600, "b"), (0..100, "c"), (550..1_000, "d")] {
        copy(&engine, numbers, mark).unwrap();
    }
    engine.close().unwrap();
    let engine = open(dir.path());
    for (numbers, mark) in [(0..100, b'c'), (100..300, b'a'), (300..550, b'b'), (550..1_000, b'd')] {
        for key in numbers.map(key) {
            assert_eq!(engine.get(Keyspace::Objects, key.as_bytes()).unwrap().unwrap()[0], mark, "{key}");
        }
    }
    assert_eq!(count(&engine), 1_000);
}

#[test]
fn a_checkpoint_has_the_copies() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(&dir.path().join("engine"));
    copy(&engine, 0..30, "a").unwrap();
    engine.checkpoint(&dir.path().join("checkpoint")).unwrap();
    assert_eq!(count(&open(&dir.path().join("checkpoint"))), 30);
}

#[test]
fn e7_no_write_and_no_close_succeeds_while_earlier_copies_cannot_be_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let (tables, elsewhere) = (dir.path().join("tables"), dir.path().join("elsewhere"));
    let engine = open(dir.path());
    copy(&engine, 0..30, "a").unwrap();
    fs::rename(&tables, &elsewhere).unwrap();
    assert!(commit(&engine, note(30)).is_err());
    fs::rename(&elsewhere, &tables).unwrap();
    // The flush is repeated within a second.
    let (_open, nothing) = mpsc::channel::<()>();
    let pause = || nothing.recv_timeout(std::time::Duration::from_millis(100)).is_err();
    assert!((0..600).any(|_| pause() && commit(&engine, note(30)).is_ok()));

    copy(&engine, 30..60, "a").unwrap();
    fs::rename(&tables, &elsewhere).unwrap();
    assert!(engine.close().is_err());
    fs::rename(&elsewhere, &tables).unwrap();
    assert!((30..60).contains(&count(&open(dir.path()))));
}

/// Runs a test of this file in another process.
fn this_program(test: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", &format!("engine_copies::{test}"), "--include-ignored", "--nocapture"])
        .env(DIR, dir)
        .stdout(Stdio::piped());
    command
}

#[test]
#[ignore = "the child process of the kill test"]
#[allow(clippy::print_stdout, reason = "reports to the kill test")]
fn child_copies() {
    let engine = open(Path::new(&std::env::var(DIR).expect("started by the kill test")));
    let mut copied = count(&engine);
    let mut random = Random::new(copied);
    loop {
        for _ in 0..random.below(150) {
            copy(&engine, copied..copied + 1, "a").unwrap();
            copied += 1;
            println!("copied");
        }
        let durability = if random.chance(500) { Durability::Fsync } else { Durability::Interval };
        commit_with(&engine, note(copied), durability).unwrap();
        println!("noted {copied}.");
    }
}

#[test]
fn e7_kill_9_loses_only_the_copies_after_the_last_other_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut random = Random::new(from_env("RONDO_TEST_SEED", 0xC0_91E5));
    for round in 0..from_env("RONDO_KILL_ROUNDS", 20) {
        let mut child = this_program("child_copies", dir.path()).spawn().unwrap();
        let (last_line, mut noted) = (random.index(400), 0);
        for (at, line) in BufReader::new(child.stdout.take().unwrap()).lines().enumerate() {
            let line = line.unwrap();
            let number = line.strip_prefix("noted ").and_then(|rest| rest.strip_suffix('.'));
            noted = number.map_or(noted, |number| number.parse().unwrap());
            if at == last_line {
                child.kill().unwrap();
            }
        }
        assert_eq!(child.wait().unwrap().code(), None, "the child process ended by itself");
        let found = count(&open(dir.path()));
        assert!(found >= noted, "round {round}: {noted} copies were followed by a write, but {found} are there");
    }
}
