//! C17: writes that another replica may have carried out.

use rondo_storage::versions::{ETag, Receipt, Receipts};

use super::*;

fn keyed(w: u8, quorum: QuorumKind) -> (DrivenWrite, Actions) {
    let mut request = write_request(w, quorum, client());
    request.change.metadata.write_id = 1 << 63;
    DrivenWrite::start(request, &views(0).0)
}

#[test]
fn a_write_with_a_key_builds_on_what_a_quorum_holds() {
    let (mut write, mut actions) = keyed(2, QuorumKind::Strict);
    assert!(matches!(actions.pop(), Some(Action::CatchUp(..))), "{actions:?}");
    let theirs = written(&Object::default(), 2, 5);
    let actions = write.on_event(found(theirs.clone()), ms(1));
    assert_eq!(change_here(&actions).unwrap().findings.learnt.as_deref(), Some(&theirs));
    assert!(change_here(&keyed(1, QuorumKind::Strict).1).is_some(), "W=1 waits for no other owner");
}

/// The replicas that the read before this write asks at once. `read_p95`: the latencies of the two other replicas in ms.
fn asked_first(mut actions: Actions, read_p95: [Option<u64>; 2]) -> Vec<NodeId> {
    let Some(Action::CatchUp(_, mut read)) = actions.pop() else { panic!("no read in {actions:?}") };
    let others = views(0).2.split_off(1);
    let known = |node| others.iter().position(|&other| other == node).and_then(|place| read_p95[place]).map(ms);
    reads(&read.begin(known, Now::ZERO), ReplyContent::Digest)
}

#[test]
fn a_first_attempt_reads_the_fastest_replica_and_those_of_unknown_speed() {
    let replicas = views(0).2;
    let asked = |read_p95| asked_first(keyed(2, QuorumKind::Strict).1, read_p95);
    assert_eq!([asked([Some(4), Some(9)]), asked([Some(9), Some(4)])], [[replicas[1]], [replicas[2]]]);
    assert_eq!(asked([None, Some(4)]), [replicas[2], replicas[1]]);
    assert_eq!(asked([None, None]).len(), 2);
}

/// The reads of a node then share their batches.
#[test]
fn each_of_three_nodes_reads_the_next_one_for_all_keys() {
    let members = (1..=3).map(|id| Member { id: NodeId(id), zone: id.to_string(), weight: 1 }).collect();
    let layout = Arc::new(Layout::bootstrap(members, PartitionCount::new(8).unwrap(), n()).unwrap());
    for (this, next) in [(1, 2), (2, 3), (3, 1)] {
        let view = view_of(NodeId(this), layout.clone(), |_| Liveness::Up);
        for name in 0..32 {
            let mut request = write_request(2, QuorumKind::Strict, client());
            (request.key, request.change.metadata.write_id) = (Key::new("fruit", &name.to_string()).unwrap(), 1 << 63);
            let Some(Action::CatchUp(_, mut read)) = DrivenWrite::start(request, &view).1.pop() else { panic!() };
            let actions = read.begin(|node| Some(ms(node.0 as u64 / 2)), Now::ZERO);
            assert_eq!(reads(&actions, ReplyContent::Digest), [NodeId(next)]);
        }
    }
}

#[test]
fn a_read_asks_all_replicas_if_it_is_brief_or_follows_a_setback() {
    let sloppy = keyed(2, QuorumKind::Sloppy).1;
    let mut request = write_request(2, QuorumKind::Strict, client());
    (request.change.metadata.write_id, request.change.attempt.is_retry) = (1 << 63, true);
    let repeated = DrivenWrite::start(request, &views(0).0).1;
    let behind = Event::Updated(Err(StoreError::Behind(CausalContext::default())));
    let for_store = put(&views(0).0, 2, client()).0.on_event(behind, ms(1));
    assert_eq!([sloppy, repeated, for_store].map(|actions| asked_first(actions, [Some(1); 2]).len()), [2; 3]);
}

#[test]
fn a_node_that_is_cut_off_stores_only_a_sloppy_write() {
    let failed = || Event::CaughtUp(Box::new(Err(Failure::Busy)));
    let actions = keyed(2, QuorumKind::Strict).0.on_event(failed(), ms(1));
    assert_eq!((change_here(&actions).is_some(), write_answer(&actions)), (false, unavailable(0, Outcome::NotApplied)));
    assert!(change_here(&keyed(2, QuorumKind::Sloppy).0.on_event(failed(), ms(1))).is_some());
}

#[test]
fn a_write_that_goes_on_without_its_read_says_that_it_is_sloppy() {
    let (mut repeated, mut receipts) = (Object::default(), Receipts::default());
    receipts.add(Receipt::new(1 << 63, updated().dot, 1));
    repeated.set_receipts(&receipts);
    for (read, is_sloppy) in [
        (found(Object::default()), false),
        (found(repeated), true),
        (Event::CaughtUp(Box::new(Err(Failure::Busy))), true),
    ] {
        let (mut write, _) = keyed(2, QuorumKind::Sloppy);
        let events =
            [read, Event::Updated(Ok(updated())), Event::Durable(Ok(())), reply(views(0).2[1], ReplicaReply::Merged)];
        let answer = events.into_iter().find_map(|event| write_answer(&write.on_event(event, ms(1))));
        assert_eq!(answer.unwrap().unwrap().sloppy, is_sloppy);
    }
}

#[test]
fn a_write_does_not_begin_after_its_client_has_gone_on() {
    for (has_disconnected, now) in [(true, ms(1)), (false, DEADLINE)] {
        let (mut write, _) = keyed(2, QuorumKind::Strict);
        if has_disconnected {
            write.abandon();
        }
        assert!(change_here(&write.on_event(found(Object::default()), now)).is_none() && write.is_finished());
    }
}

#[test]
fn a_slow_read_does_not_fail_a_forwarded_write() {
    let origin = Origin::Peer { exclusive_until: ms(400), begin_until: ms(400) };
    let mut request = write_request(2, QuorumKind::Strict, origin);
    request.change.metadata.write_id = 1 << 63;
    let (mut write, _) = DrivenWrite::start(request, &views(0).0);
    let actions = write.on_event(found(Object::default()), ms(600));
    assert!(matches!(actions[..], [Action::UpdateHere { begin_until: DEADLINE, .. }]), "{actions:?}");
}

#[test]
fn after_two_attempts_only_a_marked_one_is_a_success() {
    let (_, view, replicas) = views(0);
    let (mut write, actions) = put(&view, 2, client());
    let asked = |actions: &Actions| forwards(actions).pop().map(|(to, sent)| (to, sent.change.attempt.is_retry));
    assert_eq!(asked(&actions), Some((replicas[0], false)));
    assert_eq!(asked(&write.on_event(Event::Wake, ms(400))), Some((replicas[1], true)));
    let answer = success();
    let done = || reply(replicas[0], ReplicaReply::Forwarded(Ok(answer.clone())));
    let actions = write.on_event(done(), ms(450));
    assert_eq!((asked(&actions), write_answer(&actions)), (Some((replicas[0], true)), None));
    assert_eq!(write_answer(&write.on_event(done(), ms(460))), Some(Ok(answer.clone())));
}

#[test]
fn a_forwarded_write_may_begin_late_only_if_a_receipt_would_stop_it() {
    let renewing = ETag::of([updated().dot]).map(Condition::Renewing);
    let cases = [(None, false, DEADLINE), (renewing.clone(), true, DEADLINE), (renewing, false, ms(400))];
    for (condition, is_repeated, expected) in cases {
        let origin = Origin::Peer { exclusive_until: ms(400), begin_until: ms(400) };
        let mut request = write_request(2, QuorumKind::Strict, origin);
        let change = &mut request.change;
        (change.metadata.write_id, change.condition, change.attempt.is_retry) = (1 << 63, condition, is_repeated);
        let (mut write, _) = DrivenWrite::start(request, &views(0).0);
        let actions = write.on_read(found(Object::default()), ms(500));
        let limit = |a: &Action| if let Action::UpdateHere { begin_until, .. } = a { Some(*begin_until) } else { None };
        assert_eq!(actions.iter().find_map(limit), Some(expected));
    }
}
