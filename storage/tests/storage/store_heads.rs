//! Reads and writes that use the head of a large row in place of its values. They must have the same results.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use rondo_ring::{ClusterVersion, PartitionId, PartitionSet, Random};
use rondo_storage::engine::{Durability, Engine, Keyspace, MemoryEngine};
use rondo_storage::store::{
    BucketRule, BucketRules, Change, HeadRead, IoMode, ListRange, Selection, Store, StoredKey, Ttl, WallClock,
};
use rondo_storage::versions::{Generation, Metadata, Object};

use crate::engine_hooks::{Hooks, hooked};
use crate::engine_support::within;
use crate::store_disk::{put_durably, start, start_held_at};
use crate::store_support::*;

const SECOND_US: u64 = 1_000_000;

/// An engine that returns no summaries, so that its store always reads whole rows.
#[derive(Default)]
struct WithoutSummaries(MemoryEngine);

impl Hooks for WithoutSummaries {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }
}

fn all_keys(with_values: bool) -> ListRange {
    let mut partitions = PartitionSet::empty(q(8));
    (0..8).for_each(|partition| partitions.insert(PartitionId(partition)));

    let selection = Selection { with_values, ..Selection::default() };
    ListRange { bucket: "fruit".into(), selection, after: None, partitions, keys: Vec::new() }
}

fn digest(store: &Store, name: &str) -> Option<u64> {
    match store.read_digest(&key(name), ANY, IoMode::Blocking).unwrap() {
        HeadRead::InSummary(digest) => Some(digest),
        HeadRead::Row(StoredKey::Found(envelope)) => Object::digest(&envelope),
        HeadRead::Row(_) => None,
    }
}

fn random_change(random: &mut Random) -> Change {
    let value = "v".repeat(random.below(50) as usize);
    let metadata = Metadata { content_type: "text/plain".into(), ..Metadata::default() };

    match random.below(5) {
        0 => delete(),
        1 => sibling(&value),
        2 => put(&value),
        _ => Change { ttl: Some(Ttl::new(1 + random.below(200)).unwrap().into()), metadata, ..put(&value) },
    }
}

#[test]
fn a_replica_with_heads_ends_with_the_same_rows_and_answers_as_one_without() {
    for seed in 0..20 {
        let (clock, mut random) = (TestClock::at(NOW_US), Random::new(seed));
        let writers = [1, 2].map(|actor| store_at(&Arc::default(), &clock, actor));
        let (engine, plain_engine) = (Arc::new(MemoryEngine::new()), Arc::new(WithoutSummaries::default()));
        let mut sent: Vec<(String, Bytes)> = Vec::new();

        for _ in 0..100 {
            // New stores have empty caches, so they look each row up in their engine.
            let with_heads = store_at(&engine, &clock, 3);
            let plain = store_on(hooked(plain_engine.clone()), clock.clone(), 3);
            clock.set(clock.now_us() + random.below(20) * SECOND_US);

            let name = random.below(4).to_string();
            let written = write(&writers[random.below(2) as usize], &key(&name), random_change(&mut random));
            sent.push((name, written.object));

            for name in ["0", "1", "2", "3"] {
                assert_eq!(
                    digest(&with_heads, name),
                    digest(&store_on(hooked(plain_engine.clone()), clock.clone(), 3), name)
                );
            }
            for range in [all_keys(false), all_keys(true)] {
                let page = plain.list(&range, ANY, 10, 300).unwrap();
                assert_eq!(with_heads.list(&range, ANY, 10, 300).unwrap(), page);
                assert_eq!(with_heads.list_digest(&range, ANY, 10, 300).unwrap(), page.digest());
            }

            // Mostly the latest write arrives, and sometimes an old one.
            let index = if random.below(4) == 0 { random.below(sent.len() as u64) as usize } else { sent.len() - 1 };
            let (name, object) = &sent[index];
            assert_eq!(merge(&with_heads, &key(name), object), merge(&plain, &key(name), object));
            merge(&writers[0], &key(name), object);

            seconds(&with_heads, 1);
            seconds(&plain, 1);
            for keyspace in Keyspace::ALL {
                let rows = |engine: &MemoryEngine| engine.scan(keyspace, b"", None, usize::MAX).unwrap();
                assert_eq!(rows(&engine), rows(&plain_engine.0), "seed {seed}");
            }
        }
    }
}

/// A value that does not compress, so that it can be found in a file.
fn large_value() -> String {
    let mut random = Random::new(1);
    (0..10_000).map(|_| char::from(b'!' + random.below(90) as u8)).collect()
}

fn merge_durably(store: &Store, name: &str, object: &Bytes) {
    let (done, merged) = mpsc::channel();
    let done = Box::new(move |result| done.send(result).unwrap());

    store.merge(&key(name), object, Durability::Fsync, ANY, IoMode::Blocking, |_| Some(done)).unwrap();
    merged.recv().unwrap().unwrap();
}

/// Stores the object as `a`, and then damages its value on disk. From then on, a read of the value cannot go unnoticed.
fn with_unreadable_value(dir: &Path, version: ClusterVersion, object: &Bytes) -> Store {
    let store = start_held_at(version, dir);
    merge_durably(&store, "a", object);
    put_durably(&store, "filler", &"x".repeat(100_000));
    put_durably(&store, "last", "x");
    within(60, "a flush", || store.status().engine.memtable_bytes < 5_000);
    store.close().unwrap();
    drop(store);

    let part = large_value().into_bytes().split_off(9_950);
    let mut damaged = 0;
    for file in fs::read_dir(dir.join("engine/tables")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(20).position(|it| *it == part[..20]) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1);

    start(dir)
}

fn is_listed_with_its_length(store: &Store) -> bool {
    let page = store.list(&all_keys(false), ANY, 1, usize::MAX).unwrap();
    page.rows[0].summary.as_ref().is_some_and(|summary| summary.siblings[0].summarized_bytes() == 10_000)
}

#[test]
fn a_digest_a_listing_and_an_overwrite_read_no_large_value() {
    let (dir, writer) = (tempfile::tempdir().unwrap(), store_over(&Arc::default(), 7));
    let old = write(&writer, &key("a"), put(&large_value())).object;
    let store = with_unreadable_value(dir.path(), ClusterVersion::HIGHEST, &old);

    assert_eq!(digest(&store, "a"), Object::digest(&old));
    assert_eq!(store.size(&key("a"), IoMode::Blocking), Some(old.len()));
    assert!(is_listed_with_its_length(&store));

    merge_durably(&store, "a", &write(&writer, &key("a"), put("new")).object);
    assert_eq!(values(&store, &key("a")), ["new"]);
    assert_eq!(store.status().engine.trouble, None);
}

#[test]
fn expiry_reads_no_large_value() {
    let dir = tempfile::tempdir().unwrap();
    let writer = store_at(&Arc::default(), &TestClock::at(NOW_US - 59 * SECOND_US), 7);
    let change = Change { ttl: Some(Ttl::new(1).unwrap().into()), ..put(&large_value()) };
    let old = write(&writer, &key("a"), change).object;
    with_unreadable_value(dir.path(), ClusterVersion::HIGHEST, &old).close().unwrap();

    let store = crate::store_disk::start_at(NOW_US + 60 * SECOND_US, dir.path());
    store.set_agreed_time(NOW_US + 60 * SECOND_US);
    within(60, "expiry", || {
        seconds(&store, 1);
        store.size(&key("a"), IoMode::Blocking).is_some_and(|bytes| bytes < 100)
    });
    assert_eq!(store.status().engine.trouble, None);
}

#[test]
fn before_the_upgrade_is_finished_no_head_is_stored_but_digests_need_no_value() {
    let dir = tempfile::tempdir().unwrap();
    let old = write(&store_over(&Arc::default(), 7), &key("a"), put(&large_value())).object;
    let store = with_unreadable_value(dir.path(), ClusterVersion::PREVIOUS, &old);

    assert_eq!(digest(&store, "a"), Object::digest(&old));
    assert!(!is_listed_with_its_length(&store));
}

#[test]
fn a_summary_does_not_vote_for_an_ended_generation_or_an_untrusted_partition() {
    let old = write(&store_over(&Arc::default(), 7), &key("a"), put(&large_value())).object;

    for version in [ClusterVersion::PREVIOUS, ClusterVersion::HIGHEST] {
        let dir = tempfile::tempdir().unwrap();
        let store = with_unreadable_value(dir.path(), version, &old);
        let rule = BucketRule { generation: Generation(Generation::FIRST.0 + 1), ..BucketRule::default() };
        store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
        assert_eq!(digest(&store, "a"), None);

        let dir = tempfile::tempdir().unwrap();
        let store = with_unreadable_value(dir.path(), version, &old);
        store.recovery().distrust(&[q(8).partition_of(key("a").token())]).unwrap();
        assert_eq!(digest(&store, "a"), None);
    }
}
