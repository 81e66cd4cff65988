//! The size of a bucket with a quota equals that of its rows, whatever is written while they are counted.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::Rng;
use rondo_ring::{PartitionId, PartitionSet, Token};
use rondo_storage::Key;
use rondo_storage::engine::{EngineError, MemoryEngine};
use rondo_storage::store::{Footprint, IoMode, Rebuild, Store};

use crate::store_support::*;

fn all() -> PartitionSet {
    PartitionSet::of_group(q(8), None)
}

fn follow(store: &Store, buckets: &[&str]) {
    store.sizes().follow(buckets.iter().map(|name| ((*name).into(), Footprint::PLAIN)).collect());
}

fn count(store: &Store) {
    while store.sizes().count().unwrap() != Rebuild::Finished {}
}

fn size(store: &Store) -> u64 {
    store.sizes().report(&all(), 0).sizes["fruit"]
}

fn size_of_rows(store: &Store) -> u64 {
    let rows = store.scan_tokens((Token(0), Token(u64::MAX)), None, usize::MAX, usize::MAX).unwrap().rows;
    let rows = rows.into_iter().map(|(row, envelope)| (Key::from_row(row).unwrap(), envelope.len()));
    rows.filter(|(key, _)| key.bucket() == "fruit").map(|(key, bytes)| Footprint::PLAIN.bytes(&key, bytes)).sum()
}

#[test]
fn a_count_is_exact_beside_queued_writes() {
    let (engine, mut random) = (Arc::new(MemoryEngine::new()), rng());
    let store = store_over(&engine, 1);
    // Each partition has two pages.
    (0..10_000).for_each(|number| drop(write(&store, &key(&number.to_string()), put("old"))));
    write(&store, &Key::new("other", "k").unwrap(), put("not counted"));
    follow(&store, &["fruit"]);
    engine.hold();
    let mut steps = 0;
    while store.sizes().count().unwrap() != Rebuild::Finished {
        for _ in 0..engine.waiting().saturating_sub(random.next_u32() as usize % 60) {
            engine.step();
        }
        for _ in 0..50 {
            let (name, length) = (random.next_u32() % 11_000, random.next_u32() as usize % 100);
            let change = if length < 20 { delete() } else { put(&"x".repeat(length)) };
            store
                .update(&key(&name.to_string()), &change, &[], ANY, IoMode::Blocking, || Some(Box::new(drop)))
                .unwrap();
        }
        steps += 1;
    }
    engine.release();
    while engine.step() {}
    assert!(steps > 40, "only {steps} steps");
    assert_eq!(size(&store), size_of_rows(&store));
}

#[test]
fn merges_removals_and_failed_writes_leave_no_error() {
    let engine = Arc::new(MemoryEngine::new());
    let (store, other) = (store_over(&engine, 1), store_over(&Arc::default(), 2));
    follow(&store, &["fruit"]);
    count(&store);
    for name in (0..50).map(|number| key(&number.to_string())) {
        write(&store, &name, put("here"));
        merge(&store, &name, &write(&other, &name, sibling("there")).object);
    }
    remove(&store, PartitionId(3));
    assert_eq!(size(&store), size_of_rows(&store));

    engine.fail_next(EngineError::Write("no".into()));
    store.update(&key("lost"), &put("1"), &[], ANY, IoMode::Blocking, || Some(Box::new(drop))).unwrap();
    count(&store);
    assert_eq!(size(&store), size_of_rows(&store));
}

#[test]
fn a_restart_begins_with_the_saved_size_and_corrects_it() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    follow(&store, &["fruit"]);
    write(&store, &key("saved"), put("1"));
    seconds(&store, 5);
    let saved = size(&store);
    write(&store, &key("later"), put("2"));

    let restarted = store_over(&engine, 2);
    assert_eq!(size(&restarted), saved);
    count(&restarted);
    assert_eq!(size(&restarted), size(&store));

    follow(&restarted, &[]);
    seconds(&restarted, 5);
    assert!(store_over(&engine, 3).sizes().is_empty());
}

#[test]
fn a_report_on_ten_thousand_buckets_has_only_those_that_changed() {
    let store = store_over(&Arc::default(), 1);
    let names = Vec::from_iter((1..10_000).map(|number| format!("b{number}")).chain(["fruit".into()]));
    follow(&store, &Vec::from_iter(names.iter().map(String::as_str)));
    let first = store.sizes().report(&all(), 0);
    assert_eq!((first.is_whole, first.sizes.len()), (true, 10_000));
    count(&store);
    write(&store, &key("k"), put("1"));
    let second = store.sizes().report(&all(), first.next);
    assert_eq!((second.is_whole, second.sizes), (false, [("fruit".into(), size_of_rows(&store))].into()));
    assert_eq!(store.sizes().report(&all(), second.next).sizes, BTreeMap::new());
}
