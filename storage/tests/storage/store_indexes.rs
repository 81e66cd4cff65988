//! X4 and X5: the entries of an index follow the rows through builds, crashes, failed writes, damage and removals.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rondo_ring::{ClusterVersion, PartitionId, PartitionSet};
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Engine, EngineError, Keyspace, MemoryEngine, Order};
use rondo_storage::index::{Bound, ENTRIES_MAX, IndexFields, Literal, Range, Search, TERM_BYTES_MAX};
use rondo_storage::store::{
    BucketRule, BucketRules, Change, IndexId, IndexState, ListPage, ListRange, ReadFindings, Rebuild, Selection, Store,
    Ttl,
};
use rondo_storage::versions::document::{Action, Edit, Fields};
use rondo_storage::versions::{ActorId, Conflict};
use serde_json::json;

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::*;

mod departures;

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
    page_after(store, (search, Order::Ascending), None, usize::MAX)
}

fn page_after(store: &Store, (search, order): (Search, Order), after: Option<String>, rows_max: usize) -> ListPage {
    let mut partitions = PartitionSet::empty(q(8));
    (0..8).for_each(|partition| partitions.insert(PartitionId(partition)));
    let selection = Selection { search: Some(search.into()), order, ..Selection::default() };
    let range = ListRange { bucket: "fruit".into(), selection, after, partitions, keys: Vec::new() };
    store.list(&range, ANY, rows_max, usize::MAX).unwrap()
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
fn a_step_of_a_build_ends_early_if_its_keys_have_many_entries() {
    let engine = Arc::new(MemoryEngine::new());
    let (store, tags) = (store_over(&engine, 1), json!({ "status": Vec::from_iter(0..ENTRIES_MAX) }).to_string());
    (0..12).for_each(|number| drop(write(&store, &key(&number.to_string()), put(&tags))));
    want(&store);
    let mut sizes = BTreeSet::new();
    while store.indexes().advance().unwrap() != Rebuild::Finished {
        sizes.insert(entries(&engine).len() / ENTRIES_MAX);
    }
    assert_eq!(Vec::from_iter(sizes), [0, 5, 10, 12]);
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

fn counting_at(version: ClusterVersion) -> (Arc<Counting>, Store) {
    let engine = Arc::new(Counting(MemoryEngine::new(), AtomicUsize::new(0)));
    let store = Store::over_at(version, hooked(engine.clone()), TestClock::at(NOW_US), ActorId(1), q(8));
    want(&store);
    finish(&store);
    (engine, store)
}

#[test]
fn a_page_reads_each_row_once_even_if_its_entries_name_no_neighbours() {
    let (engine, store) = counting_at(ClusterVersion::EXACT_WRITES);
    // Equal values are one entry.
    let value = json!({ "status": Vec::from_iter((0..2 * ENTRIES_MAX).map(|number| number / 2)) });
    for name in ["a", "b", "c"] {
        write(&store, &key(name), put(&value.to_string()));
    }
    engine.1.store(0, Ordering::SeqCst);
    assert_eq!(page(&store, Search::new(fields(), &[], &Range::Between(None, None))).rows.len(), 3);
    assert_eq!(engine.1.load(Ordering::SeqCst), 3);
    let stored = engine.0.scan(Keyspace::Names, &[1, 1], Some(&[2]), usize::MAX).unwrap();
    assert!(stored.iter().all(|(_, value)| value.is_empty()), "the previous release would not keep them up to date");
}

/// X6. The second round of writes keeps half of the tags, and gives them other neighbours.
#[test]
fn all_pages_of_a_range_over_arrays_together_read_each_row_about_once() {
    const TAGGED: usize = 40;
    let (engine, store) = counting_at(ClusterVersion::HIGHEST);
    let bound = |text| Some(Bound { meanings: vec![Literal::of_text(text).unwrap()], is_inclusive: true });
    let ranges = [
        (Range::Prefix(Literal::of_text("t1").unwrap()), 1),
        (Range::Between(None, None), 1),
        (Range::Between(bound("t0555"), bound("t2777")), 3),
    ];
    for stride in [40, 60] {
        for number in 0..TAGGED {
            let tags = Vec::from_iter((number..4_000).step_by(stride).map(|tag| format!("t{tag:04}")));
            write(&store, &key(&format!("{number:02}")), put(&json!({ "status": tags }).to_string()));
        }
        for ((range, reads_max), order) in
            ranges.iter().flat_map(|it| [(it, Order::Ascending), (it, Order::Descending)])
        {
            let (search, mut found, mut after) = (Search::new(fields(), &[], range), Vec::new(), None);
            engine.1.store(0, Ordering::SeqCst);
            loop {
                let page = page_after(&store, (search.clone(), order), after, 3);
                found.extend(page.rows.iter().map(|row| search.key_of(&row.key).parse::<usize>().unwrap()));
                let Some(through) = page.through else { break };
                after = Some(through);
            }
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter(0..TAGGED), "{range:?} {order:?}");
            let reads = engine.1.load(Ordering::SeqCst);
            assert!(reads <= reads_max * TAGGED, "{reads} reads for {range:?} {order:?}");
        }
    }
}

const MINUTES_LATER_US: u64 = NOW_US + 100_000_000;

fn of_documents(store: Store) -> Store {
    let rule = BucketRule { holds_documents: true, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    store
}

fn open_for(seconds: u64) -> Change {
    let edit = Some(Edit::new(Action::Replace(Fields::of_document(br#"{"status":["new","open"]}"#).unwrap())).into());
    let (findings, ttl) =
        (ReadFindings { learnt: Some(Arc::default()), ..ReadFindings::default() }, Ttl::new(seconds).unwrap());
    Change { edit, findings, conflict: Conflict::Merge, ttl: Some(ttl.into()), ..put("{}") }
}

/// X1. The previous release would not bring the entries back, so they stay until there is no way back to it.
#[test]
fn an_expired_document_loses_its_entries_with_its_name_and_a_late_renewal_brings_both_back() {
    for (version, left) in [(ClusterVersion::HIGHEST, 0), (ClusterVersion::EXACT_WRITES, 2)] {
        for is_built_later in [false, true] {
            let (engine, clock) = (Arc::default(), TestClock::at(NOW_US));
            let (store, absent) =
                (of_documents(store_held_at(version, &engine, &clock)), of_documents(store_over(&Arc::default(), 2)));
            if !is_built_later {
                want(&store);
                finish(&store);
            }
            merge(&absent, &key("k"), &write(&store, &key("k"), open_for(1)).object);
            let renewal = Change { edit: Some(Edit::new(Action::Refresh).into()), ..open_for(3_600) };
            let renewed = write(&absent, &key("k"), renewal).object;
            clock.set(MINUTES_LATER_US);
            seconds(&store, 12);
            want(&store);
            finish(&store);
            assert_eq!((store.buckets().names(None, 1).unwrap().len(), entries(&engine).len()), (0, 1 + left));
            merge(&store, &key("k"), &renewed);
            assert_eq!((keys(open(&store)), entries(&engine).len()), (vec!["k".into()], 1 + 2));
        }
    }
}

#[test]
fn a_document_gets_its_entries_back_when_wrong_clocks_are_put_right() {
    let (engine, clock) = (Arc::default(), TestClock::at(NOW_US));
    let store = of_documents(store_at(&engine, &clock, 1));
    want(&store);
    finish(&store);
    write(&store, &key("k"), open_for(10));
    clock.set(MINUTES_LATER_US);
    seconds(&store, 1);
    assert!(open(&store).rows.is_empty());
    clock.set(NOW_US);
    crate::store_reaping::settle(&store, &key("k"), NOW_US, &[]);
    seconds(&store, 12);
    assert_eq!(keys(open(&store)), ["k"]);
}
