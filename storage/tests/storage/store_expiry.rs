//! Expired values give their space back, deleted keys cost a listing nothing, and no old value returns.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use crate::store_reaping::settle;
use crate::store_support::*;
use bytes::Bytes;
use rondo_storage::engine::{Engine, Keyspace, MemoryEngine};
use rondo_storage::store::feed::FeedStart;
use rondo_storage::store::{BucketRule, BucketRules, Change, ReadFindings, StableContext, Store, Ttl};
use rondo_storage::versions::Conflict;
use rondo_storage::versions::document::{Action, Edit, Fields};

const SECOND_US: u64 = 1_000_000;

fn lasting(value: &str, seconds: u64) -> Change {
    Change { ttl: Some(Ttl::new(seconds).unwrap().into()), ..put(value) }
}

/// The rows that say when values expire.
fn expiries(engine: &MemoryEngine) -> usize {
    engine.scan(Keyspace::Meta, b"expiry/", Some(b"expiry0"), usize::MAX).unwrap().len()
}

fn names(engine: &MemoryEngine) -> Vec<String> {
    let names = engine.scan(Keyspace::Names, b"", None, usize::MAX).unwrap();
    names.iter().map(|(name, _)| String::from_utf8(name["fruit\0".len()..].to_vec()).unwrap()).collect()
}

fn stored_bytes(store: &Store, name: &str) -> usize {
    Store::decode(&store.stored(&key(name))).unwrap().encode().len()
}

#[test]
fn an_expired_value_loses_its_bytes_and_keeps_its_versions() {
    let (engine, clock) = (Arc::new(MemoryEngine::new()), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    let older = write(&store, &key("a"), put("older"));
    let text = "v".repeat(10_000);
    let written = write(&store, &key("a"), lasting(&text, 10));
    write(&store, &key("b"), lasting("stays", 3_600));

    // A reader whose clock is behind may still see it shortly after its end.
    clock.set(NOW_US + 20 * SECOND_US);
    seconds(&store, 1);
    assert!(stored_bytes(&store, "a") > 10_000);
    clock.set(NOW_US + 71 * SECOND_US);
    seconds(&store, 12);
    assert!(stored_bytes(&store, "a") < 100);
    assert_eq!(object(&store, &key("b")).siblings[0].value, Some(Bytes::from("stays")));
    assert_eq!((expiries(&engine), names(&engine)), (1, vec!["b".to_owned()]));

    // The older value that a late repair brings is still known as replaced.
    merge(&store, &key("a"), &older.object);
    let held = object(&store, &key("a"));
    assert_eq!((held.siblings.len(), held.has_value()), (1, false));
    assert!(held.context.contains(written.dot));
}

/// Under a steady load, expiry would otherwise never end, and reaping would never get its turn.
#[test]
fn a_late_expiry_reaps_the_row_without_writing_a_tombstone() {
    let (engine, clock) = (Arc::new(MemoryEngine::new()), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    let written = write(&store, &key("a"), lasting("value", 10));
    clock.set(NOW_US + 20 * SECOND_US);
    settle(&store, &key("a"), written.expires_us, &[]);

    // Reaping looks at the partition now, and not again before the next agreement.
    seconds(&store, 2);
    assert_eq!(names(&engine), ["a"]);

    clock.set(NOW_US + 71 * SECOND_US);
    seconds(&store, 12);
    assert_eq!(engine.scan(Keyspace::Objects, b"", None, 1).unwrap(), []);
    assert_eq!((expiries(&engine), names(&engine)), (0, Vec::new()));
}

/// Each replica drops a value by its own clock. If one of them is wrong, the value comes back from the other.
#[test]
fn a_wrong_clock_destroys_no_value() {
    let clocks = [NOW_US, NOW_US].map(TestClock::at);
    let engines = [(); 2].map(|()| Arc::new(MemoryEngine::new()));
    let [one, other] = [0, 1].map(|index| store_at(&engines[index], &clocks[index], index as u64 + 1));
    let written = write(&one, &key("a"), lasting("value", 1_000));
    merge(&other, &key("a"), &written.object);
    clocks[0].set(NOW_US + 2_000 * SECOND_US);
    seconds(&one, 1);
    let dropped = object(&one, &key("a")).encode();
    assert!(!object(&one, &key("a")).has_value());
    // The replicas repair each other. Each keeps what is right by its own clock.
    merge(&other, &key("a"), &dropped);
    merge(&one, &key("a"), &written.object);
    assert_eq!(object(&other, &key("a")).encode(), written.object);
    assert_eq!(object(&one, &key("a")).encode(), dropped);
    clocks[0].set(NOW_US + SECOND_US);
    merge(&one, &key("a"), &written.object);
    assert_eq!(object(&one, &key("a")).encode(), written.object);
    assert_eq!(names(&engines[0]), ["a"]);

    for (store, clock) in [(&one, &clocks[0]), (&other, &clocks[1])] {
        clock.set(NOW_US + 1_061 * SECOND_US);
        seconds(store, 12);
        assert_eq!(object(store, &key("a")).encode(), dropped);
    }
    assert_eq!(engines.each_ref().map(|engine| (expiries(engine), names(engine).len())), [(0, 0), (0, 0)]);
}

/// A cache writes the same keys all the time. Only the present TTLs are remembered.
#[test]
fn a_replaced_ttl_leaves_nothing_behind() {
    let (engine, clock) = (Arc::new(MemoryEngine::new()), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    for second in 0..50 {
        clock.set(NOW_US + second * SECOND_US);
        write(&store, &key("a"), lasting("value", 1_000));
        write(&store, &key("b"), lasting("value", 1_000));
    }
    assert_eq!(expiries(&engine), 2);
    write(&store, &key("a"), put("for ever"));
    write(&store, &key("b"), delete());
    assert_eq!(expiries(&engine), 0);
    write(&store, &key("c"), lasting("value", 1_000));
    let partition = q(8).partition_of(key("c").token());
    remove(&store, partition);
    assert_eq!(expiries(&engine), 0);
}

#[test]
fn only_keys_with_a_value_have_a_name() {
    let engine = Arc::new(MemoryEngine::new());
    let store = store_over(&engine, 1);
    for name in ["a", "b", "c"] {
        write(&store, &key(name), put("value"));
    }
    write(&store, &key("b"), delete());
    write(&store, &key("never"), delete());
    assert_eq!(names(&engine), ["a", "c"]);
    write(&store, &key("b"), put("again"));
    assert_eq!(names(&engine), ["a", "b", "c"]);
    // A replica learns of the delete from another one.
    let other = store_over(&Arc::new(MemoryEngine::new()), 2);
    merge(&other, &key("a"), &object(&store, &key("a")).encode());
    let deleted = write(&other, &key("a"), delete());
    merge(&store, &key("a"), &deleted.object);
    assert_eq!(names(&engine), ["b", "c"]);
}

fn document(seconds: u64) -> Change {
    let edit = Edit::new(Action::Patch(Fields::of_patch(br#"{"a":1}"#).unwrap()));
    let findings = ReadFindings { learnt: Some(Arc::default()), ..ReadFindings::default() };
    Change {
        edit: Some(Box::new(Edit { keeps_ttl: false, ..edit })),
        conflict: Conflict::Merge,
        findings,
        ..lasting("{}", seconds)
    }
}

fn store_of_documents(engine: &Arc<MemoryEngine>, clock: &Arc<TestClock>, actor: u64) -> Store {
    let store = store_at(engine, clock, actor);
    let rule = BucketRule { holds_documents: true, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    store
}

/// A listing reads one row for each name.
#[test]
fn expired_documents_are_counted_and_have_no_name_until_they_are_renewed() {
    let (engine, clock) = (Arc::default(), TestClock::at(NOW_US));
    let (store, absent) = (store_of_documents(&engine, &clock, 1), store_of_documents(&Arc::default(), &clock, 2));
    let bytes: usize = (0..300).map(|n| write(&store, &key(&n.to_string()), document(10)).object.len()).sum();
    merge(&absent, &key("7"), &object(&store, &key("7")).encode());
    let renewed = write(&absent, &key("7"), document(3_600));
    clock.set(NOW_US + 71 * SECOND_US);
    let kept = |store: &Store| {
        seconds(store, 12);
        (store.status().expired_documents, store.status().expired_documents_bytes as usize)
    };
    assert_eq!((kept(&store), names(&engine).len()), ((300, bytes), 0));

    let restarted = store_of_documents(&engine, &clock, 3);
    assert_eq!(kept(&restarted), (300, bytes));
    merge(&restarted, &key("7"), &renewed.object);
    write(&restarted, &key("8"), Change { ttl: None, ..document(1) });
    assert_eq!((kept(&restarted).0, names(&engine)), (298, vec!["7".into(), "8".into()]));
}

#[test]
fn a_document_gets_its_name_back_when_wrong_clocks_are_put_right() {
    let (engine, clock) = (Arc::default(), TestClock::at(NOW_US));
    let store = store_of_documents(&engine, &clock, 1);
    let seen = write(&store, &key("a"), document(1_000)).context;
    clock.set(NOW_US + 2_000 * SECOND_US);
    seconds(&store, 1);
    assert!(names(&engine).is_empty());
    clock.set(NOW_US);
    let agreed = (q(8).partition_of(key("a").token()), StableContext { seen, ..StableContext::default() });
    store.stability().join(vec![agreed], store.stability().moment(), Box::new(Result::unwrap)).unwrap();
    seconds(&store, 12);
    assert_eq!((names(&engine), store.status().expired_documents), (vec!["a".into()], 0));
}

/// A replica of documents whose changes are kept for an hour.
fn keeping(clock: &Arc<TestClock>, actor: u64) -> (Arc<MemoryEngine>, Store) {
    let (engine, feed_start) = (Arc::default(), FeedStart { began_us: 1, after_us: 1 });
    let store = store_at(&engine, clock, actor);
    let rule =
        BucketRule { holds_documents: true, keep_changes: Ttl::new(3_600).ok(), feed_start, ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    (engine, store)
}

#[test]
fn a_document_whose_expiry_is_kept_shrinks_once_the_replicas_agree_and_that_is_no_change() {
    let (clock, large) = (TestClock::at(NOW_US), format!(r#"{{"a":"{}"}}"#, "x".repeat(10_000)));
    let [(engine, store), (other_engine, other)] = [1, 2].map(|actor| keeping(&clock, actor));
    let edit = Edit::new(Action::Replace(Fields::of_document(large.as_bytes()).unwrap()));
    let whole = write(&store, &key("a"), Change { edit: Some(edit.into()), ..document(10) }).object;
    merge(&other, &key("a"), &whole);
    let pass = |until_us| {
        clock.set(until_us);
        [&store, &other].into_iter().for_each(|store| seconds(store, 25));
    };
    let changes =
        || [&engine, &other_engine].map(|it| it.scan(Keyspace::Names, b"\x02fruit\0", Some(&[3]), 99).unwrap());
    [100, 110].into_iter().for_each(|second| pass(NOW_US + second * SECOND_US));
    assert_eq!((stored_bytes(&store, "a"), store.status().expired_documents), (whole.len(), 1));

    let before = changes();
    settle(&store, &key("a"), NOW_US + 110 * SECOND_US, &[]);
    pass(NOW_US + 110 * SECOND_US);
    let tombstone = object(&store, &key("a"));
    assert!(tombstone.encode().len() < 200 && !tombstone.has_value());
    assert_eq!(tombstone.siblings[0].metadata.expires_us, NOW_US + 10 * SECOND_US);
    assert_eq!((store.status().expired_documents, expiries(&engine)), (0, 0));
    merge(&store, &key("a"), &whole);
    merge(&other, &key("a"), &tombstone.encode());
    assert_eq!([&store, &other].map(|it| object(it, &key("a"))), [tombstone.clone(), tombstone.clone()]);
    assert_eq!(changes(), before);

    for (second, left) in [(3_600, tombstone), (4_000, Default::default())] {
        settle(&store, &key("a"), NOW_US + second * SECOND_US, &[]);
        pass(NOW_US + second * SECOND_US);
        assert_eq!(object(&store, &key("a")), left, "after {second} s");
    }
}
