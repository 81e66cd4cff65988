//! The Merkle trees that a start after a crash takes from the last flush and the commit log. They must equal those of a scan.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::fs;
use std::path::Path;
use std::sync::mpsc;

use rondo_ring::{ClusterVersion, PartitionId, Random};
use rondo_storage::engine::EngineError;
use rondo_storage::store::{IoMode, PartitionSyncStatus, Rebuild, Store, WriteCallback};

use crate::engine_support::{copy_dir, within};
use crate::store_disk::{crash, crash_dir, crashed, put_durably, start, start_held_at};
use crate::store_support::*;

const FILE: &str = "digests-flushed";

type Leaves = Vec<Vec<u64>>;

/// Stores, overwrites and deletes small and large values.
fn change(store: &Store, random: &mut Random, count: u64) {
    for _ in 0..count {
        let value = random.below(1 << 30).to_string().repeat([1, 30, 400][random.below(3) as usize]);
        let change = if random.below(5) == 0 { delete() } else { put(&value) };
        let (name, (done, acked)) = (random.below(400).to_string(), mpsc::channel::<Result<(), EngineError>>());
        let claim = || Some(Box::new(move |result| done.send(result).unwrap()) as WriteCallback);
        store.update(&key(&name), &change, &[], ANY, IoMode::Blocking, claim).unwrap();
        acked.recv().unwrap().unwrap();
    }
}

/// Completes the trees. Also returns whether any was scanned: a scan completes them one by one.
fn build(store: &Store) -> (Leaves, bool) {
    let mut is_scanned = false;
    while store.recovery().rebuild() != Rebuild::Finished {
        is_scanned |= (1..8).contains(&store.status().digests_ready);
    }
    ((0..8).map(|at| store.merkle().leaves(PartitionId(at)).unwrap()).collect(), is_scanned)
}

/// The trees that a scan builds from a copy of the directory.
fn scanned(path: &Path) -> Leaves {
    let image = tempfile::tempdir().unwrap();
    copy_dir(path, image.path());
    [FILE, "digests"].into_iter().for_each(|name| drop(fs::remove_file(image.path().join(name))));
    let (leaves, is_scanned) = build(&start(image.path()));
    assert!(is_scanned);
    leaves
}

/// Ends the store without marking its shutdown as clean. After a long commit log, the next start would flush before it has trees.
fn interrupt(store: Store) {
    within(60, "the flushes end", || store.status().engine.memtable_bytes < 72 << 10);
}

#[test]
fn after_a_crash_no_partition_is_scanned() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(1));
    let mut store = start(dir.path());
    for round in 0..8 {
        // Enough for the file to begin anew now and then.
        change(&store, random, [300, 3_000][usize::from(round == 2)]);
        if round % 3 == 1 {
            remove(&store, PartitionId(round));
        }
        if round % 4 == 3 {
            // The commit log then has the writes of two processes.
            store.close().unwrap();
            drop(store);
            store = start(dir.path());
            change(&store, random, 3);
        }
        interrupt(store);
        let expected = scanned(dir.path());
        store = start(dir.path());
        assert_eq!(build(&store), (expected, false), "round {round}");
    }
    assert!(fs::metadata(dir.path().join(FILE)).unwrap().len() < 100 << 10);
}

#[test]
fn writes_and_flushes_may_come_before_the_commit_log_is_counted() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(2));
    let store = start(dir.path());
    change(&store, random, 500);
    interrupt(store);
    let store = start(dir.path());
    change(&store, random, 800);
    assert_eq!(store.status().digests_ready, 0);
    let built = build(&store);
    interrupt(store);
    assert_eq!(built, (scanned(dir.path()), false));
    assert_eq!(build(&start(dir.path())).0, built.0);
}

#[test]
fn a_file_that_does_not_describe_the_tables_leads_to_a_scan() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(3));
    let store = start(dir.path());
    change(&store, random, 300);
    let older = fs::read(dir.path().join(FILE)).unwrap();
    change(&store, random, 300);
    interrupt(store);
    let (expected, whole) = (scanned(dir.path()), fs::read(dir.path().join(FILE)).unwrap());
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    for content in [&older[..], &flipped, &whole[..whole.len() / 2], &[]] {
        let image = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), image.path());
        fs::write(image.path().join(FILE), content).unwrap();
        assert_eq!(build(&start(image.path())), (expected.clone(), true), "{} bytes", content.len());
    }
}

/// Lets the store notice that its last flush lacks the trees, and waits for the next one.
fn await_saved_trees(store: &Store) {
    let published = store.status().engine.published;
    within(60, "the trees are saved", || {
        store.tick();
        store.status().engine.flushed > published
    });
}

#[test]
fn the_result_of_a_scan_is_saved_without_further_writes() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(6));
    let store = start(dir.path());
    change(&store, random, 300);
    interrupt(store);
    fs::remove_file(dir.path().join(FILE)).unwrap();

    let store = start(dir.path());
    let (leaves, is_scanned) = build(&store);
    assert!(is_scanned);
    await_saved_trees(&store);
    interrupt(store);

    assert_eq!(build(&start(dir.path())), (leaves, false));
}

#[test]
fn a_clean_restart_does_not_hide_that_the_last_flush_lacks_the_trees() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(8));
    let store = start(dir.path());
    change(&store, random, 300);
    interrupt(store);
    fs::remove_file(dir.path().join(FILE)).unwrap();

    // These writes are flushed before the scan has built any tree.
    let store = start(dir.path());
    change(&store, random, 300);
    within(60, "the flushes end", || store.status().engine.memtable_bytes < 72 << 10);
    let (leaves, _) = build(&store);
    store.close().unwrap();
    drop(store);

    let store = start(dir.path());
    await_saved_trees(&store);
    interrupt(store);

    assert_eq!(build(&start(dir.path())), (leaves, false));
}

#[test]
fn the_trees_are_saved_after_a_flush_at_the_start() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(7));
    let mut store = start(dir.path());
    change(&store, random, 300);

    // Each start with writes adds a segment to the commit log, until one start flushes.
    let flushed = store.status().engine.flushed;
    for _ in 0..8 {
        store.close().unwrap();
        drop(store);
        store = start_held_at(ClusterVersion::VALUE_TABLES, dir.path());
        put_durably(&store, "small", "x");
    }
    within(60, "a start has flushed", || store.status().engine.flushed > flushed);

    // Only now, so that the flush has certainly had no record.
    store.follow_cluster_version(ClusterVersion::EXACT_WRITES);
    let (leaves, _) = build(&store);
    await_saved_trees(&store);
    interrupt(store);

    assert_eq!(build(&start(dir.path())), (leaves, false));
}

#[test]
fn nothing_is_saved_while_an_earlier_release_may_come_back() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(4));
    let store = start_held_at(ClusterVersion::VALUE_TABLES, dir.path());
    change(&store, random, 300);
    interrupt(store);
    assert!(!dir.path().join(FILE).exists());

    let expected = scanned(dir.path());
    assert_eq!(build(&start_held_at(ClusterVersion::VALUE_TABLES, dir.path())), (expected, true));
}

/// Otherwise the trees would equal those of the other replicas, who would never send the rows again.
#[test]
fn rows_that_were_given_up_are_not_in_the_trees_after_a_crash() {
    let (dir, random) = (tempfile::tempdir().unwrap(), &mut Random::new(5));
    let store = start(dir.path());
    (0..300).for_each(|_| put_durably(&store, &random.below(1 << 30).to_string(), &"x".repeat(500)));
    let before = build(&store).0;
    interrupt(store);
    let tables = fs::read_dir(dir.path().join("engine/tables")).unwrap().map(|entry| entry.unwrap().path());
    fs::remove_file(tables.max_by_key(|path| fs::metadata(path).unwrap().len()).unwrap()).unwrap();
    let store = start(dir.path());
    within(60, "the damaged table is replaced", || {
        seconds(&store, 1);
        store.status().digests_ready == 8
    });
    store.recovery().trust(&store.recovery().untrusted(), PartitionSyncStatus::Recovered).unwrap();
    drop(store);
    let expected = scanned(dir.path());
    assert_ne!(expected, before);
    assert_eq!(build(&start(dir.path())).0, expected);
}

#[test]
#[ignore = "the child process of the test below"]
fn child_is_killed_amid_writes() {
    let dir = crash_dir();
    let (store, seed) = (&start(&dir.join("data")), u64::from(fs::read(dir.join("seed")).unwrap()[0]));
    build(store);
    std::thread::scope(|scope| {
        for thread in 1..4 {
            scope.spawn(move || change(store, &mut Random::new(4 * seed + thread), u64::MAX));
        }
        change(store, &mut Random::new(4 * seed), 40 + 7 * seed);
        crash(&dir, "");
    });
}

#[test]
fn a_kill_at_any_moment_leaves_the_trees_of_a_scan() {
    let (dir, mut scans) = (tempfile::tempdir().unwrap(), 0);
    for seed in 0..12 {
        fs::write(dir.path().join("seed"), [seed]).unwrap();
        crashed("store_flushed_trees::child_is_killed_amid_writes", dir.path());
        let (data, image) = (dir.path().join("data"), tempfile::tempdir().unwrap());
        fs::remove_file(dir.path().join("said")).unwrap();
        copy_dir(&data, image.path());
        let (leaves, is_scanned) = build(&start(image.path()));
        assert_eq!(leaves, scanned(&data), "kill {seed}");
        scans += usize::from(is_scanned);
    }
    assert!(scans < 12, "the saved trees were never used");
}
