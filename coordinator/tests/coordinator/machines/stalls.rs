//! Writes beside a node that has stalled, or that cannot write (C20 to C22).

use rondo_ring::{Measurements, Responsiveness};

use super::*;

/// The view of the node `this`, with a failover delay of 50 ms.
fn measured(this: NodeId, stalled: &[NodeId]) -> Arc<View> {
    let lagging = stalled.iter().map(|node| (*node, Responsiveness::Stalled)).collect();
    let view = View::new(this, views(0).0.topology().clone(), |_| Liveness::Up);
    Arc::new(view.with_measurements(Measurements { failover_delay: Some(ms(50)), lagging, ..Measurements::default() }))
}

/// The node that is asked to coordinate, and its time to begin.
fn asked(actions: &Actions) -> Option<(NodeId, u32)> {
    forwards(actions).pop().map(|(to, write)| (to, write.start_within_ms))
}

#[test]
fn a_stalled_replica_is_passed_over_once_it_can_no_longer_begin() {
    let (_, other, replicas) = views(0);
    let healthy = measured(other.this(), &[]);
    let stalled = measured(other.this(), &replicas[..1]);
    let (mut write, actions) = put(&healthy, 2, client());
    assert_eq!(asked(&actions), Some((replicas[0], 50)));
    assert_eq!(asked(&write.wake_in(&stalled, ms(49))), None);
    assert_eq!(asked(&write.wake_in(&healthy, ms(50))), None, "an owner that is only late keeps the write");
    assert_eq!(asked(&write.wake_in(&stalled, ms(60))), Some((replicas[1], 400)));
    assert_eq!(asked(&put(&stalled, 2, client()).1), Some((replicas[1], 50)));
}

#[test]
fn a_replica_that_needed_more_time_is_asked_again() {
    let (_, other, replicas) = views(0);
    let without_second_round = ReplicaReply::Forwarded(unavailable(2, Outcome::Unknown).unwrap());
    for (late, is_repeated) in [(ReplicaReply::Refused(Refusal::Expired), false), (without_second_round, true)] {
        let (mut write, _) = put(&measured(other.this(), &[]), 2, client());
        let actions = write.on_event(reply(replicas[0], late), ms(70));
        assert_eq!(asked(&actions), Some((replicas[0], 400)));
        assert_eq!(forwards(&actions)[0].1.change.attempt.is_retry, is_repeated);
    }
}

/// C22
#[test]
fn a_write_whose_slow_quorum_left_no_time_for_the_second_round_is_retried() {
    let (_, view, replicas) = views(1);
    let (mut write, actions) = put(&view, 2, client());
    assert_eq!(asked(&actions), Some((replicas[0], 400)));

    let without_second_round = ReplicaReply::Forwarded(unavailable(2, Outcome::Unknown).unwrap());
    let (to, retry) = forwards(&write.on_event(reply(replicas[0], without_second_round), ms(600))).remove(0);
    assert!(to == replicas[0] && retry.change.attempt.is_retry);
}

#[test]
fn a_failed_condition_is_reported_once_the_stalled_judge_has_declined() {
    let (_, _, replicas) = views(0);
    let (mut write, _) = put_if(&measured(replicas[1], &[]), 2, client(), Some(Condition::Present));
    write.wake_in(&measured(replicas[1], &replicas[..1]), ms(50));
    write.on_read(found(Object::default()), ms(51));
    let failed = StoreError::ConditionFailed { etag: None, context: Default::default(), citations: Default::default() };
    assert_eq!(write_answer(&write.on_event(Event::Updated(Err(failed)), ms(52))), None);
    let actions = write.on_event(reply(replicas[0], ReplicaReply::Refused(Refusal::Expired)), ms(300));
    assert!(matches!(write_answer(&actions), Some(Err(Failure::ConditionFailed { .. }))), "{actions:?}");
}

#[test]
fn a_stalled_judge_stays_if_the_majority_needs_it() {
    let (_, _, replicas) = views(0);
    let view = measured(replicas[1], &[replicas[0], replicas[2]]);
    let (mut write, actions) = put_if(&view, 1, client(), Some(Condition::Absent));
    assert_eq!(asked(&actions), Some((replicas[0], 50)));
    assert!(matches!(write.wake_in(&view, ms(60))[..], [Action::WakeAt(_)]));
}

/// C22
#[test]
fn a_coordinator_keeps_a_write_for_as_long_as_its_w_needs_it() {
    let (_, view, replicas) = views(1);
    for (w, successor) in [(1, Some(replicas[1])), (2, None)] {
        let (mut write, _) = put(&view, w, client());
        assert_eq!(asked(&write.wake_in(&view, ms(400))).map(|(to, _)| to), successor);
    }
}

/// C22
#[test]
fn only_a_disk_that_hangs_is_given_up_for_a_slow_replica() {
    let (view, replicas) = view_with_last(Liveness::Suspect);
    for (stuck, successor) in [(vec![], None), (vec![replicas[0]], Some(replicas[1]))] {
        let lagging = [(replicas[0], Responsiveness::Stalled)].into();
        let measurements = Measurements { lagging, stuck, ..Measurements::default() };
        let view = Arc::new(View::clone(&view).with_measurements(measurements));
        for condition in [None, Some(Condition::Absent)] {
            assert_eq!(asked(&put_if(&view, 2, client(), condition).1).map(|(to, _)| to), successor);
        }
    }
}

#[test]
fn a_judge_stops_waiting_for_its_hung_disk() {
    let (_, _, replicas) = views(0);
    let (mut write, _) = put_if(&measured(replicas[0], &[]), 2, client(), Some(Condition::Present));
    let actions = write.on_event(found(written(&Object::default(), 1, 1)), ms(1));
    assert_eq!(wakes_at(&actions), Some(ms(51)));
    assert_eq!(asked(&write.wake_in(&measured(replicas[0], &replicas[..1]), ms(51))), Some((replicas[1], 50)));
    assert!(write.on_event(Event::MergedHere(Ok(())), ms(52)).is_empty(), "it must not judge as well");
}

/// Another replica would store the write and then fail it, whereas this node can still tell that nothing was written.
#[test]
fn a_write_that_needs_a_full_disk_is_not_handed_over() {
    let (view, _, replicas) = views(0);
    for (w, full) in [(3, &replicas[..1]), (2, &replicas[..2])] {
        let lagging = [(replicas[0], Responsiveness::Stalled)].into();
        let measurements = Measurements { lagging, full: full.to_vec(), ..Measurements::default() };
        let view = Arc::new(View::clone(&view).with_measurements(measurements));
        assert_eq!(asked(&put_if(&view, w, client(), Some(Condition::Absent)).1), None);
        let actions = put(&view, w, client()).0.on_event(Event::Updated(Err(StoreError::LowDisk)), ms(1));
        assert_eq!(write_answer(&actions), Some(Err(Failure::LowDisk)));
    }
}

/// Tries every set of replicas that cannot write, with a client at each node.
#[test]
fn all_nodes_arrive_at_the_same_judge() {
    let (_, other, replicas) = views(0);
    let from_peer = Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE };
    for sick in 0..8 {
        let is_sick =
            |node| replicas.iter().position(|replica| *replica == node).is_some_and(|rank| sick >> rank & 1 == 1);
        let start = |node, origin| {
            let view = measured(node, is_sick(node).then_some(node).as_slice());
            put_if(&view, 2, origin, Some(Condition::Absent))
        };
        let evaluate_for = |entry| {
            let (mut write, mut actions) = start(entry, client());
            while let Some((to, _)) = asked(&actions) {
                let Some(declined) = write_answer(&start(to, from_peer).1) else { return to };
                actions = write.on_event(reply(to, ReplicaReply::Forwarded(declined)), ms(1));
            }
            assert_eq!(write_answer(&actions), None);
            entry
        };
        let expected = replicas.iter().copied().find(|replica| !is_sick(*replica)).unwrap_or(replicas[2]);
        assert_eq!(
            [replicas[0], replicas[1], replicas[2], other.this()].map(evaluate_for),
            [expected; 4],
            "{sick:03b}"
        );
    }
}
