//! V10 to V14: a request is one write, however often and wherever it is attempted.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_ring::{ClusterVersion, Random};
use rondo_storage::engine::Durability;
use rondo_storage::store::{Attempt, Change, Condition, IoMode, ReadFindings, Store, StoreError, StoredKey, Ttl};
use rondo_storage::versions::{CausalContext, Conflict, ETag, Metadata, Object, Receipt, Receipts, Series};

use crate::store_reaping::settle;
use crate::store_support::*;

const SECOND_US: u64 = 1_000_000;

fn replicas() -> ([Store; 3], Arc<TestClock>) {
    let clock = TestClock::at(NOW_US);
    let stores = [1, 2, 3].map(|actor| store_at(&Arc::default(), &clock, actor));
    (stores, clock)
}

fn keyed(request: u64, change: Change) -> Change {
    let write_id = 1 << 63 | request << Metadata::CONTENT_BITS;
    Change { metadata: Metadata { write_id, ..Metadata::default() }, ..change }
}

fn marked(since_us: u64, change: Change) -> Change {
    Change { attempt: Attempt { is_retry: true, since_us, ..Attempt::default() }, ..change }
}

/// The request with this number of a client.
fn in_series(client: u64, number: u64, change: Change) -> Change {
    let attempt = Attempt { series: Series::from_bits(number << 32 | client), ..change.attempt.clone() };
    keyed(client << 20 | number, Change { attempt, ..change })
}

fn held(store: &Store) -> Object {
    object(store, &key("a"))
}

fn send(from: &Store, to: &Store) {
    merge(to, &key("a"), &held(from).encode());
}

/// Lets the stores exchange their rows, and returns the values on which they agree.
fn heal(stores: &[&Store]) -> Vec<String> {
    stores.iter().for_each(|store| send(store, stores[0]));
    stores.iter().for_each(|store| send(stores[0], store));
    assert!(stores.iter().all(|store| held(store).encode() == held(stores[0]).encode()), "they differ");
    values_of(&held(stores[0]))
}

#[test]
fn a_retry_gets_the_first_answer_and_undoes_nothing() {
    let cases = [(put("first"), put("later")), (put("first"), delete()), (delete(), put("later"))];
    for (first, later) in cases {
        let ([a, b, stale], _) = replicas();
        let answer = write(&a, &key("a"), keyed(1, first.clone()));
        send(&a, &b);
        let later = write(&b, &key("a"), later);
        let expected = values_of(&held(&b));
        let again = write(&b, &key("a"), keyed(1, first.clone()));
        assert_eq!((again.dot, again.context.contains(later.dot)), (answer.dot, false));
        write(&stale, &key("a"), keyed(1, first));
        assert_eq!(heal(&[&stale, &a, &b]), expected);
    }
}

#[test]
fn an_attempt_that_was_read_at_one_replica_and_replaced_at_another_is_not_carried_out_again() {
    for conflict in [Conflict::Siblings, Conflict::Lww] {
        for (is_repeated_first, is_replaced_there) in [(false, false), (true, false), (false, true), (true, true)] {
            let ([absent, b, _], _) = replicas();
            let first = || in_series(1, 1, Change { conflict, ..put("first") });
            write(&absent, &key("a"), first());
            if is_replaced_there {
                write(&absent, &key("a"), put("between"));
            }
            let read = held(&absent);
            let attempt = Attempt { citations: read.weak_citations(NOW_US).0.into(), ..Attempt::default() };
            let later = Change { conflict, context: Some(read.context), attempt, ..put("later") };
            let mut writes = [later, marked(NOW_US, first())];
            writes.rotate_left(is_repeated_first.into());
            writes.into_iter().for_each(|change| drop(write(&b, &key("a"), change)));
            assert_eq!(values_of(&held(&b)), ["later"]);
            assert_eq!(heal(&[&absent, &b]), ["later"]);
        }
    }
}

#[test]
fn an_attempt_that_a_refusal_named_and_another_replica_replaced_is_not_carried_out_again() {
    let conditional = Change { condition: Some(Condition::Absent), ..put("refused") };
    let beside = Change { context: Some(CausalContext::default()), siblings_max: 1, ..put("refused") };
    for change in [conditional, beside] {
        let ([absent, b, _], _) = replicas();
        write(&absent, &key("a"), keyed(1, put("first")));
        let (StoreError::ConditionFailed { context, citations, .. }
        | StoreError::TooManySiblings { context, citations, .. }) = refused(&absent, &key("a"), change)
        else {
            panic!("another refusal")
        };
        let attempt = Attempt { citations: citations.0.into(), ..Attempt::default() };
        write(&b, &key("a"), Change { context: Some(context), attempt, ..put("later") });
        write(&b, &key("a"), marked(NOW_US, keyed(1, put("first"))));
        assert_eq!(values_of(&held(&b)), ["later"]);
        assert_eq!(heal(&[&absent, &b]), ["later"]);
    }
}

#[test]
fn a_write_at_an_absent_replica_replaces_the_attempt_that_only_this_replica_has() {
    let ([absent, b, _], clock) = replicas();
    write(&absent, &key("a"), keyed(1, put("first")));
    write(&b, &key("a"), marked(NOW_US, keyed(1, put("first"))));
    clock.set(NOW_US + 3_600 * SECOND_US);
    let answer = (2..200).map(|request| write(&b, &key("a"), keyed(request, put("between")))).last().unwrap();
    assert_eq!(answer.citations, held(&b).citations());
    let attempt = Attempt { citations: answer.citations.0.into(), ..Attempt::default() };
    write(&absent, &key("a"), Change { context: Some(answer.context), attempt, ..put("later") });
    assert_eq!(values_of(&held(&absent)), ["later"]);
    assert_eq!(heal(&[&absent, &b]), ["later"]);
}

/// "rival" replaces the first attempt, the second round of "slow" replaces "rival", and the second attempt replaces "slow".
#[test]
fn writes_that_replace_each_other_in_a_circle_leave_a_value() {
    for gets_second_round in [[true, false], [false, true], [true, true]] {
        let ([a, b, _], clock) = replicas();
        let forwarded = Change { metadata: Metadata { write_id: 7, ..Metadata::default() }, ..put("twice") };
        write(&a, &key("a"), forwarded.clone());
        let concurrent = write(&a, &key("a"), put("rival"));
        clock.set(NOW_US + SECOND_US);
        let mut slow = write(&b, &key("a"), put("slow"));
        write(&b, &key("a"), marked(NOW_US, forwarded));
        send(&b, &a);
        assert_eq!(values_of(&held(&a)), ["rival"]);
        slow.cover(&concurrent.context);
        for (replica, _) in [&a, &b].into_iter().zip(gets_second_round).filter(|(_, gets_it)| *gets_it) {
            merge(replica, &key("a"), &slow.object);
            assert_eq!(values_of(&held(replica)).len(), 1, "{gets_second_round:?}");
        }
        assert_eq!(heal(&[&a, &b]), ["twice"], "{gets_second_round:?}");
    }
}

#[test]
fn a_forwarded_overwrite_that_a_retry_has_finished_is_not_written_again() {
    let ([a, b, _], _) = replicas();
    let forwarded = Change { metadata: Metadata { write_id: 7, ..Metadata::default() }, ..put("first") };
    write(&b, &key("a"), put("rival"));
    let answer = write(&a, &key("a"), marked(NOW_US, forwarded.clone()));
    send(&a, &b);
    write(&b, &key("a"), marked(NOW_US, forwarded));
    write(&a, &key("a"), Change { context: Some(answer.context), ..put("next") });
    assert_eq!(heal(&[&a, &b]), ["next", "rival"]);
}

#[test]
fn an_attempt_on_an_absent_replica_stays_replaced_after_a_day_and_thousands_of_writes() {
    let ([absent, b, _], clock) = replicas();
    write(&absent, &key("a"), keyed(1, put("old")));
    write(&b, &key("a"), marked(NOW_US, keyed(1, put("old"))));
    for request in 2..5_000 {
        clock.set(NOW_US + request * 20 * SECOND_US);
        assert!(write(&b, &key("a"), keyed(request, put("new"))).object.len() < 2_500);
    }
    assert_eq!(heal(&[&absent, &b]), ["new"]);

    clock.set(2 * NOW_US);
    settle(&b, &key("a"), 2 * NOW_US, &[]);
    write(&b, &key("a"), put("last"));
    heal(&[&absent, &b]);
    assert_eq!(held(&absent).receipts().iter().count(), 0, "every owner has seen them");
}

#[test]
fn a_retry_is_refused_only_if_its_first_attempt_may_be_forgotten() {
    let ([a, ..], clock) = replicas();
    let last = Receipts::KEPT as u64;
    for request in 0..=last {
        clock.set(NOW_US + request * 10);
        write(&a, &key("a"), keyed(request, put(&request.to_string())));
    }
    assert_eq!(refused(&a, &key("a"), marked(NOW_US, keyed(0, put("0")))), StoreError::OutcomeForgotten);
    write(&a, &key("a"), marked(NOW_US, keyed(1, put("1"))));
    assert_eq!(values_of(&held(&a)), [last.to_string()]);
    write(&a, &key("a"), marked(NOW_US + 5_000, keyed(999, put("its first attempt was lost"))));
    assert_eq!(values_of(&held(&a)), ["its first attempt was lost"]);
}

#[test]
fn answered_requests_push_out_no_receipt_that_a_client_still_needs() {
    let ([a, b, stale], clock) = replicas();
    let first = write(&a, &key("a"), in_series(9, 1, put("its answer is lost")));
    for step in 3..1_000 {
        clock.set(NOW_US + step * 1_000);
        let (at, other) = if step % 2 == 0 { (&b, &a) } else { (&a, &b) };
        assert!(write(at, &key("a"), in_series(step % 3, step / 3, put("busy"))).object.len() < 400);
        send(at, other);
        if step == 50 {
            send(at, &stale);
        }
    }
    heal(&[&a, &b, &stale]);
    assert_eq!(held(&stale).receipts().iter().count(), 4 + Receipts::ANSWERED_KEPT + 1);
    assert_eq!(write(&b, &key("a"), marked(NOW_US, in_series(9, 1, put("its answer is lost")))).dot, first.dot);
    assert_eq!(refused(&b, &key("a"), in_series(1, 7, put("busy"))), StoreError::OutcomeForgotten);
    assert_eq!(values_of(&held(&b)), ["busy"]);
    write(&b, &key("a"), marked(NOW_US, keyed(5, put("its first attempt was lost"))));
    assert_eq!(heal(&[&a, &b]), ["its first attempt was lost"]);
}

/// A node freezes with the requests of all callers. The first ones to retry continue in new series.
#[test]
fn early_retries_do_not_make_a_key_forget_the_late_ones() {
    let ([a, ..], clock) = replicas();
    for caller in 1..=Receipts::KEPT as u64 {
        clock.set(NOW_US + caller * 1_000);
        write(&a, &key("a"), marked(NOW_US, in_series(caller, 7, put("retried"))));
        write(&a, &key("a"), in_series(1_000 + caller, 1, put("next")));
    }
    assert_eq!(values_of(&held(&a)), ["next"]);
}

#[test]
fn a_series_keeps_the_receipt_of_a_request_that_a_node_has_repeated() {
    let ([absent, b, _], _) = replicas();
    write(&absent, &key("a"), in_series(1, 1, put("old")));
    write(&b, &key("a"), in_series(1, 1, marked(NOW_US, put("old"))));
    (2..300).for_each(|number| drop(write(&b, &key("a"), in_series(1, number, put("new")))));
    assert_eq!(heal(&[&absent, &b]), ["new"]);
}

#[test]
fn retries_that_wait_for_a_replica_are_limited() {
    let ([a, ..], clock) = replicas();
    let retry = |request: u64| {
        clock.set(NOW_US + request * 1_000);
        marked(NOW_US + request * 1_000, keyed(request, put("v")))
    };
    write(&a, &key("a"), retry(0));
    // All but the last retry arrive in one merge, which is much quicker.
    let (mut row, last) = (held(&a), Receipts::RETRIED_MAX as u64 - 1);
    let mut receipts = row.receipts();
    let first = *receipts.iter().next().unwrap();
    (1..last).for_each(|request| receipts.add(Receipt { id: retry(request).metadata.write_id, ..first }));
    row.set_receipts(&receipts);
    merge(&a, &key("a"), &row.encode());
    write(&a, &key("a"), retry(last));
    assert_eq!(refused(&a, &key("a"), retry(5_000)), StoreError::OutcomeForgotten);
    write(&a, &key("a"), keyed(5_001, put("first attempts go on")));
    settle(&a, &key("a"), NOW_US + 5 * SECOND_US, &[]);
    write(&a, &key("a"), retry(6_000));
}

#[test]
fn a_deleted_row_stays_for_the_window_and_a_later_retry_is_refused() {
    let ([a, ..], clock) = replicas();
    write(&a, &key("a"), keyed(1, put("old")));
    write(&a, &key("a"), delete());
    for (second, is_reaped) in [(59, false), (61, true)] {
        clock.set(NOW_US + second * SECOND_US);
        settle(&a, &key("a"), NOW_US + second * SECOND_US, &[]);
        seconds(&a, 3);
        assert_eq!(a.stored(&key("a")) == StoredKey::Missing, is_reaped);
    }
    assert_eq!(refused(&a, &key("a"), marked(NOW_US, keyed(1, put("old")))), StoreError::OutcomeForgotten);
}

#[test]
fn blind_writes_in_opposite_orders_leave_the_last_one() {
    let ([a, b, c], clock) = replicas();
    for (step, (store, request)) in [(&a, 1), (&a, 2), (&b, 2), (&b, 1)].into_iter().enumerate() {
        clock.set(NOW_US + step as u64 * 1_000);
        write(store, &key("a"), keyed(request, put(&request.to_string())));
    }
    assert_eq!(heal(&[&a, &b]), ["1"]);
    write(&c, &key("a"), put("concurrent"));
    assert_eq!(heal(&[&a, &b, &c]), ["1", "concurrent"]);
}

#[test]
fn a_retry_across_a_partition_does_not_win_against_the_write_that_has_replaced_it() {
    let ([a, b, _], clock) = replicas();
    let lww = |change| Change { conflict: Conflict::Lww, ..change };
    let first = write(&a, &key("a"), keyed(1, lww(put("old"))));
    clock.set(NOW_US + 1_000);
    write(&b, &key("a"), lww(after(&first.context, "new")));
    clock.set(NOW_US + 2_000);
    let mut again = marked(NOW_US, keyed(1, lww(put("old"))));
    again.findings.is_weak = true;
    write(&b, &key("a"), again);
    assert_eq!(heal(&[&a, &b]), ["new"]);
}

#[test]
fn the_etag_of_either_attempt_matches() {
    for told in 0..2 {
        let ([a, b, _], _) = replicas();
        let dots = [&a, &b].map(|store| write(store, &key("a"), keyed(1, put("old"))).dot);
        heal(&[&a, &b]);
        let condition = Some(Condition::AnyOf(ETag::of([dots[told]]).into_iter().collect()));
        write(&a, &key("a"), Change { condition, ..put("new") });
        assert_eq!(heal(&[&a, &b]), ["new"]);
    }
}

#[test]
fn a_forwarded_overwrite_is_finished_by_its_next_attempt() {
    let ([stale, b, _], _) = replicas();
    write(&b, &key("a"), put("old"));
    let forwarded = Change { metadata: Metadata { write_id: 7, ..Metadata::default() }, ..put("new") };
    write(&stale, &key("a"), forwarded.clone());
    send(&stale, &b);
    write(&b, &key("a"), marked(NOW_US, forwarded));
    write(&stale, &key("a"), sibling("other"));
    assert_eq!(heal(&[&stale, &b]), ["new", "other"]);
}

/// A part of the id is a short hash of the content, so two requests under one key can have the same id.
#[test]
fn a_key_that_is_used_for_another_value_is_refused_even_if_the_ids_are_equal() {
    let typed = Metadata { content_type: "text/plain".into(), ..keyed(1, put("")).metadata };
    let cases = [
        (put("first"), keyed(1, put("second"))),
        (put("first"), keyed(1, delete())),
        (put("first"), Change { metadata: typed, ..put("first") }),
        (put("first"), keyed(1, Change { condition: Some(Condition::Absent), ..put("second") })),
        (delete(), keyed(1, put("second"))),
    ];
    for (first, second) in cases {
        let ([a, ..], _) = replicas();
        let answer = write(&a, &key("a"), keyed(1, first.clone()));
        assert_eq!(refused(&a, &key("a"), second), StoreError::IdempotencyKeyReused);
        assert_eq!(write(&a, &key("a"), keyed(1, first)).dot, answer.dot);
    }
}

#[test]
fn a_retry_is_recognised_after_its_value_was_dropped() {
    let ([a, ..], clock) = replicas();
    let first = keyed(1, Change { ttl: Some(Ttl::new(1).unwrap().into()), ..put("brief") });
    let answer = write(&a, &key("a"), first.clone());
    clock.set(NOW_US + 100 * SECOND_US);
    seconds(&a, 12);
    assert!(!held(&a).has_value());
    assert_eq!(write(&a, &key("a"), first).dot, answer.dot);
}

#[test]
fn rows_have_no_receipts_before_their_cluster_version() {
    let store = store_held_at(ClusterVersion::UPGRADES, &Arc::default(), &TestClock::at(NOW_US));
    assert_eq!(write(&store, &key("a"), keyed(1, put("v"))).object[0], 1);
}

/// Attempts and old messages arrive anywhere, in any order, under wrong clocks. The oracle knows only what clients have read.
#[test]
fn exactly_the_values_that_no_writer_has_seen_remain() {
    for seed in 0..300 {
        let ((stores, clock), mut random) = (replicas(), Random::new(seed));
        let mut pick = |count: usize| random.bits() as usize % count;
        let (mut requests, mut messages, mut left) = (Vec::<Change>::new(), Vec::new(), BTreeSet::new());
        for step in 0..40 {
            clock.set(NOW_US + step * 1_000 + pick(20_000) as u64);
            let at = &stores[pick(3)];
            match if step == 0 { 0 } else { pick(4) } {
                0 => {
                    let read = held(&stores[pick(3)]);
                    left.retain(|value| !values_of(&read).contains(value));
                    left.insert(step.to_string());
                    requests.push(keyed(step, after(&read.context, &step.to_string())));
                    write(at, &key("a"), requests[requests.len() - 1].clone());
                }
                1 => drop(write(at, &key("a"), requests[pick(requests.len())].clone())),
                _ => drop(merge(at, &key("a"), &messages[pick(messages.len())])),
            }
            messages.push(held(at).encode());
        }
        assert_eq!(heal(&stores.each_ref()), Vec::from_iter(left), "seed {seed}");
    }
}

/// V6: one side of a partition has replaced `a` by `b`. A client that has seen neither takes its context to the other side.
#[test]
fn a_context_takes_no_replacement_across_a_partition_without_its_successor() {
    let ([large, small, _], _) = replicas();
    let a = write(&large, &key("a"), sibling("a"));
    write(&small, &key("a"), after(&a.context, "b"));
    let c = write(&small, &key("a"), sibling("c"));
    write(&large, &key("a"), after(&c.context, "d"));
    assert_eq!(values_of(&held(&large)), ["a", "d"]);
    assert_eq!(heal(&[&large, &small]), ["b", "d"]);
}

/// V9: the stale replica has dropped the value, or needs room for a sibling.
#[test]
fn a_write_at_a_replica_that_missed_a_renewal_erases_nothing() {
    for (second, siblings_max) in [(20, 1), (200, 100)] {
        let ([a, stale, _], clock) = replicas();
        let living = |seconds| Change { ttl: Some(Ttl::new(seconds).unwrap().into()), ..put("renewed") };
        let etag = ETag::of([write(&a, &key("a"), living(10)).dot]);
        send(&a, &stale);
        write(&a, &key("a"), Change { condition: etag.map(Condition::Renewing), ..living(3_600) });
        clock.set(NOW_US + second * SECOND_US);
        seconds(&stale, 12);
        let findings = ReadFindings { is_final: true, ..ReadFindings::default() };
        write(&stale, &key("a"), Change { siblings_max, findings, ..after(&CausalContext::default(), "other") });
        assert_eq!(heal(&[&a, &stale]), ["other", "renewed"]);
    }
}

#[test]
fn a_context_with_the_first_round_of_an_overwrite_replaces_its_second() {
    let ([a, b, _], _) = replicas();
    let earlier = write(&a, &key("a"), put("old"));
    let first = write(&a, &key("a"), put("new"));
    let findings = ReadFindings { first_round: Some(first.dot), ..ReadFindings::default() };
    write(&a, &key("a"), Change { findings, context: Some(first.context.clone()), ..put("new") });
    send(&a, &b);
    for (context, left) in [(earlier.context, vec!["new"]), (first.context, vec![])] {
        write(&b, &key("a"), Change { context: Some(context), ..delete() });
        assert_eq!(heal(&[&a, &b]), left);
    }
}

#[test]
fn a_write_names_its_base_unless_a_merge_with_that_could_change_its_receipts() {
    let ([a, b, _], _) = replicas();
    let digest = || Object::digest(&held(&a).encode());
    assert_eq!(write(&a, &key("a"), keyed(1, put("first"))).base, None, "there was no receipt");
    send(&a, &b);
    let (old, second) = (digest(), write(&a, &key("a"), keyed(2, put("second"))));
    assert_eq!(second.base, old);
    let done = |_| Some(WriteResults::default().done());
    b.merge_built_on(&key("a"), &second.object, old, Durability::Fsync, ANY, IoMode::Blocking, done).unwrap();
    assert_eq!(held(&b).encode(), second.object);

    assert_eq!(write(&a, &key("a"), keyed(2, put("second"))).base, None, "a retry");
    write(&b, &key("a"), keyed(3, put("third")));
    let findings = ReadFindings { learnt: Some(Arc::new(held(&b))), ..ReadFindings::default() };
    let fourth = write(&a, &key("a"), Change { findings, ..keyed(4, put("fourth")) });
    assert_eq!(fourth.base, None, "it is built on what another owner has");
}
