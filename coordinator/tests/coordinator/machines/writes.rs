//! Writes that a replica coordinates.

use rondo_storage::versions::Citations;

use super::*;

/// C2: all replicas get the write while this node's fsync runs. The second durable acknowledgement leads to the answer.
#[test]
fn a_replica_writes_here_and_sends_to_all_others_at_once() {
    let (view, _, replicas) = views(0);
    let (mut write, actions) = put(&view, 2, client());
    assert!(actions.iter().any(|a| matches!(a, Action::UpdateHere { .. })) && sends(&actions).is_empty());
    let actions = write.on_event(Event::Updated(Ok(updated())), ms(1));
    let sent: Vec<_> = merges(&actions).into_iter().map(|(to, _)| to).collect();
    assert_eq!((sent.len(), sent.contains(&replicas[0])), (2, false));
    assert_eq!(write_answer(&write.on_event(reply(replicas[2], ReplicaReply::Merged), ms(2))), None);
    let answer = write_answer(&write.on_event(Event::Durable(Ok(())), ms(3))).unwrap().unwrap();
    assert_eq!((answer.acks, answer.n, answer.siblings), (2, 3, 1));
    assert!(!write.is_finished(), "one owner has not replied");
    let late = write.on_event(reply(replicas[1], ReplicaReply::Merged), ms(4));
    assert!(late.is_empty() && write.is_finished());
}

#[test]
fn a_failed_disk_here_does_not_fail_what_two_others_have() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Err(EngineError::DiskFull)), ms(2));
    write.on_event(reply(replicas[1], ReplicaReply::Merged), ms(3));
    let answer = write_answer(&write.on_event(reply(replicas[2], ReplicaReply::Merged), ms(4)));
    assert_eq!(answer.unwrap().unwrap().acks, 2);
}

/// C3: even if every replica refuses it, the next write of the key may have built on it, and taken it along.
#[test]
fn a_write_that_was_queued_has_an_unknown_outcome() {
    let refused = || Ok(ReplicaReply::Refused(Refusal::LowDisk));
    let failed = || Event::Durable(Err(EngineError::DiskFull));
    let cases = [
        (refused(), refused()),
        (Err(ReplicaError::NotSent), refused()),
        (refused(), Err(ReplicaError::Lost)),
        (Err(ReplicaError::TimedOut), refused()),
    ];
    for (first, second) in cases {
        let (view, _, replicas) = views(0);
        let (mut write, _) = put(&view, 1, client());
        write.on_event(Event::Updated(Ok(updated())), ms(1));
        write.on_event(Event::Reply { from: replicas[1], result: first }, ms(2));
        write.on_event(failed(), ms(2));
        let answer = write_answer(&write.on_event(Event::Reply { from: replicas[2], result: second }, ms(3)));
        assert_eq!(answer, Some(Err(Failure::Unavailable { required: 1, acked: 0, n: 3, outcome: Outcome::Unknown })));
        assert!(write.is_finished());
    }
}

#[test]
fn an_impossible_quorum_is_answered_before_the_deadline() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(2));
    write.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::NotSent) }, ms(3));
    let actions = write.on_event(Event::Reply { from: replicas[2], result: Err(ReplicaError::Lost) }, ms(4));
    assert_eq!(write_answer(&actions), unavailable(1, Outcome::Unknown));
}

/// C3: nothing is written if too many replicas are known to be down for W.
#[test]
fn known_dead_replicas_fail_the_write_before_it_begins() {
    let (view, _, _) = views(2);
    let (write, actions) = put(&view, 2, client());
    assert_eq!(write_answer(&actions), unavailable(0, Outcome::NotApplied));
    assert!(actions.len() == 1 && write.is_finished());
}

/// C6: the deadline leads to one answer, and a later reply to none.
#[test]
fn the_deadline_answers_once() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(2));
    assert_eq!(write_answer(&write.on_event(Event::Wake, ms(3))), None);
    let late = Failure::TimedOut { required: 2, acked: 1, n: 3, outcome: Outcome::Unknown };
    assert_eq!(write_answer(&write.on_event(Event::Wake, DEADLINE)), Some(Err(late)));
    assert!(write.on_event(reply(replicas[1], ReplicaReply::Merged), DEADLINE).is_empty());
}

/// A failed condition is answered at once, and no other node gets a request.
#[test]
fn a_failed_condition_ends_the_write_where_it_was_judged() {
    let (view, _, _) = views(0);
    for origin in [client(), Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE }] {
        let (mut write, _) = put(&view, 2, origin);
        let (etag, context, citations) = (None, CausalContext::default(), Citations([1; 24].into()));
        let refused =
            StoreError::ConditionFailed { etag: etag.clone(), context: context.clone(), citations: citations.clone() };
        let actions = write.on_event(Event::Updated(Err(refused)), ms(1));
        assert_eq!(write_answer(&actions), Some(Err(Failure::ConditionFailed { etag, context, citations })));
        assert!(sends(&actions).is_empty() && write.is_finished());
    }
}

fn covers(actions: &Actions) -> bool {
    actions.iter().any(|action| matches!(action, Action::UpdateHere { .. } | Action::MergeHere { .. }))
}

/// The coordinator may be the one replica that an acknowledged write has not reached yet.
#[test]
fn the_answer_counts_the_siblings_that_only_another_replica_has() {
    let (view, _, replicas) = views(0);
    let mut request = write_request(2, QuorumKind::Strict, client());
    request.change.context = Some(CausalContext::default());
    let (mut write, _) = DrivenWrite::start(request, &view);
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(1));
    let actions = concurrent(&mut write, replicas[1], ms(2));
    assert_eq!(write_answer(&actions).unwrap().as_ref().unwrap().siblings, 2);
}

/// C12: if the client no longer waits, a version beside its write may be its next write. It must not be covered.
#[test]
fn a_write_covers_what_is_beside_it_only_while_its_client_waits() {
    let (view, _, replicas) = views(0);
    for (abandoned, at, expected) in [(false, ms(2), true), (true, ms(2), false), (false, ms(2_001), false)] {
        let (mut write, _) = put(&view, 2, client());
        write.on_event(Event::Updated(Ok(updated())), ms(1));
        write.on_event(Event::Durable(Ok(())), ms(1));
        if abandoned {
            write.abandon();
        }
        let actions = concurrent(&mut write, replicas[1], at);
        assert_eq!(covers(&actions), expected, "{actions:?}");
        assert_eq!(write_answer(&actions).is_none(), expected, "{actions:?}");
    }
}

/// Acknowledgements of the first round, this node's own included, do not count for the second.
#[test]
fn the_second_round_has_acknowledgements_of_its_own() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(reply(replicas[2], ReplicaReply::Merged), ms(2));
    assert!(covers(&concurrent(&mut write, replicas[1], ms(3))));
    assert_eq!(write_answer(&write.on_event(Event::Durable(Ok(())), ms(4))), None, "this belongs to the first round");
    write.on_event(Event::Updated(Ok(updated())), ms(4));
    assert_eq!(write_answer(&write.on_event(reply(replicas[1], ReplicaReply::Merged), ms(5))), None);
    let answer = write_answer(&write.on_event(Event::Durable(Ok(())), ms(6)));
    assert_eq!(answer.unwrap().unwrap().acks, 2);
}

/// Replies can overtake each other. That of the second round counts at once, and that of the first one never.
#[test]
fn an_acknowledgement_counts_for_the_round_that_has_asked_for_it() {
    let (view, _, replicas) = views(0);
    let step_to = |actions: &Actions, replica| {
        actions.iter().find(|action| matches!(action, Action::Send { to, .. } if *to == replica)).unwrap().step()
    };
    for (round, is_answered) in [(0, false), (1, true)] {
        let (mut write, _) = put(&view, 2, client());
        let first = write.on_event(Event::Updated(Ok(updated())), ms(1));
        write.on_event(Event::Durable(Ok(())), ms(1));
        let second = reports(&mut write, replicas[1], Dot { actor: ActorId(0), counter: 1 }, ms(2));
        write.on_event(Event::MergedHere(Ok(())), ms(3));
        let step = step_to([&first, &second][round], replicas[2]);
        let actions = write.answer(step, reply(replicas[2], ReplicaReply::Merged), ms(4));
        assert_eq!(write_answer(&actions).is_some(), is_answered, "round {round}");
    }
}

/// The store refuses the second round before the first one is durable. What becomes durable then is the first version, so
/// it does not count for the second round.
#[test]
fn a_refusal_can_overtake_the_first_round() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(reply(replicas[2], ReplicaReply::Merged), ms(2));
    let second = reports(&mut write, replicas[1], Dot { actor: ActorId(0), counter: 1 }, ms(3));
    assert!(second.iter().any(|action| matches!(action, Action::MergeHere { .. })), "{second:?}");
    write.on_event(Event::MergedHere(Err(StoreError::Engine(EngineError::Busy))), ms(3));
    write.on_event(Event::Durable(Ok(())), ms(4));
    assert_eq!(write_answer(&write.on_event(reply(replicas[1], ReplicaReply::Merged), ms(5))), None);
    let answer = write_answer(&write.on_event(reply(replicas[2], ReplicaReply::Merged), ms(6)));
    assert_eq!(answer.unwrap().unwrap().acks, 2);
}

/// Returns the hints that are kept here, with their replicas.
fn hints_here(actions: &Actions) -> Vec<(NodeId, Object)> {
    let hint = |action: &Action| match action {
        Action::HintHere { target, object, .. } => Some((*target, Object::decode(object).unwrap())),
        _ => None,
    };
    actions.iter().filter_map(hint).collect()
}

/// C10: a replica that is down gets a hint that covers what the second round covers. Otherwise the version that was
/// replaced would be back with that replica.
#[test]
fn the_hint_of_an_absent_replica_covers_what_the_second_round_covers() {
    let (view, _, replicas) = views(1);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(Updated { hinted: 1, ..updated() })), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(1));
    let earlier = Dot { actor: ActorId(0), counter: 1 };
    assert!(covers(&reports(&mut write, replicas[1], earlier, ms(2))));
    let actions = write.on_event(Event::MergedHere(Ok(())), ms(3));
    let [(target, object)] = &hints_here(&actions)[..] else { panic!("{actions:?}") };
    assert!(*target == replicas[2] && object.context.contains(earlier), "{object:?}");
}

/// C10: the version of the first round is durable here although the second round failed, so a replica that misses it
/// gets a hint. The hint does not cover the later write that the second round was about.
#[test]
fn a_refused_second_round_leaves_the_hints_of_the_first() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(1));
    assert!(covers(&concurrent(&mut write, replicas[1], ms(2))));
    let actions = write.on_event(Event::Updated(Err(StoreError::Engine(EngineError::Busy))), ms(3));
    assert_eq!(write_answer(&actions), unavailable(0, Outcome::Unknown));
    let lost = Event::Reply { from: replicas[2], result: Err(ReplicaError::Lost) };
    let actions = write.on_event(lost, ms(4));
    let object = Object::decode(&updated().object).unwrap();
    assert_eq!(hints_here(&actions), [(replicas[2], object)]);
}

/// C10: the store refuses the second round before the first one is durable, or the read that it asks for fails. The first version is
/// durable here in the end, so a replica that has missed it gets a hint.
#[test]
fn a_second_round_that_fails_in_another_way_leaves_the_hints_of_the_first() {
    let (view, _, replicas) = views(0);
    let refused = |error| Event::Updated(Err(error));
    let lost = || Event::Reply { from: replicas[2], result: Err(ReplicaError::Lost) };
    let early = vec![refused(StoreError::Engine(EngineError::Busy)), Event::Durable(Ok(()))];
    let failed_read = Event::CaughtUp(Box::new(Err(Failure::Busy)));
    let unread = vec![Event::Durable(Ok(())), refused(StoreError::Behind(CausalContext::default())), failed_read];
    for events in [early, unread] {
        let (mut write, _) = put(&view, 1, client());
        write.on_event(Event::Updated(Ok(updated())), ms(1));
        assert!(covers(&concurrent(&mut write, replicas[1], ms(2))));
        write.on_event(lost(), ms(3));
        let actions: Actions = events.into_iter().flat_map(|event| write.on_event(event, DEADLINE)).collect();
        assert_eq!(hints_here(&actions), [(replicas[2], Object::decode(&updated().object).unwrap())]);
    }
}

/// A replica fails while the store gives the write a later dot. Its fallback gets the first version, which must not cover the later
/// write. So that acknowledgement does not count for the second round either.
#[test]
fn a_fallback_gets_the_first_version_as_it_was() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = DrivenWrite::start(write_request(2, QuorumKind::Sloppy, client()), &view);
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(1));
    assert!(covers(&concurrent(&mut write, replicas[1], ms(2))));
    let sent = sends(&write.on_event(Event::Reply { from: replicas[2], result: Err(ReplicaError::Lost) }, ms(3)));
    let [(fallback, ReplicaRequest::Hint { object, .. })] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(*object, updated().object);
    write.on_event(Event::Updated(Ok(updated())), ms(4));
    write.on_event(Event::Durable(Ok(())), ms(5));
    assert_eq!(write_answer(&write.on_event(reply(*fallback, ReplicaReply::Merged), ms(6))), None);
    assert!(write_answer(&write.on_event(reply(*fallback, ReplicaReply::Merged), ms(7))).unwrap().unwrap().sloppy);
}

/// C30, for a drain that begins at any time before the answer.
#[test]
fn a_drained_coordinator_answers_only_with_a_second_copy() {
    let (view, _, replicas) = views(0);
    let stored_here = || {
        let (mut write, _) = put(&view, 1, client());
        write.on_event(Event::Updated(Ok(updated())), ms(1));
        write.notice_drain();
        assert_eq!(write_answer(&write.on_event(Event::Durable(Ok(())), ms(2))), None);
        write
    };

    let answer = write_answer(&stored_here().on_event(reply(replicas[1], ReplicaReply::Merged), ms(3)));
    assert_eq!(answer.unwrap().unwrap().acks, 2);

    let mut alone = stored_here();
    let mut fail = |from| write_answer(&alone.on_event(Event::Reply { from, result: Err(ReplicaError::Lost) }, ms(3)));
    assert_eq!([fail(replicas[1]), fail(replicas[2])], [None, unavailable(1, Outcome::Unknown)]);
}
