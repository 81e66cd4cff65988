//! Conditional writes that meet another evaluator of their key (C31).

use rondo_coordinator::evaluators::{Evaluation, EvaluationPermission, Evaluator, Ticket};
use rondo_ring::{ClusterVersion, Measurements};

use super::moving_partition::Move;
use super::*;

fn evaluation(actions: &Actions) -> Option<&Evaluation> {
    actions.iter().find_map(|a| if let Action::RequestPermission(_, it) = a { Some(&**it) } else { None })
}

fn questions(actions: &Actions) -> Vec<NodeId> {
    let question = |(to, request)| matches!(request, ReplicaRequest::MayEvaluate { .. }).then_some(to);
    sends(actions).into_iter().filter_map(question).collect()
}

fn reads_again(actions: &Actions) -> bool {
    actions.iter().any(|action| matches!(action, Action::CatchUp(_, read) if read.is_for_condition()))
}

/// A write that has read its key at time zero, and has asked this other evaluator.
fn asking(view: &Arc<View>, origin: Origin, other: NodeId) -> DrivenWrite {
    asking_one_that_was_idle(view, origin, Evaluator { node: other, idle: ms(1_000) })
}

fn asking_one_that_was_idle(view: &Arc<View>, origin: Origin, other: Evaluator) -> DrivenWrite {
    let (mut write, _) = put_if(view, 2, origin, Some(Condition::Absent));
    write.on_event(found(Object::default()), Now::ZERO);

    let ask_first = EvaluationPermission::AskFirst { ticket: Ticket(1), others: vec![other] };
    assert_eq!(questions(&write.on_event(Event::Permission(ask_first), Now::ZERO)), [other.node]);
    write
}

#[test]
fn a_write_waits_for_an_evaluator_that_answers_and_then_reads_again() {
    let (view, _, replicas) = views(0);
    let mut write = asking(&view, client(), replicas[1]);

    for at in (10..=1_000).step_by(10) {
        assert!(write.on_event(reply(replicas[1], ReplicaReply::MayEvaluate(false)), ms(at - 5)).is_empty());
        assert_eq!(questions(&write.wake_in(&view, ms(at))), [replicas[1]]);
    }
    assert!(reads_again(&write.on_event(reply(replicas[1], ReplicaReply::MayEvaluate(true)), ms(1_001))));

    let actions = write.on_event(found(Object::default()), ms(1_002));
    assert_eq!(evaluation(&actions).unwrap().asked[..], [replicas[1]]);
    assert!(change_here(&write.on_event(Event::Permission(EvaluationPermission::Granted), ms(1_002))).is_some());
}

#[test]
fn an_evaluator_that_does_not_answer_is_left_out() {
    let (view, _, replicas) = views(0);

    let mut write = asking(&view, client(), replicas[1]);
    assert!(reads_again(
        &write.on_event(Event::Reply { from: replicas[1], result: Err(ReplicaError::NotSent) }, ms(1))
    ));

    let mut write = asking(&view, client(), replicas[1]);
    let left_out_at = (10..1_000).step_by(10).find(|at| reads_again(&write.wake_in(&view, ms(*at))));
    assert_eq!(left_out_at, Some(200));

    // This node was stopped itself.
    assert!(!reads_again(&asking(&view, client(), replicas[1]).wake_in(&view, ms(1_000))));

    let silent = View::clone(&view).with_measurements(Measurements { silent: vec![replicas[1]], ..Default::default() });
    assert!(reads_again(&asking(&view, client(), replicas[1]).wake_in(&silent, ms(10))));
}

#[test]
fn an_evaluator_that_has_just_read_the_key_is_asked_again_after_an_error() {
    let (view, _, replicas) = views(0);
    let not_sent = || Event::Reply { from: replicas[1], result: Err(ReplicaError::NotSent) };
    let mut write = asking_one_that_was_idle(&view, client(), Evaluator { node: replicas[1], idle: ms(30) });

    assert!(write.on_event(not_sent(), ms(1)).is_empty());
    assert_eq!(questions(&write.wake_in(&view, ms(70))), [replicas[1]]);
    assert!(reads_again(&write.on_event(not_sent(), ms(70))));
}

#[test]
fn a_node_that_stops_does_not_read_for_a_new_write() {
    let (view, _, replicas) = views(0);
    let mut request = write_request(2, QuorumKind::Strict, client());
    request.change.condition = Some(Condition::Absent);
    request.locality.is_stopping = true;

    let (_, actions) = DrivenWrite::start(request, &view);
    assert_eq!(forwards(&actions)[0].0, replicas[1]);
}

#[test]
fn a_forwarded_write_stops_waiting_when_it_may_no_longer_begin() {
    let (view, _, replicas) = views(0);
    let mut write = asking(&view, Origin::Peer { exclusive_until: ms(50), begin_until: ms(50) }, replicas[1]);

    let failure = write_answer(&write.wake_in(&view, ms(60))).unwrap().unwrap_err();
    assert!(matches!(failure, Failure::TimedOut { outcome: Outcome::NotApplied, .. }), "{failure:?}");
    assert!(write.is_finished() && !write.is_evaluating());
}

#[test]
fn other_evaluators_wait_for_a_majority_even_if_the_client_does_not() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put_if(&view, 1, client(), Some(Condition::Absent));
    write.on_event(found(Object::default()), ms(1));
    write.on_event(Event::Permission(EvaluationPermission::Granted), ms(1));
    write.on_event(Event::Updated(Ok(updated())), ms(1));

    assert!(write_answer(&write.on_event(Event::Durable(Ok(())), ms(2))).unwrap().is_ok());
    assert!(write.is_evaluating());

    write.on_event(reply(replicas[1], ReplicaReply::Merged), ms(3));
    assert!(!write.is_evaluating());
}

#[test]
fn a_node_that_stops_evaluates_a_condition_only_if_all_others_decline() {
    let (view, _, replicas) = views(0);
    let (mut write, _) = put_if(&view, 2, client(), Some(Condition::Absent));
    assert!(evaluation(&write.on_event(found(Object::default()), ms(1))).unwrap().can_hand_over);

    let mut actions = write.on_event(Event::Permission(EvaluationPermission::Stopping), ms(1));
    assert!(!write.is_evaluating());
    for &successor in &replicas[1..] {
        assert_eq!(forwards(&actions)[0].0, successor);
        actions = write.on_event(Event::Reply { from: successor, result: Err(ReplicaError::NotSent) }, ms(2));
    }

    assert!(reads_again(&actions));
    assert!(!evaluation(&write.on_event(found(Object::default()), ms(3))).unwrap().can_hand_over);
}

#[test]
fn old_and_new_replicas_are_asked_while_the_reads_of_a_partition_switch() {
    let moving = Move::new();
    let also_asked = |step| {
        let evaluator = moving.view(moving.outsider, step).replicas(key().token(), n())[0];
        let (mut write, _) = put_if(&moving.view(evaluator, step), 2, client(), Some(Condition::Absent));
        evaluation(&write.on_event(found(Object::default()), ms(1))).unwrap().also_ask.clone()
    };

    assert_eq!([0, 1, 2, 3].map(|step| also_asked(step).len()), [0, 0, 3, 0]);
    assert!(also_asked(2).contains(&moving.source));
}

#[test]
fn nodes_of_the_previous_release_get_only_plain_reads() {
    let view = at_version(&views(0).0, ClusterVersion::PREVIOUS);
    let (mut write, actions) = put_if(&view, 2, client(), Some(Condition::Absent));

    assert!(matches!(actions.last(), Some(Action::CatchUp(_, read)) if !read.is_for_condition()));
    assert!(change_here(&write.on_event(found(Object::default()), ms(1))).is_some());
}
