//! C14 and C15: requests whose partition changes hands.

use super::moving_partition::*;
use super::*;
use rondo_coordinator::{MovedReplicas, ZonedNode};
use rondo_ring::Epoch;

pub(super) fn merged(write: &mut DrivenWrite, from: NodeId) -> Actions {
    write.on_event(reply(from, ReplicaReply::Merged), ms(2))
}

pub(super) fn acks(actions: &Actions) -> Option<u8> {
    write_answer(actions).map(|answer| answer.unwrap().acks)
}

pub(super) fn updates(actions: &Actions) -> usize {
    actions.iter().filter(|action| matches!(action, Action::UpdateHere { .. })).count()
}

fn hinted_here(actions: &Actions) -> Vec<NodeId> {
    actions.iter().filter_map(|a| if let Action::HintHere { target, .. } = a { Some(*target) } else { None }).collect()
}

/// C14: the receiver gets the write, but does not count for the old replicas. Two replicas that stay count for both sets.
#[test]
fn a_write_needs_w_of_the_old_and_of_the_new_replicas() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    for step in [1, 2] {
        let (mut write, sent) = moving.write(here, step, 2);
        assert_eq!(sent, sorted(vec![other, moving.source, moving.receiver]));
        write.on_event(Event::Durable(Ok(())), ms(2));
        assert_eq!(acks(&merged(&mut write, moving.source)), None, "the new owners lack an acknowledgement");
        assert_eq!(acks(&merged(&mut write, moving.receiver)), Some(2));
        assert!(!write.is_finished());
        merged(&mut write, other);
        assert!(write.is_finished());
        let (mut write, _) = moving.write(here, step, 2);
        write.on_event(Event::Durable(Ok(())), ms(2));
        assert_eq!(acks(&merged(&mut write, other)), Some(2));
    }
}

/// C14: a node that only takes writes forwards those of its clients. One that was forwarded to it is refused.
#[test]
fn only_replicas_that_reads_ask_coordinate() {
    let moving = Move::new();
    for (step, node) in [(1, moving.receiver), (2, moving.source)] {
        let view = moving.view(node, step);
        let (_, actions) = put(&view, 2, client());
        let (to, _) = forwards(&actions).pop().unwrap();
        assert!(view.replicas(key().token(), n()).contains(&to));
        let (write, actions) = put(&view, 2, Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE });
        let replicas = MovedReplicas { n: Some(n().into()), ..*moving.refusal(step, write.planned()) };
        assert_eq!(write_answer(&actions), Some(Err(Failure::Moved(Box::new(replicas)))));
        assert!(write.is_finished());
    }
}

/// C15: the replica that refused and the new one get the write. The others get it once, and their acknowledgements count.
#[test]
fn a_write_follows_its_partition() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, sent) = moving.write(here, 0, 2);
    let planned = write.planned();
    assert_eq!(sent, sorted(vec![other, moving.source]));
    let actions = write.on_event(moving.refuses(other, 1, planned), ms(2));
    assert_eq!(merged_at(&actions), sorted(vec![other, moving.receiver]));
    assert_eq!(write.planned(), moving.refusal(1, planned).since);
    write.on_event(Event::Durable(Ok(())), ms(2));
    assert_eq!(acks(&merged(&mut write, moving.source)), None);
    assert_eq!(acks(&merged(&mut write, other)), Some(3));
    merged(&mut write, moving.receiver);
    assert!(write.is_finished());
}

/// Every replica has refused, one after the other. None counts as failed, and each gets the write once more.
#[test]
fn all_replicas_may_refuse() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    for step in 1..=3 {
        let (mut write, _) = moving.write(here, 0, 3);
        let planned = write.planned();
        let first = write.on_event(moving.refuses(other, step, planned), ms(2));
        assert_eq!(merged_at(&first), sorted(vec![other, moving.receiver]));
        let second = write.on_event(moving.refuses(moving.source, step, planned), ms(2));
        assert_eq!(merged_at(&second), if step == 3 { vec![] } else { vec![moving.source] });
        write.on_event(Event::Durable(Ok(())), ms(3));
        merged(&mut write, other);
        let last = merged(&mut write, moving.receiver);
        let last = if step == 3 { last } else { merged(&mut write, moving.source) };
        assert_eq!(acks(&last), Some(3), "step {step}");
        assert!(write.is_finished());
    }
}

/// The move goes on while the write runs: only the acknowledgement of the replica that stays outlasts a step.
#[test]
fn a_write_follows_several_steps() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, _) = moving.write(here, 0, 2);
    for step in 1..=3 {
        let planned = write.planned();
        let expected = [other, moving.receiver].into_iter().chain((step == 2).then_some(moving.source)).collect();
        assert_eq!(merged_at(&write.on_event(moving.refuses(other, step, planned), ms(2))), sorted(expected));
        if step < 3 {
            merged(&mut write, moving.receiver);
        }
    }
    assert_eq!(acks(&write.on_event(Event::Durable(Ok(())), ms(3))), None, "the receiver may have gone and returned");
    assert_eq!(acks(&merged(&mut write, moving.receiver)), Some(2));
}

/// A request follows a limited number of moves. Then the replica that refuses has failed, and gets a hint.
#[test]
fn a_write_does_not_follow_forever() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, _) = moving.write(here, 0, 2);
    write.on_event(Event::Durable(Ok(())), ms(2));
    let refuse = |write: &mut DrivenWrite, since| {
        let replicas = MovedReplicas { since: Epoch(since), ..*moving.refusal(3, write.planned()) };
        write.on_event(reply(other, ReplicaReply::Moved(Box::new(replicas))), ms(2))
    };
    for since in 10..14 {
        assert!(merged_at(&refuse(&mut write, since)).contains(&other));
    }
    let actions = refuse(&mut write, 14);
    assert_eq!((merged_at(&actions), hinted_here(&actions)), (vec![], vec![other]));
}

/// C10: the client has its answer, and all replicas still get the write.
#[test]
fn a_write_follows_after_its_answer() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, _) = moving.write(here, 0, 1);
    assert_eq!(acks(&write.on_event(Event::Durable(Ok(())), ms(2))), Some(1));
    let planned = write.planned();
    let actions = write.on_event(moving.refuses(other, 2, planned), ms(3));
    assert_eq!((merged_at(&actions), write_answer(&actions)), (sorted(vec![other, moving.receiver]), None));
    for replica in [moving.source, other, moving.receiver] {
        assert!(!write.is_finished());
        merged(&mut write, replica);
    }
    assert!(write.is_finished());
}

/// C11: a receiver does not know yet that it is one, or knows it and has not raised its fences yet. It gets a hint, or the
/// write later if W needs it.
#[test]
fn a_receiver_that_is_behind_is_not_waited_for_unless_needed() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    for (w, is_needed, known) in [(2, false, 0), (2, false, 1), (3, true, 0), (3, true, 1)] {
        let (mut write, _) = moving.write(here, 1, w);
        write.on_event(Event::Durable(Ok(())), ms(2));
        let planned = write.planned();
        let actions = write.on_event(moving.refuses(moving.receiver, known, planned), ms(2));
        assert_eq!((write.planned(), write_answer(&actions)), (planned, None));
        assert_eq!(hinted_here(&actions), []);
        assert_eq!(wakes_at(&actions), Some(ms(22)));
        if is_needed {
            assert_eq!(merged_at(&write.on_event(Event::Wake, ms(22))), [moving.receiver]);
            merged(&mut write, moving.source);
            merged(&mut write, other);
            assert_eq!(acks(&merged(&mut write, moving.receiver)), Some(3));
        } else {
            assert_eq!(acks(&merged(&mut write, other)), Some(2));
            assert_eq!(hinted_here(&write.on_event(Event::Wake, ms(22))), [moving.receiver]);
        }
    }
}

/// The members change again, and the receiver begins its copy anew. What it has acknowledged before may be gone.
#[test]
fn a_receiver_that_begins_anew_acknowledges_anew() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    for acknowledged_before in [true, false] {
        let (mut write, _) = moving.write(here, 1, 2);
        write.on_event(Event::Durable(Ok(())), ms(2));
        if acknowledged_before {
            merged(&mut write, moving.receiver);
        }
        let replicas = MovedReplicas { since: Epoch(10), ..*moving.refusal(1, write.planned()) };
        let actions = write.on_event(reply(other, ReplicaReply::Moved(Box::new(replicas))), ms(3));
        assert_eq!(merged_at(&actions), sorted(vec![other, moving.source, moving.receiver]));
        if !acknowledged_before {
            merged(&mut write, moving.receiver);
        }
        merged(&mut write, moving.source);
        assert_eq!(acks(&merged(&mut write, moving.source)), None);
        assert_eq!(acks(&merged(&mut write, moving.receiver)), Some(2));
    }
}

/// This node's store refuses, so nothing was begun. A replica that stays begins again, and one that is none any more
/// forwards the write.
#[test]
fn a_write_that_has_not_begun_begins_anew() {
    let moving = Move::new();
    for node in [moving.stays[0], moving.source] {
        let (mut write, _) = put(&moving.view(node, 0), 2, client());
        let actions = write.on_event(Event::Moved(moving.refusal(2, write.planned())), ms(1));
        assert_eq!((updates(&actions), forwards(&actions).len()), if node == moving.source { (0, 1) } else { (1, 0) });
        if node == moving.source {
            let (to, _) = forwards(&actions).pop().unwrap();
            assert!(moving.stays.contains(&to) || to == moving.receiver);
        }
    }
    // A write is never forwarded twice. Its sender asks the present replicas.
    let peer = Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE };
    let (mut write, _) = put(&moving.view(moving.source, 0), 2, peer);
    let replicas = moving.refusal(2, write.planned());
    let actions = write.on_event(Event::Moved(replicas.clone()), ms(1));
    assert_eq!(write_answer(&actions), Some(Err(Failure::Moved(replicas))));
    assert!(write.is_finished());
}

/// C1: a write that is stored here keeps its dot and its coordinator. This node's acknowledgement counts as long as it
/// is a replica.
#[test]
fn a_source_completes_what_it_has_begun() {
    let moving = Move::new();
    let [one, other] = moving.stays;
    for step in [2, 3] {
        let (mut write, _) = moving.write(moving.source, 0, 2);
        let planned = write.planned();
        let actions = write.on_event(moving.refuses(one, step, planned), ms(2));
        assert_eq!(merged_at(&actions), sorted(vec![one, moving.receiver]));
        write.on_event(Event::Durable(Ok(())), ms(2));
        assert_eq!(acks(&merged(&mut write, one)), None, "this node is no new owner");
        assert_eq!(acks(&merged(&mut write, other)), Some(2));
        merged(&mut write, moving.receiver);
        assert!(write.is_finished());
    }
}

/// This node learns from another replica that it is one, before its own store does. It waits for its store.
#[test]
fn a_write_waits_for_its_own_store() {
    let moving = Move::new();
    let (mut write, actions) = put(&moving.view(moving.receiver, 2), 2, client());
    assert_eq!(updates(&actions), 1);
    for (refused, at) in [(0, 20), (20, 60), (60, 140)] {
        let actions = write.on_event(Event::Moved(moving.refusal(1, write.planned())), ms(refused));
        assert_eq!((wakes_at(&actions), write_answer(&actions)), (Some(ms(at)), None));
        assert_eq!(updates(&write.on_event(Event::Wake, ms(at))), 1);
    }
    write.on_event(Event::Moved(moving.refusal(1, write.planned())), ms(141));
    let ended = write.on_event(Event::Wake, DEADLINE);
    assert!(matches!(write_answer(&ended), Some(Err(Failure::TimedOut { .. }))) && write.is_finished());
}

/// C12: a blind write covers what a replica has kept beside it, also if the partition moves meanwhile. Each acknowledgement
/// counts for the round that it belongs to.
#[test]
fn a_second_round_follows_too() {
    let moving = Move::new();
    let [one, other] = moving.stays;
    for earlier in [true, false] {
        let (mut write, _) = moving.write(moving.source, 0, 2);
        let planned = write.planned();
        write.on_event(Event::Durable(Ok(())), ms(2));
        let kept = Dot { actor: ActorId(if earlier { 0 } else { 9 }), counter: if earlier { 1 } else { 9 } };
        let kept: CausalContext = [kept].into_iter().collect();
        let second = write.on_event(
            reply(
                one,
                ReplicaReply::MergedConcurrent(Box::new(ConcurrentValues { dots: kept, values: 1, document: None })),
            ),
            ms(2),
        );
        assert_eq!(write_answer(&second), None);
        // This node's store has a newer topology.
        let again = write.on_event(Event::Moved(moving.refusal(2, planned)), ms(3));
        let rewrites = updates(&second) == 1;
        assert_eq!(updates(&again), usize::from(rewrites));
        if rewrites {
            assert_eq!(merged_at(&again), []);
            let sent = write.on_event(Event::Updated(Ok(updated())), ms(3));
            assert_eq!(merged_at(&sent), sorted(vec![one, other, moving.receiver]));
            write.on_event(Event::Durable(Ok(())), ms(3));
        } else {
            let here = again.iter().filter(|action| matches!(action, Action::MergeHere { .. }));
            assert_eq!((here.count(), merged_at(&again)), (1, vec![moving.receiver]));
            write.on_event(Event::MergedHere(Ok(())), ms(3));
        }
        // The first round reached this replica before its topology changed.
        assert_eq!(acks(&merged(&mut write, other)), None);
        merged(&mut write, one);
        assert_eq!(acks(&merged(&mut write, other)), Some(2), "{rewrites}");
    }
}

/// A PUT must not cover a later one with its first dot, because that one may cover it too, and both would be gone. The store
/// has refused the later dot here, so the new replica gets the first version as it was.
#[test]
fn a_new_replica_gets_the_first_version_as_it_was() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, _) = moving.write(here, 0, 2);
    write.on_event(Event::Durable(Ok(())), ms(2));
    assert_eq!(updates(&concurrent(&mut write, other, ms(2))), 1);
    write.on_event(Event::Updated(Err(StoreError::Engine(EngineError::Busy))), ms(3));
    let sent = merges(&write.on_event(moving.refuses(moving.source, 1, write.planned()), ms(4)));
    assert!(sent.contains(&(moving.receiver, Object::decode(&updated().object).unwrap())), "{sent:?}");
}

/// C13: the condition goes to the first of the present replicas, which judges all others as well.
#[test]
fn a_condition_is_judged_by_a_present_replica() {
    let moving = Move::new();
    let evaluate = |step| moving.view(moving.outsider, step).replicas(key().token(), n())[0];
    let view = moving.view(evaluate(0), 0);
    let (mut write, actions) = put_if(&view, 2, client(), Some(Condition::Absent));
    assert!(matches!(actions.last(), Some(Action::CatchUp(..))), "{actions:?}");
    let read = voted(Object::default(), 2, 3);
    write.on_read(Event::CaughtUp(Box::new(Ok(read))), ms(1));
    let others: Vec<ZonedNode> =
        [moving.receiver, moving.outsider].map(|node| ZonedNode { node, zone: "z".into() }).into();
    let moved = MovedReplicas { read_set: others, ..*moving.refusal(3, write.planned()) };
    let actions = write.on_event(Event::Moved(Box::new(moved)), ms(2));
    assert_eq!(forwards(&actions).pop().unwrap().0, moving.receiver);
}

/// The node that a write was forwarded to is no replica any more. It names the present ones, of which one may be this node.
#[test]
fn a_forwarded_write_follows_the_replicas() {
    let moving = Move::new();
    let refused = |replicas: MovedReplicas| ReplicaReply::Forwarded(Err(Failure::Moved(Box::new(replicas))));
    for (present, is_here) in [(NodeId(99), false), (moving.outsider, true)] {
        let present = [present, NodeId(98), NodeId(97)];
        let (mut write, actions) = put(&moving.view(moving.outsider, 0), 2, client());
        let (first, _) = forwards(&actions).pop().unwrap();
        let read_set = present.map(|node| ZonedNode { node, zone: "z".into() }).into();
        let replicas = MovedReplicas { read_set, ..*moving.refusal(3, write.planned()) };
        let actions = write.on_event(reply(first, refused(replicas)), ms(1));
        let asked: Vec<NodeId> = forwards(&actions).into_iter().map(|(to, _)| to).collect();
        assert_eq!((asked, updates(&actions)), if is_here { (vec![], 1) } else { (vec![present[0]], 0) });
    }
}

/// The new replica does not know yet that it is one. It is asked again a little later.
#[test]
fn a_write_waits_for_a_replica_that_is_behind() {
    let moving = Move::new();
    let (mut write, actions) = put(&moving.view(moving.outsider, 3), 2, client());
    let mut asked = forwards(&actions).pop().unwrap().0;
    let first = asked;
    for _ in 0..3 {
        let replicas = moving.refusal(1, write.planned());
        let actions = write.on_event(reply(asked, ReplicaReply::Forwarded(Err(Failure::Moved(replicas)))), ms(1));
        assert_eq!(write_answer(&actions), None);
        match forwards(&actions).pop() {
            Some((next, _)) => asked = next,
            None => assert_eq!(wakes_at(&actions), Some(ms(101))),
        }
    }
    assert_eq!(forwards(&write.on_event(Event::Wake, ms(101))).pop().unwrap().0, first);
}

/// C4, C15: whatever R is and how many replicas refuse, the read has R votes of present replicas. What was merged stays.
#[test]
fn a_read_follows_its_partition() {
    let moving = Move::new();
    let object = written(&Object::default(), 1, 1);
    for (r, step, before) in
        (1..=3).flat_map(|r| [2, 3].map(|step| (r, step))).flat_map(|(r, step)| [(r, step, false), (r, step, true)])
    {
        let (mut read, mut actions) = get(&moving.view(moving.source, 0), r, None);
        let planned = read.planned();
        let mut answer = None;
        let mut asked = Vec::new();
        if before && r > 1 {
            // One replica that stays has answered before it knew of the move.
            let (to, _) = sends(&actions).remove(0);
            let more = read.on_event(value(to, digest(&object)), ms(1));
            actions.retain(|action| !matches!(action, Action::Send { to: node, .. } if *node == to));
            actions.extend(more);
            asked.push(to);
        }
        while answer.is_none() {
            let mut next = Actions::new();
            for action in actions {
                let event = match action {
                    Action::ReadHere { .. } => Event::Moved(moving.refusal(step, planned)),
                    Action::Send { to, .. } if read.planned() == planned => moving.refuses(to, step, planned),
                    Action::Send { to, request: ReplicaRequest::Read { want, .. }, .. } => {
                        asked.push(to);
                        value(to, ReplicaValue::of(StoredKey::Found(object.encode()), want))
                    }
                    _ => continue,
                };
                next.extend(read.on_event(event, ms(2)));
            }
            answer = read_answer(&next);
            actions = next;
        }
        let answer = answer.unwrap().unwrap();
        assert_eq!((answer.acks, &*answer.object), (r, &object), "R={r}, step {step}");
        assert!(!asked.contains(&moving.source));
    }
}

/// A replica that is down becomes one only now. It has missed the write.
#[test]
fn a_new_replica_that_is_down_gets_a_hint() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let liveness = |node| if node == moving.outsider { Liveness::Down } else { Liveness::Up };
    let view = Arc::new(View::new(here, moving.steps[0].clone(), liveness));
    let (mut write, _) = put(&view, 2, client());
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(2));
    let read_set = [here, other, moving.outsider].map(|node| ZonedNode { node, zone: "z".into() }).into();
    let replicas = MovedReplicas { read_set, ..*moving.refusal(3, write.planned()) };
    let actions = write.on_event(reply(other, ReplicaReply::Moved(Box::new(replicas))), ms(3));
    assert_eq!((merged_at(&actions), hinted_here(&actions)), (vec![other], vec![moving.outsider]));
}

/// A node that keeps a hint for a replica becomes a replica itself. It counts once, for the replica that it replaced.
#[test]
fn a_fallback_that_becomes_a_replica_counts_once() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let request = write_request(2, QuorumKind::Sloppy, client());
    let (mut write, _) = DrivenWrite::start(request, &moving.view(here, 0));
    write.on_event(Event::Updated(Ok(updated())), ms(1));
    write.on_event(Event::Durable(Ok(())), ms(2));
    let lost = Event::Reply { from: moving.source, result: Err(ReplicaError::NotSent) };
    let (fallback, hint) = sends(&write.on_event(lost, ms(2))).remove(0);
    assert!(matches!(hint, ReplicaRequest::Hint { target, .. } if target == moving.source));
    let other_set = [here, other, fallback].map(|node| ZonedNode { node, zone: "z".into() }).into();
    let replicas = MovedReplicas { other_set, ..*moving.refusal(1, write.planned()) };
    let actions = write.on_event(reply(other, ReplicaReply::Moved(Box::new(replicas))), ms(3));
    assert!(!merged_at(&actions).contains(&fallback) && merged_at(&actions).contains(&other), "{actions:?}");
    assert_eq!(acks(&merged(&mut write, fallback)), None, "the new owners lack an acknowledgement");
    assert_eq!(acks(&merged(&mut write, other)), Some(3));
}

/// A fallback that refuses is asked for its hints again.
#[test]
fn a_sloppy_read_follows_too() {
    let moving = Move::new();
    let (r, quorum) = (ConsistencyLevel::Count(2), QuorumKind::Sloppy);
    let request = ReadRequest {
        key: key(),
        n: n().into(),
        r,
        quorum,
        at_least: None,
        unsettled: None,
        siblings_bytes_max: None,
        deadline: DEADLINE,
    };
    let view = moving.view(moving.stays[0], 0);
    let (mut read, _) = Read::start(request, &view, |_| None, &CoordinatorOptions::default(), Now::ZERO);
    read.on_event(Event::ReadHere(StoredKey::Missing), ms(1));
    let lost = |from| Event::Reply { from, result: Err(ReplicaError::NotSent) };
    let mut asked = [moving.stays[1], moving.source]
        .map(|replica| reads(&read.on_event(lost(replica), ms(1)), ReplyContent::Hinted));
    let fallback = asked[1].pop().unwrap();
    let refused = read.on_event(moving.refuses(fallback, 1, read.planned()), ms(2));
    assert_eq!(reads(&refused, ReplyContent::Hinted), [fallback]);
    let answer = read_answer(&read.on_event(value(fallback, ReplicaValue::Missing), ms(3))).unwrap().unwrap();
    assert_eq!((answer.acks, answer.sloppy), (2, true));
}

/// The one replica that remains has voted before it copied the others.
#[test]
fn a_read_keeps_no_vote_if_n_changes() {
    let moving = Move::new();
    let replicas = moving.view(moving.outsider, 0).replicas(key().token(), n()).to_vec();
    let (mut read, _) = get(&moving.view(moving.outsider, 0), 3, None);
    read.on_event(value(replicas[0], ReplicaValue::Missing), ms(1));
    let one = Some(ReplicationFactor::new(1).unwrap().into());
    let resized = MovedReplicas { since: Epoch(10), n: one, ..*moving.refusal(0, read.planned()) };
    let actions = read.on_event(reply(replicas[1], ReplicaReply::Moved(Box::new(resized))), ms(2));
    assert!(read_answer(&actions).is_none(), "{actions:?}");
    assert!(matches!(sends(&actions)[..], [(to, _)] if to == replicas[0]), "{actions:?}");
}

/// Its receiver may have copied the place of the key already.
#[test]
fn no_hint_goes_to_a_replica_that_hands_the_key_over() {
    let moving = Move::new();
    let takers = |step| sorted(moving.view(moving.outsider, step).lasting_replicas(key().token(), n()).to_vec());
    let with = |further: &[NodeId]| sorted([&moving.stays, further].concat());
    assert_eq!([0, 1, 2].map(takers), [with(&[moving.source]), with(&[]), with(&[moving.receiver])]);
}
