//! Clients cannot pile up bytes in a key, and what they have written on different nodes fits into one row.

use std::sync::Arc;

use rondo_ring::ClusterVersion;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Attempt, Change, KeyTrouble, ReadFindings, StoreError};

use crate::store_support::*;

/// A sibling whose coordinator has reached no quorum.
fn alone(mebibytes: usize) -> Change {
    let findings = ReadFindings { is_final: true, ..ReadFindings::default() };
    Change { value: Some(vec![0; mebibytes << 20].into()), findings, ..sibling("") }
}

fn with_quorum(mebibytes: usize) -> Change {
    Change { findings: ReadFindings { learnt: Some(Arc::default()), ..ReadFindings::default() }, ..alone(mebibytes) }
}

#[test]
fn siblings_are_bounded_in_bytes_and_more_so_without_a_quorum() {
    let (store, key) = (store_over(&Arc::default(), 1), key("a"));
    write(&store, &key, alone(15));
    write(&store, &key, alone(1));
    assert!(matches!(refused(&store, &key, sibling("x")), StoreError::Behind(_)));
    assert!(matches!(refused(&store, &key, alone(1)), StoreError::TooManySiblings { count: 3, .. }));
    write(&store, &key, with_quorum(16));
    let StoreError::TooManySiblings { context, .. } = refused(&store, &key, with_quorum(32)) else { panic!() };
    assert_eq!(write(&store, &key, Change { context: Some(context), ..alone(17) }).siblings, 1);
}

#[test]
fn a_large_row_needs_cluster_version_8_and_is_named_until_it_is_resolved() {
    let (engine, key) = (Arc::default(), key("a"));
    let store = store_held_at(ClusterVersion::UPGRADES, &engine, &TestClock::at(NOW_US));
    write(&store, &key, alone(32));
    let theirs = write(&store_over(&Arc::default(), 2), &key, alone(32)).object;
    assert!(store.merge_copy(&key, &theirs, Durability::Fsync, Box::new(drop)).is_err());
    store.follow_cluster_version(ClusterVersion::EXACT_WRITES);
    merge(&store, &key, &theirs);
    let restarted = store_over(&engine, 3);
    seconds(&restarted, 1);
    assert_eq!(restarted.recovery().troubled_keys(), [(key.clone(), KeyTrouble::Large)]);
    assert!(!restarted.recovery().is_bulky(&key));
    write(&restarted, &key, put("resolved"));
    assert!(restarted.recovery().is_bulky(&key));
    seconds(&restarted, 5);
    assert_eq!(restarted.recovery().troubled_keys(), []);
}

#[test]
fn a_node_with_little_memory_takes_fewer_siblings_except_from_merges_and_restores() {
    let (store, key) = (store_over(&Arc::default(), 1), key("a"));
    store.limit_siblings(2 << 20);
    write(&store, &key, alone(1));
    write(&store, &key, alone(1));
    for change in [alone(1), with_quorum(1), Change { siblings_max: 1_000, ..with_quorum(1) }] {
        assert!(matches!(refused(&store, &key, change), StoreError::TooManySiblings { count: 3, .. }));
    }

    merge(&store, &key, &write(&store_over(&Arc::default(), 2), &key, alone(1)).object);
    let attempt = Attempt { is_restore: true, ..Attempt::default() };
    let restored = Change { attempt, ..alone(1) };
    for count in 4..=8 {
        assert_eq!(write(&store, &key, restored.clone()).siblings, count);
    }
    assert!(store.sibling_sizes().get(&key) > Some(8 << 20));
    assert!(matches!(refused(&store, &key, restored), StoreError::TooManySiblings { count: 9, .. }));

    let StoreError::TooManySiblings { context, .. } = refused(&store, &key, with_quorum(1)) else { panic!() };
    assert_eq!(write(&store, &key, Change { context: Some(context), ..alone(3) }).siblings, 1);
    assert_eq!(store.sibling_sizes().get(&key), None);
}

#[test]
fn siblings_above_half_of_the_limit_are_named_even_if_they_are_older_than_it() {
    let (store, old, new, single) = (store_over(&Arc::default(), 1), key("old"), key("new"), key("single"));
    let named_after_review = || {
        seconds(&store, 6);
        let mut names = Vec::from_iter(store.recovery().troubled_keys().iter().map(|(key, _)| key.key().to_owned()));
        names.sort();
        names
    };
    write(&store, &old, alone(2));
    write(&store, &old, alone(1));
    store.limit_siblings(4 << 20);
    write(&store, &new, alone(2));
    write(&store, &new, alone(1));
    write(&store, &single, alone(3));
    assert_eq!(named_after_review(), ["new"]);

    object(&store, &old);
    assert_eq!(named_after_review(), ["new", "old"]);

    store.limit_siblings(8 << 20);
    assert!(named_after_review().is_empty());
}
