//! The store with the disk engine: a clean shutdown, a crash, an older copy of the engine, and a damaged engine.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, mpsc};

use crate::engine_support::copy_dir;
use crate::store_support::*;
use rondo_ring::{ClusterVersion, PartitionId};
use rondo_storage::engine::{DiskEngine, EngineError, EngineOptions};
use rondo_storage::store::{
    DataDirectory, DirectoryError, IoMode, PartitionSyncStatus, Rebuild, StartVerdict, Store, StoreOptions, StoredKey,
    WriteCallback,
};

fn options() -> EngineOptions {
    EngineOptions {
        log_segment_bytes: 64 << 10,
        log_bytes_max: 1 << 20,
        memtable_bytes: 64 << 10,
        ..Default::default()
    }
}

fn open(path: &Path) -> Result<Store, DirectoryError> {
    open_at(NOW_US, path)
}

fn open_at(now_us: u64, path: &Path) -> Result<Store, DirectoryError> {
    let directory = Arc::new(DataDirectory::open(path)?);
    Store::open(
        directory,
        &StoreOptions { reserve_bytes: Some(0), ..Default::default() },
        &options(),
        TestClock::at(now_us),
    )
}

pub(crate) fn start(path: &Path) -> Store {
    start_held_at(ClusterVersion::HIGHEST, path)
}

pub(crate) fn start_at(now_us: u64, path: &Path) -> Store {
    let store = open_at(now_us, path).unwrap();
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    upgraded(store)
}

pub(crate) fn start_held_at(version: ClusterVersion, path: &Path) -> Store {
    let store = open(path).unwrap();
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    store.follow_cluster_version(version);
    store
}

const DIR: &str = "RONDO_CRASH_DIR";

/// Runs an ignored test in its own process, with the directory `data` in `dir`, until it aborts. Returns what it
/// wrote to the file `printed`. Copying the directory of a running store would not work, because its files change.
pub(crate) fn crashed(child: &str, dir: &Path) -> String {
    let test = std::env::current_exe().unwrap();
    let output =
        Command::new(test).args(["--exact", child, "--ignored", "--nocapture"]).env(DIR, dir).output().unwrap();
    let printed = fs::read_to_string(dir.join("said"));
    printed.unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)))
}

/// The directory for the child process.
pub(crate) fn crash_dir() -> PathBuf {
    std::env::var(DIR).expect("started by a crash test").into()
}

pub(crate) fn crash(dir: &Path, say: &str) -> ! {
    fs::write(dir.join("said"), say).unwrap();
    std::process::abort()
}

/// Performs a write and waits for its acknowledgement.
pub(crate) fn put_durably(store: &Store, name: &str, value: &str) {
    let (done, acked) = mpsc::channel();
    store
        .update(&key(name), &put(value), &[], ANY, IoMode::Blocking, || {
            Some(Box::new(move |result| done.send(result).unwrap()))
        })
        .unwrap();
    acked.recv().unwrap().unwrap();
}

fn rebuild(store: &Store) -> Vec<Option<u64>> {
    while store.recovery().rebuild() != Rebuild::Finished {}
    (0..8).map(|p| store.merkle().root(PartitionId(p))).collect()
}

#[test]
fn a_clean_end_keeps_everything_and_the_trees() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let mut before = None;
    for round in 0..4 {
        let store = start(&path);
        if let Some((actor, digests)) = before.take() {
            assert_eq!(store.status().digests_ready, 8, "round {round}: the saved trees were not loaded");
            assert_eq!(rebuild(&store), digests);
            assert_eq!(store.actor(), actor);
            assert!(store.recovery().untrusted().is_empty());
        }
        for n in 0..40 {
            put_durably(&store, &n.to_string(), &format!("{round}"));
        }
        store.tick();
        let digests = rebuild(&store);
        store.close().unwrap();
        let actor = store.actor();
        drop(store);
        // A scan of the same rows must build the same trees.
        fs::remove_file(path.join("digests")).unwrap();
        let image = dir.path().join(format!("image{round}"));
        copy_dir(&path, &image);
        let scanned = start(&image);
        assert_eq!((scanned.status().digests_ready, scanned.actor()), (0, actor));
        assert_eq!(rebuild(&scanned), digests);
        assert_eq!(values(&scanned, &key("7")), [round.to_string()]);
        scanned.close().unwrap();
        drop(scanned);
        fs::remove_dir_all(&path).unwrap();
        copy_dir(&image, &path);
        before = Some((actor, digests));
    }
}

/// The callback of a write holds a part of the store. If the engine ended only with that, its threads would go on changing files.
#[test]
fn dropping_the_store_ends_its_engine_although_writes_are_queued() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let store = start(dir.path());
        let (done, acked) = mpsc::channel();
        for name in 0..10 {
            let done = done.clone();
            let claim = || Some(Box::new(move |result| drop(done.send(result))) as WriteCallback);
            store.update(&key(&name.to_string()), &put("x"), &[], ANY, IoMode::Blocking, claim).unwrap();
        }

        drop(store);
        assert_eq!(acked.try_iter().count(), 10, "round {round}");
    }
}

#[test]
fn large_values_are_kept_apart_from_version_7_on_and_give_the_same_trees() {
    for (version, format) in [(ClusterVersion::FIRST, 2), (ClusterVersion::VALUE_TABLES, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let store = start_held_at(version, dir.path());
        // More than may wait for a flush.
        (0..150).for_each(|n| put_durably(&store, &(n % 100).to_string(), &format!("{n:4}").repeat(1_000)));
        let digests = rebuild(&store);
        store.close().unwrap();
        drop(store);
        fs::remove_file(dir.path().join("digests")).unwrap();
        let mut files = fs::read_dir(dir.path().join("engine")).unwrap().map(|entry| entry.unwrap().path());
        assert_eq!(fs::read(files.find(|path| path.is_file()).unwrap()).unwrap()[8], format);
        assert_eq!(rebuild(&start_held_at(version, dir.path())), digests);
    }
}

#[test]
#[ignore = "the child process of the test below"]
fn child_puts_500() {
    let dir = crash_dir();
    let store = start(&dir.join("data"));
    for n in 0..500 {
        put_durably(&store, &n.to_string(), "x");
        if n % 100 == 0 {
            store.tick();
        }
    }
    crash(&dir, &format!("{:?} {:?}", store.actor(), rebuild(&store)));
}

#[test]
fn a_crash_loses_no_acknowledged_write_and_makes_another_instance() {
    let dir = tempfile::tempdir().unwrap();
    let printed = crashed("store_disk::child_puts_500", dir.path());
    let store = start(&dir.path().join("data"));
    let (actor, digests) = printed.split_once(' ').unwrap();
    assert_ne!(format!("{:?}", store.actor()), actor);
    assert!(store.recovery().untrusted().is_empty(), "a crash loses no acknowledged write");
    for n in 0..500 {
        assert_eq!(values(&store, &key(&n.to_string())), ["x"]);
    }
    assert_eq!(format!("{:?}", rebuild(&store)), digests);
}

#[test]
fn an_older_engine_put_back_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let store = start(&path);
    put_durably(&store, "a", "1");
    store.close().unwrap();
    drop(store);
    copy_dir(&path.join("engine"), &dir.path().join("older"));
    let store = start(&path);
    put_durably(&store, "b", "2");
    store.close().unwrap();
    drop(store);

    fs::remove_dir_all(path.join("engine")).unwrap();
    copy_dir(&dir.path().join("older"), &path.join("engine"));
    let store = start(&path);
    assert_eq!(store.recovery().untrusted().len(), 8);
    assert_eq!(store.stored(&key("b")), StoredKey::Unknown(None), "the key must not count as missing");
}

/// The engine reports damage while its directory is called `engine`, and opens after it was moved aside.
#[test]
fn a_damaged_engine_is_moved_aside_and_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path());
    (0..200).for_each(|n| put_durably(&store, &n.to_string(), &"x".repeat(1_000)));
    let (before, digests) = (store.actor(), rebuild(&store));
    store.close().unwrap();
    drop(store);
    fs::write(dir.path().join("engine/called-damaged"), "").unwrap();

    let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
    let store_options = StoreOptions { reserve_bytes: Some(0), ..Default::default() };
    let store = Store::open_with(directory, &store_options, TestClock::at(NOW_US), |path| {
        if path.ends_with("engine") && path.join("called-damaged").exists() {
            return Err(EngineError::Damaged("injected".into()));
        }
        Ok(Arc::new(DiskEngine::open(path, &options())?))
    })
    .map(upgraded)
    .unwrap();
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    assert_ne!(store.actor(), before);
    assert_eq!((store.status().quarantined_engines, store.recovery().untrusted().len()), (1, 8));
    assert_eq!(store.stored(&key("7")), StoredKey::Unknown(None));
    assert_eq!(rebuild(&store), digests, "the old engine is read before the trees are built");
    store
        .recovery()
        .untrusted()
        .into_iter()
        .for_each(|partition| store.recovery().trust(&[partition], PartitionSyncStatus::Recovered).unwrap());
    assert!((0..200).all(|n| matches!(store.stored(&key(&n.to_string())), StoredKey::Found(_))));
    put_durably(&store, "7", "later");
}

#[test]
fn a_wrong_setting_is_named_and_moves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    start(dir.path()).close().unwrap();
    let directory = Arc::new(DataDirectory::open(dir.path()).unwrap());
    let wrong = EngineOptions { cache_bytes: 1, ..options() };
    let opened = Store::open(directory, &StoreOptions::default(), &wrong, TestClock::at(NOW_US));
    let Err(error) = opened else { panic!("opened") };
    assert!(error.to_string().contains("cache_bytes"), "{error}");
    assert!(dir.path().join("engine").exists());
}

#[test]
#[ignore = "the child process of the test below"]
fn child_puts_siblings() {
    let dir = crash_dir();
    let store = start(&dir.join("data"));
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let store = &store;
            scope.spawn(move || {
                for n in 0..20 {
                    let (done, acked) = mpsc::channel();
                    let change =
                        rondo_storage::store::Change { siblings_max: 999, ..sibling(&format!("{thread}-{n}")) };
                    store
                        .update(&key("a"), &change, &[], ANY, IoMode::Blocking, || {
                            Some(Box::new(move |result| done.send(result).unwrap()))
                        })
                        .unwrap();
                    acked.recv().unwrap().unwrap();
                }
            });
        }
    });
    crash(&dir, "160");
}

/// After a crash, every acknowledged sibling of several threads is on disk.
#[test]
fn s1_siblings_of_many_threads_are_all_durable() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(crashed("store_disk::child_puts_siblings", dir.path()), "160");
    assert_eq!(values(&start(&dir.path().join("data")), &key("a")).len(), 160);
}
