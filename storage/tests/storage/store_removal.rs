//! S6: a partition that is removed leaves nothing behind.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::store_support::*;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::store::{Fence, Rebuild, StartVerdict, Store, StoreError, StoredKey};

/// The partition that is removed.
const GONE: PartitionId = PartitionId(3);

/// Writes some hundred keys to each partition, more than are removed at once. Returns those of `GONE` and the others.
fn fill(store: &Store) -> (Vec<Key>, Vec<Key>) {
    let keys: Vec<Key> = (0..2_800).map(|number| key(&number.to_string())).collect();
    keys.iter().for_each(|key| drop(write(store, key, put("old"))));
    keys.into_iter().partition(|key| q(8).partition_of(key.token()) == GONE)
}

/// The number of objects and of names on the disk.
fn rows(engine: &MemoryEngine) -> (usize, usize) {
    let count = |keyspace| engine.scan(keyspace, &[], None, usize::MAX).unwrap().len();
    (count(Keyspace::Objects), count(Keyspace::Names))
}

#[test]
fn s6_rows_names_and_digests_are_gone_and_the_others_stay() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let engine = machine.engine.lock().clone();
    let (gone, kept) = fill(&store);
    let digests = || (0..8).map(|partition| store.merkle().root(PartitionId(partition)).unwrap()).collect::<Vec<_>>();
    let mut expected = digests();
    expected[usize::from(GONE.0)] = 0;
    // Reads fill the cache of recent values, from which the rows have to disappear as well.
    assert!(gone.iter().all(|key| values(&store, key) == ["old"]));
    remove(&store, GONE);
    assert!(gone.iter().all(|key| store.stored(key) == StoredKey::Missing));
    assert!(kept.iter().all(|key| values(&store, key) == ["old"]));
    assert_eq!((digests(), rows(&engine)), (expected, (kept.len(), kept.len())));

    write(&store, &gone[0], put("new"));
    assert_eq!((values(&store, &gone[0]), rows(&engine)), (vec!["new".into()], (kept.len() + 1, kept.len() + 1)));
}

/// A write that was queued before the removal is removed, and one that is queued after it stays.
#[test]
fn s6_a_removal_has_its_place_among_the_writes_of_a_key() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    let (key, partition) = (key("a"), q(8).partition_of(key("a").token()));
    write(&store, &key, put("1"));
    engine.hold();
    let acks = WriteResults::default();
    let queue = |value| {
        let claim = || Some(acks.done());
        store.update(&key, &sibling(value), &[], ANY, rondo_storage::store::IoMode::Blocking, claim).unwrap().siblings
    };
    assert_eq!(queue("2"), 2);
    let mut removal = store.partitions().remove(partition);
    assert_eq!(removal.advance(), Ok(Rebuild::Advanced));
    assert_eq!(queue("3"), 1, "the next write builds on the removal, although that is still queued");
    assert_eq!(removal.advance(), Ok(Rebuild::Waiting));
    engine.release();
    assert_eq!((values(&store, &key), rows(&engine)), (vec!["3".into()], (1, 1)));
    let same = store_over(&Arc::default(), 2);
    merge(&same, &key, &object(&store, &key).encode());
    assert_eq!(store.merkle().root(partition), same.merkle().root(partition));
}

#[test]
fn s5_readers_get_the_value_or_learn_that_it_moved() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let (gone, _) = fill(&store);
    let fence = |from| [(GONE, Fence { from: Epoch(from), upto: Epoch::ANY })];
    store.partitions().install(Epoch(1), fence(1)).unwrap();
    std::thread::scope(|scope| {
        let readers = [0, 100].map(|first| {
            let keys = gone.iter().cycle().skip(first);
            let mut reads = keys.map(|key| store.read(key, Epoch(1)));
            scope.spawn(move || reads.find(|read| !matches!(read, Ok(StoredKey::Found(_)))))
        });
        store.partitions().install(Epoch(2), fence(2)).unwrap();
        remove(&store, GONE);
        readers.into_iter().for_each(|reader| assert_eq!(reader.join().unwrap(), Some(Err(StoreError::Moved))));
    });
}

#[test]
fn s6_a_removal_that_was_cut_short_is_repeated() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let (gone, kept) = fill(&store);
    assert_eq!(store.partitions().remove(GONE).advance(), Ok(Rebuild::Advanced));
    machine.crash(store, CrashLoss::Power);

    let store = machine.start(StartVerdict::Unconfirmed);
    let engine = machine.engine.lock().clone();
    let (objects, names) = rows(&engine);
    assert!((kept.len() + 1..kept.len() + gone.len()).contains(&objects) && objects == names);
    engine.fail_next(EngineError::DiskFull);
    let mut removal = store.partitions().remove(GONE);
    assert_eq!(removal.advance(), Ok(Rebuild::Advanced));
    assert!(matches!(removal.advance(), Err(StoreError::Engine(_))), "a row was not removed");
    while removal.advance().unwrap() != Rebuild::Finished {}
    assert_eq!(rows(&engine), (kept.len(), kept.len()));
}

/// S2: another replica still has what was removed here. The next dot must not cover it, not even after a restart.
#[test]
fn s6_no_later_write_replaces_a_removed_one() {
    let machine = Machine::new();
    let (store, peer) = (machine.start(StartVerdict::Confirmed), store_over(&Arc::default(), 2));
    let (key, partition) = (key("a"), q(8).partition_of(key("a").token()));
    merge(&peer, &key, &write(&store, &key, sibling("removed")).object);
    remove(&store, partition);
    merge(&peer, &key, &write(&store, &key, sibling("after the removal")).object);
    assert_eq!(values(&peer, &key), ["after the removal", "removed"]);

    remove(&store, partition);
    let instance = store.actor();
    machine.stop(store);
    let store = machine.start(StartVerdict::Confirmed);
    assert_eq!(store.actor(), instance);
    merge(&peer, &key, &write(&store, &key, sibling("after a restart")).object);
    assert_eq!(values(&peer, &key), ["after a restart", "after the removal", "removed"]);
}
