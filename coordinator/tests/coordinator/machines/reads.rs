//! Reads, event by event.

use rondo_storage::versions::document::{self, Author, Edit, Fields};

use super::*;

#[test]
fn equal_digests_are_votes() {
    let (view, _, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    let (mut read, actions) = get(&view, 2, None);
    assert!(actions.iter().any(|a| matches!(a, Action::ReadHere { .. })));
    assert_eq!(
        (reads(&actions, ReplyContent::Digest), reads(&actions, ReplyContent::Object)),
        (vec![replicas[1]], vec![])
    );
    assert_eq!(read_answer(&read.on_event(value(replicas[1], digest(&object)), ms(1))), None);
    let actions = read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(2));
    assert_eq!(read_answer(&actions), Some(Ok(ReadAnswer { store: Some(ms(2)), ..voted(object, 2, 3) })));
    assert!(read.is_finished());
}

#[test]
fn a_read_that_expects_differences_takes_one_round_trip() {
    let (view, _, replicas) = views(0);
    let older = written(&Object::default(), 1, 1);
    let newer = written(&older, 1, 2);
    let (mut read, mut actions) = get(&view, 2, None);
    Read::expect_differences(&mut actions);
    assert_eq!(
        (reads(&actions, ReplyContent::Digest), reads(&actions, ReplyContent::Object)),
        (vec![], vec![replicas[1]])
    );
    read.on_event(Event::ReadHere(StoredKey::Found(older.encode())), ms(1));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Object(newer.encode())), ms(2));
    assert_eq!(*read_answer(&actions).unwrap().unwrap().object, newer);
    assert!(actions.iter().any(|a| matches!(a, Action::MergeHere { .. })));
}

/// C4, C7: an object with a different digest is fetched before it counts. Both replicas then get the merged state.
#[test]
fn differences_are_fetched_merged_answered_and_repaired() {
    let (view, _, replicas) = views(0);
    let (left, right) = (written(&Object::default(), 1, 1), written(&Object::default(), 2, 1));
    let (mut read, _) = get(&view, 2, None);
    read.on_event(Event::ReadHere(StoredKey::Found(left.encode())), ms(1));
    let actions = read.on_event(value(replicas[1], digest(&right)), ms(2));
    assert_eq!((read_answer(&actions), reads(&actions, ReplyContent::Object)), (None, vec![replicas[1]]));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Object(right.encode())), ms(3));
    let mut both = left;
    both.merge(right);
    assert_eq!(read_answer(&actions).unwrap().unwrap().object.as_ref(), &both);
    assert!(matches!(actions.first(), Some(Action::AnswerRead(_))), "the answer does not wait for repairs");
    assert_eq!(merges(&actions), vec![(replicas[1], both)]);
    assert!(actions.iter().any(|a| matches!(a, Action::MergeHere { .. })));
    read.on_event(Event::MergedHere(Ok(())), ms(4));
    assert!(!read.is_finished());
    read.on_event(reply(replicas[1], ReplicaReply::Merged), ms(5));
    assert!(read.is_finished());
}

/// C7: a replica that answers its repair with a value is not repaired again and again.
#[test]
fn a_value_is_no_reply_to_a_repair() {
    let (view, _, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 2, None);
    read.on_event(Event::ReadHere(StoredKey::Found(object.encode())), ms(1));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    assert_eq!(merges(&actions), vec![(replicas[1], object)]);
    let actions = read.on_event(value(replicas[1], ReplicaValue::Missing), ms(3));
    assert!(actions.is_empty() && read.is_finished());
}

/// C4: an unknown copy is not a vote. Another replica is asked at once, and the unknown copy is repaired.
#[test]
fn unknown_is_no_vote_and_is_repaired() {
    let (view, _, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 2, None);
    let actions = read.on_event(Event::ReadHere(StoredKey::Unknown(None)), ms(1));
    assert_eq!(reads(&actions, ReplyContent::Object), vec![replicas[2]]);
    read.on_event(value(replicas[2], ReplicaValue::Object(object.encode())), ms(2));
    let actions = read.on_event(value(replicas[1], digest(&object)), ms(3));
    assert_eq!(read_answer(&actions).unwrap().unwrap().acks, 2);
    assert!(actions.iter().any(|a| matches!(a, Action::MergeHere { .. })));
}

/// C4: a restored disk holds a value that was deleted since, and the next replica that is asked never had it. The answer
/// is only what that replica holds. The old value still goes to the replicas, because it may be the last copy of a write.
#[test]
fn what_is_not_trusted_is_repaired_from_and_not_answered() {
    let (view, _, replicas) = views(0);
    let old = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 1, None);
    let actions = read.on_event(Event::ReadHere(StoredKey::Unknown(Some(old.encode()))), ms(1));
    assert_eq!(reads(&actions, ReplyContent::Object), vec![replicas[1]]);
    let actions = read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    let answer = ReadAnswer { store: Some(ms(1)), ..voted(Object::default(), 1, 3) };
    assert_eq!(read_answer(&actions), Some(Ok(answer)));
    assert_eq!(merges(&actions), vec![(replicas[1], old)]);
}

/// C4: an untrusted copy does not count towards the context that a client requires.
#[test]
fn what_is_not_trusted_reaches_no_context() {
    let (view, _, replicas) = views(0);
    let seen = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 1, Some(seen.context.clone()));
    read.on_event(Event::ReadHere(StoredKey::Unknown(Some(seen.encode()))), ms(1));
    read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    let actions = read.on_event(value(replicas[2], ReplicaValue::Missing), ms(3));
    assert_eq!(read_answer(&actions), Some(Err(Failure::ContextNotReached)));
    assert_eq!(
        merges(&actions),
        vec![(replicas[1], seen.clone()), (replicas[2], seen)],
        "the next read finds the write"
    );
}

/// If a trusted replica sends the digest of the same state, the untrusted copy is used and nothing is fetched twice.
#[test]
fn a_digest_vouches_for_what_is_not_trusted() {
    let (view, _, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    for digest_first in [true, false] {
        let (mut read, _) = get(&view, 2, None);
        let here = Event::ReadHere(StoredKey::Unknown(Some(object.encode())));
        let there = value(replicas[1], digest(&object));
        let (first, then) = if digest_first { (there, here) } else { (here, there) };
        read.on_event(first, ms(1));
        let asked = read.on_event(then, ms(2));
        assert!(!reads(&asked, ReplyContent::Object).contains(&replicas[1]), "{asked:?}");
        let actions = read.on_event(value(replicas[2], ReplicaValue::Object(object.encode())), ms(3));
        assert_eq!(read_answer(&actions).unwrap().unwrap().object.as_ref(), &object);
    }
}

#[test]
fn a_silent_replica_is_hedged_and_a_quorum_out_of_reach_is_said_at_once() {
    let (_, view, replicas) = views(0);
    let (mut read, actions) = get(&view, 2, None);
    assert_eq!(
        (reads(&actions, ReplyContent::Object), reads(&actions, ReplyContent::Digest)),
        (vec![replicas[0]], vec![replicas[1]])
    );
    assert_eq!(late(&read.on_event(Event::Wake, ms(99))), None);
    let actions = read.on_event(Event::Wake, ms(100));
    assert_eq!((late(&actions), sends(&actions).len()), (Some(replicas[0]), 0));
    assert_eq!(reads(&read.on_event(Event::MayHedge(true), ms(100)), ReplyContent::Object), vec![replicas[2]]);
    assert_eq!(late(&read.on_event(Event::Wake, ms(200))), None, "at most N owners are asked");
    read.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::Lost) }, ms(201));
    let actions = read.on_event(reply(replicas[2], ReplicaReply::Refused(Refusal::Storage)), ms(202));
    let outcome = Outcome::NotApplied;
    assert_eq!(read_answer(&actions), Some(Err(Failure::Unavailable { required: 2, acked: 0, n: 3, outcome })));
}

/// C9: a replica is late by its own latency, or by that of the replica that could replace it.
#[test]
fn a_replica_is_late_when_the_other_would_have_answered() {
    let (view, _, replicas) = views(0);
    for (times, patience) in [([Some(20), Some(30)], 20), ([Some(80), Some(7)], 7), ([Some(80), None], 80)] {
        let (mut read, actions) = get_knowing(&view, times, Now::ZERO);
        assert_eq!(
            (reads(&actions, ReplyContent::Digest), wakes_at(&actions)),
            (vec![replicas[1]], Some(ms(patience)))
        );
        assert_eq!(late(&read.on_event(Event::Wake, ms(patience - 1))), None);
        assert_eq!(late(&read.on_event(Event::Wake, ms(patience))), Some(replicas[1]));
        // After a refusal the read asks for permission again, but only once the maximum delay has passed.
        let actions = read.on_event(Event::MayHedge(false), ms(patience));
        assert!(sends(&actions).is_empty());
        assert_eq!(late(&read.on_event(Event::Wake, ms(patience + 99))), None);
        assert_eq!(late(&read.on_event(Event::Wake, ms(patience + 100))), Some(replicas[1]));
        let actions = read.on_event(Event::MayHedge(true), ms(patience + 100));
        assert_eq!(sends(&actions).into_iter().map(|(to, _)| to).collect::<Vec<_>>(), [replicas[2]]);
    }
}

/// C9: a replica that is asked only after another one has failed is hedged too.
#[test]
fn a_replica_asked_later_is_hedged_too() {
    let (view, _, replicas) = views(0);
    let (mut read, actions) = get(&view, 1, None);
    assert_eq!(wakes_at(&actions), Some(DEADLINE), "only this node is asked");
    let actions = read.on_event(Event::ReadHere(StoredKey::Unknown(None)), ms(1));
    assert_eq!((reads(&actions, ReplyContent::Object), wakes_at(&actions)), (vec![replicas[1]], Some(ms(101))));
    assert_eq!(late(&read.on_event(Event::Wake, ms(101))), Some(replicas[1]));
}

/// C9: a replica that is always slow is asked last, except by a few reads. A replica with unknown latency is not.
#[test]
fn slow_replicas_are_asked_last() {
    let (view, _, replicas) = views(0);
    let asked = |times, now| reads(&get_knowing(&view, times, now).1, ReplyContent::Digest);
    let usual = Duration::from_micros(1);
    assert_eq!(asked([Some(80), Some(1)], usual), [replicas[2]]);
    assert_eq!(
        asked([Some(80), Some(1)], Now::ZERO),
        [replicas[1]],
        "this read checks whether the owner has recovered"
    );
    assert_eq!(asked([Some(8), Some(1)], usual), [replicas[1]], "not much slower");
    assert_eq!(asked([None, Some(1)], usual), [replicas[1]]);
    assert_eq!(asked([Some(1), Some(80)], usual), [replicas[1]]);
    let (down, _, replicas) = views(1);
    assert_eq!(
        reads(&get_knowing(&down, [Some(80), Some(1)], usual).1, ReplyContent::Digest),
        [replicas[1]],
        "a slow owner comes before one that is down"
    );
}

/// C7: a reply that arrives after the answer leads to a repair too.
#[test]
fn a_late_reply_is_repaired_too() {
    let (_, view, replicas) = views(0);
    let object = written(&Object::default(), 1, 1);
    let (mut read, _) = get(&view, 1, None);
    read.on_event(Event::Wake, ms(100));
    read.on_event(Event::MayHedge(true), ms(100));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Object(object.encode())), ms(101));
    assert!(read_answer(&actions).is_some() && !read.is_finished());
    let actions = read.on_event(value(replicas[0], ReplicaValue::Missing), ms(300));
    assert_eq!(merges(&actions), vec![(replicas[0], object)]);
}

#[test]
fn at_least_asks_everybody_before_it_gives_up() {
    let (view, _, replicas) = views(0);
    let older = written(&Object::default(), 1, 1);
    let newer = written(&older, 1, 2);
    for reached in [true, false] {
        let (mut read, _) = get(&view, 1, Some(newer.context.clone()));
        let actions = read.on_event(Event::ReadHere(StoredKey::Found(older.encode())), ms(1));
        assert_eq!((read_answer(&actions), reads(&actions, ReplyContent::Object).len()), (None, 2));
        read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
        let last = if reached { &newer } else { &older };
        let actions = read.on_event(value(replicas[2], ReplicaValue::Object(last.encode())), ms(3));
        let expected = if reached { Ok(newer.clone()) } else { Err(Failure::ContextNotReached) };
        assert_eq!(read_answer(&actions).unwrap().map(|answer| *answer.object), expected);
    }
}

/// The API promises a 503: a silent replica that is not believed to be up counts as unreachable. A replica that is
/// believed to be up is waited for.
#[test]
fn at_least_does_not_wait_for_replicas_that_are_away() {
    let older = written(&Object::default(), 1, 1);
    let newer = written(&older, 1, 2);
    let not_reached = Some(Err(Failure::ContextNotReached));
    for away in [Liveness::Suspect, Liveness::Down] {
        let (view, replicas) = view_with_last(away);
        let (mut read, _) = get(&view, 1, Some(newer.context.clone()));
        read.on_event(Event::ReadHere(StoredKey::Found(older.encode())), ms(1));
        assert_eq!(
            read_answer(&read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2))),
            None,
            "the last owner may only be slow"
        );
        let woken = [101, 201].map(|at| wakes_at(&read.on_event(Event::Wake, ms(at))));
        assert_eq!(woken, [Some(ms(201)), Some(ms(252))]);
        assert_eq!(read_answer(&read.on_event(Event::Wake, ms(252))), not_reached);
        // The replica comes back with the required version, and the other replicas get it.
        read.on_event(reply(replicas[1], ReplicaReply::Merged), ms(300));
        let actions = read.on_event(value(replicas[2], ReplicaValue::Object(newer.encode())), ms(400));
        assert_eq!(merges(&actions), vec![(replicas[1], newer.clone())]);
    }
    let (view, replicas) = view_with_last(Liveness::Up);
    let (mut read, _) = get(&view, 1, Some(newer.context.clone()));
    read.on_event(Event::ReadHere(StoredKey::Found(older.encode())), ms(1));
    read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    assert_eq!(read_answer(&read.on_event(Event::Wake, ms(4_999))), None);
    assert_eq!(read_answer(&read.on_event(Event::Wake, DEADLINE)), not_reached, "with R votes this is not a timeout");
}

#[test]
fn a_key_that_never_was_is_an_answer() {
    let (view, _, replicas) = views(0);
    let (mut read, _) = get(&view, 2, None);
    read.on_event(Event::ReadHere(StoredKey::Missing), ms(1));
    let actions = read.on_event(value(replicas[1], ReplicaValue::Missing), ms(2));
    assert_eq!(read_answer(&actions), Some(Ok(ReadAnswer { store: Some(ms(1)), ..voted(Object::default(), 2, 3) })));
    assert!(read.is_finished());
}

#[test]
fn a_minority_withholds_an_expired_value_unless_the_client_has_seen_it() {
    let mut object = written(&Object::default(), 2, 5);
    object.siblings[0].metadata.expires_us = 1;
    let (dot, seen) = (object.siblings[0].dot, object.context.clone());
    for (acks, seen, is_covered) in [(2, None, true), (1, None, false), (1, Some(&seen), true)] {
        let mut read = voted(object.clone(), acks, 3);
        read.withhold_expired(2, seen);
        assert_eq!(read.object.context.contains(dot), is_covered);
    }
}

#[test]
fn a_minority_keeps_of_an_expired_document_what_the_client_has_seen() {
    let mut object = Object::default();
    let [seen, _] = [(10, r#"{"a":1}"#), (20, r#"{"b":2}"#)].map(|(counter, json)| {
        let (dot, metadata, stable) = (Dot { actor: ActorId(1), counter }, Default::default(), Default::default());
        let patch = Edit::new(document::Action::Patch(Fields::of_patch(json.as_bytes()).unwrap()));
        object.edit(&patch, &Author { expires_us: 100, ..Author::new(dot, &metadata, &stable) }).unwrap()
    });
    for seen in [None, Some(seen)] {
        let mut read = voted(object.clone(), 1, 3);
        read.withhold_expired(200, seen.as_ref());
        assert_eq!(*read.object.seen(), seen.unwrap_or_default());
    }
}
