//! The state machines over the real store with the in-memory engine.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::evaluators::EvaluationPermission;
use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, CoordinatorOptions, Event, Failure, Now, Origin, Outcome, QuorumKind, Read,
    ReadAnswer, ReadRequest, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, StepNumber, Write, WriteAnswer,
    WriteRequest,
};
use rondo_ring::{ClusterVersion, Epoch, Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::engine::memory::MemoryEngine;
use rondo_storage::store::{BlindPut, Change, Condition, IoMode, Store, StoredKey, Ttl, WallClock};
use rondo_storage::versions::{ActorId, CausalContext, ConcurrentDots, Conflict, ETag, Metadata, Object};

use crate::clusters::{at_version, view_of};

/// A clock that advances by a microsecond each time it is read.
struct Ticks(Mutex<u64>);

impl Ticks {
    fn step(&self, us: u64) {
        *self.0.lock().unwrap() += us;
    }
}

impl WallClock for Ticks {
    fn now_us(&self) -> u64 {
        let mut ticks = self.0.lock().unwrap();
        *ticks += 1;
        *ticks
    }
}

struct Cluster {
    layout: Arc<Layout>,
    version: ClusterVersion,
    stores: Vec<Store>,
    /// One clock for each store.
    clocks: Vec<Arc<Ticks>>,
    /// A node that cannot be reached. The other nodes believe that it is up.
    away: Option<NodeId>,
}

impl Cluster {
    fn new() -> Self {
        Self::at(ClusterVersion::HIGHEST)
    }

    /// A cluster that is held at this version.
    fn at(version: ClusterVersion) -> Self {
        let (q, n) = (PartitionCount::new(8).unwrap(), ReplicationFactor::new(3).unwrap());
        let members = (1..=3).map(|i| Member { id: NodeId(i), zone: "z".into(), weight: 1 }).collect();
        let layout = Arc::new(Layout::bootstrap(members, q, n).unwrap());
        // The clocks are a second apart.
        let clocks: Vec<_> = (1..=3).map(|i| Arc::new(Ticks(Mutex::new(1_000_000 * i)))).collect();
        let store = |(clock, i): (&Arc<Ticks>, u64)| {
            Store::over_at(version, Arc::new(MemoryEngine::new()), clock.clone(), ActorId(i), q)
        };
        let stores: Vec<_> = clocks.iter().zip(1..).map(store).collect();
        Self { layout, version, stores, clocks, away: None }
    }

    fn view(&self, node: u128) -> Arc<View> {
        at_version(&view_of(NodeId(node), self.layout.clone(), |_| Liveness::Up), self.version)
    }

    fn store(&self, node: NodeId) -> &Store {
        &self.stores[node.0 as usize - 1]
    }

    /// Carries out a node's actions and returns the resulting events. Answers go to `answered`.
    fn carry_out(&self, node: NodeId, actions: Actions, answered: &mut impl FnMut(Action)) -> Vec<(StepNumber, Event)> {
        let mut numbered = Vec::new();
        for action in actions {
            let (step, mut events) = (action.step(), Vec::new());
            match action {
                Action::UpdateHere { key, change, .. } => {
                    let (done, is_done) = channel();
                    let updated = self.store(node).update(&key, &change, &[], Epoch::ANY, IoMode::Blocking, || {
                        Some(Box::new(move |r| done.send(r).unwrap()))
                    });
                    let queued = updated.is_ok();
                    events.push(Event::Updated(updated));
                    events.extend(queued.then(|| Event::Durable(is_done.recv().unwrap())));
                }
                Action::MergeHere { key, object, durability, .. } => {
                    events.push(Event::MergedHere(self.merge(node, &key, &object, None, durability).map(drop)));
                }
                Action::CatchUp(_, mut read) => {
                    let actions = read.begin(|_| Some(Now::from_millis(1)), Now::ZERO);
                    events.push(Event::CaughtUp(Box::new(self.run_read(node, *read, actions))));
                }
                Action::RequestPermission(..) => events.push(Event::Permission(EvaluationPermission::Granted)),
                Action::HintHere { target, key, object, durability, .. } => {
                    let kept =
                        self.store(node).hints().keep(target, &key, &object, durability, || Some(Box::new(|_| ())));
                    events.push(Event::Hinted(kept));
                }
                Action::UpdateHints { .. } | Action::ReadHintsHere { .. } => panic!("every quorum is strict"),
                Action::ReadHere { key } => events.push(Event::ReadHere(self.store(node).stored(&key))),
                Action::Send { to, .. } if self.away == Some(to) => {
                    events.push(Event::Reply { from: to, result: Err(ReplicaError::NotSent) });
                }
                Action::Send { to, request, .. } => {
                    events.push(Event::Reply { from: to, result: Ok(self.serve(to, request)) });
                }
                answer @ (Action::AnswerWrite(_) | Action::AnswerRead(_)) => answered(answer),
                Action::MayHedge { .. } => events.push(Event::MayHedge(true)),
                Action::WakeAt(_) => {}
            }
            numbered.extend(events.into_iter().map(|event| (step, event)));
        }
        numbered
    }

    /// Returns the versions that stay beside the merged ones.
    fn merge(
        &self,
        node: NodeId,
        key: &Key,
        object: &Bytes,
        base: Option<u64>,
        durability: Durability,
    ) -> Result<ConcurrentDots, rondo_storage::store::StoreError> {
        let (done, is_done) = channel();
        let done = |concurrent| -> Option<rondo_storage::store::WriteCallback> {
            Some(Box::new(move |result: Result<(), _>| done.send(result.map(|()| concurrent)).unwrap()))
        };
        self.store(node).merge_built_on(key, object, base, durability, Epoch::ANY, IoMode::Blocking, done)?;
        Ok(is_done.recv().unwrap()?)
    }

    /// Serves a request. Both the request and the reply are encoded and decoded.
    fn serve(&self, node: NodeId, request: ReplicaRequest) -> ReplicaReply {
        let mut wire = Vec::new();
        request.encode_into(&mut wire);
        let reply = match ReplicaRequest::decode(&mut Bytes::from(wire)).unwrap() {
            ReplicaRequest::Merge { key, object, base, durability } => {
                let concurrent = self.merge(node, &key, &object, base, durability).unwrap();
                ReplicaReply::Merged.with_concurrent(concurrent)
            }
            ReplicaRequest::Read { key, want } => {
                ReplicaReply::Value(ReplicaValue::of(self.store(node).stored(&key), want))
            }
            ReplicaRequest::List(_)
            | ReplicaRequest::ReadForCondition { .. }
            | ReplicaRequest::MayEvaluate { .. }
            | ReplicaRequest::Hint { .. }
            | ReplicaRequest::Deliver { .. }
            | ReplicaRequest::Register(_) => {
                panic!("these tests list no keys, have no registers and only one evaluator, and every quorum is strict")
            }
            ReplicaRequest::Forward(write) => {
                let request = write.into_request(Now::ZERO, Now::ZERO).unwrap();
                ReplicaReply::Forwarded(self.run_write(node, request))
            }
        };
        let mut wire = Vec::new();
        reply.encode_into(&mut wire);
        ReplicaReply::decode(&mut Bytes::from(wire)).unwrap()
    }

    fn put(&self, node: u128, value: Option<&str>, context: Option<CausalContext>) -> Result<WriteAnswer, Failure> {
        self.write(node, Change { context, ..change(value) })
    }

    fn write(&self, node: u128, change: Change) -> Result<WriteAnswer, Failure> {
        let origin = Origin::Client { write_id: NonZeroU64::MIN };
        let (n, w, deadline) = (self.layout.n().into(), ConsistencyLevel::Quorum, Duration::from_secs(5));
        let request = WriteRequest {
            key: key(),
            change,
            n,
            w,
            quorum: QuorumKind::Strict,
            deadline,
            origin,
            locality: Default::default(),
        };
        self.run_write(NodeId(node), request)
    }

    fn run_write(&self, node: NodeId, request: WriteRequest) -> Result<WriteAnswer, Failure> {
        let (view, options) = (self.view(node.0), CoordinatorOptions::default());
        let (mut write, actions) = Write::start(request, &view, &options, Now::ZERO);
        let mut answer = None;
        let mut take = |a| {
            if let Action::AnswerWrite(result) = a {
                answer = Some(result)
            }
        };
        let mut events = VecDeque::from(self.carry_out(node, actions, &mut take));
        while let Some((step, event)) = events.pop_front() {
            events.extend(self.carry_out(node, write.on_event(step, event, Now::ZERO), &mut take));
        }
        assert!(write.is_finished());
        answer.unwrap()
    }

    fn get(&self, node: u128, r: ConsistencyLevel) -> Result<ReadAnswer, Failure> {
        let (n, deadline) = (self.layout.n().into(), Duration::from_secs(5));
        let request = ReadRequest {
            key: key(),
            n,
            r,
            quorum: QuorumKind::Strict,
            at_least: None,
            unsettled: None,
            siblings_bytes_max: None,
            deadline,
        };
        let options = CoordinatorOptions::default();
        let (read, actions) = Read::start(request, &self.view(node), |_| None, &options, Now::ZERO);
        self.run_read(NodeId(node), read, actions)
    }

    fn run_read(&self, node: NodeId, mut read: Read, actions: Actions) -> Result<ReadAnswer, Failure> {
        let mut answer = None;
        let mut take = |a| {
            if let Action::AnswerRead(result) = a {
                answer = Some(result)
            }
        };
        let mut events = VecDeque::from(self.carry_out(node, actions, &mut take));
        while let Some((_, event)) = events.pop_front() {
            events.extend(self.carry_out(node, read.on_event(event, Now::ZERO), &mut take));
        }
        assert!(read.is_finished());
        answer.unwrap()
    }

    fn values(&self, node: u128) -> Vec<String> {
        let answer = self.get(node, ConsistencyLevel::Quorum).unwrap();
        let text = |v: &Bytes| String::from_utf8(v.to_vec()).unwrap();
        answer.object.live(u64::MAX).filter_map(|s| s.value.as_ref().map(text)).collect()
    }
}

fn key() -> Key {
    Key::new("fruit", "apple").unwrap()
}

fn change(value: Option<&str>) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: value.map(|v| Bytes::from(v.to_owned())),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    }
}

#[test]
fn a_write_is_read_at_every_node_and_a_delete_is_remembered() {
    let cluster = Cluster::new();
    let answer = cluster.put(1, Some("red"), None).unwrap();
    assert_eq!((answer.n, answer.siblings), (3, 1));
    for node in 1..=3 {
        assert_eq!(cluster.values(node), ["red"]);
    }
    cluster.put(2, None, Some(answer.context)).unwrap();
    let read = cluster.get(3, ConsistencyLevel::All).unwrap();
    assert_eq!((read.object.live(0).count(), read.object.siblings.len()), (0, 1), "the tombstone is in the answer");
}

/// Both writes have the same id in `Origin::Client`. It is stored only with a forwarded write, so they stay siblings.
#[test]
fn concurrent_writes_are_siblings_until_a_context_covers_them() {
    let cluster = Cluster::new();
    let red = cluster.put(1, Some("red"), Some(CausalContext::default())).unwrap();
    let green = cluster.put(2, Some("green"), Some(CausalContext::default())).unwrap();
    assert_eq!(green.siblings, 2);
    assert!(!green.context.contains(red.dot), "the client of green has not seen red");
    assert_eq!(cluster.values(3).len(), 2);
    let seen = cluster.get(3, ConsistencyLevel::Quorum).unwrap().object.context;
    assert_eq!(cluster.put(3, Some("yellow"), Some(seen)).unwrap().siblings, 1);
    assert_eq!(cluster.values(1), ["yellow"]);
}

/// C7 on real stores: a replica that was away is repaired by the next read that asks it.
#[test]
fn a_node_that_was_away_is_repaired_by_a_read() {
    let mut cluster = Cluster::new();
    cluster.put(1, Some("red"), None).unwrap();
    cluster.away = Some(NodeId(3));
    assert_eq!(cluster.put(1, Some("green"), None).unwrap().acks, 2);
    assert!(matches!(cluster.get(1, ConsistencyLevel::All), Err(Failure::Unavailable { required: 3, acked: 2, .. })));
    cluster.away = None;
    assert_eq!(cluster.values(3), ["green"]);
    let held = |node| match cluster.store(NodeId(node)).stored(&key()) {
        StoredKey::Found(object) => object,
        other => panic!("{other:?}"),
    };
    assert!(held(1) == held(2) && held(2) == held(3), "byte-equal replicas");
}

#[test]
fn a_lonely_replica_says_unknown_because_it_has_the_write() {
    let mut cluster = Cluster::new();
    cluster.away = Some(NodeId(2));
    cluster.put(1, Some("red"), None).unwrap();
    cluster.layout = Arc::new(
        Layout::bootstrap(
            vec![
                Member { id: NodeId(1), zone: "z".into(), weight: 1 },
                Member { id: NodeId(2), zone: "z".into(), weight: 1 },
            ],
            cluster.layout.partitions(),
            cluster.layout.n(),
        )
        .unwrap(),
    );
    let outcome = Outcome::Unknown;
    let alone = Err(Failure::Unavailable { required: 2, acked: 1, n: 3, outcome });
    assert_eq!(cluster.put(1, Some("green"), None), alone);
}

/// C5: the coordinator computes the expiry once, so every replica has the same bytes. The coordinator of a read filters
/// after the merge, whatever its own clock showed when the value was written.
#[test]
fn an_expiry_is_the_same_on_every_replica_and_takes_part_in_the_merge() {
    let mut cluster = Cluster::new();
    cluster.clocks[0].step(3_600_000_000);
    cluster.put(2, Some("older"), None).unwrap();
    cluster.away = Some(NodeId(3));
    let written = cluster.write(1, Change { ttl: Ttl::new(10).ok().map(Into::into), ..change(Some("short")) }).unwrap();
    assert_eq!(written.expires_us, written.modified_us + 10_000_000);
    cluster.away = None;
    for node in 1..=3 {
        let read = cluster.get(node, ConsistencyLevel::All).unwrap().object;
        let shown = |now_us| read.live(now_us).map(|s| s.metadata.expires_us).collect::<Vec<_>>();
        assert_eq!(shown(written.expires_us - 1), [written.expires_us], "at node {node}");
        assert!(shown(written.expires_us).is_empty(), "the older value does not come back");
    }
    let held = |node| cluster.store(NodeId(node)).stored(&key());
    assert!(held(1) == held(2) && held(2) == held(3), "byte-equal replicas");
}

/// The value has expired by the clock of the replica that judges. It is created again, and every node has one version.
#[test]
fn what_has_expired_may_be_created_again() {
    let cluster = Cluster::new();
    let create = |value| Change {
        condition: Some(Condition::Absent),
        ttl: Ttl::new(10).ok().map(Into::into),
        ..change(Some(value))
    };
    let first = cluster.write(1, create("first")).unwrap();
    let taken = Err(Failure::ConditionFailed {
        etag: ETag::of([first.dot]),
        context: first.context.clone(),
        citations: Default::default(),
    });
    assert_eq!(cluster.write(2, create("second")), taken);
    cluster.clocks.iter().for_each(|clock| clock.step(60_000_000));
    let second = cluster.write(2, create("second")).unwrap();
    for node in 1..=3 {
        let read = cluster.get(node, ConsistencyLevel::All).unwrap().object;
        assert_eq!(read.dots().collect::<Vec<_>>(), [second.dot], "at node {node}");
    }
}

/// The coordinator of the later write has missed the earlier one. Every node shows the later one, and keeps no other.
#[test]
fn of_two_last_writers_every_node_shows_the_same() {
    let mut cluster = Cluster::new();
    let lww = |value| Change { conflict: Conflict::Lww, ..change(Some(value)) };
    cluster.away = Some(NodeId(2));
    cluster.write(1, lww("early")).unwrap();
    cluster.away = Some(NodeId(1));
    // Node 3 has the first write, node 2 does not.
    cluster.clocks[1].step(5_000_000);
    let late = cluster.write(2, lww("late")).unwrap();
    cluster.away = None;
    for node in 1..=3 {
        let read = cluster.get(node, ConsistencyLevel::All).unwrap().object;
        assert_eq!(read.siblings.len(), 1, "the earlier value would stay on disk");
        assert_eq!(read.shown(0, Conflict::Lww).map(|s| s.dot).collect::<Vec<_>>(), [late.dot]);
    }
    assert_eq!(cluster.write(1, lww("after both")).unwrap().siblings, 1);
    assert_eq!(cluster.values(2), ["after both"]);
}

/// One client writes through one node after another. The coordinator of the second write has missed the first one, and
/// learns of it from another replica's acknowledgement.
#[test]
fn a_blind_write_replaces_what_its_coordinator_has_missed() {
    for (value, expected) in [(Some("green"), vec!["green"]), (None, vec![])] {
        for ahead_us in [0, 30_000_000] {
            let mut cluster = Cluster::new();
            // If the first coordinator's clock is ahead, its version is the later one.
            cluster.clocks[0].step(ahead_us);
            cluster.away = Some(NodeId(3));
            let first = cluster.put(1, Some("red"), None).unwrap();
            cluster.away = None;
            let second = cluster.put(3, value, None).unwrap();
            assert!(second.context.contains(first.dot) && second.context.contains(second.dot));
            assert_eq!(second.siblings as usize, expected.len());
            for node in 1..=3 {
                assert_eq!(cluster.values(node), expected, "at node {node}, {ahead_us} us ahead");
            }
        }
    }
}

/// C12: one client sends blind writes through any node, and each misses a replica. Every quorum holds only the last one.
#[test]
fn a_blind_write_replaces_every_write_that_was_acknowledged_before() {
    for version in ClusterVersion::LOWEST.0..=ClusterVersion::HIGHEST.0 {
        write_blindly_in_every_way(Cluster::at(ClusterVersion(version)));
    }
}

fn write_blindly_in_every_way(mut cluster: Cluster) {
    let ways = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
    let steps: Vec<_> = ways.into_iter().flat_map(|way| [(way, true), (way, false)]).collect();
    let pairs = steps.iter().flat_map(|first| steps.iter().flat_map(move |second| [first, second]));
    for (turn, &((node, away), is_put)) in pairs.enumerate() {
        let value = is_put.then(|| turn.to_string());
        cluster.away = Some(NodeId(away));
        cluster.put(node, value.as_deref(), None).unwrap();
        // A read would repair the replica that has missed the write.
        let held = |replica| match cluster.store(NodeId(replica)).stored(&key()) {
            StoredKey::Found(envelope) => Object::decode(&envelope).unwrap(),
            _ => Object::default(),
        };
        for (one, other) in ways {
            let mut merged = held(one);
            merged.merge(held(other));
            let values: Vec<_> = merged.live(0).filter_map(|version| version.value.clone()).collect();
            assert_eq!(
                values,
                value.as_slice(),
                "owners {one} and {other} in turn {turn}, version {}",
                cluster.version
            );
        }
    }
}

/// A write with a context leads to a conflict, and so does one in a bucket with `blind_put: sibling`.
#[test]
fn only_a_blind_write_replaces_what_it_does_not_know() {
    let sibling = Change { blind: BlindPut::Sibling, ..change(Some("green")) };
    let knowing = Change { context: Some(CausalContext::default()), ..change(Some("green")) };
    for change in [sibling, knowing] {
        let mut cluster = Cluster::new();
        cluster.away = Some(NodeId(3));
        cluster.put(1, Some("red"), None).unwrap();
        cluster.away = None;
        cluster.write(3, change).unwrap();
        assert_eq!(cluster.values(1).len(), 2);
    }
}

/// A bucket with `conflict: lww` shows the latest version, so the last write must have the latest dot.
#[test]
fn the_last_writer_is_the_last_whatever_the_clocks_say() {
    let mut cluster = Cluster::new();
    let lww = |value| Change { conflict: Conflict::Lww, ..change(Some(value)) };
    cluster.clocks[0].step(30_000_000);
    cluster.away = Some(NodeId(3));
    cluster.write(1, lww("early")).unwrap();
    cluster.away = None;
    let late = cluster.write(3, lww("late")).unwrap();
    for node in 1..=3 {
        let read = cluster.get(node, ConsistencyLevel::All).unwrap().object;
        assert_eq!(read.shown(0, Conflict::Lww).map(|s| s.dot).collect::<Vec<_>>(), [late.dot]);
    }
}

#[test]
fn only_the_retry_of_a_write_with_an_idempotency_key_is_replayed() {
    let marks = |version, write_id| {
        let (cluster, metadata) = (Cluster::at(version), Metadata { write_id, ..Metadata::default() });
        let write = Change { metadata, ..change(Some("red")) };
        [1, 1, 2].map(|node| cluster.write(node, write.clone()).unwrap().is_replayed)
    };
    assert_eq!(marks(ClusterVersion::HIGHEST, 1 << 63), [false, true, true]);
    assert_eq!(marks(ClusterVersion::HIGHEST, 77), [false; 3], "an id that a node has chosen");
    assert_eq!(marks(ClusterVersion::TRANSACTIONS, 1 << 63), [false; 3], "earlier releases refuse the flag");
}
