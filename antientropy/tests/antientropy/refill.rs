//! Tests of A1: a node whose disk may lack writes is refilled by the other replicas.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use crate::world::{World, key, n_of};
use bytes::Bytes;
use rondo_ring::Random;
use rondo_storage::Key;
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::StoredKey;

/// The replicas of a key, by the N of its bucket.
fn replicas(world: &World, key: &Key) -> Vec<usize> {
    let replicas = world.nodes[0].view.replicas(key.token(), n_of(key.bucket()));
    replicas.iter().map(|node| node.0 as usize - 1).collect()
}

/// Writes to all replicas of a key.
fn put(world: &World, key: &Key, value: &[u8]) {
    world.put(&replicas(world, key), key, Some(value));
}

/// Whether a node has all that it owns, and how many values were sent.
fn refilled(world: &World, at: usize) -> (bool, u64) {
    (world.rows(at) == owned(world, at), world.values)
}

/// All rows that a node owns.
fn owned(world: &World, at: usize) -> Vec<(Bytes, Bytes)> {
    let mut all = world.rows_of_all_writes();
    all.retain(|(row, _)| replicas(world, &Key::from_row(row.clone()).unwrap()).contains(&at));
    all
}

fn empty() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

#[test]
fn a_node_gets_what_it_owns_and_nothing_else() {
    let mut world = World::new(6, 64);
    world.n_max = rondo_ring::ReplicationFactor::new(5).unwrap();
    for bucket in ["fruit", "n1", "n5"] {
        (0..300).for_each(|number| put(&world, &Key::new(bucket, &format!("{number}")).unwrap(), &[7; 100]));
    }
    for at in 0..6 {
        world.restore(at, empty());
        world.refill(at, |_, _| true);
        assert!(world.nodes[at].store.recovery().untrusted().is_empty());
        let (mut has, should) = (world.rows(at), owned(&world, at));
        // Keys with a single replica are lost with it.
        has.retain(|(row, _)| Key::from_row(row.clone()).unwrap().bucket() != "n1");
        let is_elsewhere = |(row, _): &&(Bytes, Bytes)| Key::from_row(row.clone()).unwrap().bucket() != "n1";
        assert!(has.iter().eq(should.iter().filter(is_elsewhere)), "node {at}: {} keys", has.len());
    }
}

/// The disk is an older copy. The data that it still has is not sent.
#[test]
fn the_difference_travels_and_little_more() {
    let mut world = World::new(3, 256);
    (0..1_500).for_each(|number| put(&world, &key(number), &[7; 2_000]));
    let old = world.snapshot(2);
    (0..30).for_each(|number| put(&world, &key(number * 50), &[9; 2_000]));
    world.restore(2, old);
    world.build_trees(2);
    (world.wire_bytes, world.values) = (0, 0);
    world.refill(2, |_, _| true);
    assert_eq!(refilled(&world, 2), (true, 30));
    // Two roots for each partition, and for each key the digests on the path to its leaf.
    let hashes = 256 * 2 * 20 + 30 * 2_000;
    assert!(world.wire_bytes < 30 * 2_000 * 12 / 10 + hashes, "{} bytes", world.wire_bytes);
}

/// One question in ten gets no answer. Each round continues where the one before failed.
#[test]
fn failures_cost_no_value_twice() {
    let mut world = World::new(3, 8);
    (0..5_000).for_each(|number| put(&world, &key(number), &[7; 1_000]));
    world.restore(1, empty());
    let mut random = Random::new(7);
    world.refill(1, |_, _| random.below(10) > 0);
    assert_eq!(refilled(&world, 1), (true, 5_000));
}

/// Writes go on during the refill. The node must get back all that it had acknowledged before it lost its disk.
#[test]
fn writes_go_on_meanwhile() {
    let mut world = World::new(3, 16);
    (0..2_000).for_each(|number| put(&world, &key(number), b"old"));
    // These writes are acknowledged by the node that will lose them, and by one other replica.
    (0..100).for_each(|number| world.put(&[2, (number % 2) as usize], &key(number), Some(b"new")));
    let lost = owned(&world, 2);
    world.restore(2, empty());
    let mut random = Random::new(3);
    world.refill(2, |world, _| {
        world.put(&[0, 1], &key(random.below(3_000)), Some(b"meanwhile"));
        true
    });
    for (row, envelope) in lost {
        let key = Key::from_row(row).unwrap();
        let StoredKey::Found(here) = world.nodes[2].store.stored(&key) else {
            panic!("{key:?} does not count as a vote")
        };
        let decode = |envelope| rondo_storage::versions::Object::decode(envelope).unwrap();
        assert!(decode(&here).context.covers(&decode(&envelope).context), "{key:?}");
    }
}

/// A refill also works while trees are being built, and from a source that has lost its own disk.
#[test]
fn what_cannot_be_compared_is_listed() {
    let mut world = World::new(3, 16);
    (0..500).for_each(|number| put(&world, &key(number), &[7; 100]));
    (0..20).for_each(|number| world.put(&[0, 2], &key(1_000 + number), Some(b"no other has it")));
    let half = world.snapshot(1);
    world.restart(0);
    world.restore(1, half);
    world.restore(2, empty());
    world.values = 0;
    world.refill(2, |_, _| true);
    assert!(refilled(&world, 2).0);
    world.refill(1, |_, _| true);
    assert_eq!(refilled(&world, 1), (true, 540), "each value is sent once to a node that lacked it");
    assert!([1, 2].iter().all(|&at| world.nodes[at].store.recovery().untrusted().is_empty()));
}
