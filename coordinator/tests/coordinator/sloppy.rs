//! The world for the tests of the sloppy quorum: the state machines over real stores, on five nodes, some of which cannot be reached.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod absence;
mod silence;

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, CoordinatorOptions, Event, Failure, Now, Origin, Outcome, QuorumKind, Read,
    ReadAnswer, ReadRequest, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent, StepNumber, Write,
    WriteAnswer, WriteRequest,
};
use rondo_ring::{Epoch, Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::memory::MemoryEngine;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{BlindPut, Change, Condition, IoMode, Store, StoreError, StoredKey, WallClock};
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Dot, Metadata, Object};

use crate::clusters::view_of;
use crate::driven::DrivenWrite;

const SLOPPY: QuorumKind = QuorumKind::Sloppy;
const STRICT: QuorumKind = QuorumKind::Strict;

struct FixedClock;

impl WallClock for FixedClock {
    fn now_us(&self) -> u64 {
        1_750_000_000_000_000
    }
}

/// A cluster of five nodes. Nodes in `unreachable` cannot be reached. Nodes in `down` are known to be down.
struct World {
    layout: Arc<Layout>,
    stores: Vec<Store>,
    unreachable: BTreeSet<NodeId>,
    down: BTreeSet<NodeId>,
    /// The number of PUTs so far.
    puts: Cell<u64>,
}

impl World {
    fn new(nodes: u128) -> Self {
        let q = PartitionCount::new(8).unwrap();
        let members = (1..=nodes).map(|i| Member { id: NodeId(i), zone: "z".into(), weight: 1 }).collect();
        let layout = Arc::new(Layout::bootstrap(members, q, n()).unwrap());
        let store = |i| Store::over(Arc::new(MemoryEngine::new()), Arc::new(FixedClock), ActorId(i), q);
        let stores: Vec<_> = (1..=nodes as u64).map(store).collect();
        Self { layout, stores, unreachable: BTreeSet::new(), down: BTreeSet::new(), puts: Cell::new(0) }
    }

    fn view(&self, node: NodeId) -> Arc<View> {
        let state = |id| if self.down.contains(&id) { Liveness::Down } else { Liveness::Up };
        view_of(node, self.layout.clone(), state)
    }

    fn replicas(&self) -> Vec<NodeId> {
        self.view(NodeId(1)).replicas(key().token(), n()).to_vec()
    }

    fn fallbacks(&self) -> Vec<NodeId> {
        self.view(NodeId(1)).fallbacks(key().token(), n()).to_vec()
    }

    /// Makes the nodes unreachable and known to be down.
    fn lose(&mut self, nodes: &[NodeId]) {
        self.unreachable.extend(nodes);
        self.down.extend(nodes);
    }

    fn back(&mut self) {
        (self.unreachable, self.down) = Default::default();
    }

    fn store(&self, node: NodeId) -> &Store {
        &self.stores[node.0 as usize - 1]
    }

    fn targets(&self, node: NodeId) -> Vec<NodeId> {
        self.store(node).hints().counts().into_iter().map(|(target, _)| target).collect()
    }

    fn held(&self, node: NodeId) -> Vec<String> {
        texts(&Store::decode(&self.store(node).stored(&key())).unwrap_or_default())
    }

    /// Delivers every hint to its target, as the handoff does.
    fn deliver(&self) {
        for holder in (1..=self.stores.len() as u128).map(NodeId) {
            for target in self.targets(holder) {
                for hint in self.store(holder).hints().page(target, None, 100, 1 << 20).unwrap().hints {
                    let request = ReplicaRequest::Deliver { key: hint.key.clone(), object: hint.object };
                    assert!(matches!(self.serve(target, request), ReplicaReply::Merged));
                    assert!(
                        self.store(holder).hints().remove(target, &hint.key, hint.digest, Box::new(|_| ())).unwrap()
                    );
                }
            }
        }
    }

    fn carry_out(&self, node: NodeId, actions: Actions, answered: &mut impl FnMut(Action)) -> Vec<(StepNumber, Event)> {
        let mut numbered = Vec::new();
        for action in actions {
            let (step, mut events) = (action.step(), Vec::new());
            match action {
                Action::UpdateHere { key, change, hint_for, .. } => {
                    events.extend(updated(|done| {
                        self.store(node).update(&key, &change, &hint_for, Epoch::ANY, IoMode::Blocking, || Some(done))
                    }));
                }
                Action::UpdateHints { key, change, hint_for, .. } => {
                    events.extend(updated(|done| {
                        self.store(node).hints().update(&key, &change, &hint_for, Epoch::ANY, || Some(done))
                    }));
                }
                Action::CatchUp(..) | Action::RequestPermission(..) => {
                    panic!("these tests have no condition that an owner judges")
                }
                Action::HintHere { target, key, object, durability, .. } => {
                    events.push(Event::Hinted(self.keep(node, target, &key, &object, durability)));
                }
                Action::MergeHere { key, object, durability, .. } => {
                    events.push(Event::MergedHere(self.merge(node, &key, &object, durability)));
                }
                Action::ReadHere { key } => events.push(Event::ReadHere(self.store(node).stored(&key))),
                Action::ReadHintsHere { key } => {
                    events.push(Event::ReadHere(self.store(node).hints().stored(&key).stored));
                }
                Action::Send { to, .. } if self.unreachable.contains(&to) => {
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

    fn merge(&self, node: NodeId, key: &Key, object: &Bytes, durability: Durability) -> Result<(), StoreError> {
        self.store(node)
            .merge(key, object, durability, Epoch::ANY, IoMode::Blocking, |_| Some(Box::new(|result| result.unwrap())))
            .map(|_| ())
    }

    fn keep(
        &self,
        node: NodeId,
        target: NodeId,
        key: &Key,
        object: &Bytes,
        durability: Durability,
    ) -> Result<(), StoreError> {
        self.store(node).hints().keep(target, key, object, durability, || Some(Box::new(|result| result.unwrap())))
    }

    fn serve(&self, node: NodeId, request: ReplicaRequest) -> ReplicaReply {
        match request {
            ReplicaRequest::Merge { key, object, durability, .. } => {
                ReplicaReply::to_merge(self.merge(node, &key, &object, durability))
            }
            ReplicaRequest::Deliver { key, object } => {
                ReplicaReply::to_merge(self.merge(node, &key, &object, Durability::Fsync))
            }
            ReplicaRequest::Hint { target, key, object, durability } => {
                ReplicaReply::to_merge(self.keep(node, target, &key, &object, durability))
            }
            ReplicaRequest::Read { key, want: ReplyContent::Hinted } => ReplicaReply::Value(ReplicaValue::of(
                self.store(node).hints().stored(&key).stored,
                ReplyContent::Hinted,
            )),
            ReplicaRequest::Read { key, want } => {
                ReplicaReply::Value(ReplicaValue::of(self.store(node).stored(&key), want))
            }
            ReplicaRequest::ReadForCondition { .. } | ReplicaRequest::MayEvaluate { .. } => {
                panic!("no condition is evaluated")
            }
            ReplicaRequest::Register(_) => panic!("there are no registers"),
            ReplicaRequest::Forward(write) => match write.into_request(Now::ZERO, Now::ZERO) {
                Ok(request) => ReplicaReply::Forwarded(self.run_write(node, request)),
                Err(refusal) => ReplicaReply::Refused(refusal),
            },
            ReplicaRequest::List(_) => panic!("these tests list no keys"),
        }
    }

    fn run_write(&self, node: NodeId, request: WriteRequest) -> Result<WriteAnswer, Failure> {
        let (mut write, actions) = Write::start(request, &self.view(node), &CoordinatorOptions::default(), Now::ZERO);
        let mut answer = None;
        let mut take = |a| {
            if let Action::AnswerWrite(result) = a {
                assert!(answer.replace(result).is_none(), "C6: answered once");
            }
        };
        let mut events = VecDeque::from(self.carry_out(node, actions, &mut take));
        while let Some((step, event)) = events.pop_front() {
            events.extend(self.carry_out(node, write.on_event(step, event, Now::ZERO), &mut take));
        }
        assert!(write.is_finished());
        answer.unwrap()
    }

    fn put(&self, node: NodeId, w: u8, quorum: QuorumKind, value: &str) -> Result<WriteAnswer, Failure> {
        // Each request has an id of its own, as on a node. A store would take the second one for a retry of the first.
        self.puts.set(self.puts.get() + 1);
        let origin = Origin::Client { write_id: NonZeroU64::new(self.puts.get() << 32).unwrap() };
        self.run_write(node, WriteRequest { origin, ..request(w, quorum, change(Some(value))) })
    }

    fn get(&self, node: NodeId, r: u8, quorum: QuorumKind) -> Result<ReadAnswer, Failure> {
        self.get_at_least(node, r, quorum, None)
    }

    fn get_at_least(
        &self,
        node: NodeId,
        r: u8,
        quorum: QuorumKind,
        at_least: Option<CausalContext>,
    ) -> Result<ReadAnswer, Failure> {
        let (r, deadline) = (ConsistencyLevel::Count(r), Duration::from_secs(5));
        self.run_read(
            node,
            ReadRequest {
                key: key(),
                n: n().into(),
                r,
                quorum,
                at_least,
                unsettled: None,
                siblings_bytes_max: None,
                deadline,
            },
        )
    }

    fn run_read(&self, node: NodeId, request: ReadRequest) -> Result<ReadAnswer, Failure> {
        let options = CoordinatorOptions::default();
        let (mut read, actions) = Read::start(request, &self.view(node), |_| None, &options, Now::ZERO);
        let mut answer = None;
        let mut take = |a| {
            if let Action::AnswerRead(result) = a {
                answer = Some(result);
            }
        };
        let mut events = VecDeque::from(self.carry_out(node, actions, &mut take));
        while let Some((_, event)) = events.pop_front() {
            events.extend(self.carry_out(node, read.on_event(event, Now::ZERO), &mut take));
        }
        assert!(read.is_finished());
        answer.unwrap()
    }
}

fn updated(
    update: impl FnOnce(
        Box<dyn FnOnce(Result<(), EngineError>) + Send>,
    ) -> Result<rondo_storage::store::Updated, StoreError>,
) -> Vec<Event> {
    let (done, is_done) = channel();
    let updated = update(Box::new(move |result| done.send(result).unwrap()));
    let queued = updated.is_ok();
    let durable = queued.then(|| Event::Durable(is_done.recv().unwrap()));
    [Some(Event::Updated(updated)), durable].into_iter().flatten().collect()
}

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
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

fn request(w: u8, quorum: QuorumKind, change: Change) -> WriteRequest {
    let origin = Origin::Client { write_id: NonZeroU64::MIN };
    let (w, deadline) = (ConsistencyLevel::Count(w), Duration::from_secs(5));
    WriteRequest { key: key(), change, n: n().into(), w, quorum, deadline, origin, locality: Default::default() }
}

fn texts(object: &Object) -> Vec<String> {
    let text = |v: &Bytes| String::from_utf8(v.to_vec()).unwrap();
    object.live(u64::MAX).filter_map(|s| s.value.as_ref().map(text)).collect()
}
