//! C10 and the sloppy quorum: the state machines over real stores, on five nodes, some of which cannot be reached.

#![allow(clippy::unwrap_used, reason = "test helpers")]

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
    ReadAnswer, ReadRequest, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, StepNumber, Want, Write,
    WriteAnswer, WriteRequest,
};
use rondo_ring::{Epoch, Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::memory::MemoryEngine;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{BlindPut, Change, Condition, IoMode, Store, StoreError, Stored, WallClock};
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
        let layout = Arc::new(Layout::found(members, q, n()).unwrap());
        let store = |i| Store::over(Arc::new(MemoryEngine::new()), Arc::new(FixedClock), ActorId(i), q);
        let stores: Vec<_> = (1..=nodes as u64).map(store).collect();
        Self { layout, stores, unreachable: BTreeSet::new(), down: BTreeSet::new(), puts: Cell::new(0) }
    }

    fn view(&self, node: NodeId) -> Arc<View> {
        let state = |id| if self.down.contains(&id) { Liveness::Down } else { Liveness::Up };
        view_of(node, self.layout.clone(), state)
    }

    fn owners(&self) -> Vec<NodeId> {
        self.view(NodeId(1)).owners(key().token(), n()).to_vec()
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
                Action::CatchUp(..) => panic!("these tests have no condition that an owner judges"),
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
            ReplicaRequest::Merge { key, object, durability } => {
                ReplicaReply::to_merge(self.merge(node, &key, &object, durability))
            }
            ReplicaRequest::Deliver { key, object } => {
                ReplicaReply::to_merge(self.merge(node, &key, &object, Durability::Fsync))
            }
            ReplicaRequest::Hint { target, key, object, durability } => {
                ReplicaReply::to_merge(self.keep(node, target, &key, &object, durability))
            }
            ReplicaRequest::Read { key, want: Want::Hinted } => {
                ReplicaReply::Value(ReplicaValue::of(self.store(node).hints().stored(&key).stored, Want::Hinted))
            }
            ReplicaRequest::Read { key, want } => {
                ReplicaReply::Value(ReplicaValue::of(self.store(node).stored(&key), want))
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
        // Each request has an id of its own, as on a node. A store would take the second one for a repetition of the first.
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
        self.run_read(node, ReadRequest { key: key(), n: n(), r, quorum, at_least, unsettled: None, deadline })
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
        durability: Durability::Fsync,
    }
}

fn request(w: u8, quorum: QuorumKind, change: Change) -> WriteRequest {
    let origin = Origin::Client { write_id: NonZeroU64::MIN };
    let (w, deadline) = (ConsistencyLevel::Count(w), Duration::from_secs(5));
    WriteRequest { key: key(), change, n: n(), w, quorum, deadline, origin, locality: Default::default() }
}

fn texts(object: &Object) -> Vec<String> {
    let text = |v: &Bytes| String::from_utf8(v.to_vec()).unwrap();
    object.live(u64::MAX).filter_map(|s| s.value.as_ref().map(text)).collect()
}

/// C10 in a strict quorum: the hint is kept here and does not count. The owner gets exactly what it missed.
#[test]
fn an_owner_that_is_down_gets_what_it_missed() {
    let mut world = World::new(5);
    let owners = world.owners();
    world.put(owners[0], 3, STRICT, "before").unwrap();
    world.lose(&owners[2..]);
    let answer = world.put(owners[0], 2, STRICT, "after").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (2, 1, false));
    assert_eq!(world.targets(owners[0]), [owners[2]]);
    let refused = world.put(owners[0], 3, STRICT, "more").unwrap_err();
    assert_eq!(refused, Failure::Unavailable { required: 3, acked: 0, n: 3, outcome: Outcome::NotApplied });
    world.back();
    world.deliver();
    assert_eq!((world.held(owners[2]), world.targets(owners[0])), (vec!["after".to_owned()], vec![]));
}

/// C10: an owner that was not known to be down gets what it missed too, once this node's own write is durable.
#[test]
fn an_owner_that_does_not_answer_gets_what_it_missed() {
    let mut world = World::new(5);
    let owners = world.owners();
    world.unreachable.insert(owners[1]);
    world.put(owners[0], 1, STRICT, "one").unwrap();
    assert_eq!(world.targets(owners[0]), [owners[1]]);
    world.unreachable.insert(owners[2]);
    let unmet = world.put(owners[0], 2, STRICT, "two").unwrap_err();
    assert_eq!(unmet, Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::Unknown });
    world.back();
    world.deliver();
    assert_eq!(world.held(owners[1]), ["two"]);
    assert_eq!(world.held(owners[2]), ["two"]);
}

/// A sloppy quorum takes a write while two of three owners are gone. Those two have the write once they are back.
#[test]
fn a_sloppy_write_with_two_of_three_owners_gone_is_on_them_later() {
    for known in [true, false] {
        let mut world = World::new(5);
        let (owners, fallbacks) = (world.owners(), world.fallbacks());
        if known {
            world.lose(&owners[1..]);
        } else {
            world.unreachable.extend(&owners[1..]);
        }
        let answer = world.put(owners[0], 2, SLOPPY, "red").unwrap();
        assert!(answer.acks >= 2 && answer.sloppy && answer.hinted >= 1, "{answer:?}");
        assert_eq!(world.targets(fallbacks[0]).len(), 1);
        assert_eq!(world.held(fallbacks[0]), Vec::<String>::new(), "a fallback is not an owner");
        world.back();
        world.deliver();
        for &owner in &owners {
            assert_eq!(world.held(owner), ["red"]);
        }
    }
}

/// A node counts once, so a cluster of three has no fallbacks.
#[test]
fn without_further_nodes_a_sloppy_quorum_is_a_strict_one() {
    let mut world = World::new(3);
    let owners = world.owners();
    world.lose(&owners[1..]);
    let refused = world.put(owners[0], 2, SLOPPY, "red").unwrap_err();
    assert_eq!(refused, Failure::Unavailable { required: 2, acked: 0, n: 3, outcome: Outcome::NotApplied });
    let answer = world.put(owners[0], 1, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (1, 2, false));
    assert!(matches!(world.get(owners[0], 2, SLOPPY), Err(Failure::Unavailable { required: 2, acked: 1, .. })));
}

/// If all owners are there, a sloppy quorum is a strict one, and the answer says so.
#[test]
fn no_fallback_replaces_an_owner_that_is_up() {
    let world = World::new(5);
    let owners = world.owners();
    let answer = world.put(owners[0], 3, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (3, 0, false));
    assert!(!world.get(owners[0], 3, SLOPPY).unwrap().sloppy);
    assert!((1..=5).all(|node| world.targets(NodeId(node)).is_empty()));
}

/// C1: if no owner can be reached, a fallback coordinates. The owners then hold one version with one dot.
#[test]
fn with_all_owners_gone_a_stand_in_coordinates_once() {
    for (entry, known) in [(0, true), (0, false), (1, true), (1, false)] {
        let mut world = World::new(5);
        let (owners, fallbacks) = (world.owners(), world.fallbacks());
        if known {
            world.lose(&owners);
        } else {
            world.unreachable.extend(&owners);
        }
        let first = world.put(fallbacks[entry], 2, SLOPPY, "first").unwrap();
        assert_eq!((first.acks, first.n, first.sloppy), (2, 3, true));
        let second = world.put(fallbacks[entry], 2, SLOPPY, "second").unwrap();
        assert!(second.dot > first.dot && second.siblings == 1, "the write builds on the hints");
        let read = world.get(fallbacks[1 - entry], 2, SLOPPY).unwrap();
        assert_eq!((texts(&read.object), read.acks, read.sloppy), (vec!["second".to_owned()], 2, true));
        let strict = world.put(fallbacks[entry], 1, STRICT, "never").unwrap_err();
        assert!(matches!(strict, Failure::Unavailable { outcome: Outcome::NotApplied, .. }), "{strict:?}");
        world.back();
        world.deliver();
        for &owner in &owners {
            let object = Store::decode(&world.store(owner).stored(&key())).unwrap();
            assert_eq!(object.dots().collect::<Vec<_>>(), [second.dot], "entry {entry}, known {known}");
        }
    }
}

/// A fallback does not hold the key, so it cannot judge a condition on it.
#[test]
fn no_stand_in_judges_a_condition() {
    let mut world = World::new(5);
    world.lose(&world.owners());
    let conditional = Change { condition: Some(Condition::Absent), ..change(Some("red")) };
    let refused = world.run_write(world.fallbacks()[0], request(1, SLOPPY, conditional)).unwrap_err();
    assert!(matches!(refused, Failure::Unavailable { outcome: Outcome::NotApplied, .. }), "{refused:?}");
}

/// C4: fallbacks that keep nothing of the key are not an answer alone, but they count beside an owner's vote.
#[test]
fn stand_ins_that_know_of_nothing_are_no_answer() {
    let mut world = World::new(5);
    let (owners, fallbacks) = (world.owners(), world.fallbacks());
    world.put(owners[0], 3, STRICT, "red").unwrap();
    world.lose(&owners[1..]);
    let read = world.get(owners[0], 2, SLOPPY).unwrap();
    assert_eq!((texts(&read.object), read.acks, read.sloppy), (vec!["red".to_owned()], 2, true));
    world.lose(&owners);
    assert!(matches!(world.get(fallbacks[0], 1, SLOPPY), Err(Failure::Unavailable { .. })));
    assert!(matches!(world.get(fallbacks[0], 1, STRICT), Err(Failure::Unavailable { .. })));
}

/// The context names a write that only a fallback has. A sloppy read finds it there.
#[test]
fn a_context_is_found_where_it_is_kept() {
    let mut world = World::new(5);
    let owners = world.owners();
    world.put(owners[0], 3, STRICT, "old").unwrap();
    world.lose(&owners[..2]);
    let written = world.put(owners[2], 2, SLOPPY, "new").unwrap();
    world.back();
    world.lose(&owners[2..]);
    let context = Some(written.context);
    let read = world.get_at_least(owners[0], 2, SLOPPY, context.clone()).unwrap();
    assert_eq!(texts(&read.object), ["new"]);
    assert_eq!(world.held(owners[1]), ["new"], "C7: owners that lack the write get it");
    let strict = world.get_at_least(owners[0], 2, STRICT, context).unwrap();
    assert_eq!(texts(&strict.object), ["new"], "the owners have it after the repair");
}

/// Every owner has seen all that the context names. A fallback has not.
#[test]
fn only_an_owner_stands_for_the_settled_part_of_a_context() {
    let mut world = World::new(5);
    let (owners, fallbacks) = (world.owners(), world.fallbacks());
    let read = |world: &World, context: &CausalContext| {
        let (r, deadline) = (ConsistencyLevel::Count(1), Duration::from_secs(5));
        let (at_least, unsettled) = (Some(context.clone()), Some(Box::default()));
        let request = ReadRequest { key: key(), n: n(), r, quorum: SLOPPY, at_least, unsettled, deadline };
        world.run_read(fallbacks[0], request).map(|answer| texts(&answer.object))
    };
    let seen = world.put(owners[0], 3, STRICT, "seen").unwrap().context;
    let mut with_reaped = seen.clone();
    with_reaped.insert(Dot { actor: ActorId(99), counter: 1 });
    assert_eq!(read(&world, &with_reaped).unwrap(), ["seen"]);

    world.lose(&owners);
    let hinted = world.put(fallbacks[0], 1, SLOPPY, "hinted").unwrap().context;
    assert!(matches!(read(&world, &seen), Err(Failure::ContextNotReached)));
    assert_eq!(read(&world, &hinted).unwrap(), ["hinted"], "a hint that has all of a context needs no owner");
}

/// If a fallback cannot be reached, the next one is asked.
#[test]
fn the_next_one_is_asked_where_one_refuses() {
    let mut world = World::new(5);
    let (owners, fallbacks) = (world.owners(), world.fallbacks());
    world.unreachable.insert(fallbacks[0]);
    world.lose(&owners[1..2]);
    let answer = world.put(owners[0], 3, SLOPPY, "red").unwrap();
    assert_eq!((answer.acks, answer.sloppy), (3, true));
    assert_eq!(world.targets(fallbacks[1]), [owners[1]]);
    assert!(matches!(world.store(fallbacks[0]).hints().stored(&key()).stored, Stored::Missing));
}

/// A silent owner is not waited for until the deadline. After a while its fallback is asked, and one of the two counts.
#[test]
fn a_silent_owner_is_stood_in_for_after_a_while() {
    let world = World::new(5);
    let (owners, fallbacks) = (world.owners(), world.fallbacks());
    let (mut write, _) = DrivenWrite::start(request(2, SLOPPY, change(Some("red"))), &world.view(owners[0]));
    let of_update = updated(|done| {
        world.store(owners[0]).update(&key(), &change(Some("red")), &[], Epoch::ANY, IoMode::Blocking, || Some(done))
    });
    let mut hints = Vec::new();
    let mut wakes = None;
    for event in of_update {
        for action in write.on_event(event, Now::ZERO) {
            if let Action::WakeAt(at) = action {
                wakes = Some(at);
            }
        }
    }
    assert_eq!(wakes, Some(Duration::from_millis(400)));
    for action in write.on_event(Event::Wake, Duration::from_millis(400)) {
        if let Action::Send { to, request: ReplicaRequest::Hint { target, .. }, .. } = action {
            hints.push((to, target));
        }
    }
    hints.sort_by_key(|(to, _)| fallbacks.iter().position(|node| node == to));
    assert_eq!(hints.iter().map(|(to, _)| *to).collect::<Vec<_>>(), fallbacks);
    let reply = Event::Reply { from: hints[0].0, result: Ok(ReplicaReply::Merged) };
    let answered = write.on_event(reply, Duration::from_millis(401));
    let answer =
        answered.iter().find_map(|a| if let Action::AnswerWrite(result) = a { Some(result.clone()) } else { None });
    let answer = answer.unwrap().unwrap();
    assert_eq!((answer.acks, answer.hinted, answer.sloppy), (2, 1, true));
    for from in [hints[0].1, hints[1].1, hints[1].0] {
        let reply = Event::Reply { from, result: Ok(ReplicaReply::Merged) };
        assert!(write.on_event(reply, Duration::from_millis(500)).is_empty());
    }
    assert!(write.is_finished());
}
