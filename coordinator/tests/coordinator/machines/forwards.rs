//! Writes that this node forwards to another replica.

use super::*;

/// C1: a replica that refused or was unreachable cannot have begun the write. A silent one may have, and the next replica
/// gets the same write id.
#[test]
fn a_write_is_forwarded_to_the_next_replica_only_where_that_is_safe() {
    let (_, view, replicas) = views(0);
    let (mut write, actions) = put(&view, 2, client());
    let (first, sent) = forwards(&actions).pop().unwrap();
    assert_eq!((first, sent.change.metadata.write_id, sent.start_within_ms), (replicas[0], 77, 400));
    let actions = write.on_event(reply(first, ReplicaReply::Refused(Refusal::Damaged)), ms(1));
    let (second, _) = forwards(&actions).pop().unwrap();
    assert!(
        forwards(&write.on_event(Event::Wake, ms(399))).is_empty(),
        "the owner has 400 ms from the time it was asked"
    );
    let (third, sent) = forwards(&write.on_event(Event::Wake, ms(401))).pop().unwrap();
    assert_eq!((third, sent.change.metadata.write_id), (replicas[2], 77));
    let answer = success();
    let actions = write.on_event(reply(third, ReplicaReply::Forwarded(Ok(answer.clone()))), ms(500));
    assert_eq!(write_answer(&actions), Some(Ok(answer.clone())));
    assert!(write.on_event(reply(second, ReplicaReply::Forwarded(Ok(answer))), ms(900)).is_empty());
}

/// C1: a node that was stopped reads the replies that arrived meanwhile, before it asks another replica to repeat the
/// write.
#[test]
fn a_late_wake_up_sends_no_request() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    let actions = write.on_event(Event::Wake, ms(3_000));
    assert!(forwards(&actions).is_empty());
    assert!(actions.iter().any(|action| matches!(action, Action::WakeAt(at) if *at == ms(3_100))), "{actions:?}");
    let (second, _) = forwards(&write.on_event(Event::Wake, ms(3_101))).pop().unwrap();
    assert_eq!(second, replicas[1]);
}

#[test]
fn replicas_that_all_refuse_are_not_applied_and_a_lost_one_is_unknown() {
    let (_, view, replicas) = views(0);
    for (lost, outcome) in [(false, Outcome::NotApplied), (true, Outcome::Unknown)] {
        let (mut write, _) = put(&view, 2, client());
        let first = if lost { Err(ReplicaError::Lost) } else { Ok(ReplicaReply::Refused(Refusal::Damaged)) };
        write.on_event(Event::Reply { from: replicas[0], result: first }, ms(1));
        if lost {
            // The lost replica may begin the write until then.
            write.on_event(Event::Wake, ms(400));
        }
        write.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::NotSent) }, ms(402));
        let actions = write.on_event(reply(replicas[2], ReplicaReply::Forwarded(Err(Failure::LowDisk))), ms(403));
        assert_eq!(write_answer(&actions), unavailable(0, outcome));
    }
}

/// If the whole computer stalls, every replica refuses the requests that waited. None has begun the write, so each is
/// asked again.
#[test]
fn replicas_to_whom_it_came_too_late_are_asked_again() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    let expired = |replica: NodeId| reply(replica, ReplicaReply::Refused(Refusal::Expired));
    let mut at = 1;
    for round in 0..3 {
        for (place, &replica) in replicas[..3].iter().enumerate() {
            let actions = write.on_event(expired(replica), ms(at));
            assert_eq!(write_answer(&actions), None, "round {round}");
            assert_eq!(forwards(&actions).pop().map(|(to, _)| to), replicas[..3].get(place + 1).copied());
        }
        at += 101;
        assert_eq!(forwards(&write.on_event(Event::Wake, ms(at))).pop().unwrap().0, replicas[0], "round {round}");
    }
    write.on_event(Event::Reply { from: replicas[0], result: Err(ReplicaError::NotSent) }, ms(at));
    write.on_event(expired(replicas[1]), ms(at));
    let actions = write.on_event(expired(replicas[2]), ms(at));
    assert_eq!(write_answer(&actions), None);
    assert_eq!(forwards(&write.on_event(Event::Wake, ms(at + 101))).pop().unwrap().0, replicas[1]);
    let answer = success();
    let actions = write.on_event(reply(replicas[1], ReplicaReply::Forwarded(Ok(answer.clone()))), ms(at + 110));
    assert_eq!(write_answer(&actions), Some(Ok(answer)));
}

/// A replica that refused because the request came too late is asked again, even if another replica is silent.
#[test]
fn a_replica_to_whom_it_came_too_late_is_asked_again_beside_a_silent_one() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Reply { from: replicas[0], result: Err(ReplicaError::NotSent) }, ms(1));
    let actions = write.on_event(reply(replicas[1], ReplicaReply::Refused(Refusal::Expired)), ms(2));
    assert_eq!(wakes_at(&actions), Some(ms(402)));
    let actions = write.on_event(Event::Wake, ms(402));
    assert_eq!(forwards(&actions).pop().map(|(to, _)| to), Some(replicas[1]), "{actions:?}");
}

/// A fallback that coordinates counts no replica, so it would fail although all of them are alive.
#[test]
fn late_replicas_get_a_second_turn_before_this_node_takes_their_place() {
    let (_, view, replicas) = views(0);
    let this = view.fallbacks(key().token(), n())[0];
    let view = Arc::new(View::new(this, view.topology().clone(), |_| Liveness::Up));
    let request = write_request(2, QuorumKind::Sloppy, client());
    let (mut write, mut actions) = DrivenWrite::start(request, &view);
    let mut asked = Vec::new();
    while let Some((to, _)) = forwards(&actions).pop() {
        asked.push(to);
        actions = write.on_event(reply(to, ReplicaReply::Refused(Refusal::Expired)), ms(1));
    }
    assert_eq!(asked, [&replicas[..], &replicas].concat());
    assert!(actions.iter().any(|action| matches!(action, Action::UpdateHints { .. })), "{actions:?}");
}

/// Retries end with the deadline. The write is then reported as not applied, which is true.
#[test]
fn what_came_too_late_everywhere_until_the_deadline_is_not_applied() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    for &replica in &replicas[..3] {
        write.on_event(reply(replica, ReplicaReply::Refused(Refusal::Expired)), DEADLINE - ms(1));
    }
    let actions = write.on_event(Event::Wake, DEADLINE);
    let failure = Failure::TimedOut { required: 2, acked: 0, n: 3, outcome: Outcome::NotApplied };
    assert_eq!(write_answer(&actions), Some(Err(failure)));
}

/// A refusal of one replica does not tell what a lost replica did, so the outcome is unknown.
#[test]
fn a_refusal_after_a_lost_replica_is_unknown() {
    let (_, view, replicas) = views(0);
    let context = CausalContext::default();
    let too_many =
        Failure::TooManySiblings { count: 9, max: 8, context: context.clone(), citations: Default::default() };
    for refusal in [too_many, Failure::ConditionFailed { etag: None, context, citations: Default::default() }] {
        let (mut write, _) = put(&view, 2, client());
        let actions = write.on_event(reply(replicas[0], ReplicaReply::Forwarded(Err(refusal.clone()))), ms(1));
        assert_eq!(write_answer(&actions), Some(Err(refusal.clone())));
        let (mut write, _) = put(&view, 2, client());
        write.on_event(Event::Reply { from: replicas[0], result: Err(ReplicaError::Lost) }, ms(1));
        write.on_event(Event::Wake, ms(400));
        let actions = write.on_event(reply(replicas[1], ReplicaReply::Forwarded(Err(refusal))), ms(402));
        assert_eq!(write_answer(&actions), unavailable(0, Outcome::Unknown));
    }
}

/// A refusal of one replica is not final if another replica has written but did not reach W.
#[test]
fn a_refusal_after_a_failed_quorum_is_unknown() {
    let (_, view, replicas) = views(0);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Wake, ms(400));
    let failed = Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::Unknown };
    write.on_event(reply(replicas[1], ReplicaReply::Forwarded(Err(failed))), ms(410));
    let refusal =
        Failure::ConditionFailed { etag: None, context: CausalContext::default(), citations: Default::default() };
    let actions = write.on_event(reply(replicas[0], ReplicaReply::Forwarded(Err(refusal))), ms(420));
    assert_eq!(write_answer(&actions), unavailable(0, Outcome::Unknown));
}

/// A refusal of one replica does not tell what a silent replica did. That one is waited for, but not until the deadline.
#[test]
fn a_refusal_beside_a_silent_replica_is_unknown_before_long() {
    let (_, view, replicas) = views(0);
    let refused = || {
        let failure =
            Failure::ConditionFailed { etag: None, context: CausalContext::default(), citations: Default::default() };
        reply(replicas[1], ReplicaReply::Forwarded(Err(failure)))
    };
    let begin = || {
        let (mut write, _) = put(&view, 2, client());
        write.on_event(Event::Wake, ms(400));
        let actions = write.on_event(refused(), ms(410));
        assert_eq!(write_answer(&actions), None);
        assert!(actions.iter().any(|a| matches!(a, Action::WakeAt(at) if *at == ms(810))), "{actions:?}");
        write
    };
    let actions = begin().on_event(Event::Wake, ms(810));
    assert_eq!(write_answer(&actions), unavailable(0, Outcome::Unknown));
    // The silent replica had not begun, so the refusal is final.
    let actions = begin().on_event(reply(replicas[0], ReplicaReply::Refused(Refusal::Expired)), ms(500));
    assert!(matches!(write_answer(&actions), Some(Err(Failure::ConditionFailed { .. }))), "{actions:?}");
}

/// C1: a replica that is damaged, or cannot judge a condition, forwards a write of its own client. It never forwards a
/// write that was forwarded to it.
#[test]
fn a_damaged_or_distrusted_replica_forwards_only_its_own_clients_writes() {
    let (view, _, replicas) = views(0);
    for reason in [StoreError::Damaged, StoreError::Distrusted] {
        let (mut write, _) = put(&view, 2, client());
        let actions = write.on_event(Event::Updated(Err(reason.clone())), ms(1));
        assert_eq!(forwards(&actions).pop().unwrap().0, replicas[1]);
        let (mut write, _) = put(&view, 2, Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE });
        let actions = write.on_event(Event::Updated(Err(reason)), ms(1));
        assert_eq!(write_answer(&actions), unavailable(0, Outcome::NotApplied));
        assert!(sends(&actions).is_empty());
    }
}

#[test]
fn a_forwarded_write_that_comes_too_late_is_not_begun() {
    let (_, view, _) = views(0);
    let (_, actions) = put(&view, 2, client());
    let (_, sent) = forwards(&actions).pop().unwrap();
    let request = sent.clone().into_request(ms(399), DEADLINE).unwrap();
    assert_eq!(
        (request.origin, request.deadline),
        (Origin::Peer { exclusive_until: DEADLINE + ms(1), begin_until: DEADLINE + ms(1) }, DEADLINE + ms(4_980 - 399))
    );
    assert_eq!(sent.into_request(ms(400), DEADLINE).unwrap_err(), Refusal::Expired);
}

/// C13: a replica that cannot judge a condition forwards the write to the replica that every other node asks next, not to
/// the nearest one.
#[test]
fn a_condition_is_judged_by_the_next_replica_in_the_order_of_all_nodes() {
    let layout_with = |alone: u128| {
        let zone = |id| if id == alone { "b" } else { "a" };
        let members = (1..=3).map(|id| Member { id: NodeId(id), zone: zone(id).into(), weight: 1 }).collect();
        Arc::new(Layout::bootstrap(members, PartitionCount::new(8).unwrap(), n()).unwrap())
    };
    let with_alone = |alone: u128| {
        let layout = layout_with(alone);
        let first = layout.replicas(layout.partition_of(key().token()))[0];
        let view = view_of(first, layout, |_| Liveness::Up);
        let replicas = view.replicas(key().token(), n()).to_vec();
        (replicas[1] == NodeId(alone)).then_some((view, replicas))
    };
    let (view, replicas) = (1..=3).find_map(with_alone).expect("the second owner is alone in its zone");
    let (mut write, _) = put_if(&view, 2, client(), Some(Condition::Absent));
    let read = voted(Object::default(), 2, 3);
    write.on_read(Event::CaughtUp(Box::new(Ok(read))), ms(1));
    let actions = write.on_event(Event::Updated(Err(StoreError::Distrusted)), ms(1));
    assert_eq!(forwards(&actions).pop().unwrap().0, replicas[1]);
}

#[test]
fn a_serial_write_goes_to_the_judge_although_it_has_no_condition() {
    let (of_evaluator, of_other, replicas) = views(0);
    let of_replica = Arc::new(View::new(replicas[2], of_evaluator.topology().clone(), |_| Liveness::Up));
    let first_asked = |view: &Arc<View>, is_serial| {
        let mut request = write_request(2, QuorumKind::Strict, client());
        request.locality.is_serial = is_serial;
        forwards(&DrivenWrite::start(request, view).1).pop().map(|(to, _)| to)
    };
    assert_eq!(first_asked(&of_replica, false), None);
    let asked = [&of_evaluator, &of_replica, &of_other].map(|view| first_asked(view, true));
    assert_eq!(asked, [None, Some(replicas[0]), Some(replicas[0])]);
}

/// The second replica may have found the receipt that the silent one has left for this very request.
#[test]
fn an_answer_stays_replayed_only_if_no_other_replica_may_have_begun_the_write() {
    let (_, view, replicas) = views(0);
    let refused = Ok(ReplicaReply::Refused(Refusal::Damaged));
    for (first, is_replayed) in [(refused, true), (Err(ReplicaError::Lost), false)] {
        let (mut write, _) = put(&view, 2, client());
        write.on_event(Event::Reply { from: replicas[0], result: first }, ms(1));
        write.on_event(Event::Wake, ms(400));
        let replayed = ReplicaReply::Forwarded(Ok(WriteAnswer { is_replayed: true, ..success() }));
        let actions = write.on_event(reply(replicas[1], replayed), ms(400));
        assert_eq!(write_answer(&actions), Some(Ok(WriteAnswer { is_replayed, ..success() })));
    }
}
