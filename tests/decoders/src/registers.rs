//! Registers, the keys of linearizable buckets: what a replica does with a message, and a request with a reply.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use rondo_coordinator::register::{RegisterAction, RegisterEvent, RegisterMessage};
use rondo_coordinator::{CoordinatorOptions, Now, Origin, Register, RegisterRequest, ReplicaReply};
use rondo_ring::Epoch;
use rondo_storage::Key;
use rondo_storage::store::{
    Candidacy, IoMode, LeaderGroup, LeaderRequest, LeaderResponse, MajorityRead, Operation, RegisterOutcome, Store,
    StoreError, StoredKey,
};
use rondo_storage::versions::Round;

use crate::machines::{DEADLINE, EVENTS_MAX, STEP, callback, change, n, own_key, view};
use crate::objects::sample_objects;

/// Handles a message as a replica of the key. Errors are results too. Only a panic is a finding.
pub(crate) fn serve(store: &Store, message: RegisterMessage) {
    let (candidacy, done) = (message.candidacy(), || Some(callback()));
    match message {
        RegisterMessage::Promise { group, round, .. } => promise(store, group, round, candidacy),
        RegisterMessage::Lease { group, round } => drop(store.registers().grant_lease(group, round, Epoch::ANY)),
        RegisterMessage::Consult { key, n, round, .. } => {
            drop(
                store
                    .registers()
                    .group(key.token(), n)
                    .map(|group| store.registers().check_completed_promise(group, round)),
            );
        }
        RegisterMessage::Accept { key, n, round, object, durability } => {
            if let Some(group) = store.registers().group(key.token(), n) {
                promise(store, group, round, Candidacy::Elected);
            }
            drop(store.registers().accept(&key, n, round, &object, durability, Epoch::ANY, IoMode::Blocking, done));
        }
        RegisterMessage::Confirm { key, n, dot, durability } => {
            if let Some(group) = store.registers().group(key.token(), n) {
                promise(store, group, Round::of(dot), Candidacy::Elected);
            }
            drop(store.registers().confirm(&key, n, dot, durability, Epoch::ANY, IoMode::Blocking, done));
        }
        RegisterMessage::AcceptIntoReserve { key, n, round, object } => {
            drop(store.registers().accept_into_reserve(&key, n, round, &object, Epoch::ANY, IoMode::Blocking, done));
        }
        RegisterMessage::StepDown => {}
        RegisterMessage::Sync => drop(store.sync(callback())),
        RegisterMessage::Learn { key, object } => {
            drop(store.merge_decided(&key, &object, Epoch::ANY, IoMode::Blocking, done));
        }
        RegisterMessage::Propose(proposal) => {
            if let Ok(request) = proposal.into_request(Now::ZERO, Now::ZERO) {
                lead(store, request);
            }
        }
    }
}

fn promise(store: &Store, group: LeaderGroup, round: Round, candidacy: Candidacy) {
    if store.registers().promise(group, round, candidacy, Epoch::ANY, callback()).is_ok() {
        store.registers().complete_promise(group, round);
    }
}

/// Carries out a request as the leader, and then once more.
fn lead(store: &Store, request: RegisterRequest) {
    let (round, planned) = (Round(7), Epoch::ANY);
    let Some(group) = store.registers().group(request.key.token(), request.n) else { return };
    promise(store, group, round, Candidacy::New);
    store.registers().lead(group, round, planned);
    let attempted_after = request.was_attempted.then_some(request.reached);
    let proposal = LeaderRequest { key: request.key, n: request.n, operation: request.operation, attempted_after };
    let consulted = MajorityRead { round, greatest: None, agree_with: None };
    for consulted in [Some(&consulted), None] {
        drop(store.registers().propose(&proposal, consulted, planned, IoMode::Blocking, || Some(callback())));
    }
}

/// Gives the reply to a read and to a write, each time that they ask another replica.
pub(crate) fn take(reply: &ReplicaReply) {
    let key = own_key();
    let peer = Origin::Peer { exclusive_until: DEADLINE, begin_until: DEADLINE };
    drive(key.clone(), Operation::Read, Origin::Client { write_id: NonZeroU64::MIN }, reply);
    drive(key, Operation::Write(Box::new(change())), peer, reply);
}

fn drive(key: Key, operation: Operation, origin: Origin, reply: &ReplicaReply) {
    let request = RegisterRequest {
        key,
        n: n(),
        operation,
        reached: 0,
        was_attempted: false,
        is_leased: false,
        deadline: DEADLINE,
        origin,
    };
    let (mut register, first) = Register::start(request, view(), &CoordinatorOptions::default(), Now::ZERO);
    let (mut actions, mut now, mut wake) = (VecDeque::from_iter(first), Now::ZERO, DEADLINE);
    for _ in 0..EVENTS_MAX {
        now += STEP;
        if now >= wake || actions.is_empty() {
            now = now.max(wake);
            wake = DEADLINE;
            actions.extend(register.on_wake(view(), now));
        }
        let Some(action) = actions.pop_front() else { continue };
        let (step, event) = match action {
            RegisterAction::Answer(_) => return,
            RegisterAction::NoteVersion { .. } | RegisterAction::LearnHere(_) => continue,
            RegisterAction::WakeAt(at) => {
                wake = at;
                continue;
            }
            RegisterAction::ReadHere(step) => (step, RegisterEvent::ReadHere(Some(StoredKey::Missing))),
            RegisterAction::Elect { step, .. } => (step, RegisterEvent::Elected(Ok(()))),
            RegisterAction::Send { step, to, .. } => {
                (step, RegisterEvent::Reply { from: to, result: Ok(reply.clone()) })
            }
            RegisterAction::ProposeHere { step, consulted, .. } => {
                let proposed = consulted.map(|_| proposed());
                actions.extend(register.on_event(step, RegisterEvent::Durable(true), view(), now));
                let first = StoreError::FirstTouch { round: Round(7), digest: None };
                (step, RegisterEvent::Proposed(proposed.ok_or(first)))
            }
        };
        actions.extend(register.on_event(step, event, view(), now));
    }
    panic!("the request never ends");
}

fn proposed() -> LeaderResponse {
    let [.., register] = sample_objects();
    let outcome = RegisterOutcome::Written { dot: Round(7).dot(1), sum: None };
    LeaderResponse { outcome, object: Some(register.encode()), is_decided: false, kept: None, round: Round(7) }
}
