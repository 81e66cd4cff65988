//! C10 and the sloppy quorum: replicas that are away get what they have missed, and fallbacks stand in for them.

use super::*;

/// C10 in a strict quorum: the hint is kept here and does not count. The replica gets exactly what it missed.
#[test]
fn a_replica_that_is_down_gets_what_it_missed() {
    let mut world = World::new(5);
    let replicas = world.replicas();
    world.put(replicas[0], 3, STRICT, "before").unwrap();
    world.lose(&replicas[2..]);
    let answer = world.put(replicas[0], 2, STRICT, "after").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (2, 1, false));
    assert_eq!(world.targets(replicas[0]), [replicas[2]]);
    let refused = world.put(replicas[0], 3, STRICT, "more").unwrap_err();
    assert_eq!(refused, Failure::Unavailable { required: 3, acked: 0, n: 3, outcome: Outcome::NotApplied });
    world.back();
    world.deliver();
    assert_eq!((world.held(replicas[2]), world.targets(replicas[0])), (vec!["after".to_owned()], vec![]));
}

/// C10: a replica that was not known to be down gets what it missed too, once this node's own write is durable.
#[test]
fn a_replica_that_does_not_answer_gets_what_it_missed() {
    let mut world = World::new(5);
    let replicas = world.replicas();
    world.unreachable.insert(replicas[1]);
    world.put(replicas[0], 1, STRICT, "one").unwrap();
    assert_eq!(world.targets(replicas[0]), [replicas[1]]);
    world.unreachable.insert(replicas[2]);
    let unmet = world.put(replicas[0], 2, STRICT, "two").unwrap_err();
    assert_eq!(unmet, Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::Unknown });
    world.back();
    world.deliver();
    assert_eq!(world.held(replicas[1]), ["two"]);
    assert_eq!(world.held(replicas[2]), ["two"]);
}

/// A sloppy quorum takes a write while two of three replicas are gone. Those two have the write once they are back.
#[test]
fn a_sloppy_write_with_two_of_three_replicas_gone_is_on_them_later() {
    for known in [true, false] {
        let mut world = World::new(5);
        let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
        if known {
            world.lose(&replicas[1..]);
        } else {
            world.unreachable.extend(&replicas[1..]);
        }
        let answer = world.put(replicas[0], 2, SLOPPY, "red").unwrap();
        assert!(answer.acks >= 2 && answer.sloppy && answer.hinted >= 1, "{answer:?}");
        assert_eq!(world.targets(fallbacks[0]).len(), 1);
        assert_eq!(world.held(fallbacks[0]), Vec::<String>::new(), "a fallback is not an owner");
        world.back();
        world.deliver();
        for &replica in &replicas {
            assert_eq!(world.held(replica), ["red"]);
        }
    }
}

/// A node counts once, so a cluster of three has no fallbacks.
#[test]
fn without_further_nodes_a_sloppy_quorum_is_a_strict_one() {
    let mut world = World::new(3);
    let replicas = world.replicas();
    world.lose(&replicas[1..]);
    let refused = world.put(replicas[0], 2, SLOPPY, "red").unwrap_err();
    assert_eq!(refused, Failure::Unavailable { required: 2, acked: 0, n: 3, outcome: Outcome::NotApplied });
    let answer = world.put(replicas[0], 1, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (1, 2, false));
    assert!(matches!(world.get(replicas[0], 2, SLOPPY), Err(Failure::Unavailable { required: 2, acked: 1, .. })));
}

/// If all replicas are there, a sloppy quorum is a strict one, and the answer says so.
#[test]
fn no_fallback_replaces_a_replica_that_is_up() {
    let world = World::new(5);
    let replicas = world.replicas();
    let answer = world.put(replicas[0], 3, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (3, 0, false));
    assert!(!world.get(replicas[0], 3, SLOPPY).unwrap().sloppy);
    assert!((1..=5).all(|node| world.targets(NodeId(node)).is_empty()));
}

/// C1: if no replica can be reached, a fallback coordinates. The replicas then hold one version with one dot.
#[test]
fn with_all_replicas_gone_a_stand_in_coordinates_once() {
    for (entry, known) in [(0, true), (0, false), (1, true), (1, false)] {
        let mut world = World::new(5);
        let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
        if known {
            world.lose(&replicas);
        } else {
            world.unreachable.extend(&replicas);
        }
        let first = world.put(fallbacks[entry], 2, SLOPPY, "first").unwrap();
        assert_eq!((first.acks, first.n, first.sloppy), (2, 3, true));
        let second = world.put(fallbacks[entry], 2, SLOPPY, "second").unwrap();
        assert!(second.dot > first.dot && second.siblings == 1, "the write builds on the hints");
        let read = world.get(fallbacks[1 - entry], 2, SLOPPY).unwrap();
        assert_eq!((texts(&read.object), read.acks, read.sloppy), (vec!["second".to_owned()], 2, true));
        let strict = world.put(fallbacks[entry], 1, STRICT, "never").unwrap_err();
        assert!(matches!(strict, Failure::Unavailable { outcome: Outcome::NotApplied, .. }), "{strict:?}");
        world.back();
        world.deliver();
        for &replica in &replicas {
            let object = Store::decode(&world.store(replica).stored(&key())).unwrap();
            assert_eq!(object.dots().collect::<Vec<_>>(), [second.dot], "entry {entry}, known {known}");
        }
    }
}

/// A fallback does not hold the key, so it cannot judge a condition on it.
#[test]
fn no_stand_in_judges_a_condition() {
    let mut world = World::new(5);
    world.lose(&world.replicas());
    let conditional = Change { condition: Some(Condition::Absent), ..change(Some("red")) };
    let refused = world.run_write(world.fallbacks()[0], request(1, SLOPPY, conditional)).unwrap_err();
    assert!(matches!(refused, Failure::Unavailable { outcome: Outcome::NotApplied, .. }), "{refused:?}");
}

/// C4: fallbacks that keep nothing of the key are not an answer alone, but they count beside a replica's vote.
#[test]
fn stand_ins_that_know_of_nothing_are_no_answer() {
    let mut world = World::new(5);
    let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
    world.put(replicas[0], 3, STRICT, "red").unwrap();
    world.lose(&replicas[1..]);
    let read = world.get(replicas[0], 2, SLOPPY).unwrap();
    assert_eq!((texts(&read.object), read.acks, read.sloppy), (vec!["red".to_owned()], 2, true));
    world.lose(&replicas);
    assert!(matches!(world.get(fallbacks[0], 1, SLOPPY), Err(Failure::Unavailable { .. })));
    assert!(matches!(world.get(fallbacks[0], 1, STRICT), Err(Failure::Unavailable { .. })));
}

/// The context names a write that only a fallback has. A sloppy read finds it there.
#[test]
fn a_context_is_found_where_it_is_kept() {
    let mut world = World::new(5);
    let replicas = world.replicas();
    world.put(replicas[0], 3, STRICT, "old").unwrap();
    world.lose(&replicas[..2]);
    let written = world.put(replicas[2], 2, SLOPPY, "new").unwrap();
    world.back();
    world.lose(&replicas[2..]);
    let context = Some(written.context);
    let read = world.get_at_least(replicas[0], 2, SLOPPY, context.clone()).unwrap();
    assert_eq!(texts(&read.object), ["new"]);
    assert_eq!(world.held(replicas[1]), ["new"], "C7: owners that lack the write get it");
    let strict = world.get_at_least(replicas[0], 2, STRICT, context).unwrap();
    assert_eq!(texts(&strict.object), ["new"], "the owners have it after the repair");
}

/// Every replica has seen all that the context names. A fallback has not.
#[test]
fn only_a_replica_stands_for_the_settled_part_of_a_context() {
    let mut world = World::new(5);
    let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
    let read = |world: &World, context: &CausalContext| {
        let (r, deadline) = (ConsistencyLevel::Count(1), Duration::from_secs(5));
        let (at_least, unsettled) = (Some(context.clone()), Some(Box::default()));
        let request = ReadRequest {
            key: key(),
            n: n().into(),
            r,
            quorum: SLOPPY,
            at_least,
            unsettled,
            siblings_bytes_max: None,
            deadline,
        };
        world.run_read(fallbacks[0], request).map(|answer| texts(&answer.object))
    };
    let seen = world.put(replicas[0], 3, STRICT, "seen").unwrap().context;
    let mut with_reaped = seen.clone();
    with_reaped.insert(Dot { actor: ActorId(99), counter: 1 });
    assert_eq!(read(&world, &with_reaped).unwrap(), ["seen"]);

    world.lose(&replicas);
    let hinted = world.put(fallbacks[0], 1, SLOPPY, "hinted").unwrap().context;
    assert!(matches!(read(&world, &seen), Err(Failure::ContextNotReached)));
    assert_eq!(read(&world, &hinted).unwrap(), ["hinted"], "a hint that has all of a context needs no owner");
}

/// If a fallback cannot be reached, the next one is asked.
#[test]
fn the_next_one_is_asked_where_one_refuses() {
    let mut world = World::new(5);
    let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
    world.unreachable.insert(fallbacks[0]);
    world.lose(&replicas[1..2]);
    let answer = world.put(replicas[0], 3, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.sloppy), (3, true));
    assert_eq!(world.targets(fallbacks[1]), [replicas[1]]);
    assert!(matches!(world.store(fallbacks[0]).hints().stored(&key()).stored, StoredKey::Missing));
}

/// A silent replica is not waited for until the deadline. After a while its fallback is asked, and one of the two counts.
#[test]
fn a_silent_replica_is_stood_in_for_after_a_while() {
    let world = World::new(5);
    let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
    let (mut write, _) = DrivenWrite::start(request(2, SLOPPY, change(Some("red"))), &world.view(replicas[0]));
    let of_update = updated(|done| {
        world.store(replicas[0]).update(&key(), &change(Some("red")), &[], Epoch::ANY, IoMode::Blocking, || Some(done))
    });
    let mut hints = Vec::new();
    let mut wakes = None;
    for event in of_update {
        for action in write.on_event(event, Now::ZERO) {
            if let Action::WakeAt(at) = action {
                wakes = Some(at);
            }
        }
    }
    assert_eq!(wakes, Some(Duration::from_millis(400)));
    for action in write.on_event(Event::Wake, Duration::from_millis(400)) {
        if let Action::Send { to, request: ReplicaRequest::Hint { target, .. }, .. } = action {
            hints.push((to, target));
        }
    }
    hints.sort_by_key(|(to, _)| fallbacks.iter().position(|node| node == to));
    assert_eq!(hints.iter().map(|(to, _)| *to).collect::<Vec<_>>(), fallbacks);
    let reply = Event::Reply { from: hints[0].0, result: Ok(ReplicaReply::Merged) };
    let answered = write.on_event(reply, Duration::from_millis(401));
    let answer =
        answered.iter().find_map(|a| if let Action::AnswerWrite(result) = a { Some(result.clone()) } else { None });
    let answer = answer.unwrap().unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (2, 1, true));
    for from in [hints[0].1, hints[1].1, hints[1].0] {
        let reply = Event::Reply { from, result: Ok(ReplicaReply::Merged) };
        assert!(write.on_event(reply, Duration::from_millis(500)).is_empty());
    }
    assert!(write.is_finished());
}
