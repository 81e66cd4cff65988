//! S10: what a store does with objects of other generations.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId, ReplicationFactor};
use rondo_storage::engine::{Batch, Durability, Engine, Keyspace, MemoryEngine, Write};
use rondo_storage::store::{
    BlindPut, BucketRule, BucketRules, Change, ConversionStep, Fence, IoMode, Store, StoreError, StoredKey,
};
use rondo_storage::versions::{Generation, Metadata, Object, Round, Sibling};

use crate::store_support::{
    ANY, WriteResults, after, key, merge, put, refused, seconds, store_over, values, values_of, write,
};

fn rule(generation: u32, registers: u8) -> BucketRule {
    BucketRule {
        generation: Generation(generation),
        registers: ReplicationFactor::new(registers).ok(),
        ..BucketRule::default()
    }
}

fn follow(store: &Store, rule: BucketRule) {
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
}

fn store(actor: u64, rule: BucketRule) -> Store {
    let store = store_over(&Arc::new(MemoryEngine::new()), actor);
    store
        .partitions()
        .install(Epoch(1), (0..8).map(|partition| (PartitionId(partition), Fence { from: Epoch(1), upto: ANY })))
        .unwrap();
    follow(&store, rule);
    store
}

fn register(generation: u32) -> Object {
    let mut object = Object::empty(Generation(generation));
    let version = Sibling { dot: Round(1).dot(1), value: Some("ann".into()), metadata: Metadata::default() };
    object.update(&object.context.clone(), version);
    object
}

fn merge_planned(store: &Store, object: &Bytes, planned: Epoch) -> Result<(), StoreError> {
    let done = |_| Some(WriteResults::default().done());
    store.merge(&key("k"), object, Durability::Fsync, planned, IoMode::Blocking, done).map(drop)
}

fn late_values(store: &Store) -> Vec<String> {
    let mut values: Vec<_> =
        store.buckets().late_writes(None, 1_000).unwrap().iter().flat_map(|late| values_of(&late.object)).collect();
    values.sort();
    values
}

#[test]
fn requests_write_only_in_the_present_mode_and_generation() {
    let (k, done) = (key("k"), || Some(WriteResults::default().done()));
    let sent = write(&store(1, rule(2, 0)), &k, put("v")).object;
    assert_eq!(merge_planned(&store(2, rule(2, 0)), &sent, Epoch(1)), Ok(()));
    let (fenced, refusal) = (BucketRule { is_fenced: true, ..rule(2, 0) }, Err(StoreError::OtherGeneration));
    for rule in [rule(0, 0), rule(3, 3), rule(4, 0), fenced] {
        let store = store(2, rule);
        assert_eq!(merge_planned(&store, &sent, Epoch(1)), refusal, "{rule:?}");
        assert_eq!(store.hints().keep(NodeId(9), &k, &sent, Durability::Fsync, done), refusal, "{rule:?}");
        let (other_n, version) = (ReplicationFactor::new(5).unwrap(), register(3).encode());
        assert_eq!(
            store.registers().accept(&k, other_n, Round(1), &version, Durability::Fsync, ANY, IoMode::Blocking, done),
            refusal
        );
    }
    for rule in [rule(3, 3), fenced] {
        assert_eq!(refused(&store(2, rule), &k, put("v")), StoreError::OtherGeneration);
        assert_eq!(store(2, rule).hints().update(&k, &put("v"), &[NodeId(9)], ANY, done).map(drop), refusal);
    }
    assert_eq!(merge_planned(&store(2, rule(0, 0)), &sent, ANY), refusal, "a repair waits for the catalogue");
}

#[test]
fn a_late_write_that_has_seen_a_register_leaves_it_alone() {
    let (replica, k, lock) = (store(1, rule(1, 3)), key("k"), register(1));
    replica.merge_copy(&k, &lock.encode(), Durability::Fsync, WriteResults::default().done()).unwrap();
    merge(&replica, &k, &write(&store(2, rule(0, 0)), &k, after(&lock.context, "bob")).object);
    assert_eq!((replica.stored(&k), late_values(&replica)), (StoredKey::Found(lock.encode()), vec!["bob".into()]));
    replica.buckets().forget_late_write(&replica.buckets().late_writes(None, 1).unwrap()[0]).unwrap();
    assert!(late_values(&replica).is_empty());
}

#[test]
fn values_of_an_ended_generation_are_hidden_at_once_and_then_kept_apart() {
    let (store, names) = (store(1, rule(0, 0)), (100..400).map(|number: u32| number.to_string()).collect::<Vec<_>>());
    names.iter().for_each(|name| drop(write(&store, &key(name), put(name))));
    follow(&store, rule(2, 0));
    assert_eq!(store.stored(&key("399")), StoredKey::Missing);
    write(&store, &key("100"), put("new"));
    seconds(&store, 2);
    assert_eq!((late_values(&store), values(&store, &key("100"))), (names, vec!["new".into()]));
    assert_eq!(store.row(key("399").row()), Ok(None));
}

#[test]
fn a_former_register_of_the_first_generation_can_be_replaced() {
    let (stores, k) = ([store(1, rule(0, 0)), store(2, rule(0, 0))], key("k"));
    stores.iter().for_each(|store| _ = merge(store, &k, &register(0).encode()));
    merge_planned(&stores[1], &write(&stores[0], &k, put("new")).object, Epoch(1)).unwrap();
    assert_eq!(values(&stores[1], &k), ["new"]);
}

#[test]
fn the_later_generation_wins_every_merge() {
    let objects = [0, 1, 200, u32::MAX].map(register);
    for (earlier, later) in objects.iter().zip(&objects[1..]) {
        assert_eq!(Object::decode(&later.encode()).as_ref(), Ok(later));
        assert!(later.dominates(earlier) && !earlier.dominates(later));
        for (mut one, other) in [(earlier.clone(), later), (later.clone(), earlier)] {
            one.merge(other.clone());
            assert_eq!(&one, later);
        }
    }
}

#[test]
fn a_damaged_late_write_does_not_hide_the_next() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    write(&store, &key("k"), put("v"));
    follow(&store, rule(1, 3));
    seconds(&store, 2);
    let damaged = Write { keyspace: Keyspace::Meta, key: "late/".into(), value: Some("garbage".into()) };
    engine
        .submit(engine.generation(), Batch::from_iter([damaged]), Durability::Fsync, Box::new(Result::unwrap))
        .unwrap();
    assert_eq!(store.buckets().late_writes(None, 1).unwrap().len(), 1);
}

fn put_of_conversion(generation: u32, value: &str) -> Change {
    let metadata = Metadata { write_id: Metadata::id_of_conversion(Generation(generation)), ..Metadata::default() };
    Change { metadata, blind: BlindPut::Sibling, ..put(value) }
}

#[test]
fn a_conversion_and_clients_never_write_at_the_same_time() {
    let in_step = |conversion| store(1, BucketRule { conversion, ..rule(3, 0) });
    let refuses = |conversion, change| refused(&in_step(conversion), &key("k"), change) == StoreError::OtherGeneration;

    for step in [ConversionStep::Draining, ConversionStep::Copying, ConversionStep::Filling] {
        assert!(refuses(Some(step), put("v")), "{step:?}");
    }
    for step in [Some(ConversionStep::Draining), Some(ConversionStep::Copying), Some(ConversionStep::Cleaning), None] {
        assert!(refuses(step, put_of_conversion(3, "v")), "{step:?}");
    }
    assert!(refuses(Some(ConversionStep::Filling), put_of_conversion(0, "of an earlier conversion")));
}

#[test]
fn a_node_that_has_missed_the_end_of_a_conversion_replaces_no_later_write() {
    let k = key("k");
    let behind = store(1, BucketRule { conversion: Some(ConversionStep::Filling), ..rule(3, 0) });
    merge(&behind, &k, &write(&store(2, rule(3, 0)), &k, put("later")).object);

    write(&behind, &k, put_of_conversion(3, "old"));
    assert_eq!(values(&behind, &k), ["later"]);
}
