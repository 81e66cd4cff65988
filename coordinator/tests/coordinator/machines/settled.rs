//! Reads that wait for their repairs.

use rondo_coordinator::get::SettledRead;

use super::*;

/// Starts a read at the only replica that has a write. It returns that write, and has begun to repair the second replica.
fn with_one_copy() -> (SettledRead, Object, Vec<NodeId>) {
    let ((view, _, replicas), object) = (views(0), written(&Object::default(), 1, 1));
    let (mut read, _) = SettledRead::of(get(&view, 2, None), Now::ZERO);
    read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(1));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    assert_eq!((read_answer(&actions), merges(&actions)), (None, vec![(replicas[1], object.clone())]));
    assert_eq!(reads(&actions, ReplyContent::Digest), [replicas[2]]);
    (read, object, replicas)
}

#[test]
fn equal_replicas_cost_nothing_more() {
    let ((view, _, replicas), object) = (views(0), written(&Object::default(), 1, 1));
    let (mut read, _) = SettledRead::of(get(&view, 2, None), Now::ZERO);
    read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(1));
    let actions = read.on_event(value(replicas[1], digest(&object)), ms(2));
    assert_eq!((*read_answer(&actions).unwrap().unwrap().object, actions.len()), (object, 1));
}

#[test]
fn a_write_of_one_replica_is_returned_once_a_second_one_has_it() {
    let (mut read, object, replicas) = with_one_copy();
    let actions = read.on_event(reply(replicas[1], ReplicaReply::Merged), ms(3));
    assert_eq!(*read_answer(&actions).unwrap().unwrap().object, object);
}

#[test]
fn the_third_replica_stands_in_for_one_that_cannot_write() {
    for (last, is_answered) in [(ReplicaReply::Merged, true), (ReplicaReply::Refused(Refusal::Busy), false)] {
        let (mut read, _, replicas) = with_one_copy();
        assert_eq!(read_answer(&read.on_event(reply(replicas[1], ReplicaReply::Refused(Refusal::Busy)), ms(3))), None);
        assert_eq!(read_answer(&read.on_event(value(replicas[2], ReplicaValue::Missing), ms(4))), None);
        let answer = read_answer(&read.on_event(reply(replicas[2], last), ms(5)));
        assert_eq!(answer.map(|answer| answer.is_ok()), Some(is_answered));
    }
}

#[test]
fn repairs_that_hang_fail_the_read_at_its_deadline() {
    let (mut read, _, _) = with_one_copy();
    assert!(matches!(read_answer(&read.on_event(Event::Wake, DEADLINE)), Some(Err(Failure::TimedOut { .. }))));
}
