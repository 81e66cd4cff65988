//! S8: what a replica of a linearizable bucket's keys promises, and what its leader decides.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod intents;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::store_reaping::settle;
use crate::store_support::{
    ANY, Machine, NOW_US, TestClock, WriteResults, delete, key, put, seconds, store_at, store_held_at, store_over,
    values,
};
use bytes::Bytes;
use rondo_ring::{ClusterVersion, NodeId, ReplicationFactor};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{
    Candidacy, Change, Condition, IoMode, LeaderGroup, LeaderRequest, LeaderResponse, MajorityRead, Operation,
    RegisterOutcome, StartVerdict, Store, StoreError, StoredKey, Ttl, WriteObserver,
};
use rondo_storage::versions::register::{Bounds, NO_VALUE};
use rondo_storage::versions::{CausalContext, ETag, Metadata, PastWrite, Receipts, Round};

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
}

fn group(store: &Store, key: &Key) -> LeaderGroup {
    store.registers().group(key.token(), n()).unwrap()
}

fn promise(store: &Store, key: &Key, round: u32) -> Result<(), StoreError> {
    let (acks, group) = (WriteResults::default(), group(store, key));
    store.registers().promise(group, Round(round), Candidacy::New, ANY, acks.done())?;
    assert_eq!(acks.take(), [Ok(())]);
    store.registers().complete_promise(group, Round(round));
    Ok(())
}

/// Lets the node lead a round that it has promised itself.
fn lead(store: &Store, key: &Key, round: u32) {
    promise(store, key, round).unwrap();
    store.registers().lead(group(store, key), Round(round), ANY);
}

fn proposal(key: &Key, operation: Operation) -> LeaderRequest {
    LeaderRequest { key: key.clone(), n: n(), operation, attempted_after: None }
}

fn propose(
    store: &Store,
    proposal: &LeaderRequest,
    consulted: Option<&MajorityRead>,
) -> Result<LeaderResponse, StoreError> {
    store.registers().propose(proposal, consulted, ANY, IoMode::Blocking, || Some(WriteResults::default().done()))
}

/// Carries out a request after a majority was asked, all of which have `greatest`.
fn decide(store: &Store, proposal: &LeaderRequest, round: u32, greatest: Option<Bytes>) -> LeaderResponse {
    propose(store, proposal, Some(&MajorityRead { round: Round(round), greatest, agree_with: None })).unwrap()
}

fn accept(store: &Store, key: &Key, round: u32, object: &Bytes) -> Result<(), StoreError> {
    let done = || Some(WriteResults::default().done());
    store.registers().accept(key, n(), Round(round), object, Durability::Fsync, ANY, IoMode::Blocking, done)
}

fn write(value: &str) -> Operation {
    Operation::Write(named(100, put(value)))
}

fn named(id: u64, change: Change) -> Box<Change> {
    Box::new(Change { metadata: Metadata { write_id: id, ..Metadata::default() }, ..change })
}

#[test]
fn a_promise_excludes_all_earlier_rounds() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    let leader = store_over(&Arc::<MemoryEngine>::default(), 2);
    lead(&leader, &pear, 4);
    let version = decide(&leader, &proposal(&pear, write("old")), 4, None).object.unwrap();

    assert!(matches!(accept(&store, &pear, 4, &version), Err(StoreError::NotPromised)));
    promise(&store, &pear, 5).unwrap();
    assert!(matches!(accept(&store, &pear, 4, &version), Err(StoreError::Outvoted(Round(5)))));
    assert!(matches!(promise(&store, &pear, 5), Err(StoreError::Outvoted(Round(5)))), "each round has one leader");
    assert!(matches!(
        store.registers().check_completed_promise(group(&store, &pear), Round(4)),
        Err(StoreError::Outvoted(Round(5)))
    ));
    assert_eq!(values(&store, &pear), [""; 0]);
}

#[test]
fn promises_survive_a_power_loss() {
    let (machine, pear) = (Machine::new(), key("pear"));
    let store = machine.start(StartVerdict::Confirmed);
    promise(&store, &pear, 7).unwrap();
    machine.crash(store, CrashLoss::Power);
    let store = machine.start(StartVerdict::Confirmed);
    assert_eq!(store.registers().promised(group(&store, &pear)), Round(7));
}

#[test]
fn a_leader_asks_a_majority_once_for_each_key() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    let first = proposal(&pear, write("first"));
    assert!(matches!(propose(&store, &first, None), Err(StoreError::NotLeader(Round(0)))));
    lead(&store, &pear, 1);
    assert!(matches!(propose(&store, &first, None), Err(StoreError::FirstTouch { round: Round(1), digest: None })));
    decide(&store, &first, 1, None);
    assert!(matches!(propose(&store, &first, None).unwrap().outcome, RegisterOutcome::Written { .. }));
    lead(&store, &pear, 2);
    assert!(matches!(propose(&store, &first, None), Err(StoreError::FirstTouch { round: Round(2), .. })));
}

#[test]
fn a_new_leader_completes_the_greatest_version() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    let earlier = store_over(&Arc::<MemoryEngine>::default(), 2);
    lead(&earlier, &pear, 1);
    let version = decide(&earlier, &proposal(&pear, write("on one disk")), 1, None).object;

    lead(&store, &pear, 2);
    let read = decide(&store, &proposal(&pear, Operation::Read), 2, version);
    assert!(read.outcome == RegisterOutcome::Read && !read.is_decided, "a majority must accept it first: {read:?}");
    assert_eq!(values(&store, &pear), ["on one disk"]);
}

#[test]
fn repairs_copy_no_version_that_no_majority_may_have() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    let leader = store_over(&Arc::<MemoryEngine>::default(), 2);
    lead(&leader, &pear, 1);
    let version = decide(&leader, &proposal(&pear, write("on one disk")), 1, None).object.unwrap();

    let offered = store
        .merge(&pear, &version, Durability::Fsync, ANY, IoMode::Blocking, |_| Some(WriteResults::default().done()));
    assert!(matches!(offered, Err(StoreError::Undecided)), "{offered:?}");
    promise(&store, &pear, 1).unwrap();
    accept(&store, &pear, 1, &version).unwrap();
    assert_eq!(values(&store, &pear), ["on one disk"]);
}

#[test]
fn a_repeated_request_gets_its_first_outcome() {
    repeat_additions(ClusterVersion::HIGHEST, Receipts::KEPT);
}

#[test]
fn a_repeated_request_gets_its_first_outcome_before_there_are_receipts() {
    repeat_additions(ClusterVersion::FIRST, PastWrite::MAX);
}

/// `remembered`: the number of writes that a register remembers at this version.
fn repeat_additions(version: ClusterVersion, remembered: usize) {
    let (store, visits) = (store_held_at(version, &Arc::default(), &TestClock::at(NOW_US)), key("visits"));
    lead(&store, &visits, 1);
    let add = |id| proposal(&visits, Operation::Add(1, Bounds::NONE, named(id, put(""))));
    let sum = |proposed: LeaderResponse| match proposed.outcome {
        RegisterOutcome::Written { sum, .. } => sum,
        other => panic!("{other:?}"),
    };
    assert_eq!(sum(decide(&store, &add(1), 1, None)), Some(1));
    assert_eq!(sum(propose(&store, &add(2), None).unwrap()), Some(2));
    assert_eq!(sum(propose(&store, &add(1), None).unwrap()), Some(1), "it was carried out before");
    assert_eq!(values(&store, &visits), ["2"]);
    propose(&store, &proposal(&visits, Operation::Write(named(3, delete()))), None).unwrap();
    assert_eq!(sum(propose(&store, &add(2), None).unwrap()), Some(2), "a delete does not forget it");
    assert_eq!(sum(propose(&store, &add(4), None).unwrap()), Some(1), "a deleted number counts as 0");

    // Many writes later, the node no longer knows. A node that had sent the request before gets no second addition.
    let again = LeaderRequest { attempted_after: Some(0), ..add(4) };
    (1..remembered as u64).for_each(|later| drop(propose(&store, &add(10 + later), None).unwrap()));
    assert_eq!(sum(propose(&store, &again, None).unwrap()), Some(1));
    propose(&store, &add(10), None).unwrap();
    assert!(matches!(propose(&store, &again, None), Err(StoreError::OutcomeForgotten)));
}

/// A part of the id is a short hash of the content, so two requests under one key can have the same id.
#[test]
fn a_key_that_is_used_for_another_value_is_refused_even_if_the_ids_are_equal() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    lead(&store, &pear, 1);
    let keyed = |change| proposal(&pear, Operation::Write(named(1 << 63, change)));
    let dot = Round(1).dot(counter(&decide(&store, &keyed(put("first")), 1, None)) as u32);
    for other in [put("second"), delete()] {
        assert_eq!(propose(&store, &keyed(other), None).unwrap_err(), StoreError::IdempotencyKeyReused);
    }
    assert_eq!(
        propose(&store, &keyed(put("first")), None).unwrap().outcome,
        RegisterOutcome::Replayed { dot, sum: None }
    );
}

#[test]
fn only_the_answer_to_an_earlier_request_of_the_client_is_replayed() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    lead(&store, &pear, 1);
    let is_replayed = |id, asked_us, attempted_after| {
        let mut change = named(id, put("green"));
        change.attempt.asked_us = asked_us;
        let proposal = LeaderRequest { attempted_after, ..proposal(&pear, Operation::Write(change)) };
        matches!(decide(&store, &proposal, 1, None).outcome, RegisterOutcome::Replayed { .. })
    };
    let (keyed, later_us) = (1 << 63, NOW_US + 1_000_000);
    assert!(!is_replayed(keyed, NOW_US, None), "the first attempt");
    assert!(!is_replayed(keyed, NOW_US, Some(0)), "a node sends the same request again");
    assert!(is_replayed(keyed, later_us, None), "the client retries");
    assert!(is_replayed(keyed, later_us, Some(0)), "a node sends that retry again");
    assert!(!is_replayed(7, NOW_US, None) && !is_replayed(7, later_us, None), "a write without a key");
}

#[test]
fn a_renewal_whose_answer_was_lost_is_neither_repeated_nor_refused() {
    let (store, door) = (store_over(&Arc::default(), 1), key("door"));
    lead(&store, &door, 1);
    let written = decide(&store, &proposal(&door, write("ann")), 1, None).outcome;
    let RegisterOutcome::Written { dot, .. } = written else { panic!("{written:?}") };
    let renew = |id, ttl_s| {
        let (condition, ttl) = (ETag::of([dot]).map(Condition::Renewing), Ttl::new(ttl_s).ok().map(Into::into));
        let renewal = Operation::Write(named(id, Change { condition, ttl, ..put("ann") }));
        propose(&store, &proposal(&door, renewal), None).unwrap()
    };
    renew(1, 60);
    let (later, again) = (renew(2, 3_600), renew(1, 60));
    assert_eq!((again.outcome, again.object), (written, later.object));
    propose(&store, &proposal(&door, Operation::Write(named(3, delete()))), None).unwrap();
    assert!(matches!(renew(1, 60).outcome, RegisterOutcome::Written { .. }));
    assert!(matches!(renew(4, 60).outcome, RegisterOutcome::Refused { .. }));
    assert_eq!(values(&store, &door), [""; 0]);
}

#[test]
fn a_refused_retry_changes_no_context() {
    let (value, deleted) = ([Round(1).dot(7)], [Round(1).dot(8), NO_VALUE]);
    for (name, nothing) in [("never written", CausalContext::default()), ("reaped", deleted.into_iter().collect())] {
        let (store, key, round) = (store_over(&Arc::default(), 1), key(name), 2);
        lead(&store, &key, round);
        let after =
            |id, seen| proposal(&key, Operation::Write(named(id, Change { context: Some(seen), ..put("new") })));
        let is_refused =
            |proposal| matches!(decide(&store, &proposal, round, None).outcome, RegisterOutcome::Refused { .. });
        assert!(
            is_refused(LeaderRequest { attempted_after: Some(0), ..after(1, value.into_iter().collect()) }),
            "{name}"
        );
        assert!(is_refused(after(2, value.into_iter().collect())), "{name}");
        assert!(!is_refused(after(3, nothing.clone())), "{name}");
        decide(&store, &proposal(&key, Operation::Write(named(4, delete()))), round, None);
        assert!(is_refused(after(5, nothing)), "{name}: a client has written and deleted it since");
    }
}

fn counter(proposed: &LeaderResponse) -> u64 {
    let RegisterOutcome::Written { dot, .. } = proposed.outcome else { panic!("{proposed:?}") };
    dot.counter
}

#[test]
fn no_late_message_brings_a_reaped_register_back() {
    // A row stays while a request with a receipt may be repeated.
    reap_register(ClusterVersion::HIGHEST, NOW_US + 6_000_000);
}

#[test]
fn no_late_message_brings_a_reaped_register_back_before_there_are_receipts() {
    reap_register(ClusterVersion::FIRST, NOW_US);
}

fn reap_register(version: ClusterVersion, reaped_us: u64) {
    let clock = TestClock::at(NOW_US);
    let (store, pear) = (store_held_at(version, &Arc::default(), &clock), key("pear"));
    lead(&store, &pear, 4);
    let old = decide(&store, &proposal(&pear, write("old")), 4, None).object.unwrap();
    decide(&store, &proposal(&pear, Operation::Write(named(101, delete()))), 4, None);
    clock.set(reaped_us);
    settle(&store, &pear, reaped_us, &[]);
    seconds(&store, 3);
    accept(&store, &pear, 4, &old).unwrap();
    store.merge_decided(&pear, &old, ANY, IoMode::Blocking, || Some(WriteResults::default().done())).unwrap();
    assert_eq!(store.stored(&pear), StoredKey::Missing);

    // The leader of a bucket with another N has rounds of its own.
    let n = ReplicationFactor::new(1).unwrap();
    let other = LeaderGroup { n, ..group(&store, &pear) };
    store.registers().promise(other, Round(1), Candidacy::New, ANY, WriteResults::default().done()).unwrap();
    store.registers().lead(other, Round(1), ANY);
    let consulted = MajorityRead { round: Round(1), greatest: None, agree_with: None };
    let low = propose(&store, &LeaderRequest { n, ..proposal(&pear, write("low")) }, Some(&consulted));
    assert_eq!(low.unwrap_err(), StoreError::Outvoted(Round(4)));
}

#[test]
fn no_version_is_written_below_a_seal() {
    let (machine, pear) = (Machine::new(), key("pear"));
    let store = machine.start(StartVerdict::Confirmed);
    let (partition, sealed) = (group(&store, &pear).partition, Round(4).dot(u32::MAX - 9).counter);
    lead(&store, &pear, 4);
    store.registers().seal(partition, sealed).unwrap();
    assert_eq!(counter(&decide(&store, &proposal(&pear, write("a")), 4, None)), sealed + 1, "the leader stays");
    machine.crash(store, CrashLoss::Power);
    assert_eq!(machine.start(StartVerdict::Confirmed).registers().promises(partition), [Round(4); 9]);
}

#[test]
fn a_round_that_repeats_after_a_restore_has_other_versions() {
    let first = |instance, now_us| {
        let (store, pear) = (store_at(&Arc::default(), &TestClock::at(now_us), instance), key("pear"));
        lead(&store, &pear, 1);
        counter(&decide(&store, &proposal(&pear, write("a")), 1, None))
    };
    assert!(first(1, NOW_US).abs_diff(first(2, NOW_US)) > 100_000, "in a new cluster");
    assert!(first(1, NOW_US).abs_diff(first(1, NOW_US + 1)) > 100_000, "on a snapshot of the disk");
}

/// L7.
#[test]
fn a_replica_follows_one_leader_in_each_round() {
    let (store, pear) = (store_over(&Arc::default(), 1), key("pear"));
    let follow = |round, node| store.registers().note_leader(group(&store, &pear), Round(round), NodeId(node));
    let outvoted = |round| Err(StoreError::Outvoted(Round(round)));
    assert_eq!([follow(4, 2), follow(4, 1), follow(4, 3), follow(4, 2)], [Ok(()), outvoted(5), outvoted(5), Ok(())]);
    assert_eq!([follow(5, 1), follow(5, 2)], [Ok(()), outvoted(6)]);
    lead(&store, &pear, 6);
    assert_eq!(follow(6, 1), outvoted(7));
}

fn create(id: u64) -> Operation {
    Operation::Write(named(id, Change { condition: Some(Condition::Absent), ..put("new") }))
}

#[test]
fn a_replica_confirms_only_what_it_has_and_only_to_its_leader() {
    let (leader, replica, pear) = (store_over(&Arc::default(), 1), store_over(&Arc::default(), 2), key("pear"));
    lead(&leader, &pear, 1);
    promise(&replica, &pear, 1).unwrap();
    let first = decide(&leader, &proposal(&pear, create(1)), 1, None);
    let refused = propose(&leader, &proposal(&pear, create(2)), None).unwrap();
    assert!(first.kept.is_none() && !refused.is_decided, "a refusal needs a majority too: {refused:?}");
    let confirm = |dot| {
        let acks = WriteResults::default();
        let done = || Some(acks.done());
        replica
            .registers()
            .confirm(&pear, n(), dot, Durability::Fsync, ANY, IoMode::Blocking, done)
            .map(|()| acks.take())
    };
    let dot = refused.kept.unwrap();
    assert!(matches!(confirm(dot), Err(StoreError::Behind(_))));
    accept(&replica, &pear, 1, &first.object.unwrap()).unwrap();
    assert_eq!(confirm(dot).unwrap(), [Ok(())]);
    propose(&leader, &proposal(&pear, write("second")), None).unwrap();
    let later = propose(&leader, &proposal(&pear, create(3)), None).unwrap().kept.unwrap();
    assert!(matches!(confirm(later), Err(StoreError::Behind(_))));
    promise(&replica, &pear, 2).unwrap();
    assert_eq!(confirm(dot), Err(StoreError::Outvoted(Round(2))));
}

#[derive(Default)]
struct Reports(AtomicUsize);

impl WriteObserver for Reports {
    fn written(&self, _: &Bytes, _: &Bytes) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn observes(&self, _: &str) -> bool {
        true
    }

    fn expired(&self, _: &Key, _: &Bytes, _: u64) {}
}

#[test]
fn only_a_version_that_clients_can_tell_from_the_last_one_is_reported() {
    let (stores, pear) = ([1, 2].map(|actor| store_over(&Arc::default(), actor)), key("pear"));
    let reports = [(); 2].map(|()| Arc::new(Reports::default()));
    stores.iter().zip(&reports).for_each(|(store, reports)| store.observe(reports.clone()));
    let mut round = 0;
    // Each request has a new round and a rival, so each writes a version.
    let mut carry_out = |operation| {
        round += 1;
        lead(&stores[0], &pear, round);
        promise(&stores[1], &pear, round).unwrap();
        let proposed =
            decide(&stores[0], &LeaderRequest { attempted_after: Some(0), ..proposal(&pear, operation) }, round, None);
        accept(&stores[1], &pear, round, &proposed.object.unwrap()).unwrap();
        (reports.each_ref().map(|reports| reports.0.swap(0, Ordering::Relaxed)), proposed.outcome)
    };
    let replace = |id| Operation::Write(named(id, Change { condition: Some(Condition::Present), ..put("other") }));
    assert_eq!(carry_out(replace(1)).0, [0, 0], "a refusal on a key that has never existed");
    let ([1, 1], RegisterOutcome::Written { dot, .. }) = carry_out(create(2)) else { panic!("a write is reported") };
    for operation in [create(3), create(2), Operation::Read] {
        assert_eq!(carry_out(operation).0, [0, 0], "a refusal, a repetition and a read");
    }
    let (condition, ttl) = (ETag::of([dot]).map(Condition::Renewing), Ttl::new(60).ok().map(Into::into));
    assert_eq!(carry_out(Operation::Write(named(4, Change { condition, ttl, ..put("") }))).0, [1, 1], "a renewal");
    assert_eq!(carry_out(Operation::Write(named(5, delete()))).0, [1, 1]);
    assert_eq!(carry_out(replace(6)).0, [0, 0], "a refusal on a deleted key");
}
