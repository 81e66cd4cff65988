//! A full or nearly full disk: reads still work, some room is reserved for deletes, and a start needs no free space.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::small_disk::SmallDisk;
use crate::store_support::*;
use rondo_ring::{Epoch, NodeId, Random};
use rondo_storage::engine::{Durability, Engine, EngineOptions, MemoryEngine};
use rondo_storage::store::{
    Change, DataDirectory, DirectoryError, IoMode, PartitionSyncStatus, Rebuild, StartVerdict, Store, StoreError,
    StoreOptions, Ttl, assess_start,
};

pub(crate) fn open(dir: &Path, engine: &Arc<MemoryEngine>, reserve_bytes: u64) -> Result<Store, DirectoryError> {
    open_with(dir, engine, &StoreOptions { reserve_bytes: Some(reserve_bytes), ..Default::default() })
}

fn open_with(dir: &Path, engine: &Arc<MemoryEngine>, options: &StoreOptions) -> Result<Store, DirectoryError> {
    let (directory, engine) = (Arc::new(DataDirectory::open(dir)?), engine.clone());
    let store = Store::open_with(directory, options, TestClock::at(NOW_US), move |path| {
        fs::create_dir_all(path).unwrap();
        Ok(engine.clone() as Arc<dyn Engine>)
    })?;
    let verdict = assess_start(&store.directory().unwrap().starts(), []);
    store.begin(verdict, q(8))?;
    Ok(upgraded(store))
}

#[test]
fn a_full_node_can_be_emptied() {
    let (dir, engine) = (tempfile::tempdir().unwrap(), Arc::new(MemoryEngine::new()));
    let store = open(dir.path(), &engine, 0).unwrap();
    write(&store, &key("a"), put("1"));
    let there = write(&store, &key("b"), put("2")).object;
    let available = store.status().disk_available_bytes;
    drop(store);

    // Less than the reserve is available, but more than half of it.
    let store = open(dir.path(), &engine, available / 2 * 3).unwrap();
    assert!(store.status().low_disk);
    assert_eq!(refused(&store, &key("a"), put("3")), StoreError::LowDisk);
    assert_eq!(values(&store, &key("a")), ["1"]);
    write(&store, &key("a"), delete());
    assert!(values(&store, &key("a")).is_empty());
    // A replica's delete, and one that is stored as a hint.
    let peer = store_over(&Arc::default(), 9);
    merge(&peer, &key("b"), &there);
    let newer = write(&peer, &key("b"), put("3")).object;
    let refused = store
        .merge(&key("b"), &newer, Durability::Fsync, ANY, IoMode::Blocking, |_| Some(WriteResults::default().done()));
    assert_eq!(refused, Err(StoreError::LowDisk));
    let gone = write(&peer, &key("b"), delete()).object;
    merge(&store, &key("b"), &gone);
    assert!(values(&store, &key("b")).is_empty());
    store
        .hints()
        .keep(NodeId(7), &key("b"), &gone, Durability::Fsync, || Some(WriteResults::default().done()))
        .unwrap();
    drop(store);

    let store = open(dir.path(), &engine, available * 3).unwrap();
    assert_eq!(
        self::refused(&store, &key("a"), delete()),
        StoreError::LowDisk,
        "deletes are refused below half of the reserve"
    );
}

fn ballast(disk: &SmallDisk) -> PathBuf {
    disk.0.path().join("ballast")
}

/// Fills the disk completely.
fn fill(disk: &SmallDisk) {
    let mut ballast = fs::File::options().create(true).append(true).open(ballast(disk)).unwrap();
    while std::io::Write::write_all(&mut ballast, &[1; 4_096]).is_ok() {}
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn a_node_starts_on_a_full_disk_and_serves_reads() {
    let disk = SmallDisk::mount("4m").expect("root can mount a file system");
    let (data, engine) = (disk.0.path().join("data"), Arc::new(MemoryEngine::new()));
    let store = open(&data, &engine, 256 << 10).unwrap();
    write(&store, &key("a"), put("1"));
    drop(store);
    fill(&disk);
    for start in 0..5 {
        let store = open(&data, &engine, 256 << 10).unwrap_or_else(|error| panic!("start {start}: {error}"));
        fill(&disk);
        assert_eq!(values(&store, &key("a")), ["1"]);
        assert_eq!(refused(&store, &key("a"), put("2")), StoreError::LowDisk);
        // This change of `node.json` must work on a full disk.
        store.recovery().trust(&[rondo_ring::PartitionId(0)], PartitionSyncStatus::Complete).unwrap();
    }
    let store = open(&data, &engine, 256 << 10).unwrap();
    fs::remove_file(ballast(&disk)).unwrap();
    store.tick();
    write(&store, &key("a"), put("2"));
    store.close().unwrap();
}

/// A store that is beyond the limit of copies, and far above its reserve. It has the keys `kept` and `deleted`.
fn without_room_for_copies(dir: &Path, peer: &Store) -> Store {
    let options = StoreOptions { reserve_bytes: Some(0), copy_margin_bytes: Some(1 << 60), ..Default::default() };
    let store = open_with(dir, &Arc::default(), &options).unwrap();
    for name in ["kept", "deleted"] {
        merge(&store, &key(name), &write(peer, &key(name), put("1")).object);
    }
    store
}

#[test]
fn copies_stop_before_the_writes_of_clients() {
    let (dir, peer) = (tempfile::tempdir().unwrap(), store_over(&Arc::default(), 9));
    let store = without_room_for_copies(dir.path(), &peer);
    let done = || WriteResults::default().done();
    assert!(!store.status().are_copies_paused);

    for name in ["new", "kept"] {
        let object = write(&peer, &key(name), put("2")).object;
        assert_eq!(store.merge_copy(&key(name), &object, Durability::Interval, done()), Err(StoreError::LowDisk));
        assert_eq!(store.merge_repair(&key(name), &object, Durability::Fsync, done()), Err(StoreError::LowDisk));

        merge(&store, &key(name), &object);
        assert!(values(&store, &key(name)).iter().any(|value| value == "2"), "a client's write reaches its replica");
        store.merge_copy(&key(name), &object, Durability::Interval, done()).expect("a row that is here takes no room");
    }
    assert!(store.status().are_copies_paused && !store.status().low_disk);

    let tombstone = write(&peer, &key("deleted"), delete()).object;
    store.merge_repair(&key("deleted"), &tombstone, Durability::Fsync, done()).unwrap();
    assert!(values(&store, &key("deleted")).is_empty());
}

#[test]
fn only_the_hints_that_a_client_needs_may_use_the_margin() {
    let (dir, peer) = (tempfile::tempdir().unwrap(), store_over(&Arc::default(), 9));
    let store = without_room_for_copies(dir.path(), &peer);
    let claim = || Some(WriteResults::default().done());
    let update = |change| store.update(&key("kept"), &change, &[NodeId(7)], ANY, IoMode::Blocking, claim).unwrap();

    let written = update(put("2"));
    assert_eq!(written.hinted, 0);
    assert!(!store.hints().admit_missed_write(NodeId(7), &written.object));
    assert_eq!(update(delete()).hinted, 1);
    store.hints().keep(NodeId(8), &key("kept"), &written.object, Durability::Fsync, claim).expect("as a fallback");
}

/// Starts a store with the disk engine and the default reserve.
fn start_on_disk(dir: &Path, clock: Arc<TestClock>) -> Store {
    let directory = Arc::new(DataDirectory::open(dir).unwrap());
    let options = EngineOptions { reclaim_after_ms: 100, ..EngineOptions::default() };
    let store = Store::open(directory, &StoreOptions::default(), &options, clock).unwrap();
    store.begin(StartVerdict::Confirmed, q(8)).unwrap();
    upgraded(store)
}

/// Returns text that does not compress.
fn noise(len: usize) -> String {
    let mut random = Random::new(1);
    (0..len).map(|_| char::from(b'0' + random.below(64) as u8)).collect()
}

fn write_and_wait(store: &Store, name: &str, change: &Change) -> Result<(), StoreError> {
    let (done, result) = mpsc::channel();
    let done = Box::new(move |outcome| done.send(outcome).unwrap());
    store.update(&key(name), change, &[], Epoch::ANY, IoMode::Blocking, || Some(done))?;
    result.recv().unwrap().expect("an accepted write has room");
    Ok(())
}

/// Leaves this many bytes free, as another program might.
fn fill_until(disk: &SmallDisk, available: u64) {
    let _ = fs::remove_file(ballast(disk));
    let len = fs4::available_space(disk.0.path()).unwrap() - available;
    fs::write(ballast(disk), vec![0; usize::try_from(len).unwrap()]).unwrap();
}

#[track_caller]
fn tick_until(store: &Store, what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::park_timeout(Duration::from_millis(20));
        store.tick();
    }
}

/// The reserve of this volume is 6.4 MiB.
#[test]
#[ignore = "needs root, to mount a small file system"]
fn a_value_that_would_take_the_reserve_is_refused_although_smaller_ones_fit() {
    let disk = SmallDisk::mount("128m").expect("root can mount a file system");
    fill_until(&disk, 13 << 20);
    let store = start_on_disk(&disk.0.path().join("data"), TestClock::at(NOW_US));
    let large = put(&noise(4 << 20));
    let peer = store_over(&Arc::default(), 9);
    let object = write(&peer, &key("a"), large.clone()).object;

    let done = || Some(WriteResults::default().done());
    assert_eq!(write_and_wait(&store, "a", &large), Err(StoreError::LowDisk));
    let merged = store.merge(&key("a"), &object, Durability::Fsync, ANY, IoMode::Blocking, |_| done());
    assert_eq!(merged, Err(StoreError::LowDisk));
    assert_eq!(store.hints().keep(NodeId(7), &key("a"), &object, Durability::Fsync, done), Err(StoreError::LowDisk));

    assert_eq!(write_and_wait(&store, "a", &put("small")), Ok(()));
    assert_eq!(values(&store, &key("a")), ["small"]);
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn deletes_free_a_volume_on_which_another_program_has_taken_most_of_the_reserve() {
    let disk = SmallDisk::mount("64m").expect("root can mount a file system");
    let store = start_on_disk(&disk.0.path().join("data"), TestClock::at(NOW_US));
    let value = put(&noise(100_000));
    (0..100).for_each(|number| write_and_wait(&store, &number.to_string(), &value).unwrap());
    // The log and its spare files would give the space back by themselves.
    while store.recovery().erase(u64::MAX).unwrap() > 0 {}

    fill_until(&disk, 1 << 20);
    tick_until(&store, "a full disk", || store.status().low_disk);
    assert_eq!(write_and_wait(&store, "new", &put("1")), Err(StoreError::LowDisk));

    (0..100).for_each(|number| write_and_wait(&store, &number.to_string(), &delete()).unwrap());
    tick_until(&store, "room for values", || write_and_wait(&store, "new", &put("1")).is_ok());
}

#[test]
#[ignore = "needs root, to mount a small file system"]
fn saved_merkle_trees_leave_the_free_space_to_clients() {
    let disk = SmallDisk::mount("100m").expect("root can mount a file system");
    let dir = disk.0.path().join("data");
    let mut store = start_on_disk(&dir, TestClock::at(NOW_US));
    for number in 0..100 {
        write_and_wait(&store, &number.to_string(), &put("1")).unwrap();
    }

    // The trees take 4 MiB, and the reserve is 5 MiB.
    for (available, are_saved) in [(50 << 20, true), (8 << 20, false)] {
        while store.recovery().rebuild() != Rebuild::Finished {}
        fill_until(&disk, available);
        store.close().unwrap();
        drop(store);
        assert_eq!(dir.join("digests").exists(), are_saved);

        store = start_on_disk(&dir, TestClock::at(NOW_US));
        store.tick();
        assert!(fs4::available_space(&dir).unwrap() > available - (1 << 20));
        assert_eq!(write_and_wait(&store, "new", &put("1")), Ok(()));
    }
}

#[test]
fn an_expired_value_is_erased_from_the_files() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::at(NOW_US));
    let store = start_on_disk(dir.path(), clock.clone());
    let marker = noise(32);
    let is_in_files_after_erasure = || {
        while store.recovery().erase(u64::MAX).unwrap() > 0 {}
        let files = fs::read_dir(dir.path().join("engine/tables")).unwrap();
        let mut tables = files.flat_map(|file| fs::read(file.unwrap().path()));
        tables.any(|table| table.windows(marker.len()).any(|window| window == marker.as_bytes()))
    };
    write_and_wait(&store, "a", &Change { ttl: Some(Ttl::new(10).unwrap().into()), ..put(&marker) }).unwrap();
    assert!(is_in_files_after_erasure());

    let later_us = NOW_US + 71_000_000;
    clock.set(later_us);
    store.set_agreed_time(later_us);
    tick_until(&store, "the value is dropped", || {
        store.recovery().rebuild();
        !object(&store, &key("a")).has_value()
    });
    assert!(!is_in_files_after_erasure());
}
