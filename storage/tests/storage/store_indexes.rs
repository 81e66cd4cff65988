//! X4 and X5: the entries of an index follow the rows through builds, crashes, failed writes, damage and removals.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rondo_ring::{PartitionId, PartitionSet};
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::index::{ENTRIES_MAX, IndexFields, Literal, Range, Search, TERM_BYTES_MAX};
use rondo_storage::store::{
    BucketRule, BucketRules, Change, Findings, IndexId, IndexState, ListPage, ListRange, Rebuild, Selection, Store, Ttl,
};
use rondo_storage::versions::Conflict;
use rondo_storage::versions::document::{Action, Edit, Fields};
use serde_json::json;

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::*;

const KEYS: usize = 2_000;

fn fields() -> IndexFields {
    vec!["/status".to_owned()].try_into().unwrap()
}

fn want(store: &Store) {
    store.indexes().follow([IndexId { bucket: "fruit".into(), fields: fields() }].into());
}

fn finish(store: &Store) {
    while store.indexes().advance().unwrap() != Rebuild::Finished {}
}

fn set(store: &Store, number: usize, status: &str) {
    write(store, &key(&format!("{number:04}")), put(&json!({ "status": status }).to_string()));
}

/// Every other key is open.
fn filled() -> (Arc<MemoryEngine>, Store) {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    (0..KEYS).for_each(|number| set(&store, number, ["open", "done"][number % 2]));
    (engine, store)
}

fn page(store: &Store, search: Search) -> ListPage {
    let mut partitions = PartitionSet::empty(q(8));
    (0..8).for_each(|partition| partitions.insert(PartitionId(partition)));
    let selection = Selection { search: Some(search.into()), ..Selection::default() };
    let range = ListRange { bucket: "fruit".into(), selection, after: None, partitions, keys: Vec::new() };
    store.list(&range, ANY, usize::MAX, usize::MAX).unwrap()
}

fn open(store: &Store) -> ListPage {
    page(store, Search::new(fields(), &[vec![Literal::of_text("open").unwrap()]], &Range::Between(None, None)))
}

fn keys(page: ListPage) -> Vec<String> {
    page.rows.into_iter().map(|row| row.key).collect()
}

/// The rows of indexes, with that of the progress.
fn entries(engine: &MemoryEngine) -> Vec<bytes::Bytes> {
    engine.scan(Keyspace::Names, &[1], Some(&[2]), usize::MAX).unwrap().into_iter().map(|(key, _)| key).collect()
}

fn is_complete(engine: &MemoryEngine, store: &Store) -> bool {
    (open(store).rows.len(), entries(engine).len()) == (KEYS / 2, KEYS + 1)
}

#[test]
fn a_build_goes_on_after_a_crash_at_any_step_and_misses_no_write() {
    let (mut engine, mut store) = filled();
    let (mut percentages, mut actor) = (BTreeSet::new(), 1);
    want(&store);
    while let Some(IndexState::Building(percent)) = open(&store).index {
        assert!(open(&store).rows.is_empty() && open(&store).untrusted.len() == 8);
        assert!(percentages.last() <= Some(&percent));
        percentages.insert(percent);
        store.indexes().advance().unwrap();
        (engine, actor) = (Arc::new(engine.crash(CrashLoss::Process)), actor + 1);
        store = store_over(&engine, actor);
        // The node has not read its catalogue yet. Keys at both ends swap their values.
        for number in [0, 1, KEYS - 2, KEYS - 1] {
            set(&store, number, ["open", "done"][(number + actor as usize) % 2]);
        }
        want(&store);
    }
    assert_eq!(Vec::from_iter(percentages), [0, 25, 51, 76, 99]);
    assert!(is_complete(&engine, &store));
    assert_eq!(store.buckets().names(None, 10).unwrap(), ["fruit"]);
}

#[test]
fn a_failed_write_of_a_build_is_repeated() {
    for steps in 0..12 {
        let (engine, store) = filled();
        want(&store);
        assert!((0..steps).all(|_| store.indexes().advance().is_ok()));
        engine.fail_next(EngineError::Write("refused".into()));
        assert!((0..3).any(|_| store.indexes().advance().is_err()));
        finish(&store);
        assert!(is_complete(&engine, &store), "after {steps} steps");
    }
}

#[test]
fn a_dropped_index_leaves_nothing_and_is_not_trusted_when_it_comes_back() {
    for steps in [2, 100] {
        let (engine, store) = filled();
        want(&store);
        finish(&store);
        store.indexes().follow(BTreeSet::new());
        assert!((0..steps).all(|_| store.indexes().advance().is_ok()));
        assert_eq!((entries(&engine).is_empty(), store.indexes().is_empty()), (steps == 100, steps == 100));
        set(&store, 0, "done");
        set(&store, 1, "open");
        want(&store);
        assert_eq!(open(&store).index, Some(IndexState::Building(0)));
        finish(&store);
        assert!(is_complete(&engine, &store) && keys(open(&store))[0] == "0001");
    }
}

#[test]
fn deletes_and_removed_partitions_take_their_entries_along() {
    let (engine, store) = filled();
    want(&store);
    finish(&store);
    write(&store, &key("0000"), delete());
    assert_eq!(entries(&engine).len(), KEYS);
    (0..8).for_each(|partition| remove(&store, PartitionId(partition)));
    assert_eq!(entries(&engine).len(), 1);
}

#[test]
fn a_damaged_index_is_built_again() {
    for (place, damage) in
        [(0, MemoryEngine::damage_row as fn(&_, _, &_)), (7, MemoryEngine::damage_row), (7, MemoryEngine::lose)]
    {
        let (engine, store) = filled();
        want(&store);
        finish(&store);
        damage(&engine, Keyspace::Names, &entries(&engine)[place]);
        let store = store_over(&engine, 2);
        want(&store);
        seconds(&store, 3);
        assert!(place == 0 || !engine.damage().is_empty(), "the index is not marked yet");
        finish(&store);
        seconds(&store, 3);
        finish(&store);
        assert!(engine.damage().is_empty() && is_complete(&engine, &store));
    }
}

#[test]
fn a_key_beyond_a_limit_is_stored_and_named() {
    let store = store_over(&Arc::default(), 1);
    want(&store);
    finish(&store);
    let list =
        |length: usize| json!({ "status": Vec::from_iter((1..length).map(|n| json!(n)).chain([json!("open")])) });
    let long = "x".repeat(TERM_BYTES_MAX + 1);
    write(&store, &key("most"), put(&list(ENTRIES_MAX).to_string()));
    for other in ["open", "{}", r#"{"status":{"is":"open"}}"#, r#"{"status":"open"} x"#] {
        write(&store, &key(other), put(other));
    }
    assert_eq!(open(&store).index, Some(IndexState::Ready { has_skipped: false }));
    write(&store, &key("many"), put(&list(ENTRIES_MAX + 1).to_string()));
    write(&store, &key("long"), put(&json!({ "status": [long, "open"] }).to_string()));
    assert_eq!(open(&store).index, Some(IndexState::Ready { has_skipped: true }));
    assert_eq!(keys(open(&store)), ["long", "most"]);
    assert_eq!(keys(page(&store, Search::skipped(fields()))), ["long", "many"]);
    write(&store, &key("many"), put("\u{feff} {\"status\": \"open\"}"));
    write(&store, &key("long"), delete());
    assert_eq!(open(&store).index, Some(IndexState::Ready { has_skipped: false }));
    assert_eq!(keys(open(&store)), ["many", "most"]);
}

/// Counts the rows that are read.
struct Counting(MemoryEngine, AtomicUsize);

impl Hooks for Counting {
    fn inner(&self) -> &dyn Engine {
        &self.0
    }

    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        self.1.fetch_add(1, Ordering::SeqCst);
        self.0.get(keyspace, key)
    }
}

#[test]
fn a_range_over_arrays_reads_each_row_once() {
    let engine = Arc::new(Counting(MemoryEngine::new(), AtomicUsize::new(0)));
    let store = store_on(hooked(engine.clone()), TestClock::at(NOW_US), 1);
    want(&store);
    finish(&store);
    // Equal values are one entry.
    let value = json!({ "status": Vec::from_iter((0..2 * ENTRIES_MAX).map(|number| number / 2)) });
    for name in ["a", "b", "c"] {
        write(&store, &key(name), put(&value.to_string()));
    }
    engine.1.store(0, Ordering::SeqCst);
    assert_eq!(page(&store, Search::new(fields(), &[], &Range::Between(None, None))).rows.len(), 3);
    assert_eq!(engine.1.load(Ordering::SeqCst), 3);
}

/// X1: another owner may have renewed it.
#[test]
fn an_expired_document_gets_its_entries_although_it_has_no_name() {
    let (engine, clock) = (Arc::new(MemoryEngine::new()), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    let rule = BucketRule { holds_documents: true, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    let edit = Some(Edit::new(Action::Replace(Fields::of_document(br#"{"status":"open"}"#).unwrap())).into());
    let (findings, ttl) = (Findings { learnt: Some(Arc::default()), ..Findings::default() }, Ttl::new(1).unwrap());
    write(
        &store,
        &key("old"),
        Change { edit, findings, conflict: Conflict::Merge, ttl: Some(ttl.into()), ..put("{}") },
    );
    clock.set(NOW_US + 100_000_000);
    seconds(&store, 12);
    assert_eq!(store.buckets().names(None, 1).unwrap(), [""; 0]);
    want(&store);
    finish(&store);
    assert_eq!(keys(open(&store)), ["old"]);
}
