//! Checks H1 to H5: the durability of hints, one hint per target and key, the size limit, removal only after delivery,
//! and the age of the oldest hint. A model covers crashes. The tests use both engines.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use crate::store_support::*;
use bytes::Bytes;
use proptest::prelude::RngExt;
use rondo_ring::{NodeId, PartitionCount, PartitionId, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, EngineError, EngineOptions, Keyspace, MemoryEngine, Order};
use rondo_storage::store::{
    Condition, DataDirectory, Hint, HintPage, IoMode, ListRange, Selection, StartVerdict, Store, StoreError,
    StoreOptions, StoredKey, Updated,
};
use rondo_storage::versions::Object;

const A: NodeId = NodeId(0xa);
const B: NodeId = NodeId(0xb);

/// The envelope of another replica's write.
fn written(actor: u64, value: &str) -> Bytes {
    write(&store_over(&Arc::new(MemoryEngine::new()), actor), &key("k"), put(value)).object
}

fn keep(store: &Store, target: NodeId, key: &Key, object: &Bytes) -> Result<(), StoreError> {
    let acks = WriteResults::default();
    store.hints().keep(target, key, object, Durability::Fsync, || Some(acks.done()))?;
    assert_eq!(acks.take(), [Ok(())]);
    Ok(())
}

fn forget(store: &Store, target: NodeId, hint: &Hint) -> bool {
    let acks = WriteResults::default();
    let was = store.hints().remove(target, &hint.key, hint.digest, acks.done()).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
    was
}

fn page(store: &Store, target: NodeId) -> HintPage {
    store.hints().page(target, None, 1_000, 1 << 20).unwrap()
}

fn counts(store: &Store) -> Vec<(NodeId, u64)> {
    store.hints().counts().into_iter().map(|(node, kept)| (node, kept.count)).collect()
}

fn texts(hint: &Hint) -> Vec<String> {
    values_of(&Object::decode(&hint.object).unwrap())
}

fn beside(store: &Store, key: &Key, value: &str, targets: &[NodeId]) -> Updated {
    let acks = WriteResults::default();
    let updated = store.update(key, &put(value), targets, ANY, IoMode::Blocking, || Some(acks.done())).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
    updated
}

#[test]
fn the_hints_of_a_group_are_listed_in_the_order_of_their_keys_for_all_targets() {
    let (store, bucket) = (store_over(&Arc::new(MemoryEngine::new()), 1), "chat~grouped");
    let names = Vec::from_iter((0..300).map(|number| format!("room/{number:03}")));
    let (value, concurrent) = (written(2, "v"), written(3, "rival"));
    for (name, target) in names.iter().map(String::as_str).chain(["room", "rooms/1"]).zip([A, B].repeat(151)) {
        keep(&store, target, &Key::new(bucket, name).unwrap(), &value).unwrap();
    }
    keep(&store, B, &Key::new(bucket, &names[0]).unwrap(), &concurrent).unwrap();
    for (order, rows_max, bytes_max) in [(Order::Ascending, 70, usize::MAX), (Order::Descending, 500, 9_000)] {
        let selection = Selection { order, ..Selection::with_prefix("room/") };
        let partitions = PartitionSet::of_group(PartitionCount::new(8).unwrap(), selection.group(bucket));
        let mut range = ListRange { bucket: bucket.into(), selection, after: None, partitions, keys: Vec::new() };
        let mut listed = Vec::new();
        while listed.is_empty() || range.after.is_some() {
            let page = store.hints().list(&range, rows_max, bytes_max).unwrap();
            assert!((1..150).contains(&page.rows.len()));
            listed.extend(page.rows.into_iter().map(|row| (row.key, row.summary.unwrap().siblings.len())));
            range.after = page.through;
        }
        let mut expected = Vec::from_iter(names.iter().map(|name| (name.clone(), 1 + usize::from(*name == names[0]))));
        expected.sort_by(|one, other| order.compare(one, other));
        assert_eq!(listed, expected);
    }
}

#[test]
fn hints_of_a_target_are_paged_in_order_and_apart_from_objects() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 1);
    let names: Vec<Key> = (0..10).map(|i| key(&format!("k{i}"))).collect();
    for key in &names {
        keep(&store, A, key, &written(2, "v")).unwrap();
    }
    keep(&store, B, &names[0], &written(3, "other")).unwrap();
    assert_eq!(counts(&store), [(A, 10), (B, 1)]);
    let (mut after, mut seen) = (None::<Bytes>, Vec::new());
    loop {
        let page = store.hints().page(A, after.as_deref(), 3, 1 << 20).unwrap();
        seen.extend(page.hints.iter().map(|hint| hint.key.row().clone()));
        if page.complete {
            break;
        }
        after = page.last;
    }
    let mut rows: Vec<Bytes> = names.iter().map(|key| key.row().clone()).collect();
    rows.sort();
    assert_eq!(seen, rows);
    assert_eq!(store.stored(&names[0]), StoredKey::Missing, "a hint is not an object of this node");
    let read = store.hints().stored(&names[0]);
    assert_eq!(
        (read.targets.clone(), values_of(&Store::decode(&read.stored).unwrap())),
        (vec![A, B], vec!["other".to_owned(), "v".to_owned()],)
    );
    assert_eq!(store.hints().stored(&key("never")).stored, StoredKey::Missing);
}

/// Checks H2 and H4.
#[test]
fn a_newer_hint_is_merged_and_only_what_was_delivered_is_removed() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 1);
    let k = key("k");
    keep(&store, A, &k, &written(2, "left")).unwrap();
    let first = page(&store, A).hints.remove(0);
    keep(&store, A, &k, &written(3, "right")).unwrap();
    assert_eq!(counts(&store), [(A, 1)]);
    let both = page(&store, A).hints.remove(0);
    assert_eq!(texts(&both), ["left", "right"]);
    assert!(!forget(&store, A, &first), "the hint has changed since");
    assert_eq!(page(&store, A).hints, std::slice::from_ref(&both));
    keep(&store, A, &k, &written(3, "right")).unwrap();
    assert_eq!(page(&store, A).hints, std::slice::from_ref(&both), "a repeated hint changes nothing");
    assert!(forget(&store, A, &both) && !forget(&store, A, &both));
    assert_eq!((counts(&store), page(&store, A).hints), (vec![], vec![]));
}

/// H1: the write and its hints are in the same batch.
#[test]
fn a_write_beside_which_a_replica_is_down_is_hinted_in_the_same_batch() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    assert_eq!(beside(&store, &key("k"), "1", &[A, B]).hinted, 2);
    let second = beside(&store, &key("k"), "2", &[A]);
    assert_eq!(page(&store, A).hints[0].object, second.object);
    assert_eq!(texts(&page(&store, B).hints[0]), ["1"]);
    engine.hold();
    engine.fail_next(EngineError::Write("no".into()));
    let acks = WriteResults::default();
    let lost = store.update(&key("k"), &put("3"), &[A], ANY, IoMode::Blocking, || Some(acks.done())).unwrap();
    store.update(&key("k"), &put("4"), &[A, B], ANY, IoMode::Blocking, || Some(acks.done())).unwrap();
    engine.release();
    assert!(acks.take().iter().all(Result::is_err) && lost.hinted == 1);
    assert_eq!(page(&store, A).hints[0].object, second.object, "neither the write nor its hint may be there");
    let bytes = |store: &Store| store.hints().counts().iter().map(|(_, kept)| kept.bytes).sum::<u64>();
    let reopened = store_over(&engine, 2);
    assert_eq!((counts(&store), bytes(&store)), (counts(&reopened), bytes(&reopened)));
}

/// Checks H3.
#[test]
fn beyond_the_bound_none_is_kept_and_the_write_goes_on() {
    let machine = Machine::new();
    let options = StoreOptions { reserve_bytes: Some(0), hint_bytes: Some(1_500), ..Default::default() };
    let engine = machine.engine.lock().clone();
    let store = Store::open_with(machine.directory().unwrap(), &options, machine.clock.clone(), move |path| {
        std::fs::create_dir_all(path).unwrap();
        Ok(engine.clone() as _)
    })
    .map(upgraded)
    .unwrap();
    store.begin(StartVerdict::Unconfirmed, machine.partitions).unwrap();
    let large = "x".repeat(900);
    assert_eq!(beside(&store, &key("k"), &large, &[A, B]).hinted, 1, "there is room for only one of the hints");
    assert_eq!(keep(&store, B, &key("k2"), &written(2, &large)).unwrap_err(), StoreError::HintsFull);
    assert_eq!(beside(&store, &key("k"), &large, &[A]).hinted, 1, "a hint that needs no additional room is stored");
    keep(&store, B, &key("small"), &written(2, "v")).unwrap();
    let status = store.status();
    assert_eq!((status.hints, status.hints_refused_total), (2, 2));
    assert!(status.hints_bytes <= 1_500);
    let hint = page(&store, A).hints.remove(0);
    forget(&store, A, &hint);
    keep(&store, B, &key("k2"), &written(2, &large)).unwrap();
}

/// A fallback that coordinates a write makes one dot for it, and builds on its hints for the key.
#[test]
fn a_stand_in_coordinates_over_what_it_keeps() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 7);
    let k = key("k");
    keep(&store, A, &k, &written(2, "owner's")).unwrap();
    let acks = WriteResults::default();
    let updated = store.hints().update(&k, &put("new"), &[A, B], ANY, || Some(acks.done())).unwrap();
    assert_eq!((acks.take(), updated.hinted), (vec![Ok(())], 2));
    for target in [A, B] {
        let hint = page(&store, target).hints.remove(0);
        assert_eq!((texts(&hint), &hint.object), (vec!["new".to_owned()], &updated.object));
    }
    assert_eq!(store.stored(&k), StoredKey::Missing);
    let repeated = store.hints().update(&k, &put("newer"), &[B], ANY, || Some(WriteResults::default().done())).unwrap();
    assert!(repeated.dot > updated.dot && repeated.dot.actor == updated.dot.actor);
    let conditional = rondo_storage::store::Change { condition: Some(Condition::Absent), ..put("x") };
    let refused =
        store.hints().update(&k, &conditional, &[A], ANY, || Some(WriteResults::default().done())).unwrap_err();
    assert_eq!(refused, StoreError::Distrusted);
}

/// S2: a fallback coordinates writes for an absent replica, delivers them and removes the hints. Then the replica is absent
/// again.
#[test]
fn a_stand_in_covers_no_write_that_it_delivered_and_forgot() {
    let (fallback, replica) =
        (store_over(&Arc::new(MemoryEngine::new()), 7), store_over(&Arc::new(MemoryEngine::new()), 1));
    let k = key("k");
    for value in ["first", "second", "third"] {
        fallback.hints().update(&k, &sibling(value), &[A], ANY, || Some(WriteResults::default().done())).unwrap();
        let hint = page(&fallback, A).hints.remove(0);
        merge(&replica, &k, &hint.object);
        assert!(forget(&fallback, A, &hint));
    }
    assert_eq!(values(&replica, &k), ["first", "second", "third"], "no client had seen the earlier values");
    // The bucket's N was increased, so the fallback is now a replica.
    let own = write(&fallback, &k, sibling("as an owner"));
    merge(&replica, &k, &own.object);
    assert_eq!(values(&replica, &k), ["as an owner", "first", "second", "third"]);
}

/// An unreadable hint may have contained any write of the fallback.
#[test]
fn a_stand_in_covers_no_write_of_a_damaged_hint() {
    let engine = Arc::new(MemoryEngine::new());
    let (fallback, replica) = (store_over(&engine, 7), store_over(&Arc::new(MemoryEngine::new()), 1));
    let k = key("k");
    let hinted = |value| {
        fallback.hints().update(&k, &sibling(value), &[A], ANY, || Some(WriteResults::default().done())).unwrap()
    };
    merge(&replica, &k, &hinted("first").object);
    let row = [&A.0.to_be_bytes()[..], k.row()].concat();
    engine.damage_row(Keyspace::Hints, &row);
    merge(&replica, &k, &hinted("second").object);
    engine.damage_row(Keyspace::Hints, &row);
    fallback.tick();
    assert_eq!(counts(&fallback), [], "the damaged hint was given up");
    merge(&replica, &k, &hinted("third").object);
    assert_eq!(values(&replica, &k), ["first", "second", "third"]);
}

/// An hour of writes without any replica must not make the object too large to read.
#[test]
fn what_a_stand_in_keeps_does_not_grow_with_every_write() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 7);
    let k = key("k");
    let hinted = |value: &str| {
        store.hints().update(&k, &put(value), &[A], ANY, || Some(WriteResults::default().done())).unwrap()
    };
    let last = (0..1_000).map(|number| hinted(&number.to_string())).reduce(|_, later| later).unwrap();
    assert_eq!(Object::decode(&last.object).unwrap().context.len(), 1);
}

/// The doomstone problem (Riak): a value is deleted while its hint is being delivered. The tombstone arrives first and
/// is not removed, and the late hint does not bring the value back. The old tombstone does not replace a newer value
/// either.
#[test]
fn a_late_hint_brings_no_deleted_value_back_and_an_old_tombstone_beats_no_new_value() {
    let (holder, other) =
        (store_over(&Arc::new(MemoryEngine::new()), 1), store_over(&Arc::new(MemoryEngine::new()), 2));
    let target = store_over(&Arc::new(MemoryEngine::new()), 3);
    let k = key("k");
    let old = beside(&holder, &k, "1", &[A]);
    merge(&other, &k, &old.object);
    let gone =
        other.update(&k, &delete(), &[A], ANY, IoMode::Blocking, || Some(WriteResults::default().done())).unwrap();
    merge(&holder, &k, &gone.object);
    let tombstone = page(&other, A).hints.remove(0);
    merge(&target, &k, &tombstone.object);
    let late = page(&holder, A).hints.remove(0);
    merge(&target, &k, &late.object);
    assert_eq!(values(&target, &k), Vec::<String>::new(), "the tombstone covers the late hint");
    let new = write(&target, &k, put("2"));
    merge(&target, &k, &tombstone.object);
    merge(&target, &k, &late.object);
    assert_eq!(values(&target, &k), ["2"], "neither hint covers the newer value");
    merge(&holder, &k, &new.object);
    assert_eq!(values(&holder, &k), ["2"]);
}

/// Checks H5.
#[test]
fn the_oldest_hint_is_never_overlooked() {
    let engine = Arc::new(MemoryEngine::new());
    let clock = TestClock::at(NOW_US);
    let store = store_at(&engine, &clock, 1);
    let k = key("k");
    let partition = q(8).partition_of(k.token());
    let elsewhere = PartitionId((partition.0 + 1) % 8);
    assert_eq!(store.hints().oldest(None), None);
    keep(&store, A, &k, &written(2, "left")).unwrap();
    clock.set(NOW_US + 60_000_000);
    keep(&store, A, &k, &written(3, "right")).unwrap();
    assert_eq!((store.hints().oldest(None), store.hints().oldest(Some(partition))), (Some(NOW_US), Some(NOW_US)));
    assert_eq!(store.hints().oldest(Some(elsewhere)), None);
    assert_eq!(page(&store, A).hints[0].since_us, NOW_US, "a merged hint has the time of its oldest write");
    let hint = page(&store, A).hints.remove(0);
    engine.hold();
    store.hints().remove(A, &k, hint.digest, WriteResults::default().done()).unwrap();
    assert_eq!(store.hints().oldest(None), Some(NOW_US), "the removal is not on disk yet");
    let found = store_on(Arc::new(engine.crash(CrashLoss::Power)), clock, 9);
    assert_eq!((found.hints().oldest(None), page(&found, A).hints.len()), (Some(NOW_US), 1));
}

#[test]
fn a_damaged_hint_is_passed_over_and_counted() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    keep(&store, A, &key("k"), &written(2, "v")).unwrap();
    let row = [&A.0.to_be_bytes()[..], key("k").row()].concat();
    engine.damage_row(Keyspace::Hints, &row);
    assert!(matches!(store.hints().stored(&key("k")).stored, StoredKey::Unknown(None)));
    keep(&store, A, &key("k"), &written(3, "again")).unwrap();
    assert_eq!(texts(&page(&store, A).hints[0]), ["again"], "an unreadable hint is replaced");
}

/// Hints are stored, delivered, lost and recovered in random order. The store must have those that were acknowledged
/// and not removed.
#[test]
fn a_model_of_hints_over_crashes() {
    let mut rng = rng();
    for _ in 0..40 {
        let mut engine = Arc::new(MemoryEngine::new());
        let mut store = store_over(&engine, 1);
        let mut model: BTreeMap<(NodeId, Key), Object> = BTreeMap::new();
        for step in 0..120_u64 {
            let target = if rng.random_bool(0.5) { A } else { B };
            let key = key(&format!("k{}", rng.random_range(0..6)));
            match rng.random_range(0..10) {
                0..=5 => {
                    let object = written(100 + step, &step.to_string());
                    keep(&store, target, &key, &object).unwrap();
                    model.entry((target, key)).or_default().merge(Object::decode(&object).unwrap());
                }
                6 | 7 => {
                    let hints = page(&store, target).hints;
                    let hint = hints.iter().find(|hint| hint.key == key);
                    assert_eq!(hint.is_some(), model.contains_key(&(target, key.clone())));
                    if let Some(hint) = hint {
                        assert!(forget(&store, target, hint));
                        model.remove(&(target, key));
                    }
                }
                8 => {
                    engine.fail_next(EngineError::Write("no".into()));
                    let acks = WriteResults::default();
                    store
                        .hints()
                        .keep(target, &key, &written(1_000 + step, "lost"), Durability::Fsync, || Some(acks.done()))
                        .unwrap();
                    assert!(acks.take()[0].is_err());
                }
                _ => {
                    engine = Arc::new(engine.crash(CrashLoss::Power));
                    store = store_over(&engine, 2 + step);
                }
            }
            let held: BTreeMap<(NodeId, Key), Object> = [A, B]
                .into_iter()
                .flat_map(|target| page(&store, target).hints.into_iter().map(move |hint| (target, hint)))
                .map(|(target, hint)| ((target, hint.key), Object::decode(&hint.object).unwrap()))
                .collect();
            assert_eq!(held, model);
            assert_eq!(store.hints().counts(), store_over(&engine, 9_999).hints().counts(), "step {step}");
        }
    }
}

/// Checks hints with the disk engine after a restart.
#[test]
fn hints_are_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let engine = EngineOptions { log_segment_bytes: 64 << 10, memtable_bytes: 64 << 10, ..Default::default() };
    let open = || {
        let directory = Arc::new(DataDirectory::open(&path).unwrap());
        let options = StoreOptions { reserve_bytes: Some(0), ..Default::default() };
        let store = Store::open(directory, &options, &engine, TestClock::at(NOW_US)).unwrap();
        store.begin(StartVerdict::Confirmed, q(8)).unwrap();
        upgraded(store)
    };
    let wait = |act: &dyn Fn(rondo_storage::store::WriteCallback)| {
        let (done, acknowledged) = mpsc::channel();
        act(Box::new(move |result| done.send(result).unwrap()));
        acknowledged.recv().unwrap().unwrap();
    };
    let store = open();
    let object = written(2, &"v".repeat(500));
    for i in 0..300 {
        wait(&|done| store.hints().keep(A, &key(&format!("k{i}")), &object, Durability::Fsync, || Some(done)).unwrap());
    }
    let first = page(&store, A).hints.remove(0);
    wait(&|done| assert!(store.hints().remove(A, &first.key, first.digest, done).unwrap()));
    let before = store.hints().counts();
    store.close().unwrap();
    drop(store);
    let store = open();
    assert_eq!((store.hints().counts(), page(&store, A).hints.len()), (before, 299));
    store.close().unwrap();
}
