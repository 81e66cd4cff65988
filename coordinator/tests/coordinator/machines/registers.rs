//! A leader whose rival is behind a broken link. Only the third owner answers.

use rondo_coordinator::register::{
    Election, ElectionAction, ElectionEvent, RegisterAction, RegisterEvent, RegisterReply,
};
use rondo_coordinator::{Register, RegisterRequest};
use rondo_storage::store::{Group, Judgement, Operation, Proposed};
use rondo_storage::versions::Round;

use super::*;

fn outvoted() -> ReplicaReply {
    ReplicaReply::Register(RegisterReply::Outvoted(Round(2)))
}

#[test]
fn an_outvoted_leader_does_not_wait_for_a_silent_owner() {
    let (view, _, owners) = views(0);
    let (cut, _) = view_with_last(Liveness::Suspect);
    let proposed =
        Proposed { judgement: Judgement::Read, object: Some(updated().object), is_decided: false, round: Round(1) };
    for decision in [Ok(proposed), Err(StoreError::FirstTouch { round: Round(1), digest: None })] {
        let request = RegisterRequest {
            key: key(),
            n: n(),
            operation: Operation::Read,
            reached: 0,
            was_attempted: false,
            is_leased: true,
            deadline: DEADLINE,
            origin: Origin::Client { write_id: NonZeroU64::MIN },
        };
        let (mut register, actions) = Register::start(request, &view, &CoordinatorOptions::default(), ms(0));
        let [.., RegisterAction::ProposeHere { step, .. }] = actions[..] else { panic!("{actions:?}") };
        register.on_event(step, RegisterEvent::Durable(true), &view, ms(0));
        let actions = register.on_event(step, RegisterEvent::Proposed(decision), &view, ms(0));
        let [RegisterAction::Send { step, .. }, _] = actions[..] else { panic!("{actions:?}") };
        let actions =
            register.on_event(step, RegisterEvent::Reply { from: owners[1], result: Ok(outvoted()) }, &view, ms(1));
        assert!(matches!(actions[..], [RegisterAction::WakeAt(at)] if at == ms(101)), "{actions:?}");
        let actions = register.on_wake(&view, ms(101));
        assert!(matches!(actions[..], [RegisterAction::WakeAt(_)]), "the owner may only be slow: {actions:?}");
        let actions = register.on_wake(&cut, ms(201));
        assert!(matches!(actions[..], [RegisterAction::Elect { above: Round(2), .. }]), "{actions:?}");
    }
}

#[test]
fn an_outvoted_candidate_does_not_wait_for_a_silent_owner() {
    let (view, _, owners) = views(0);
    let (cut, _) = view_with_last(Liveness::Suspect);
    let (mut election, _) =
        Election::start(Group { partition: view.partition_of(key().token()), n: n() }, Round(1), &view);
    election.on_event(ElectionEvent::Promised(Ok(())));
    assert!(
        election.on_event(ElectionEvent::Late(cut.clone())).is_empty(),
        "a higher round does not make owners faster"
    );
    election.on_event(ElectionEvent::Reply { from: owners[1], round: Round(2), result: Ok(outvoted()) });
    assert!(election.on_event(ElectionEvent::Late(view)).is_empty(), "the owner may only be slow");
    let actions = election.on_event(ElectionEvent::Late(cut));
    assert!(matches!(actions[..], [ElectionAction::PromiseHere(Round(3))]), "{actions:?}");
}
