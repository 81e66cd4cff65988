//! S9: a leader with a lease answers from its own copy, and no other node leads meanwhile.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::Duration;

use crate::store_support::{ANY, NOW_US, TestClock, WriteResults, key, put, store_at};
use rondo_ring::ReplicationFactor;
use rondo_storage::Key;
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::{
    Candidacy, Consulted, Group, IoMode, LEASE, Operation, Proposal, StartHistory, Store, StoreError,
};
use rondo_storage::versions::{ActorId, Metadata, Round};

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
}

fn group(store: &Store) -> Group {
    store.registers().group(key("pear").token(), n()).unwrap()
}

fn promise(store: &Store, round: u32, candidacy: Candidacy) -> Result<(), StoreError> {
    store.registers().promise(group(store), Round(round), candidacy, ANY, WriteResults::default().done())?;
    store.registers().note_promise(group(store), Round(round));
    Ok(())
}

/// Writes as the leader of round 1, and notes that a majority has the version.
fn write(store: &Store, key: &Key, value: &str) {
    let mut change = put(value);
    change.metadata = Metadata { write_id: value.len() as u64, ..Metadata::default() };
    let operation = Operation::Write(Box::new(change));
    let proposal = Proposal { key: key.clone(), n: n(), operation, attempted_after: None };
    let consulted = Consulted { round: Round(1), greatest: None, agree_with: None };
    let done = || Some(WriteResults::default().done());
    let proposed = store.registers().propose(&proposal, Some(&consulted), ANY, IoMode::Blocking, done).unwrap();
    let object = Store::decode(&rondo_storage::store::Stored::Found(proposed.object.unwrap())).unwrap();
    store.registers().note_version(key, object.register().unwrap().dot, Round(1));
}

/// A store that leads round 1 with a lease.
fn leader(clock: &Arc<TestClock>) -> Store {
    let store = store_at(&Arc::<MemoryEngine>::default(), clock, 1);
    store.registers().follow_leases([n()]);
    clock.pass(LEASE);
    promise(&store, 1, Candidacy::New).unwrap();
    store.registers().lead(group(&store), Round(1), ANY);
    store.registers().begin_lease(group(&store), Round(1), store.clock().steady());
    store
}

fn read(store: &Store) -> Option<String> {
    let object = store.registers().read_leased(&key("pear"), n(), ANY)?;
    Some(String::from_utf8(object.register()?.value.as_ref()?.to_vec()).unwrap())
}

#[test]
fn an_owner_promises_nothing_while_another_node_has_a_lease() {
    let clock = TestClock::at(NOW_US);
    let store = store_at(&Arc::<MemoryEngine>::default(), &clock, 1);
    store.registers().follow_leases([n()]);
    assert!(
        matches!(promise(&store, 1, Candidacy::New), Err(StoreError::Leased(_))),
        "it may have granted a lease before"
    );
    clock.pass(LEASE);
    promise(&store, 1, Candidacy::New).unwrap();

    assert!(matches!(store.registers().grant_lease(group(&store), Round(2), ANY), Err(StoreError::NotPromised)));
    store.registers().grant_lease(group(&store), Round(1), ANY).unwrap();
    for candidacy in [Candidacy::New, Candidacy::Refilled] {
        assert!(matches!(promise(&store, 2, candidacy), Err(StoreError::Leased(left)) if left == LEASE));
    }
    // Others have elected this leader. One of them is the one with the lease, or had granted none.
    promise(&store, 2, Candidacy::Elected).unwrap();
    clock.pass(LEASE);
    promise(&store, 3, Candidacy::New).unwrap();
}

#[test]
fn a_leader_reads_only_what_a_majority_has() {
    let clock = TestClock::at(NOW_US);
    let store = leader(&clock);
    assert_eq!(read(&store), None, "it has not asked a majority");
    write(&store, &key("pear"), "a");
    assert_eq!(read(&store).as_deref(), Some("a"));
    store.registers().note_version(&key("pear"), Round(1).dot(u32::MAX), Round(1));
    assert_eq!(read(&store), None, "a later version is on its way");
}

#[test]
fn a_leader_reads_nothing_after_its_lease() {
    let clock = TestClock::at(NOW_US);
    let store = leader(&clock);
    write(&store, &key("pear"), "a");
    clock.pass(LEASE - Duration::from_millis(1));
    assert_eq!(read(&store), None, "its clock may be slower than that of an owner");
    store.registers().begin_lease(group(&store), Round(1), store.clock().steady());
    assert_eq!(read(&store).as_deref(), Some("a"));
    promise(&store, 2, Candidacy::Elected).unwrap();
    assert_eq!(read(&store), None, "it follows another leader");
}

/// The process is stopped between any two steps of a read. Each look at the clock shows that much time has passed.
#[test]
fn a_stopped_leader_looks_at_the_clock_after_it_has_the_value() {
    let clock = TestClock::at(NOW_US);
    let store = leader(&clock);
    write(&store, &key("pear"), "a");
    clock.pass_at_each_look(LEASE / 2);
    assert_eq!(read(&store), None);
}

/// Reads renew a lease. Without this rule, a busy leader could not be replaced by the node that should lead.
#[test]
fn a_lease_is_not_renewed_while_another_node_waits_to_lead() {
    let clock = TestClock::at(NOW_US);
    let store = leader(&clock);
    store.registers().grant_lease(group(&store), Round(1), ANY).unwrap();
    assert!(matches!(promise(&store, 2, Candidacy::New), Err(StoreError::Leased(_))));
    assert!(matches!(store.registers().grant_lease(group(&store), Round(1), ANY), Err(StoreError::Leased(_))));
    clock.pass(LEASE);
    assert!(matches!(store.registers().grant_lease(group(&store), Round(1), ANY), Err(StoreError::Leased(_))));
    promise(&store, 2, Candidacy::New).unwrap();
    store.registers().grant_lease(group(&store), Round(2), ANY).unwrap();
}

/// It may have promised a round to another leader, and forgotten that.
#[test]
fn an_owner_that_lacks_rows_grants_no_lease() {
    let clock = TestClock::at(NOW_US);
    let mut starts = StartHistory::default();
    starts.count(ActorId(1));
    let partition = group(&leader(&clock)).partition;
    let store = Store::over_distrusting(
        Arc::<MemoryEngine>::default(),
        clock.clone(),
        starts,
        crate::store_support::q(8),
        &[partition],
    );
    store.registers().follow_leases([n()]);
    promise(&store, 1, Candidacy::Elected).unwrap();
    assert!(matches!(store.registers().grant_lease(group(&store), Round(1), ANY), Err(StoreError::Distrusted)));
}
