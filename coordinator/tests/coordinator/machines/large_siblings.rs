//! Reads that meet larger siblings than their caller has reserved memory for.

use super::*;

const VALUE_BYTES: usize = 100_000;

/// An object with a large value from each of these writers.
fn written_by(actors: &[u64]) -> Object {
    let mut object = Object::default();
    for actor in actors {
        let dot = Dot { actor: ActorId(*actor), counter: 1 };
        let version = Sibling { dot, value: Some(vec![0; VALUE_BYTES].into()), metadata: Metadata::default() };
        object.update(&CausalContext::default(), version);
    }
    object
}

/// A read with R=2 at the first replica.
fn read_within(bytes: usize) -> Read {
    let request = ReadRequest {
        key: key(),
        n: n().into(),
        r: ConsistencyLevel::Count(2),
        quorum: QuorumKind::Strict,
        at_least: None,
        unsettled: None,
        siblings_bytes_max: Some(bytes),
        deadline: DEADLINE,
    };
    Read::start(request, &views(0).0, |_| None, &CoordinatorOptions::default(), Now::ZERO).0
}

fn here(object: &Object) -> Event {
    Event::ReadHere(StoredKey::Found(object.encode()))
}

#[test]
fn a_read_drops_unexpected_siblings_without_waiting_for_its_votes() {
    let (mut read, object) = (read_within(0), written_by(&[1, 2]));
    let actions = read.on_event(here(&object), ms(1));
    assert_eq!(read_answer(&actions).unwrap().unwrap_err(), Failure::NeedsMemory(object.encode().len()));
    assert!(read.is_finished());

    // Another state would be fetched and repaired by any other read.
    assert!(read.on_event(value(views(0).2[1], digest(&written_by(&[3]))), ms(2)).is_empty());
}

#[test]
fn a_read_holds_one_large_value_and_the_siblings_that_it_has_memory_for() {
    for (bytes, object) in [(0, written_by(&[1])), (3 * VALUE_BYTES, written_by(&[1, 2]))] {
        let mut read = read_within(bytes);
        read.on_event(here(&object), ms(1));
        let actions = read.on_event(value(views(0).2[1], digest(&object)), ms(2));
        assert_eq!(*read_answer(&actions).unwrap().unwrap().object, object);
    }
}

#[test]
fn siblings_that_meet_in_the_read_count_too() {
    let (mut read, second) = (read_within(0), views(0).2[1]);
    read.on_event(here(&written_by(&[1])), ms(1));
    let actions = read.on_event(value(second, ReplicaValue::Object(written_by(&[2]).encode())), ms(2));
    assert!(matches!(read_answer(&actions), Some(Err(Failure::NeedsMemory(bytes))) if bytes > 2 * VALUE_BYTES));
}

#[test]
fn a_read_ends_when_another_has_found_too_much() {
    let mut read = read_within(VALUE_BYTES);
    assert!(read.notice_siblings(Some(VALUE_BYTES)).is_empty());
    let actions = read.notice_siblings(Some(2 * VALUE_BYTES));
    assert_eq!(read_answer(&actions).unwrap().unwrap_err(), Failure::NeedsMemory(2 * VALUE_BYTES));
}
