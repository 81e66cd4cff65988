//! S9: a leader with a lease answers from its own copy, and no other node leads meanwhile.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::sync::Arc;
use std::time::Duration;

use crate::engine_hooks::{Hooks, hooked};
use crate::store_support::{ANY, NOW_US, TestClock, WriteResults, key, put, q, store_at};
use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::ReplicationFactor;
use rondo_storage::Key;
use rondo_storage::engine::{Engine, EngineError, Keyspace, MemoryEngine};
use rondo_storage::store::{
    Candidacy, IoMode, LEASE, LeaderGroup, LeaderRequest, MajorityRead, Operation, StartHistory, Store, StoreError,
    WallClock,
};
use rondo_storage::versions::{ActorId, Metadata, Round};

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
}

fn group(store: &Store) -> LeaderGroup {
    store.registers().group(key("pear").token(), n()).unwrap()
}

fn promise(store: &Store, round: u32, candidacy: Candidacy) -> Result<(), StoreError> {
    store.registers().promise(group(store), Round(round), candidacy, ANY, WriteResults::default().done())?;
    store.registers().complete_promise(group(store), Round(round));
    Ok(())
}

/// Writes as the leader of round 1, and notes that a majority has the version.
fn write(store: &Store, key: &Key, value: &str) {
    let mut change = put(value);
    change.metadata = Metadata { write_id: value.len() as u64, ..Metadata::default() };
    let operation = Operation::Write(Box::new(change));
    let proposal = LeaderRequest { key: key.clone(), n: n(), operation, attempted_after: None };
    let consulted = MajorityRead { round: Round(1), greatest: None, agree_with: None };
    let done = || Some(WriteResults::default().done());
    let proposed = store.registers().propose(&proposal, Some(&consulted), ANY, IoMode::Blocking, done).unwrap();
    let object = Store::decode(&rondo_storage::store::StoredKey::Found(proposed.object.unwrap())).unwrap();
    store.registers().note_version(key, object.register().unwrap().dot, Round(1));
}

/// Lets the store lead round 1 with a lease.
fn lead(store: &Store, clock: &TestClock) {
    store.registers().set_leased_factors([n()]);
    clock.pass(LEASE);
    promise(store, 1, Candidacy::New).unwrap();
    store.registers().lead(group(store), Round(1), ANY);
    store.registers().begin_lease(group(store), Round(1), store.clock().steady());
}

fn leader(clock: &Arc<TestClock>) -> Store {
    let store = store_at(&Arc::<MemoryEngine>::default(), clock, 1);
    lead(&store, clock);
    store
}

fn read(store: &Store) -> Option<String> {
    let object = store.registers().read_leased(&key("pear"), n(), ANY)?;
    Some(String::from_utf8(object.register()?.value.as_ref()?.to_vec()).unwrap())
}

#[test]
fn a_replica_promises_nothing_while_another_node_has_a_lease() {
    let clock = TestClock::at(NOW_US);
    let store = store_at(&Arc::<MemoryEngine>::default(), &clock, 1);
    store.registers().set_leased_factors([n()]);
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

/// A step of a read that a test can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Clock,
    Row,
}

/// The clock and the engine of a process that is stopped once, before one of its steps.
struct Stopping {
    clock: Arc<TestClock>,
    engine: MemoryEngine,
    steps: Mutex<Vec<Step>>,
    /// The number of steps before the stop, and its length.
    stop: Mutex<Option<(usize, Duration)>>,
}

impl Stopping {
    fn take(&self, step: Step) {
        let mut steps = self.steps.lock();
        if let Some((_, length)) = self.stop.lock().take_if(|(before, _)| *before == steps.len()) {
            self.clock.pass(length);
        }
        steps.push(step);
    }
}

impl WallClock for Stopping {
    fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    fn steady(&self) -> Duration {
        self.take(Step::Clock);
        self.clock.steady()
    }
}

impl Hooks for Stopping {
    fn inner(&self) -> &dyn Engine {
        &self.engine
    }

    fn get_from_memory(&self, keyspace: Keyspace, key: &[u8]) -> Option<Result<Option<Bytes>, EngineError>> {
        self.take(Step::Row);
        self.engine.get_from_memory(keyspace, key)
    }
}

/// The process is stopped before each step of a read in turn. If its lease ends meanwhile, another leader may have written the key.
#[test]
fn a_stopped_leader_looks_at_the_clock_after_it_has_the_value() {
    let stopped_read = |stop| {
        let (clock, engine) = (TestClock::at(NOW_US), MemoryEngine::new());
        let process = Arc::new(Stopping { clock, engine, steps: Mutex::default(), stop: Mutex::default() });
        let store = Store::over(hooked(process.clone()), process.clone(), ActorId(1), q(8));
        lead(&store, &process.clock);
        write(&store, &key("pear"), "a");
        process.steps.lock().clear();
        *process.stop.lock() = stop;
        (read(&store), std::mem::take(&mut *process.steps.lock()))
    };
    let (value, steps) = stopped_read(None);
    assert_eq!(value.as_deref(), Some("a"));
    assert!(steps.contains(&Step::Row) && steps.last() == Some(&Step::Clock), "{steps:?}");
    for before in 0..steps.len() {
        assert_eq!(stopped_read(Some((before, LEASE))).0, None, "step {before} of {steps:?}");
        assert_eq!(stopped_read(Some((before, LEASE / 2))).0, value, "the lease outlasts a stop at step {before}");
    }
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
fn a_replica_that_lacks_rows_grants_no_lease() {
    let clock = TestClock::at(NOW_US);
    let mut starts = StartHistory::default();
    starts.record_start(ActorId(1));
    let partition = group(&leader(&clock)).partition;
    let store = Store::over_distrusting(Arc::<MemoryEngine>::default(), clock, starts, q(8), &[partition]);
    store.registers().set_leased_factors([n()]);
    promise(&store, 1, Candidacy::Elected).unwrap();
    assert!(matches!(store.registers().grant_lease(group(&store), Round(1), ANY), Err(StoreError::Distrusted)));
}
