//! S7: the rows of deleted and expired objects go, and nothing that they had replaced comes back.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store_support::*;
use bytes::Bytes;
use rondo_ring::PartitionId;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, Engine, Keyspace, MemoryEngine};
use rondo_storage::store::{
    Change, IoMode, MergeOutcome, PartitionSyncStatus, StableContext, StartHistory, StartVerdict, Store, StoreError,
    StoredKey, Ttl,
};
use rondo_storage::versions::ActorId;

fn partition_of(key: &Key) -> PartitionId {
    q(8).partition_of(key.token())
}

/// Lets the store know that every replica has seen what it has of the key's partition.
pub(crate) fn settle(store: &Store, key: &Key, expired_us: u64, gone: &[u64]) {
    let mut stable =
        StableContext { expired_us, gone: gone.iter().copied().map(ActorId).collect(), ..Default::default() };
    for (actor, counter) in store.stability().counters_seen(partition_of(key)).unwrap() {
        stable.seen.insert_range(0, rondo_storage::versions::Dot { actor, counter });
    }
    let acks = WriteResults::default();
    store.stability().join(vec![(partition_of(key), stable)], store.stability().moment(), acks.done()).unwrap();
    assert_eq!(acks.take(), [Ok(())]);
}

fn rows(engine: &MemoryEngine, keyspace: Keyspace) -> usize {
    engine.scan(keyspace, &[], None, usize::MAX).unwrap().len()
}

/// What the store keeps of objects beside their rows.
fn index_rows(engine: &MemoryEngine) -> usize {
    let meta = engine.scan(Keyspace::Meta, &[], None, usize::MAX).unwrap();
    meta.iter().filter(|(row, _)| row.starts_with(b"dead/") || row.starts_with(b"expiry/")).count()
}

#[test]
fn a_deleted_key_goes_once_every_replica_has_seen_it_and_its_old_value_stays_away() {
    let (here, there) = (Arc::new(MemoryEngine::new()), Arc::new(MemoryEngine::new()));
    let (store, other) = (store_over(&here, 1), store_over(&there, 2));
    let key = key("a");
    let old = write(&other, &key, put("old")).object;
    merge(&store, &key, &old);
    let tombstone = write(&store, &key, delete()).object;
    seconds(&store, 3);
    assert_eq!((rows(&here, Keyspace::Objects), index_rows(&here)), (1, 1), "not all owners are known to have seen it");

    settle(&store, &key, 0, &[]);
    seconds(&store, 3);
    assert_eq!((rows(&here, Keyspace::Objects), rows(&here, Keyspace::Names), index_rows(&here)), (0, 0, 0));
    assert_eq!((store.merkle().root(partition_of(&key)), store.status().reaped_total), (Some(0), 1));

    for late in [&old, &tombstone] {
        assert_eq!(merge(&store, &key, late), MergeOutcome::Unchanged);
        assert_eq!(store.stored(&key), StoredKey::Missing);
    }
    // Written again, then the old value arrives once more.
    write(&store, &key, put("new"));
    merge(&store, &key, &old);
    assert_eq!(values(&store, &key), ["new"]);
}

#[test]
fn a_copy_from_a_replica_brings_what_this_node_has_lost() {
    let store = store_over(&Arc::default(), 1);
    let key = key("a");
    let lost = write(&store, &key, put("lost")).object;
    write(&store, &key, delete());
    settle(&store, &key, 0, &[]);
    seconds(&store, 3);
    let acks = WriteResults::default();
    let copied = store.merge_copy(&key, &lost, Durability::Fsync, acks.done()).unwrap();
    assert_eq!((copied, acks.take(), values(&store, &key)), (MergeOutcome::Queued, vec![Ok(())], vec!["lost".into()]));
}

#[test]
fn what_a_replica_has_not_seen_keeps_the_row() {
    let engine = Arc::new(MemoryEngine::new());
    let (store, other) = (store_over(&engine, 1), store_over(&Arc::default(), 2));
    let key = key("a");
    write(&store, &key, delete());
    settle(&store, &key, 0, &[]);
    // A later delete is in the row, but not in the context.
    merge(&store, &key, &write(&other, &key, delete()).object);
    seconds(&store, 3);
    assert_eq!(rows(&engine, Keyspace::Objects), 1);
    settle(&store, &key, 0, &[]);
    seconds(&store, 3);
    assert_eq!(rows(&engine, Keyspace::Objects), 0);
}

#[test]
fn an_expired_value_goes_when_the_slowest_clock_says_so() {
    let (engine, clock) = (Arc::new(MemoryEngine::new()), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    let key = key("a");
    let expiration: Ttl = "10s".parse().unwrap();
    let updated = write(&store, &key, Change { ttl: Some(expiration.into()), ..put("short") });
    clock.set(NOW_US + 100_000_000);
    settle(&store, &key, updated.expires_us - 1, &[]);
    seconds(&store, 30);
    assert_eq!((values(&store, &key), rows(&engine, Keyspace::Objects)), (vec![], 1), "only the value is gone");
    settle(&store, &key, updated.expires_us, &[]);
    seconds(&store, 30);
    assert_eq!((rows(&engine, Keyspace::Objects), index_rows(&engine)), (0, 0));
}

#[test]
fn a_key_written_in_a_thousand_lives_keeps_a_short_context() {
    let engine = Arc::new(MemoryEngine::new());
    let key = key("a");
    for life in 1..=1_000 {
        let store = store_over(&engine, life);
        seconds(&store, 2);
        write(&store, &key, put("again"));
        settle(&store, &key, 0, &(1..life).collect::<Vec<_>>());
        write(&store, &key, put("and again"));
        assert_eq!(object(&store, &key).context.actor_count(), 1, "life {life}");
    }
    // A replica that still has the long context gets the short one, and the other way round nothing changes.
    let store = store_over(&engine, 1_001);
    seconds(&store, 2);
    let long = write(&store, &key, put("from a new life")).object;
    settle(&store, &key, 0, &(1..=1_000).collect::<Vec<_>>());
    assert_eq!(merge(&store, &key, &long), MergeOutcome::Queued);
    assert_eq!(object(&store, &key).context.actor_count(), 1);
    assert_eq!(merge(&store, &key, &long), MergeOutcome::Unchanged);
}

/// This node is the second replica of everything.
fn is_second(store: &Store) {
    store.stability().follow_places((0..8).map(|partition| (PartitionId(partition), Some(1))));
}

/// The N of the bucket, and 3 for all others.
fn factors(n: u8) -> BTreeMap<String, u8> {
    BTreeMap::from([(String::new(), 3), ("fruit".into(), n)])
}

#[test]
fn a_stable_context_is_durable_and_ends_with_the_ownership() {
    let machine = Machine::new();
    let store = machine.start(StartVerdict::Confirmed);
    let key = key("a");
    is_second(&store);
    store.stability().follow_replication(&factors(2)).unwrap();
    let old = write(&store, &key, put("old")).object;
    write(&store, &key, delete());
    settle(&store, &key, 0, &[]);
    seconds(&store, 3);
    machine.crash(store, CrashLoss::Process);

    let store = machine.start(StartVerdict::Confirmed);
    is_second(&store);
    store.stability().follow_replication(&factors(2)).unwrap();
    let is_refused = |old: &Bytes| {
        merge(&store, &key, old);
        store.stored(&key) == StoredKey::Missing
    };
    assert!(is_refused(&old));
    let with_another = BTreeMap::from([(String::new(), 3), ("fruit".into(), 2), ("new".into(), 1)]);
    store.stability().follow_replication(&with_another).unwrap();
    assert!(is_refused(&old));
    store.stability().follow_replication(&factors(1)).unwrap();
    store.stability().follow_replication(&factors(3)).unwrap();
    assert!(is_refused(&old), "a greater N takes nothing away");
    seconds(&store, 3);
    let reaped: Vec<_> = store.stability().context(partition_of(&key)).seen.actors().collect();
    assert_eq!(
        store.stability().counters_seen(partition_of(&key)),
        Some(reaped),
        "the next agreement tells the other owners"
    );

    let since = store.stability().moment();
    remove(&store, partition_of(&key));
    let late = vec![(partition_of(&key), StableContext::default())];
    assert!(store.stability().join(late, since, Box::new(|_| ())).is_err(), "the owners agreed on it before");
    assert_eq!(*store.stability().context(partition_of(&key)), StableContext::default());
    assert!(!is_refused(&old));
}

#[test]
fn a_stable_context_returns_after_a_refill_from_replicas_that_have_none() {
    let (engine, key) = (Arc::new(MemoryEngine::new()), key("a"));
    let (store, partition) = (store_over(&engine, 1), partition_of(&key));
    write(&store, &key, delete());
    settle(&store, &key, 0, &[]);
    let (known, mut starts) = (store.stability().context(partition), StartHistory::default());
    starts.record_start(ActorId(2));
    let store = Store::over_distrusting(engine, TestClock::at(NOW_US), starts, q(8), &[partition]);
    store.stability().accept_copies(&[partition]);
    assert_eq!(*store.stability().context(partition), StableContext::default(), "rows may be missing");
    store.recovery().trust(&[partition], PartitionSyncStatus::Recovered).unwrap();
    assert_eq!(store.stability().context(partition), known);
}

#[test]
fn a_node_that_does_not_own_the_bucket_judges_nothing() {
    let store = store_over(&Arc::default(), 1);
    let key = key("a");
    is_second(&store);
    store.stability().follow_replication(&factors(1)).unwrap();
    let old = write(&store, &key, put("old")).object;
    write(&store, &key, delete());
    settle(&store, &key, 0, &[]);
    seconds(&store, 3);
    assert_eq!(object(&store, &key).dots().count(), 1, "the tombstone stays");
    assert_eq!(merge(&store, &key, &old), MergeOutcome::Unchanged);
}

/// While a partition is copied, this node cannot tell an old value from one that the copy has yet to bring.
#[test]
fn a_copy_under_way_refuses_what_may_be_late() {
    let (store, source) = (store_over(&Arc::default(), 1), store_over(&Arc::default(), 2));
    let key = key("a");
    let first = write(&source, &key, put("1"));
    settle(&source, &key, 0, &[]);
    let beside = write(&source, &key, sibling("2")).object;
    store.stability().expect_copy(partition_of(&key), &source.stability().context(partition_of(&key)));
    let sent = |object: &Bytes| {
        store.merge(&key, object, Durability::Fsync, ANY, IoMode::Blocking, |_| Some(Box::new(|_| ())))
    };
    assert_eq!(sent(&first.object), Err(StoreError::Late));
    assert_eq!(sent(&beside), Ok(MergeOutcome::Queued), "a later write has been made by an owner that has both");
    assert_eq!(values(&store, &key), ["1", "2"]);
    assert_eq!(sent(&first.object), Ok(MergeOutcome::Unchanged));
    store.stability().accept_copies(&[partition_of(&key)]);
    assert_eq!(store.stability().context(partition_of(&key)), source.stability().context(partition_of(&key)));
}
