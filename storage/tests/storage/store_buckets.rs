//! The buckets that hold values, and the keys of the small ones.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod sizes;

use std::sync::Arc;

use crate::store_support::*;
use rondo_storage::Key;
use rondo_storage::engine::MemoryEngine;

#[test]
fn every_bucket_is_named_once_and_in_order() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 1);
    assert!(store.buckets().names(None, 9).unwrap().is_empty());
    let expected = ["A", "a", "a-", "a.b", "a0", "aa", "b"];
    for bucket in expected.iter().rev() {
        for name in ["1", "\u{1}", "\u{10ffff}"] {
            write(&store, &Key::new(bucket, name).unwrap(), put("v"));
        }
    }
    write(&store, &Key::new("b", "1").unwrap(), delete());
    write(&store, &Key::new("gone", "1").unwrap(), delete());
    assert_eq!(store.buckets().names(None, 99).unwrap(), expected);
    assert_eq!(store.buckets().names(None, 2).unwrap(), expected[..2]);
    assert_eq!(store.buckets().names(Some("a"), 99).unwrap(), expected[2..]);
    assert_eq!(store.buckets().names(Some("a+"), 1).unwrap(), ["a-"], "the bucket to begin after need not exist");
    assert!(store.buckets().names(Some("b"), 99).unwrap().is_empty());
}

#[test]
fn a_small_bucket_has_its_own_keys_only() {
    let store = store_over(&Arc::new(MemoryEngine::new()), 1);
    for (bucket, name) in [("a", "w"), ("a", "x"), ("a", "y"), ("a-", "z"), ("aa", "z")] {
        write(&store, &Key::new(bucket, name).unwrap(), put("v"));
    }
    write(&store, &Key::new("a", "w").unwrap(), delete());
    let keys = store.buckets().keys_of_small_bucket("a", 2).unwrap().unwrap();
    assert_eq!(keys, ["x", "y"].map(|name| Key::new("a", name).unwrap()));
    assert_eq!(store.buckets().keys_of_small_bucket("a", 1).unwrap(), None);
    assert_eq!(store.buckets().keys_of_small_bucket("none", 0).unwrap(), Some(Vec::new()));
}
