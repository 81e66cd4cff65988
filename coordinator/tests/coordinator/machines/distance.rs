//! Requests whose replicas are far away.

use rondo_coordinator::Register;
use rondo_coordinator::register::{RegisterAction, RegisterMessage};

use super::*;

/// The view of a node that is no replica, with the round trip to each replica in ms.
fn apart(distances: [u64; 3]) -> Arc<View> {
    let (_, view, replicas) = views(0);
    let far = replicas.into_iter().zip(distances.map(ms)).filter(|(_, distance)| !distance.is_zero());
    Arc::new(View::clone(&view).with_distances(far.collect()))
}

#[test]
fn a_coordinator_gets_time_only_for_the_replicas_that_its_quorum_needs() {
    for (distances, w, patience) in
        [([0, 0, 150], 2, 400), ([0, 0, 150], 3, 1_300), ([0, 50, 150], 2, 700), ([300; 3], 2, 2_000)]
    {
        let (_, actions) = put(&apart(distances), w, client());
        let given = (forwards(&actions)[0].1.start_within_ms, wakes_at(&actions));
        assert_eq!(given, (patience, Some(ms(patience.into()))), "{distances:?}, W={w}");
    }
}

#[test]
fn a_far_leader_gets_time_although_a_majority_is_near() {
    let request = super::registers::leased_read();
    let (mut register, actions) = Register::start(request, &apart([150, 0, 0]), &CoordinatorOptions::default(), ms(0));
    let [RegisterAction::WakeAt(at), RegisterAction::Send { request: ReplicaRequest::Register(sent), .. }] =
        &actions[..]
    else {
        panic!("{actions:?}")
    };
    assert!(matches!(&**sent, RegisterMessage::Propose(sent) if sent.start_within_ms == 1_300), "{sent:?}");
    let (view, mut actions, mut now) = (apart([150, 0, 0]), actions.clone(), *at);
    while let [RegisterAction::WakeAt(at), ..] = actions[..] {
        (now, actions) = (at, register.on_wake(&view, at));
        if actions.len() > 1 {
            break;
        }
    }
    assert_eq!(now, ms(1_300), "{actions:?}");
}

/// C1: the lost request may still arrive, and the replica may begin it until its time is over.
#[test]
fn a_replica_that_was_late_is_not_asked_again_while_another_one_may_begin() {
    let (_, view, replicas) = views(1);
    let (mut write, _) = put(&view, 2, client());
    write.on_event(reply(replicas[0], ReplicaReply::Refused(Refusal::Expired)), ms(10));
    let actions = write.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::Lost) }, ms(11));
    assert_eq!(wakes_at(&actions), Some(ms(410)));
    assert_eq!(forwards(&write.on_event(Event::Wake, ms(410)))[0].0, replicas[0]);
}
