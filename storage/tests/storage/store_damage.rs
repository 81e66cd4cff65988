//! Rows that the engine cannot read. An I/O error is returned to the caller and changes nothing. After damage the
//! partition is distrusted, the row is given up, and a refill repairs it.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::store_support::*;
use rondo_ring::{NodeId, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::store::{
    DiskProgress, DiskReport, IoMode, ListRange, NodeStart, PartitionSyncStatus, StartVerdict, Store, StoreError,
    StoredKey,
};
use rondo_storage::versions::ActorId;

const PEER: NodeId = NodeId(0xa);

fn engine() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

fn listed(store: &Store) -> Result<Vec<String>, StoreError> {
    let mut partitions = PartitionSet::empty(q(8));
    (0..8).for_each(|partition| partitions.insert(rondo_ring::PartitionId(partition)));
    let range =
        ListRange { bucket: "fruit".into(), selection: Default::default(), after: None, partitions, keys: vec![] };
    let page = store.list(&range, ANY, 1_000, 1 << 20)?;
    Ok(page.rows.into_iter().map(|row| row.key).collect())
}

fn trust_all(store: &Store) {
    store
        .recovery()
        .untrusted()
        .into_iter()
        .for_each(|partition| store.recovery().trust(&[partition], PartitionSyncStatus::Complete).unwrap());
}

/// The value was acknowledged by this node only. A peer's write must not replace it while the disk does not respond.
#[test]
fn a_disk_that_does_not_answer_loses_nothing() {
    let engine = engine();
    let (store, peer) = (store_over(&engine, 1), store_over(&self::engine(), 2));
    let first = write(&store, &key("a"), put("1"));
    merge(&peer, &key("a"), &first.object);
    write(&store, &key("a"), put("acknowledged here"));
    engine.refuse_reads();
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None));
    assert!(matches!(refused(&store, &key("a"), put("3")), StoreError::Engine(EngineError::Read(_))));
    let merged = store.merge(&key("a"), &first.object, Durability::Fsync, ANY, IoMode::Blocking, |_| {
        Some(WriteResults::default().done())
    });
    assert!(matches!(merged, Err(StoreError::Engine(EngineError::Read(_)))), "{merged:?}");
    store.tick();
    engine.answer_reads();
    assert_eq!(values(&store, &key("a")), ["acknowledged here"]);
    assert_eq!((store.status().damaged_total, store.recovery().untrusted().len()), (0, 0), "nothing is damaged");
}

#[test]
fn a_disk_that_does_not_answer_costs_no_hint() {
    let engine = engine();
    let store = store_over(&engine, 1);
    let object = write(&store_over(&self::engine(), 2), &key("a"), put("1")).object;
    let keep = |store: &Store| {
        store.hints().keep(PEER, &key("a"), &object, Durability::Fsync, || Some(WriteResults::default().done()))
    };
    keep(&store).unwrap();
    engine.refuse_reads();
    assert!(matches!(keep(&store), Err(StoreError::Engine(EngineError::Read(_)))));
    assert_eq!(store.hints().stored(&key("a")).stored, StoredKey::Unknown(None));
    engine.answer_reads();
    assert!(matches!(store.hints().stored(&key("a")).stored, StoredKey::Found(_)));
    assert_eq!(store.status().damaged_total, 0);
}

/// No call reads or writes the damaged row. The tick finds it in the engine's list.
#[test]
fn damaged_objects_are_distrusted_and_given_up() {
    let engine = engine();
    let (store, second, third) =
        (store_over(&engine, 1), store_over(&self::engine(), 2), store_over(&self::engine(), 3));
    let first = write(&store, &key("a"), put("1"));
    merge(&second, &key("a"), &first.object);
    let unseen = write(&store, &key("a"), put("2"));
    merge(&third, &key("a"), &unseen.object);
    write(&store, &key("other"), put("there"));
    engine.damage_row(Keyspace::Objects, key("a").row());
    seconds(&store, 1);
    let partition = q(8).partition_of(key("a").token());
    assert_eq!((store.recovery().untrusted(), engine.damage()), (vec![partition], vec![]));
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None), "a row that was given up is not missing");
    assert_eq!(store.merkle().root(partition), Some(0), "the tree covers the remaining rows");

    // The next write of the key must not cover the lost write.
    let next = write(&store, &key("a"), put("3"));
    merge(&third, &key("a"), &next.object);
    assert_eq!(values(&third, &key("a")), ["2", "3"]);
    merge(&store, &key("a"), &first.object);
    merge(&store, &key("a"), &unseen.object);
    trust_all(&store);
    assert_eq!(values(&store, &key("a")), ["2", "3"]);
}

/// A refill may have passed a row before it was lost.
#[test]
fn damage_during_a_refill_takes_another_one() {
    let engine = engine();
    let store = store_over(&engine, 1);
    let object = write(&store, &key("a"), put("1")).object;
    engine.damage_row(Keyspace::Objects, key("a").row());
    store.tick();
    let partition = q(8).partition_of(key("a").token());
    merge(&store, &key("a"), &object);
    engine.damage_row(Keyspace::Objects, key("a").row());
    store.tick();
    store.recovery().trust(&[partition], PartitionSyncStatus::Complete).unwrap();
    assert_eq!(store.recovery().untrusted(), [partition]);
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None));
    merge(&store, &key("a"), &object);
    store.recovery().trust(&[partition], PartitionSyncStatus::Complete).unwrap();
    assert_eq!(store.stored(&key("a")), StoredKey::Found(object));
}

/// After a start, the first read must not report lost rows as missing.
#[test]
fn what_a_damaged_log_has_lost_is_unknown_from_the_first_read_on() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let first = write(&store, &key("a"), put("1"));
    machine.stop(store);
    machine.engine.lock().lose(Keyspace::Objects, key("a").row());
    let store = machine.start(StartVerdict::Confirmed);
    assert_eq!(store.stored(&key("a")), StoredKey::Unknown(None));
    assert_ne!(write(&store, &key("a"), put("2")).dot.actor, first.dot.actor);
    // The distrust survives a start that never got to a refill.
    machine.crash(store, CrashLoss::Process);
    let store = machine.start(StartVerdict::Confirmed);
    assert!(matches!(store.stored(&key("a")), StoredKey::Unknown(Some(_))));
}

#[test]
fn damaged_names_are_written_again_from_the_objects() {
    let engine = engine();
    let store = store_over(&engine, 1);
    let names: Vec<String> = (100..400).map(|n| n.to_string()).collect();
    for name in &names {
        write(&store, &key(name), put(name));
    }
    assert_eq!(listed(&store).unwrap(), names);
    for name in ["123", "200", "399"] {
        engine.damage_row(Keyspace::Names, &[b"fruit\0", name.as_bytes()].concat());
    }
    engine.lose(Keyspace::Names, b"fruit\x00300");
    assert_eq!(listed(&store), Err(StoreError::Damaged), "the listing must be refused");
    seconds(&store, 8);
    assert_eq!(listed(&store).unwrap(), names);
    assert_eq!((engine.damage(), store.recovery().untrusted()), (vec![], vec![]), "no object was lost");
}

#[test]
fn damaged_hints_are_dropped_and_no_longer_counted() {
    let engine = engine();
    let store = store_over(&engine, 1);
    let object = write(&store_over(&self::engine(), 2), &key("a"), put("1")).object;
    let names: Vec<Key> = ["a", "b", "c"].map(key).into();
    for key in &names {
        store.hints().keep(PEER, key, &object, Durability::Fsync, || Some(WriteResults::default().done())).unwrap();
    }
    engine.damage_row(Keyspace::Hints, &[&PEER.0.to_be_bytes()[..], names[1].row()].concat());
    seconds(&store, 3);
    assert_eq!((store.hints().counts()[0].1.count, engine.damage()), (2, vec![]));
    assert_eq!(store.hints().page(PEER, None, 10, 1 << 20).unwrap().hints.len(), 2);
    assert_eq!(store.hints().counts(), store_over(&engine, 3).hints().counts());
    assert!(store.recovery().untrusted().is_empty());
}

/// After a failed scan, the tree of a partition is built later.
#[test]
fn a_tree_that_could_not_be_read_is_tried_again() {
    let engine = engine();
    write(&store_over(&engine, 1), &key("a"), put("1"));
    let store = store_over(&engine, 2);
    let partition = q(8).partition_of(key("a").token());
    engine.refuse_reads();
    seconds(&store, 10);
    assert_eq!(store.merkle().root(partition), None);
    engine.answer_reads();
    seconds(&store, 64);
    assert!(store.merkle().root(partition).is_some_and(|root| root != 0));
    assert_eq!(store.status().digests_ready, 8);
}

/// Every instance that wrote a key stays in the key's context. A damaged table must not end one instance per row.
#[test]
fn many_damaged_rows_end_few_instances() {
    let engine = engine();
    let (store, peer) = (store_over(&engine, 1), store_over(&self::engine(), 2));
    let rows: Vec<Key> = (0..500).map(|n| key(&n.to_string())).collect();
    let rows: Vec<Key> = rows.into_iter().filter(|key| q(8).partition_of(key.token()).0 == 3).collect();
    let hot = (0..).map(|n| key(&format!("hot{n}"))).find(|key| q(8).partition_of(key.token()).0 == 4).unwrap();
    for key in &rows {
        merge(&peer, key, &write(&store, key, put("1")).object);
    }
    for key in &rows {
        engine.damage_row(Keyspace::Objects, key.row());
        let StoredKey::Found(object) = peer.stored(key) else { panic!("the peer has lost {key:?}") };
        merge(&store, key, &object);
        write(&store, &hot, put("x"));
    }
    let actors = object(&store, &hot).context.actor_count();
    assert!(rows.len() >= 40 && actors <= 2, "{actors} instances for {} rows", rows.len());
}

/// The last reports of other nodes must be saved again at once. Otherwise they are lost until another node reports
/// something new.
#[test]
fn what_is_remembered_of_other_nodes_outlives_damage() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let start = NodeStart { counter: 3, instance: ActorId(9) };
    store.peer_disks().on_report(
        PEER,
        &DiskReport { sender: Some(DiskProgress { start, durable: 7, turn: 1, confirmed_below: 0 }), receiver: None },
    );
    let seen = store.peer_disks().last_reported(PEER);
    assert!(seen.is_some());
    store.tick();
    machine.engine.lock().lose(Keyspace::Meta, b"store/seen");
    seconds(&store, 2);
    machine.crash(store, CrashLoss::Process);
    assert_eq!(machine.open().peer_disks().last_reported(PEER), seen);
}
