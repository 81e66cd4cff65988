//! Pages of a bucket's keys with summaries of their objects.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::*;
use bytes::Bytes;
use proptest::prelude::*;
use rondo_ring::{PartitionId, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::{
    DiskEngine, Durability, Engine, EngineError, EngineOptions, Keyspace, MemoryEngine, Order, Write,
};
use rondo_storage::store::{ListPage, ListRange, Selection, Store};
use rondo_storage::versions::{ActorId, CausalContext, Dot, Metadata, Object, Sibling};
use smallvec::SmallVec;

fn engine() -> Arc<MemoryEngine> {
    Arc::new(MemoryEngine::new())
}

fn range(bucket: &str, prefix: &str, after: Option<&str>, partitions: impl IntoIterator<Item = u16>) -> ListRange {
    let mut set = PartitionSet::empty(q(8));
    partitions.into_iter().for_each(|partition| set.insert(PartitionId(partition)));
    ListRange {
        bucket: bucket.into(),
        selection: Selection::with_prefix(prefix),
        after: after.map(str::to_owned),
        partitions: set,
        keys: vec![],
    }
}

/// Reads all pages. Each begins after the end of the previous one.
fn walk(store: &Store, range: &ListRange, rows_max: usize, bytes_max: usize) -> Vec<String> {
    let mut range = range.clone();
    let mut keys = Vec::new();
    loop {
        let ListPage { rows, through, untrusted, .. } = store.list(&range, ANY, rows_max, bytes_max).unwrap();
        assert!(rows.len() <= rows_max && untrusted.is_empty());
        let last = rows.last().zip(through.as_ref());
        assert!(last.is_none_or(|(row, through)| range.selection.order.compare(&row.key, through).is_le()));
        keys.extend(rows.into_iter().map(|row| row.key));
        match through {
            None => return keys,
            through => range.after = through,
        }
    }
}

#[test]
fn a_walk_gives_every_key_of_the_partitions_once_and_in_order() {
    let store = store_over(&engine(), 1);
    let mut names: Vec<String> = (0..1_500).map(|n| format!("{}{n}", ["a", "a/", "\u{e9}", "z\0"][n % 4])).collect();
    for name in &names {
        write(&store, &key(name), put(name));
    }
    for other in ["frui", "fruit2", "a"] {
        write(&store, &Key::new(other, "x").unwrap(), put("x"));
    }
    names.sort();
    assert_eq!(walk(&store, &range("fruit", "", None, 0..8), 64, 1 << 20), names);
    assert_eq!(walk(&store, &range("fruit", "", None, 0..8), 5_000, 1), names, "pages of one row");
    for prefix in ["a", "a/1", "\u{e9}", "z\0", "nothing"] {
        let expected: Vec<_> = names.iter().filter(|name| name.starts_with(prefix)).cloned().collect();
        assert_eq!(walk(&store, &range("fruit", prefix, None, 0..8), 33, 1 << 20), expected, "{prefix:?}");
        assert_eq!(walk(&store, &range("fruit", prefix, Some("A"), 0..8), 999, 1 << 20), expected, "{prefix:?}");
        assert!(walk(&store, &range("fruit", prefix, Some("\u{ffff}"), 0..8), 9, 1 << 20).is_empty());
    }
    for (after, end) in [(None, None), (Some("a/5"), Some("a1")), (Some("a"), None), (None, Some("\u{e9}2"))] {
        let mut range = range("fruit", "", after, 0..8);
        (range.selection.order, range.selection.end) = (Order::Descending, end.map(str::to_owned));
        let is_between = |key: &&String| after.is_none_or(|it| key.as_str() < it) && Some(key.as_str()) > end;
        assert!(walk(&store, &range, 33, 1 << 20).iter().eq(names.iter().rev().filter(is_between)), "{range:?}");
        range.selection.order = Order::Ascending;
        let is_between = |key: &&String| end.is_none_or(|it| key.as_str() < it) && Some(key.as_str()) > after;
        assert!(walk(&store, &range, 33, 1 << 20).iter().eq(names.iter().filter(is_between)), "{range:?}");
    }
    let mut parts: Vec<_> = [[0, 3, 5], [1, 2, 4]].into_iter().map(|set| range("fruit", "", None, set)).collect();
    parts.push(range("fruit", "", None, [6, 7]));
    let mut all: Vec<_> = parts.iter().flat_map(|part| walk(&store, part, 100, 1 << 20)).collect();
    all.sort();
    assert_eq!(all, names);
    assert_eq!(walk(&store, &range("fruit2", "", None, 0..8), 9, 1 << 20), ["x"]);
    assert!(walk(&store, &range("a/b", "", None, 0..8), 9, 1 << 20).is_empty());
}

/// Real tables of names, in which every key has the same object. Counts the names and objects that are read.
struct Counting {
    names: DiskEngine,
    object: Bytes,
    rows_read: AtomicUsize,
}

impl Hooks for Counting {
    fn inner(&self) -> &dyn Engine {
        &self.names
    }

    fn get(&self, keyspace: Keyspace, _: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.rows_read.fetch_add(1, Ordering::SeqCst);
        Ok((keyspace == Keyspace::Objects).then(|| self.object.clone()))
    }

    fn on_scan(&self, keyspace: Keyspace, examined: Option<usize>) {
        assert!(examined.is_some() || keyspace != Keyspace::Names, "these would not be counted");
        self.rows_read.fetch_add(examined.unwrap_or(0), Ordering::SeqCst);
    }
}

#[test]
fn a_page_among_a_million_keys_reads_about_as_many_rows_as_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let names = DiskEngine::open(dir.path(), &EngineOptions::default()).unwrap();
    for folder in 0..100 {
        let name = |number| Bytes::from(format!("fruit\0{folder:02}/{number:04}"));
        let batch = (0..10_000).map(|n| Write { keyspace: Keyspace::Names, key: name(n), value: Some(Bytes::new()) });
        let (done, written) = mpsc::channel();
        names.submit_copy(names.generation(), batch.collect(), Box::new(move |it| done.send(it).unwrap())).unwrap();
        written.recv().unwrap().unwrap();
    }
    let object = build(&[(1, 0, Some(1), 0)], 1).encode();
    let engine = Arc::new(Counting { names, object, rows_read: AtomicUsize::new(0) });
    let store = store_on(hooked(engine.clone()), TestClock::at(NOW_US), 1);
    for (order, delimiter, after, end, first, rows) in [
        (Order::Ascending, "/", None, None, "00/0000", 100),
        (Order::Descending, "/", None, None, "99/9999", 100),
        (Order::Ascending, "", Some("50/5000"), Some("50/5011"), "50/5001", 10),
        (Order::Descending, "", Some("50/5000"), Some("50/4989"), "50/4999", 10),
        (Order::Descending, "", None, None, "99/9999", 200),
    ] {
        let selection =
            Selection { order, delimiter: delimiter.into(), end: end.map(str::to_owned), ..Selection::default() };
        let range = ListRange { selection, ..range("fruit", "", after, 0..8) };
        engine.rows_read.store(0, Ordering::SeqCst);
        let page = store.list(&range, ANY, 200, 1 << 20).unwrap();
        assert_eq!((page.rows[0].key.as_str(), page.rows.len()), (first, rows));
        let read = engine.rows_read.load(Ordering::SeqCst);
        assert!((2 * rows..=5 * rows).contains(&read), "{read} rows for {range:?}");
    }
}

/// S3: a damaged object is listed as unknown, not left out.
#[test]
fn damage_is_no_absence() {
    let engine = engine();
    let store = store_over(&engine, 1);
    write(&store, &key("a"), put("12345"));
    write(&store, &key("b"), put("1"));
    let damaged = Write { keyspace: Keyspace::Objects, key: key("b").row().clone(), value: Some(Bytes::from("junk")) };
    engine.submit(engine.generation(), SmallVec::from([damaged]), Durability::Fsync, Box::new(|_| ())).unwrap();
    // Another store has no recent values in memory.
    let store = store_over(&engine, 2);
    let page = store.list(&range("fruit", "", None, 0..8), ANY, 10, 1 << 20).unwrap();
    assert_eq!(page.rows.iter().map(|row| row.key.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    let summary = page.rows[0].summary.as_ref().unwrap();
    assert_eq!((summary.siblings.len(), summary.siblings[0].summarized_bytes()), (1, 5));
    assert!(page.rows[1].summary.is_none() && page.through.is_none());
}

fn object() -> impl Strategy<Value = Vec<(u64, u64, Option<u8>, u64)>> {
    proptest::collection::vec((0..3_u64, 0..3_u64, proptest::option::of(0..9_u8), 0..3_u64), 0..6)
}

fn build(writes: &[(u64, u64, Option<u8>, u64)], first: u64) -> Object {
    let mut object = Object::default();
    for (counter, &(actor, seen, value, write_id)) in (first..).zip(writes) {
        let context = if seen == 0 { CausalContext::default() } else { object.context.clone() };
        let value = value.map(|len| Bytes::from(vec![b'v'; len.into()]));
        let content_type = Bytes::from(format!("t/{counter}"));
        let metadata = Metadata { content_type, write_id, modified_us: counter, ..Metadata::default() };
        object.update(&context, Sibling { dot: Dot { actor: ActorId(actor), counter }, value, metadata });
    }
    object
}

proptest! {
    /// Merging summaries is correct: the result is the summary of the merged objects, with the same visible versions.
    #[test]
    fn the_outline_of_a_merge_is_the_merge_of_the_outlines(one in object(), other in object()) {
        let (one, other) = (build(&one, 1), build(&other, 100));
        let mut merged = one.clone();
        merged.merge(other.clone());
        let mut outlines = one.summary();
        outlines.merge(other.summary());
        prop_assert_eq!(&outlines, &merged.clone().summary());
        let shown = |object: &Object| object.live(1).map(|sibling| sibling.dot).collect::<Vec<_>>();
        prop_assert_eq!(shown(&outlines), shown(&merged));
        prop_assert_eq!(Object::decode(&outlines.encode()).unwrap(), outlines);
    }
}
