//! V12: a retry is refused if its receipt may have gone with a row, and otherwise accepted at any age.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use rondo_ring::ClusterVersion;
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::{Attempt, BucketRule, BucketRules, Change, IoMode, Store, StoreError, StoredKey, Ttl};
use rondo_storage::versions::{Generation, Metadata};

use crate::store_reaping::settle;
use crate::store_support::*;

const SECOND_US: u64 = 1_000_000;
const MINUTE_US: u64 = 60 * SECOND_US;
const FORGOTTEN: Result<(), StoreError> = Err(StoreError::OutcomeForgotten);

fn keyed(request: u64) -> Change {
    let write_id = 1 << 63 | request << Metadata::CONTENT_BITS;
    Change { metadata: Metadata { write_id, ..Metadata::default() }, ..put("v") }
}

fn attempt(store: &Store, name: &str, change: &Change) -> Result<(), StoreError> {
    store.update(&key(name), change, &[], ANY, IoMode::Blocking, || Some(WriteResults::default().done())).map(drop)
}

/// Repeats request 1 in a partition whose replicas agree on the present.
fn repeat(store: &Store, name: &str, since_us: u64) -> Result<(), StoreError> {
    settle(store, &key(name), store.clock().now_us(), &[]);
    attempt(store, name, &Change { attempt: Attempt { is_retry: true, since_us, ..Attempt::default() }, ..keyed(1) })
}

/// Writes "gone" with request 1 at `NOW_US`, deletes it, and reaps it ten minutes later.
fn reap(store: &Store, clock: &TestClock) {
    write(store, &key("gone"), keyed(1));
    write(store, &key("gone"), delete());
    clock.set(NOW_US + 10 * MINUTE_US);
    settle(store, &key("gone"), store.clock().now_us(), &[]);
    seconds(store, 3);
    assert_eq!(store.stored(&key("gone")), StoredKey::Missing);
}

fn begin_next_generation(store: &Store) {
    let rule = BucketRule { generation: Generation(2), ..BucketRule::default() };
    store.buckets().follow(BucketRules { by_bucket: [("fruit".into(), rule)].into(), are_decided: true });
}

#[test]
fn only_a_key_whose_row_was_reaped_refuses_an_old_retry() {
    let clock = TestClock::at(NOW_US);
    let store = store_at(&Arc::default(), &clock, 1);
    reap(&store, &clock);
    assert_eq!(repeat(&store, "gone", NOW_US), FORGOTTEN);
    assert_eq!(repeat(&store, "new", 0), Ok(()));
    assert_eq!(repeat(&store, "gone", NOW_US + MINUTE_US), Ok(()), "this request began after all that is forgotten");
}

#[test]
fn a_restart_keeps_the_time_of_the_last_receipt_that_was_reaped() {
    for (version, later) in [(ClusterVersion::HIGHEST, Ok(())), (ClusterVersion::EXACT_WRITES, FORGOTTEN)] {
        let (engine, clock) = (Arc::<MemoryEngine>::default(), TestClock::at(NOW_US));
        reap(&store_held_at(version, &engine, &clock), &clock);
        let store = store_at(&engine, &clock, 2);
        seconds(&store, 3);
        assert_eq!(repeat(&store, "gone", NOW_US), FORGOTTEN);
        assert_eq!(repeat(&store, "new", NOW_US + MINUTE_US), later, "{version}");
    }
}

#[test]
fn a_new_replica_does_not_know_what_the_former_ones_have_reaped() {
    let clock = TestClock::at(NOW_US);
    let [former, new] = [1, 2].map(|actor| store_at(&Arc::default(), &clock, actor));
    reap(&former, &clock);
    let partition = q(8).partition_of(key("gone").token());
    new.stability().expect_copy(partition, &former.stability().context(partition));
    assert_eq!(repeat(&new, "gone", NOW_US), FORGOTTEN);
    new.stability().accept_copies(&[partition]);
    assert_eq!(repeat(&new, "gone", NOW_US), FORGOTTEN);
    assert_eq!(repeat(&new, "gone", NOW_US + 10 * MINUTE_US), Ok(()));
}

#[test]
fn a_request_of_an_ended_generation_is_not_carried_out_again() {
    let (engine, clock) = (Arc::<MemoryEngine>::default(), TestClock::at(NOW_US));
    let store = store_at(&engine, &clock, 1);
    for name in ["swept", "met"] {
        write(&store, &key(name), keyed(1));
        write(&store, &key(name), delete());
    }
    clock.set(NOW_US + SECOND_US);
    begin_next_generation(&store);
    assert_eq!(attempt(&store, "met", &keyed(1)), FORGOTTEN);
    seconds(&store, 3);
    assert_eq!(attempt(&store, "swept", &keyed(1)), FORGOTTEN);
    assert_eq!(attempt(&store, "swept", &keyed(2)), Ok(()));
    assert_eq!(repeat(&store, "new", NOW_US), Ok(()));
    drop(store);
    let store = store_at(&engine, &clock, 2);
    begin_next_generation(&store);
    seconds(&store, 3);
    assert_eq!(repeat(&store, "met", NOW_US), FORGOTTEN);
}

#[test]
fn a_value_that_has_just_expired_is_no_late_write() {
    let clock = TestClock::at(NOW_US);
    let store = store_at(&Arc::default(), &clock, 1);
    for (name, seconds) in [("expired", 2), ("alive", 9)] {
        write(&store, &key(name), Change { ttl: Some(Ttl::new(seconds).unwrap().into()), ..put(name) });
    }
    clock.set(NOW_US + 3 * SECOND_US);
    begin_next_generation(&store);
    seconds(&store, 3);
    let late = store.buckets().late_writes(None, 9).unwrap();
    assert_eq!(Vec::from_iter(late.iter().flat_map(|late| values_of(&late.object))), ["alive"]);
}
