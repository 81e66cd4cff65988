//! S4: a thread that must not wait reads no large JSON, whether that is sent or stored.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;

use rondo_storage::engine::Durability;
use rondo_storage::store::{BucketRule, BucketRules, Change, IndexId, IoMode, Rebuild, Store, StoreError};
use rondo_storage::versions::Conflict;
use rondo_storage::versions::document::{Action, Edit, Fields, LARGE_JSON_BYTES};

use crate::store_support::*;

fn plain() -> Store {
    store_over(&Arc::default(), 1)
}

fn indexed() -> Store {
    let store = plain();
    let fields = vec!["/a".to_owned()].try_into().unwrap();
    store.indexes().follow([IndexId { bucket: "fruit".into(), fields }].into());
    while store.indexes().advance().unwrap() != Rebuild::Finished {}
    store
}

fn of_documents() -> Store {
    let (store, rule) = (plain(), BucketRule { holds_documents: true, ..BucketRule::default() });
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
    store
}

fn patch(json: &str) -> Change {
    let edit = Edit::new(Action::Patch(Fields::of_patch(json.as_bytes()).unwrap()));
    Change { edit: Some(edit.into()), conflict: Conflict::Merge, ..put(json) }
}

/// Whether a worker leaves these to another thread: a small write, a large one, its merge, and a small write over it.
fn left_to_others(start: fn() -> Store, change: fn(&str) -> Change) -> [bool; 4] {
    let (store, replica, acks) = (start(), start(), WriteResults::default());
    let large = change(&format!(r#"{{"a":"{}"}}"#, "x".repeat(LARGE_JSON_BYTES)));
    let is_left = |store: &Store, result: Result<(), StoreError>| {
        assert_eq!(result.is_err(), store.recovery().is_bulky(&key("k")));
        result.inspect_err(|error| assert_eq!(*error, StoreError::NeedsDisk)).is_err()
    };
    let update = |change: &Change| {
        is_left(&store, store.update(&key("k"), change, &[], ANY, IoMode::NonBlocking, || Some(acks.done())).map(drop))
    };
    let (small, sent) = (update(&change("{}")), update(&large));
    let envelope = write(&store, &key("k"), large).object;
    let merged =
        replica.merge(&key("k"), &envelope, Durability::Fsync, ANY, IoMode::NonBlocking, |_| Some(acks.done()));
    [small, sent, is_left(&replica, merged.map(drop)), update(&change("{}"))]
}

#[test]
fn large_values_leave_the_worker_only_if_their_json_is_read() {
    assert_eq!(left_to_others(plain, put), [false; 4]);
    assert_eq!(left_to_others(indexed, put), [false, true, true, true]);
    assert_eq!(left_to_others(of_documents, patch), [false, true, true, true]);
}
