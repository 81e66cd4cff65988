//! Single requests, event by event: each test checks the actions that follow. This file has the shared helpers.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod distance;
mod earlier_versions;
mod evaluators;
mod extra_lines;
mod forwards;
mod large_siblings;
mod latency;
mod moves;
mod moving_partition;
mod reads;
mod registers;
mod resizes;
mod retries;
mod retry;
mod settled;
mod sites;
mod stalls;
mod writes;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, CoordinatorOptions, Event, Failure, ForwardedWrite, Now, Origin, Outcome,
    QuorumKind, Read, ReadAnswer, ReadRequest, Refusal, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue,
    ReplyContent, StepNumber, WriteAnswer, WriteRequest,
};
use rondo_ring::{Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{BlindPut, Change, Condition, StoreError, StoredKey, Updated};
use rondo_storage::versions::{ActorId, CausalContext, ConcurrentValues, Conflict, Dot, Metadata, Object, Sibling};

use crate::clusters::{at_version, bootstrapped, view_of};
use crate::driven::DrivenWrite;

const DEADLINE: Now = Duration::from_secs(5);

fn ms(ms: u64) -> Now {
    Duration::from_millis(ms)
}

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
}

fn key() -> Key {
    Key::new("fruit", "apple").unwrap()
}

/// Returns a cluster of five nodes as seen by a replica of the key and by another node, and the replicas.
fn views(down: usize) -> (Arc<View>, Arc<View>, Vec<NodeId>) {
    let members = (1..=5).map(|i| Member { id: NodeId(i), zone: "z".into(), weight: 1 }).collect();
    let layout = Arc::new(Layout::bootstrap(members, PartitionCount::new(8).unwrap(), n()).unwrap());
    let table = view_of(NodeId(1), layout.clone(), |_| Liveness::Up);
    let replicas = table.replicas(key().token(), n()).to_vec();
    let other = (1..=5).map(NodeId).find(|node| !replicas.contains(node)).unwrap();
    let state = |node: NodeId| {
        if replicas[replicas.len() - down..].contains(&node) { Liveness::Down } else { Liveness::Up }
    };
    let view = |node| view_of(node, layout.clone(), state);
    (view(replicas[0]), view(other), replicas.clone())
}

/// Returns the view of a replica that gives the last replica this liveness, and the replicas.
fn view_with_last(liveness: Liveness) -> (Arc<View>, Vec<NodeId>) {
    let (view, _, replicas) = views(0);
    let state = |node: NodeId| if node == replicas[2] { liveness } else { Liveness::Up };
    (view_of(replicas[0], view.topology().current().clone(), state), replicas)
}

fn written(base: &Object, actor: u64, counter: u64) -> Object {
    let dot = Dot { actor: ActorId(actor), counter };
    let value = Some(Bytes::from(format!("{actor}.{counter}")));
    let mut object = base.clone();
    object.update(&base.context.clone(), Sibling { dot, value, metadata: Metadata::default() });
    object
}

fn updated() -> Updated {
    let object = written(&Object::default(), 1, 1);
    let dot = Dot { actor: ActorId(1), counter: 1 };
    Updated {
        object: object.encode(),
        dot,
        context: object.context,
        siblings: 1,
        modified_us: 7,
        expires_us: 9,
        hinted: 0,
        has_counters: false,
        citations: Default::default(),
        is_replayed: false,
        base: None,
    }
}

/// The answer of a replica that has carried out a forwarded write.
fn success() -> WriteAnswer {
    let Updated { dot, context, modified_us, expires_us, hinted, has_counters, citations, .. } = updated();
    let (siblings, acks, n, sloppy, sum) = (1, 2, 3, false, None);
    WriteAnswer {
        dot,
        context,
        siblings,
        modified_us,
        expires_us,
        acks,
        n,
        hinted,
        sloppy,
        sum,
        has_counters,
        citations,
        is_replayed: false,
    }
}

fn put(view: &Arc<View>, w: u8, origin: Origin) -> (DrivenWrite, Actions) {
    put_if(view, w, origin, None)
}

fn put_if(view: &Arc<View>, w: u8, origin: Origin, condition: Option<Condition>) -> (DrivenWrite, Actions) {
    let mut request = write_request(w, QuorumKind::Strict, origin);
    request.change.condition = condition;
    DrivenWrite::start(request, view)
}

fn write_request(w: u8, quorum: QuorumKind, origin: Origin) -> WriteRequest {
    let change = Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some(Bytes::from_static(b"red")),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    };
    let w = ConsistencyLevel::Count(w);
    WriteRequest {
        key: key(),
        change,
        n: n().into(),
        w,
        quorum,
        deadline: DEADLINE,
        origin,
        locality: Default::default(),
    }
}

fn client() -> Origin {
    Origin::Client { write_id: NonZeroU64::new(77).unwrap() }
}

fn get(view: &Arc<View>, r: u8, at_least: Option<CausalContext>) -> (Read, Actions) {
    let (r, quorum) = (ConsistencyLevel::Count(r), QuorumKind::Strict);
    let request = ReadRequest {
        key: key(),
        n: n().into(),
        r,
        quorum,
        at_least,
        unsettled: None,
        siblings_bytes_max: None,
        deadline: DEADLINE,
    };
    Read::start(request, view, |_| None, &CoordinatorOptions::default(), Now::ZERO)
}

/// Starts a read with R=2 at a replica that knows the latencies of the other replicas, in ms.
fn get_knowing(view: &Arc<View>, times: [Option<u64>; 2], now: Now) -> (Read, Actions) {
    let replicas = view.replicas(key().token(), n());
    let known = |node| replicas.iter().position(|&replica| replica == node).and_then(|place| times[place - 1]).map(ms);
    let r = ConsistencyLevel::Count(2);
    let request = ReadRequest {
        key: key(),
        n: n().into(),
        r,
        quorum: QuorumKind::Strict,
        at_least: None,
        unsettled: None,
        siblings_bytes_max: None,
        deadline: DEADLINE,
    };
    let known = |node| if node == view.this() { None } else { known(node) };
    Read::start(request, view, known, &CoordinatorOptions::default(), now)
}

fn late(actions: &Actions) -> Option<NodeId> {
    actions.iter().find_map(|a| if let Action::MayHedge { late } = a { Some(*late) } else { None })
}

fn wakes_at(actions: &Actions) -> Option<Now> {
    actions.iter().rev().find_map(|a| if let Action::WakeAt(at) = a { Some(*at) } else { None })
}

fn reply(from: NodeId, reply: ReplicaReply) -> Event {
    Event::Reply { from, result: Ok(reply) }
}

/// A replica acknowledges the write and reports another version that it kept beside it.
fn concurrent(write: &mut DrivenWrite, from: NodeId, at: Now) -> Actions {
    reports(write, from, Dot { actor: ActorId(9), counter: 9 }, at)
}

fn reports(write: &mut DrivenWrite, from: NodeId, kept: Dot, at: Now) -> Actions {
    let kept = [kept].into_iter().collect();
    write.on_event(
        reply(
            from,
            ReplicaReply::MergedConcurrent(Box::new(ConcurrentValues { dots: kept, values: 1, document: None })),
        ),
        at,
    )
}

fn value(from: NodeId, value: ReplicaValue) -> Event {
    reply(from, ReplicaReply::Value(value))
}

fn digest(object: &Object) -> ReplicaValue {
    ReplicaValue::Digest(Object::digest(&object.encode()).unwrap())
}

/// The result of the read before a write.
fn found(object: Object) -> Event {
    Event::CaughtUp(Box::new(Ok(voted(object, 2, 3))))
}

fn change_here(actions: &Actions) -> Option<&Change> {
    actions.iter().find_map(|a| if let Action::UpdateHere { change, .. } = a { Some(&**change) } else { None })
}

fn write_answer(actions: &Actions) -> Option<Result<WriteAnswer, Failure>> {
    actions.iter().find_map(|a| if let Action::AnswerWrite(result) = a { Some(result.clone()) } else { None })
}

fn read_answer(actions: &Actions) -> Option<Result<ReadAnswer, Failure>> {
    actions.iter().find_map(|a| if let Action::AnswerRead(result) = a { Some(result.clone()) } else { None })
}

fn sends(actions: &Actions) -> Vec<(NodeId, ReplicaRequest)> {
    let send = |a: &Action| if let Action::Send { to, request, .. } = a { Some((*to, request.clone())) } else { None };
    actions.iter().filter_map(send).collect()
}

fn forwards(actions: &Actions) -> Vec<(NodeId, ForwardedWrite)> {
    let forward = |(to, request)| if let ReplicaRequest::Forward(write) = request { Some((to, *write)) } else { None };
    sends(actions).into_iter().filter_map(forward).collect()
}

fn reads(actions: &Actions, kind: ReplyContent) -> Vec<NodeId> {
    let read = |(to, request)| matches!(request, ReplicaRequest::Read { want, .. } if want == kind).then_some(to);
    sends(actions).into_iter().filter_map(read).collect()
}

fn merges(actions: &Actions) -> Vec<(NodeId, Object)> {
    let merge = |(to, request)| {
        if let ReplicaRequest::Merge { object, .. } = request {
            Some((to, Object::decode(&object).unwrap()))
        } else {
            None
        }
    };
    sends(actions).into_iter().filter_map(merge).collect()
}

fn unavailable(acked: u8, outcome: Outcome) -> Option<Result<WriteAnswer, Failure>> {
    Some(Err(Failure::Unavailable { required: 2, acked, n: 3, outcome }))
}

/// The answer to a read whose voters all hold this object.
fn voted(object: Object, acks: u8, n: u8) -> ReadAnswer {
    ReadAnswer { object: Box::new(object), acks, n, sloppy: false, is_unanimous: true, store: None }
}
