//! V16: the lines of a batch keep their order over all its attempts, and a line with several versions is one write.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use std::sync::Arc;

use rondo_storage::store::{Attempt, Change, IoMode, Store, StoreError};
use rondo_storage::versions::{CausalContext, Conflict, LinePosition, Metadata, Receipts};

use crate::store_support::*;

fn store(actor: u64) -> Store {
    store_over(&Arc::default(), actor)
}

/// A line that adds a sibling, so that the row shows how often it was carried out.
fn line(index: u16, rank: u16, value: &str) -> Change {
    let write_id = 1 << 63 | u64::from(index) << Metadata::CONTENT_BITS | u64::from(value.as_bytes()[0]);
    let attempt = Attempt { position: Some(LinePosition { batch: 7, index, rank: Some(rank) }), ..Attempt::default() };
    Change { metadata: Metadata { write_id, ..Metadata::default() }, attempt, siblings_max: 1_000, ..sibling(value) }
}

fn marked(change: Change) -> Change {
    Change {
        attempt: Attempt { is_retry: true, is_client_retry: true, since_us: NOW_US - 1, ..change.attempt },
        ..change
    }
}

fn attempt(store: &Store, change: &Change) -> Result<(), StoreError> {
    store.update(&key("a"), change, &[], ANY, IoMode::Blocking, || Some(WriteResults::default().done())).map(drop)
}

fn send(from: &Store, to: &Store) {
    merge(to, &key("a"), &object(from, &key("a")).encode());
}

/// Each of four lines reaches the row or not, in each of three attempts at two replicas.
#[test]
fn lines_take_effect_in_their_order_whichever_of_them_fail() {
    let lines = [(0, "a"), (1, "b"), (2, "c"), (3, "d")].map(|(rank, value)| line(2 * rank, rank, value));
    for reaching in 0..1_u32 << 8 {
        let (replicas, mut highest) = ([store(1), store(2)], None);
        let mut expected = Vec::new();
        for step in (0..12).filter(|step| *step >= 8 || reaching >> step & 1 == 1) {
            let (index, round) = (step % 4, step / 4);
            let change = if round == 1 { marked(lines[index].clone()) } else { lines[index].clone() };
            if Some(index) > highest {
                highest = Some(index);
                expected.push(["a", "b", "c", "d"][index]);
            }
            let has_counted = expected.contains(&["a", "b", "c", "d"][index]);
            let answer = attempt(&replicas[round % 2], &change);
            assert_eq!(answer, if has_counted { Ok(()) } else { Err(StoreError::Overtaken) }, "{reaching:b}");
            if has_counted {
                send(&replicas[round % 2], &replicas[1 - round % 2]);
            }
        }
        assert_eq!(values(&replicas[0], &key("a")), expected, "{reaching:b}");
    }
}

#[test]
fn a_batch_with_more_lines_than_receipts_goes_on_where_it_has_stopped() {
    for mark in [marked, |change| change] {
        let (store, lines) = (store(1), Vec::from_iter((0..300).map(|index| line(index, index, "x"))));
        lines[..200].iter().for_each(|line| attempt(&store, line).unwrap());
        let answers = Vec::from_iter(lines.iter().map(|line| attempt(&store, &mark(line.clone()))));
        let (forgotten, known) = answers.split_at(200 - Receipts::KEPT);
        assert!(forgotten.iter().all(|answer| *answer == Err(StoreError::OutcomeForgotten)), "{forgotten:?}");
        assert!(known.iter().all(Result::is_ok), "{known:?}");
        assert_eq!(values(&store, &key("a")).len(), 300);
    }
}

/// The key has two of the four lines of a batch, in any places.
#[test]
fn lines_in_other_places_do_not_count_again() {
    let places = || (0..4).flat_map(|first| (first + 1..4).map(move |second| [first, second]));
    for (before, after) in places().flat_map(|before| places().map(move |after| (before, after))) {
        let store = store(1);
        (0..2).for_each(|rank| attempt(&store, &line(before[usize::from(rank)], rank, "x")).unwrap());
        let answers = [0, 1].map(|rank| attempt(&store, &line(after[usize::from(rank)], rank, "x")));
        assert_eq!(answers.contains(&Err(StoreError::IdempotencyKeyReused)), before != after, "{answers:?}");
        assert_eq!(values(&store, &key("a")).len(), 2, "{before:?} {after:?}");
    }
}

/// The versions "a", "b" and "c" as one write, whose node has read nothing.
fn three_versions() -> Change {
    let [a, b, c] = ["a", "b", "c"].map(|value| line(value.as_bytes()[0].into(), 0, value));
    let place = line(0, 0, "x").attempt;
    Change {
        context: Some(CausalContext::default()),
        further_versions: Some([a, b].into()),
        attempt: place,
        siblings_max: 3,
        ..c
    }
}

#[test]
fn several_versions_replace_what_has_come_since_their_read_in_one_step() {
    for (conflict, expected) in [(Conflict::Siblings, &["a", "b", "c"][..]), (Conflict::Lww, &["c"])] {
        let (store, key) = (store(1), key("a"));
        write(&store, &key, put("concurrent"));
        let written = write(&store, &key, Change { conflict, ..three_versions() });
        assert_eq!(values(&store, &key), expected);
        let counters = Vec::from_iter(object(&store, &key).dots().map(|dot| written.dot.counter - dot.counter));
        assert_eq!(counters, [2, 1, 0][3 - expected.len()..]);
        write(&store, &key, after(&written.context, "next"));
        assert_eq!(values(&store, &key), ["next"]);
    }
}

#[test]
fn two_attempts_of_several_versions_are_one_write() {
    let (a, b, key) = (store(1), store(2), key("a"));
    for replica in [&a, &b] {
        write(replica, &key, three_versions());
    }
    write(&b, &key, sibling("unseen"));
    let again = write(&b, &key, marked(three_versions()));
    write(&b, &key, after(&again.context, "next"));
    send(&a, &b);
    assert_eq!(values(&b, &key), ["next", "unseen"]);
}
