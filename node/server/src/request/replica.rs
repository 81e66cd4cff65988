//! The replica's side of a request: serves the operations that other coordinators send to this node.
//!
//! The peer port calls [`receive`] for each operation, on a worker thread. Most operations read or write the local
//! store. The exception is a *forwarded* write, which this node coordinates on behalf of the sender.
//!
//! Each operation carries `planned`, the epoch of the topology for which it was planned. If its partition has other
//! replicas by now, the reply names them, so that the coordinator can continue with them (C15).
//!
//! The siblings of one key can be very large. So a read or a forwarded write of such a key first reserves memory for
//! them, and is refused if there is no room. The store remembers which keys these are (`sibling_sizes`).
//!
//! In this file, the `Driver` has the node's services, such as its clock and its store (`local`). The `View` is the
//! topology as this node currently knows it. A `Busy` refusal is temporary, so the sender may ask again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::message::Refusal;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{
    ForwardedWrite, ListQuery, MovedReplicas, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent, ReplyTo, Trace,
};
use rondo_peers::{Arrival, TrafficClass};
use rondo_ring::{Epoch, NodeId, Token, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{HeadRead, KeyHints, StoreError, StoredKey};
use rondo_storage::versions::counted_siblings_bytes;
use rondo_traces::{Span, SpanPosition};

use crate::base::budget::{MemoryBudget, Reservation};
use crate::request::drive::Driver;
use crate::request::register;

/// Delivered hints are refused above this number of batches in the writer's queue: an eighth of its default limit.
const BACKLOG_MAX: usize = 512;

/// Logs and serves an operation that has arrived on the peer port. Calls `reply` once.
pub(crate) fn receive(
    driver: &Arc<Driver>,
    view: Option<Arc<View>>,
    from: NodeId,
    request: ReplicaRequest,
    arrival: Arrival,
    reply: ReplyTo,
) {
    tracing::trace!(target: "rondo::step", "serve {:?}", request.subject());
    // An upper bound on the time since the sender built the request. A forwarded write that is too old is refused.
    let age = time_queued(&request, arrival.remaining) + arrival.travelled;

    if let ReplicaRequest::Merge { key, .. } = &request {
        // The sender may not have this write on its own disk yet, and could lose it in a crash. So the store remembers
        // the write, in order to send it back when the sender restarts.
        driver.local.store().peer_disks().note_write(from, key);
    }

    if let Some(trace) = &arrival.trace {
        let operation = TrafficClass::of(&request).name();
        let request_id = &trace.request_id;
        let (_, key) = request.subject();
        tracing::debug!(%request_id, %trace, %from, operation, key, "replica operation");
    }

    let reply = traced(&request, arrival.trace.as_deref(), reply);
    serve(driver, view, from, request, age, arrival, reply);
}

/// Records the operation as a span in the trace of the client's request. The returned callback ends the span.
fn traced(request: &ReplicaRequest, trace: Option<&Trace>, reply: ReplyTo) -> ReplyTo {
    let Some(trace) = trace else { return reply };

    let name = match TrafficClass::of(request) {
        TrafficClass::Read => "replica read",
        TrafficClass::Write => "replica write",
        TrafficClass::Forward | TrafficClass::LocalForward => "forwarded write",
        TrafficClass::List => "replica list",
        TrafficClass::Background | TrafficClass::Hint => "repair",
    };
    let parent = SpanPosition { trace: trace.trace_id, span: trace.parent_id, flags: trace.flags };
    let Some(span) = Span::begin(name, Some(parent)) else { return reply };

    Box::new(move |result| {
        drop(span);
        reply(result);
    })
}

/// How long a forwarded write waited for a connection at its sender.
///
/// The sender states the time until the deadline twice: in `remaining_ms` when it builds the write, and in `remaining`
/// when it actually sends it. If these are 5,000 ms and 4,600 ms, the write has waited for 400 ms.
///
/// That wait must count towards the write's age:
///
/// 1. The write waits in the sender's queue, because this node is unreachable.
/// 2. The sender gives up, and another replica carries out the write. A later write replaces it.
/// 3. The connection returns. If the write counted as just sent, this node would apply it on top of the later one.
fn time_queued(request: &ReplicaRequest, remaining: Duration) -> Duration {
    match request {
        ReplicaRequest::Forward(write) => Duration::from_millis(write.remaining_ms.into()).saturating_sub(remaining),
        ReplicaRequest::Merge { .. }
        | ReplicaRequest::Read { .. }
        | ReplicaRequest::ReadForCondition { .. }
        | ReplicaRequest::MayEvaluate { .. }
        | ReplicaRequest::List(_)
        | ReplicaRequest::Hint { .. }
        | ReplicaRequest::Deliver { .. } => Duration::ZERO,
        ReplicaRequest::Register(message) => match &**message {
            RegisterMessage::Propose(proposal) => {
                Duration::from_millis(proposal.remaining_ms.into()).saturating_sub(remaining)
            }
            _ => Duration::ZERO,
        },
    }
}

/// Serves one operation that was sent at most `age` ago. Calls `reply` once. A merge is acknowledged once durable.
fn serve(
    driver: &Arc<Driver>,
    view: Option<Arc<View>>,
    from: NodeId,
    request: ReplicaRequest,
    age: Duration,
    arrival: Arrival,
    reply: ReplyTo,
) {
    // Without a view, this node does not know the cluster's topology yet.
    let Some(view) = view else { return reply(Ok(ReplicaReply::Refused(Refusal::Storage))) };
    let Arrival { planned, trace, .. } = arrival;

    match request {
        // `base` is the digest of the coordinator's row before the write. If this node has the same row, it does not
        // need to decode the receipts.
        ReplicaRequest::Merge { key, object, base, durability } => {
            merge(driver, key, object, base, durability, planned, reply);
        }
        // This node is a fallback, and keeps the write as a hint for the replica `target`.
        ReplicaRequest::Hint { target, key, object, durability } => {
            // A node that has left its cluster is about to stop.
            if view.topology().member(view.this()).is_none() {
                return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
            }

            let on_kept = move |kept| reply(Ok(ReplicaReply::to_merge(kept)));
            driver.local.keep_hint(target, key, object, durability, on_kept);
        }
        ReplicaRequest::Deliver { key, object } => merge_delivered_hint(driver, &view, key, object, planned, reply),
        ReplicaRequest::Read { key, want: ReplyContent::Hinted } => read_hints(driver, key, reply),
        ReplicaRequest::Read { key, want } => read(driver, key, want, planned, reply),
        // The reply also names the other nodes that have recently read this key to evaluate a condition.
        ReplicaRequest::ReadForCondition { key, want } => {
            let reply = driver.evaluators.on_read(key.token(), from, reply, driver.clock.now());
            read(driver, key, want, planned, reply);
        }
        // Another evaluator of the key asks whether its conditional write may go ahead of those on this node. Each such
        // write has a number, its `ticket`, and the lower one goes first.
        ReplicaRequest::MayEvaluate { key, ticket } => {
            let is_permitted = driver.evaluators.permits(view.this(), key.token(), (ticket, from), driver.clock.now());
            reply(Ok(ReplicaReply::MayEvaluate(is_permitted)));
        }
        ReplicaRequest::List(query) => list(driver.clone(), *query, planned, reply),
        ReplicaRequest::Forward(write) => serve_forwarded(driver, &view, from, *write, age, trace, reply),
        ReplicaRequest::Register(message) => {
            register::serve(driver, view, (from, *message), age, planned, trace, reply)
        }
    }
}

/// Stores a write that another node has kept as a hint for this one.
fn merge_delivered_hint(driver: &Arc<Driver>, view: &View, key: Key, object: Bytes, planned: Epoch, reply: ReplyTo) {
    // Client requests come first. The sender keeps the hint, and sends it again.
    if driver.local.store().backlog() > BACKLOG_MAX {
        return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
    }

    // This node is no longer a replica of the key, although it was when the sender chose it. After `NotReplica`, the
    // sender reads it again and chooses another receiver. After `Busy`, it would send the same hint here for ever.
    if !view.may_hold(key.bucket(), key.token()) {
        return reply(Ok(ReplicaReply::Refused(Refusal::NotReplica)));
    }

    // The store takes a merge with a real epoch for a client's write, and refuses it if the bucket has changed its mode
    // since the hint was made, or is being converted. The sender would then offer the hint for ever.
    //
    // So such a hint (`can_merge_hint_as_request` is false) is merged with `Epoch::ANY`, which marks background work and is accepted.
    // A value from before the change of mode is then set aside for the operator instead of being stored.
    let is_generation_open = driver.local.store().buckets().can_merge_hint_as_request(&key, &object);
    let planned = if is_generation_open { planned } else { Epoch::ANY };

    merge(driver, key, object, None, Durability::Fsync, planned, reply);
}

/// The reply to a read. A failed read is refused, which lets the coordinator ask another replica at once.
fn reply_to_read(read: Result<StoredKey, StoreError>, want: ReplyContent) -> ReplicaReply {
    match read {
        Ok(stored) => ReplicaReply::Value(ReplicaValue::of(stored, want)),
        Err(_) => ReplicaReply::Refused(Refusal::Busy),
    }
}

fn read(driver: &Arc<Driver>, key: Key, want: ReplyContent, planned: Epoch, reply: ReplyTo) {
    if want == ReplyContent::Digest {
        return read_digest(driver, key, planned, reply);
    }

    // If the key is known to have large siblings and there is no memory for them, they are not even loaded. This
    // reservation is only a test, and is released at once. `within_budget` makes the real one after the read.
    if let Some(siblings_bytes) = driver.local.store().sibling_sizes().get(&key)
        && want == ReplyContent::Object
        && reserve_reply(driver, siblings_bytes).is_none()
    {
        return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
    }

    let local = driver.local.clone();
    let driver = driver.clone();

    local.read(key.clone(), planned, move |read| {
        if let Some(replicas) = driver.moved_replicas(&read, &key, planned) {
            return reply(Ok(ReplicaReply::Moved(replicas)));
        }

        reply(Ok(within_budget(&driver, reply_to_read(read, want))));
    });
}

/// Serves a read for which the coordinator wants only the checksum of the envelope.
fn read_digest(driver: &Arc<Driver>, key: Key, planned: Epoch, reply: ReplyTo) {
    let local = driver.local.clone();
    let driver = driver.clone();

    local.read_digest(key.clone(), planned, move |read| {
        if let Some(replicas) = driver.moved_replicas(&read, &key, planned) {
            return reply(Ok(ReplicaReply::Moved(replicas)));
        }

        reply(Ok(match read {
            // The digest was available without loading the row's values.
            Ok(HeadRead::InSummary(digest)) => ReplicaReply::Value(ReplicaValue::Digest(digest)),
            Ok(HeadRead::Row(stored)) => within_budget(&driver, reply_to_read(Ok(stored), ReplyContent::Digest)),
            Err(error) => reply_to_read(Err(error), ReplyContent::Digest),
        }));
    });
}

/// Reads what this node keeps of a key as hints for other nodes.
fn read_hints(driver: &Arc<Driver>, key: Key, reply: ReplyTo) {
    let local = &driver.local;
    let driver = driver.clone();

    local.read_hints(key, move |read: Result<KeyHints, _>| {
        let stored = read.map(|hints| hints.stored);
        reply(Ok(within_budget(&driver, reply_to_read(stored, ReplyContent::Hinted))));
    });
}

/// Reserves memory for the large siblings in a reply until the reply is encoded. If there is no room, the read is
/// refused, and the coordinator asks again.
///
/// The read cannot wait for memory here, because earlier replies in its batch keep theirs until the batch is complete.
fn within_budget(driver: &Driver, mut reply: ReplicaReply) -> ReplicaReply {
    // `Unknown` is a copy that the replica does not trust, and may carry an envelope too. `counted_siblings_bytes` is
    // `None` unless the siblings are large.
    if let ReplicaReply::Value(ReplicaValue::Object(envelope) | ReplicaValue::Unknown(Some(envelope))) = &mut reply
        && let Some(bytes) = counted_siblings_bytes(envelope)
    {
        let Some(memory) = reserve_reply(driver, bytes) else { return ReplicaReply::Refused(Refusal::Busy) };
        // The reservation lasts until these bytes are dropped.
        *envelope = memory.attach(envelope.clone());
    }
    reply
}

/// Reserves memory for a row of this size and for its copy in the reply, if there is room now.
fn reserve_reply(driver: &Driver, bytes: usize) -> Option<Reservation> {
    // `None`: the memory is not charged to any access token.
    let memory = driver.replies.reservation(None);
    if memory.resize_at_once(2 * bytes) { Some(memory) } else { None }
}

/// Merges an envelope into the local store, and replies once it is as durable as `durability` demands.
fn merge(
    driver: &Arc<Driver>,
    key: Key,
    object: Bytes,
    base: Option<u64>,
    durability: Durability,
    planned: Epoch,
    reply: ReplyTo,
) {
    let local = driver.local.clone();
    let driver = driver.clone();

    local.merge(key.clone(), object, base, durability, planned, move |merged| {
        if let Some(replicas) = driver.moved_replicas(&merged, &key, planned) {
            return reply(Ok(ReplicaReply::Moved(replicas)));
        }

        reply(Ok(match merged {
            // `to_merge` builds the reply to a merge. `concurrent` names the stored values that the coordinator has not
            // seen, so that a blind write can replace them too.
            Ok(concurrent) => ReplicaReply::to_merge(Ok(())).with_concurrent(concurrent),
            Err(error) => ReplicaReply::to_merge(Err(error)).with_concurrent(None),
        }));
    });
}

/// Reads one page of a listing, or only its digest.
fn list(driver: Arc<Driver>, query: ListQuery, planned: Epoch, reply: ReplyTo) {
    rondo_host::spawn(async move {
        let store = driver.local.store();
        let read = if query.want == ReplyContent::Digest {
            let digest = driver.pages.digest(store, query.clone(), planned).await;
            digest.map(|digest| ReplicaReply::Value(ReplicaValue::Digest(digest)))
        } else {
            let page = driver.pages.read(store, query.clone(), planned).await;
            page.map(|page| ReplicaReply::Listed(Box::new(page)))
        };

        if let Some(view) = driver.view_after_move(&query, planned) {
            // A listing has no single key, so ring position 0 is a placeholder. The coordinator ignores the replicas in
            // this reply, and continues with its own newest view.
            let replicas = MovedReplicas::new(&view, Token(0), planned);
            return reply(Ok(ReplicaReply::Moved(Box::new(replicas))));
        }

        reply(Ok(read.unwrap_or_else(ReplicaReply::Refused)));
    });
}

/// Coordinates a forwarded write. If its key has large siblings, it first waits for memory for them, because the sender
/// may not know of them.
fn serve_forwarded(
    driver: &Arc<Driver>,
    view: &Arc<View>,
    from: NodeId,
    write: ForwardedWrite,
    age: Duration,
    trace: Option<Arc<Trace>>,
    reply: ReplyTo,
) {
    let Some(siblings_bytes) = driver.local.store().sibling_sizes().get(&write.key) else {
        return start_forwarded(driver, view, from, write, age, trace, reply);
    };

    // A refusal must reach the sender before it gives up on this node, or it could not tell that nothing was written.
    // So the write waits for at most half of the time that is left for it to begin.
    let patience = Duration::from_millis(write.start_within_ms.into()).saturating_sub(age) / 2;
    let arrived_at = driver.clock.now();

    let driver = driver.clone();
    let view = view.clone();
    rondo_host::spawn(async move {
        let memory = driver.forwarded_writes.reservation(None);
        if !memory.resize(MemoryBudget::WRITE_COPIES * siblings_bytes, patience).await {
            return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
        }

        let age = age + driver.clock.now().saturating_sub(arrived_at);
        let release_and_reply = Box::new(move |result| {
            drop(memory);
            reply(result);
        });
        start_forwarded(&driver, &view, from, write, age, trace, release_and_reply);
    });
}

/// Starts a forwarded write, unless it is too old to begin.
fn start_forwarded(
    driver: &Arc<Driver>,
    view: &Arc<View>,
    from: NodeId,
    write: ForwardedWrite,
    age: Duration,
    trace: Option<Arc<Trace>>,
    reply: ReplyTo,
) {
    let mut request = match write.into_request(age, driver.clock.now()) {
        Ok(request) => request,
        Err(refusal) => return reply(Ok(ReplicaReply::Refused(refusal))),
    };
    request.locality.forwarded_by = Some(from);

    let writing = driver.write(request, view, trace);
    rondo_host::spawn(async { reply(Ok(ReplicaReply::Forwarded(writing.await.result))) });
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_coordinator::{ConsistencyLevel, QuorumKind};
    use rondo_ring::ReplicationFactor;
    use rondo_storage::store::{BlindPut, Change};
    use rondo_storage::versions::{Conflict, Metadata};

    /// A write waits in its sender's queue until the peer is back. By then, the sender has asked another replica.
    #[test]
    fn what_waited_for_a_connection_is_as_old_as_that() {
        let change = Change {
            context: None,
            blind: BlindPut::Overwrite,
            conflict: Conflict::Siblings,
            condition: None,
            value: None,
            metadata: Metadata::default(),
            ttl: None,
            siblings_max: 100,
            edit: None,
            attempt: Default::default(),
            findings: Default::default(),
            further_versions: None,
            durability: Durability::Fsync,
        };
        let write = ForwardedWrite {
            key: Key::new("b", "k").unwrap(),
            change,
            n: ReplicationFactor::new(3).unwrap(),
            w: ConsistencyLevel::Quorum,
            quorum: QuorumKind::Strict,
            remaining_ms: 5_000,
            start_within_ms: 400,
            is_first: true,
            is_local: false,
        };
        let request = ReplicaRequest::Forward(Box::new(write.clone()));
        let age = |remaining_ms| time_queued(&request, Duration::from_millis(remaining_ms));
        assert_eq!((age(5_000), age(4_601)), (Duration::ZERO, Duration::from_millis(399)));
        assert!(write.clone().into_request(age(4_601), Duration::ZERO).is_ok());
        assert_eq!(write.into_request(age(4_600), Duration::ZERO).unwrap_err(), Refusal::Expired);
    }
}
