//! A leader that hears from only some of the replicas.

use rondo_coordinator::pace::ReplicaTimings;
use rondo_coordinator::register::{
    Election, ElectionAction, ElectionEvent, RegisterAction, RegisterEvent, RegisterMessage, RegisterReply,
};
use rondo_coordinator::{Register, RegisterRequest};
use rondo_ring::Measurements;
use rondo_storage::store::{LeaderGroup, LeaderResponse, Operation, RegisterOutcome};
use rondo_storage::versions::Round;

use super::moving_partition::{Move, widening};
use super::*;

fn outvoted() -> ReplicaReply {
    ReplicaReply::Register(RegisterReply::Outvoted(Round(2)))
}

pub(super) fn leased_read() -> RegisterRequest {
    RegisterRequest {
        key: key(),
        n: n(),
        operation: Operation::Read,
        reached: 0,
        was_attempted: false,
        is_leased: true,
        deadline: DEADLINE,
        origin: Origin::Client { write_id: NonZeroU64::MIN },
    }
}

#[test]
fn an_outvoted_leader_does_not_wait_for_a_silent_replica() {
    let (view, _, replicas) = views(0);
    let (cut, _) = view_with_last(Liveness::Suspect);
    let proposed = LeaderResponse {
        outcome: RegisterOutcome::Read,
        object: Some(updated().object),
        is_decided: false,
        kept: None,
        round: Round(1),
    };
    for decision in [Ok(proposed), Err(StoreError::FirstTouch { round: Round(1), digest: None })] {
        let (mut register, actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
        let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
        register.on_event(step, RegisterEvent::Durable(true), &view, ms(0));
        let actions = register.on_event(step, RegisterEvent::Proposed(decision), &view, ms(0));
        let [RegisterAction::Send { step, .. }, _] = actions[..] else { panic!("{actions:?}") };
        let actions =
            register.on_event(step, RegisterEvent::Reply { from: replicas[1], result: Ok(outvoted()) }, &view, ms(1));
        assert!(matches!(actions[..], [RegisterAction::WakeAt(at)] if at == ms(101)), "{actions:?}");
        let actions = register.on_wake(&view, ms(101));
        assert!(matches!(actions[..], [RegisterAction::WakeAt(_)]), "the owner may only be slow: {actions:?}");
        let actions = register.on_wake(&cut, ms(201));
        assert!(
            matches!(actions[..], [RegisterAction::Elect { above: Round(2), failed_in: Round(1), .. }]),
            "{actions:?}"
        );
    }
}

/// The sender waits for a leader that seems healthy, so silence would use up all the time of the request.
#[test]
fn an_outvoted_leader_that_is_too_late_to_start_again_tells_the_sender() {
    let (view, _, replicas) = views(0);
    let (cut, _) = view_with_last(Liveness::Suspect);
    let proposed = LeaderResponse {
        outcome: RegisterOutcome::Written { dot: updated().dot, sum: None },
        object: Some(updated().object),
        is_decided: false,
        kept: None,
        round: Round(1),
    };
    let untouched = StoreError::FirstTouch { round: Round(1), digest: None };

    for (decision, expected) in [(Ok(proposed), Outcome::Unknown), (Err(untouched), Outcome::NotApplied)] {
        let operation = Operation::Write(Box::new(write_request(2, QuorumKind::Strict, client()).change));
        let origin = Origin::Peer { exclusive_until: ms(20), begin_until: ms(20) };
        let request = RegisterRequest { operation, origin, ..leased_read() };
        let (mut register, actions) = Register::start(request, &view, &CoordinatorOptions::default(), ms(0));
        let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
        register.on_event(step, RegisterEvent::Durable(true), &view, ms(0));
        let actions = register.on_event(step, RegisterEvent::Proposed(decision), &view, ms(0));
        let [RegisterAction::Send { step, .. }, _] = actions[..] else { panic!("{actions:?}") };

        let refusal = RegisterEvent::Reply { from: replicas[1], result: Ok(outvoted()) };
        let actions = register.on_event(step, refusal, &view, ms(1_000));
        assert!(matches!(actions[..], [RegisterAction::WakeAt(at)] if at == ms(1_100)), "{actions:?}");

        let actions = register.on_wake(&cut, ms(1_100));
        let [RegisterAction::Answer(Err(failure))] = &actions[..] else { panic!("{actions:?}") };
        assert!(matches!(failure, Failure::Unavailable { outcome, .. } if *outcome == expected), "{failure:?}");
    }
}

#[test]
fn an_outvoted_candidate_does_not_wait_for_a_silent_replica() {
    let (view, _, replicas) = views(0);
    let (cut, _) = view_with_last(Liveness::Suspect);
    let (mut election, _) =
        Election::start(LeaderGroup { partition: view.partition_of(key().token()), n: n() }, Round(1), &view);
    election.on_event(ElectionEvent::Promised(Ok(())));
    assert!(
        election.on_event(ElectionEvent::Late(cut.clone())).is_empty(),
        "a higher round does not make owners faster"
    );
    election.on_event(ElectionEvent::Reply { from: replicas[1], round: Round(2), result: Ok(outvoted()) });
    assert!(election.on_event(ElectionEvent::Late(view)).is_empty(), "the owner may only be slow");
    let actions = election.on_event(ElectionEvent::Late(cut));
    assert!(matches!(actions[..], [ElectionAction::PromiseHere(Round(3))]), "{actions:?}");
}

/// Lets these nodes answer a leader that touches the key for the first time. Returns after how many it goes on.
fn copies_needed(view: &Arc<View>, n: ReplicationFactor, answering: &[NodeId]) -> Option<usize> {
    let origin = Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE };
    let request = RegisterRequest { n, origin, ..leased_read() };
    let (mut register, actions) = Register::start(request, view, &CoordinatorOptions::default(), ms(0));
    let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
    let untouched = RegisterEvent::Proposed(Err(StoreError::FirstTouch { round: Round(2), digest: None }));
    let actions = register.on_event(step, untouched, view, ms(0));
    let [RegisterAction::Send { step, .. }, ..] = actions[..] else { panic!("{actions:?}") };
    let goes_on = |&from| {
        let reply = RegisterEvent::Reply { from, result: Ok(ReplicaReply::Value(ReplicaValue::Missing)) };
        matches!(register.on_event(step, reply, view, ms(1))[..], [RegisterAction::ProposeHere { .. }])
    };
    answering.iter().position(goes_on).map(|last| last + 1)
}

/// L5: the silent replica and the receiver may have a version that no other replica has. They are a majority after the move.
#[test]
fn a_new_leader_asks_a_majority_of_the_new_replicas_too() {
    let moving = Move::new();
    let (view, other) = (moving.view(moving.stays[0], 1), moving.stays[1]);
    assert_eq!(copies_needed(&view, n(), &[moving.source, other]), Some(2));
    assert_eq!(copies_needed(&view, n(), &[other]), Some(1));
}

/// L5: both receivers copy what only the third replica has. Then three of five have it.
#[test]
fn a_receiver_counts_for_a_new_leader_only_with_its_sources() {
    let five = ReplicationFactor::new(5).unwrap();
    let topology = widening(five);
    let placement = topology.placement(topology.current().partition_of(key().token()), five);
    let (old, receivers) = (placement.read_set(), placement.sources_and_receivers().map(|handover| handover.receiver));
    let view = Arc::new(View::new(old[0], topology.clone(), |_| Liveness::Up));
    let answering: Vec<_> = receivers.chain([old[1], old[2]]).collect();
    assert_eq!(copies_needed(&view, five, &answering), Some(4));
    assert_eq!(copies_needed(&view, five, &old[1..]), Some(2));
}

/// Refuses the first replica as a leader for as long as it tries. Returns what it does then, and when.
fn stay_behind(origin: Origin) -> (Vec<RegisterAction>, Now) {
    let (view, ..) = views(0);
    let request = RegisterRequest { origin, ..leased_read() };
    let (mut register, mut actions) = Register::start(request, &view, &CoordinatorOptions::default(), ms(0));
    let mut now = ms(0);
    while let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] {
        let refused = RegisterEvent::Proposed(Err(StoreError::NotLeader(Round(0))));
        let elect = register.on_event(step, refused, &view, now);
        let [RegisterAction::Elect { step, .. }] = elect[..] else { panic!("{elect:?}") };
        let moved = Failure::Moved(Move::new().refusal(3, register.planned()));
        register.on_event(step, RegisterEvent::Elected(Err(moved)), &view, now);
        now += ms(10);
        actions = register.on_wake(&view, now);
    }
    (actions.into_vec(), now)
}

/// A slow disk can delay a topology for longer than a request may take.
#[test]
fn a_leader_that_stays_behind_the_topology_asks_another_replica() {
    let (actions, now) = stay_behind(leased_read().origin);
    assert!(matches!(actions[..], [.., RegisterAction::Send { to, .. }] if to == views(0).2[1]), "{actions:?}");
    assert_eq!(now, ms(100));
}

#[test]
fn a_leader_that_stays_behind_the_topology_gives_a_forwarded_request_back() {
    let (actions, now) = stay_behind(Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE });
    assert!(matches!(actions[..], [RegisterAction::Answer(Err(Failure::Moved(_)))]), "{actions:?}");
    assert_eq!(now, ms(100));
}

#[test]
fn a_node_that_stays_behind_the_topology_asks_the_replicas_that_others_name() {
    let moving = Move::new();
    let view = moving.view(moving.outsider, 0);
    let (mut register, mut actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
    let mut asked = Vec::new();
    while let [.., RegisterAction::Send { step, to, .. }] = actions[..] {
        asked.push(to);
        let moved = RegisterReply::Answered(Err(Failure::Moved(moving.refusal(3, register.planned()))));
        let reply = RegisterEvent::Reply { from: to, result: Ok(ReplicaReply::Register(moved)) };
        actions = register.on_event(step, reply, &view, ms(1));
    }
    assert_eq!(asked[3..], [moving.receiver]);
}

/// A replica that keeps the key refuses nothing, although newer requests may go to another one.
#[test]
fn a_request_whose_leader_fails_goes_on_with_the_newest_topology() {
    let moving = Move::new();
    let (old, new) = (moving.view(moving.outsider, 0), moving.view(moving.outsider, 3));
    let (mut register, actions) = Register::start(leased_read(), &old, &CoordinatorOptions::default(), ms(0));
    let [.., RegisterAction::Send { step, to: from, .. }] = actions[..] else { panic!("{actions:?}") };
    let planned = register.planned();

    let failure = Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::NotApplied };
    let result = Ok(ReplicaReply::Register(RegisterReply::Answered(Err(failure))));
    let actions = register.on_event(step, RegisterEvent::Reply { from, result }, &new, ms(1));
    let [RegisterAction::WakeAt(at)] = actions[..] else { panic!("{actions:?}") };

    let actions = register.on_wake(&new, at);
    assert!(matches!(actions[..], [.., RegisterAction::Send { .. }]), "{actions:?}");
    assert!(register.planned() > planned);
}

/// Begins a read of two replicas, one of which cannot be reached. Returns the step and the other replica.
fn read_without_a_majority(view: &Arc<View>) -> (Register, StepNumber, NodeId) {
    let request = RegisterRequest { n: ReplicationFactor::new(2).unwrap(), is_leased: false, ..leased_read() };
    let (mut register, actions) = Register::start(request, view, &CoordinatorOptions::default(), ms(0));
    let [RegisterAction::Send { step, to: gone, .. }, RegisterAction::Send { to: other, .. }, _] = actions[..] else {
        panic!("{actions:?}")
    };
    let refused = RegisterEvent::Reply { from: gone, result: Err(ReplicaError::NotSent) };
    let actions = register.on_event(step, refused, view, ms(0));
    assert!(actions.is_empty(), "{actions:?}");
    (register, step, other)
}

#[test]
fn a_read_hears_from_the_last_replica_that_the_others_have_left() {
    let moving = Move::new();
    let view = moving.view(moving.outsider, 0);
    let (mut register, step, from) = read_without_a_majority(&view);
    let moved = ReplicaReply::Moved(moving.refusal(3, register.planned()));
    register.on_event(step, RegisterEvent::Reply { from, result: Ok(moved) }, &view, ms(1));
    let actions = register.on_wake(&view, ms(11));
    assert!(matches!(actions[..], [.., RegisterAction::Send { .. }]), "{actions:?}");
}

#[test]
fn a_read_without_a_majority_does_not_wait_for_a_late_replica() {
    let moving = Move::new();
    let view = moving.view(moving.outsider, 0);
    let actions = read_without_a_majority(&view).0.on_wake(&view, ms(100));
    assert!(matches!(actions[..], [RegisterAction::Answer(Err(Failure::Unavailable { .. }))]), "{actions:?}");
}

/// After a pause, a replica takes the first request for late although it is not.
#[test]
fn the_only_replica_is_asked_again_after_it_took_a_request_for_late() {
    let moving = Move::new();
    let view = moving.view(moving.outsider, 0);
    let request = RegisterRequest { n: ReplicationFactor::new(1).unwrap(), ..leased_read() };
    let (mut register, actions) = Register::start(request, &view, &CoordinatorOptions::default(), ms(0));
    let [.., RegisterAction::Send { step, to: replica, .. }] = actions[..] else { panic!("{actions:?}") };
    let late = RegisterEvent::Reply { from: replica, result: Ok(ReplicaReply::Refused(Refusal::Expired)) };
    for _ in 0..3 {
        let actions = register.on_event(step, late.clone(), &view, ms(1));
        assert!(matches!(actions[..], [.., RegisterAction::Send { to, .. }] if to == replica), "{actions:?}");
    }
    let actions = register.on_event(step, late, &view, ms(1));
    let [RegisterAction::WakeAt(at)] = actions[..] else { panic!("{actions:?}") };
    let actions = register.on_wake(&view, at);
    assert!(matches!(actions[..], [.., RegisterAction::Send { to, .. }] if to == replica), "{actions:?}");
}

/// Two leaders that cannot reach each other can outvote each other several times.
#[test]
fn a_request_that_fails_at_every_replica_begins_again_while_a_majority_is_up() {
    let (_, view, replicas) = views(0);
    let (mut register, mut actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
    let failure = Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::NotApplied };
    let (mut asked, mut now) = (Vec::new(), ms(0));
    while asked.len() < 2 * replicas.len() {
        actions = match actions[..] {
            [.., RegisterAction::Send { step, to, .. }] => {
                asked.push(to);
                let result = Ok(ReplicaReply::Register(RegisterReply::Answered(Err(failure.clone()))));
                register.on_event(step, RegisterEvent::Reply { from: to, result }, &view, now)
            }
            [.., RegisterAction::WakeAt(at)] => {
                now = at;
                register.on_wake(&view, now)
            }
            _ => panic!("{actions:?} after {asked:?}"),
        };
    }
    assert_eq!(asked[..replicas.len()], asked[replicas.len()..]);
}

/// The messages about the register, each with its receiver.
fn messages(actions: &[RegisterAction]) -> Vec<(NodeId, &RegisterMessage)> {
    let sent = actions.iter().filter_map(|action| match action {
        RegisterAction::Send { to, request: ReplicaRequest::Register(message), .. } => Some((*to, &**message)),
        _ => None,
    });
    sent.collect()
}

/// L1
#[test]
fn a_refusal_needs_a_majority_but_sends_the_value_only_to_a_replica_that_lacks_it() {
    let (view, _, replicas) = views(0);
    let (mut register, actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
    let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
    let (object, kept) = (Some(updated().object), Some(Round(1).dot(7)));
    let refused =
        LeaderResponse { outcome: RegisterOutcome::NotANumber, object, is_decided: false, kept, round: Round(1) };
    let mut on = |event| register.on_event(step, event, &view, ms(0));
    on(RegisterEvent::Durable(true));
    let actions = on(RegisterEvent::Proposed(Ok(refused)));
    assert!(matches!(
        messages(&actions)[..],
        [(_, RegisterMessage::Confirm { .. }), (_, RegisterMessage::Confirm { .. })]
    ));
    assert_eq!(actions.len(), 2, "{actions:?}");
    let actions =
        on(RegisterEvent::Reply { from: replicas[1], result: Ok(ReplicaReply::Value(ReplicaValue::Missing)) });
    assert!(
        matches!(messages(&actions)[..], [(to, RegisterMessage::Accept { .. })] if to == replicas[1]),
        "{actions:?}"
    );
    let actions = on(RegisterEvent::Reply { from: replicas[1], result: Ok(ReplicaReply::Merged) });
    assert!(matches!(actions[..], [.., RegisterAction::Answer(Err(Failure::NotANumber))]), "{actions:?}");
}

/// Lets the leader not reply while the other replicas have this pace, and some of them are down. From `silent_from` on it answers no
/// probes either. Returns when the next one is asked, or the request ends.
fn leader_is_replaced_at(pace_ms: u64, down: usize, silent_from: Now) -> Now {
    let (_, view, replicas) = views(down);
    let view_at = |now| {
        let silent = Vec::from_iter((now >= silent_from).then_some(replicas[0]));
        Arc::new(View::clone(&view).with_measurements(Measurements { silent, ..Measurements::default() }))
    };
    let (mut register, mut actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
    let mut now = ms(0);
    while now < DEADLINE && messages(&actions).iter().all(|(to, _)| *to == replicas[0]) {
        let [RegisterAction::WakeAt(at), ..] = actions[..] else { panic!("{actions:?}") };
        now = at;
        let probe = |_: &Key, leader, others: &[NodeId]| assert!(leader == replicas[0] && !others.contains(&leader));
        let view = view_at(now);
        register.compare(ReplicaTimings { view: &view, probe: &probe, pace_of: &|_| ms(pace_ms) }, now);
        actions = register.on_wake(&view, now);
    }
    now
}

/// L8
#[test]
fn a_leader_is_replaced_if_it_is_silent_or_far_slower_than_the_others() {
    assert_eq!([0, 25, 100].map(|pace| leader_is_replaced_at(pace, 0, DEADLINE)), [400, 400, 1_600].map(ms));
    assert_eq!(leader_is_replaced_at(100, 0, ms(500)), ms(500));
}

/// C22
#[test]
fn a_leader_that_the_majority_needs_stays_while_it_answers_probes() {
    assert_eq!(leader_is_replaced_at(0, 1, DEADLINE), DEADLINE);
    assert_eq!(leader_is_replaced_at(0, 1, ms(500)), ms(2_000));
}

/// L8
#[test]
fn a_leader_whose_election_has_taken_too_long_is_asked_again_only_if_no_other_is_quicker() {
    let (_, _, replicas) = views(0);
    for (pace, down, expected) in
        [(5, 0, (replicas[1], 400)), (100, 0, (replicas[0], 1_600)), (5, 1, (replicas[0], 2_000))]
    {
        let (_, view, _) = views(down);
        let (mut register, actions) = Register::start(leased_read(), &view, &CoordinatorOptions::default(), ms(0));
        let [.., RegisterAction::Send { step, to: from, .. }] = actions[..] else { panic!("{actions:?}") };
        register.compare(ReplicaTimings { view: &view, probe: &|_, _, _| {}, pace_of: &|_| ms(pace) }, ms(200));
        let failure = Failure::Unavailable { required: 2, acked: 0, n: 3, outcome: Outcome::NotApplied };
        let result = Ok(ReplicaReply::Register(RegisterReply::Answered(Err(failure))));
        let actions = register.on_event(step, RegisterEvent::Reply { from, result }, &view, ms(399));
        let [(to, RegisterMessage::Propose(again))] = messages(&actions)[..] else { panic!("{actions:?}") };
        assert_eq!((to, again.start_within_ms), expected);
    }
}

#[test]
fn no_further_replica_takes_over_for_a_write_that_its_key_may_have_forgotten() {
    let (view, ..) = views(0);
    let mut change = write_request(2, QuorumKind::Strict, client()).change;
    change.attempt.asked_us = 7;
    let request = RegisterRequest { operation: Operation::Write(Box::new(change)), ..leased_read() };
    let (mut register, actions) = Register::start(request, &view, &CoordinatorOptions::default(), ms(0));
    let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
    let actions = register.on_event(step, RegisterEvent::Proposed(Err(StoreError::OutcomeForgotten)), &view, ms(0));
    let [RegisterAction::Answer(Err(failure))] = &actions[..] else { panic!("{actions:?}") };
    assert!(matches!(failure, Failure::Unavailable { outcome: Outcome::Unknown, .. }), "{failure:?}");
}
