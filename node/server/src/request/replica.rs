//! The replica's side: serves operations of other coordinators from the local store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::message::Refusal;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{
    ForwardedWrite, ListQuery, MovedReplicas, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyTo, Trace, Want,
};
use rondo_peers::{Arrival, TrafficClass};
use rondo_ring::{Epoch, NodeId, Token, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Found, KeyHints, StoreError, Stored};
use rondo_storage::versions::counted_siblings_bytes;

use crate::base::budget::{Budget, Reservation};
use crate::request::drive::Driver;
use crate::request::register;
use rondo_traces::{Span, SpanPosition};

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
    let age = time_queued(&request, arrival.remaining) + arrival.travelled;
    if let ReplicaRequest::Merge { key, .. } = &request {
        driver.local.store().peer_disks().note_write(from, key);
    }
    if let Some(trace) = &arrival.trace {
        let (operation, request_id, (_, key)) =
            (TrafficClass::of(&request).name(), &trace.request_id, request.subject());
        tracing::debug!(%request_id, %trace, %from, operation, key, "replica operation");
    }
    let reply = traced(&request, arrival.trace.as_deref(), reply);
    serve(driver, view, from, request, age, arrival, reply);
}

/// Records the operation in the trace of the client's request, until its reply.
fn traced(request: &ReplicaRequest, trace: Option<&Trace>, reply: ReplyTo) -> ReplyTo {
    let place = trace.map(|trace| SpanPosition { trace: trace.trace_id, span: trace.parent_id, flags: trace.flags });
    let name = match TrafficClass::of(request) {
        TrafficClass::Read => "replica read",
        TrafficClass::Write => "replica write",
        TrafficClass::Forward | TrafficClass::LocalForward => "forwarded write",
        TrafficClass::List => "replica list",
        TrafficClass::Background | TrafficClass::Hint => "repair",
    };
    match place.and_then(|place| Span::begin(name, Some(place))) {
        Some(span) => Box::new(move |result| {
            drop(span);
            reply(result);
        }),
        None => reply,
    }
}

/// How long a forwarded write waited for a connection at its sender, which did not know that when it stated the
/// remaining time. If the write began as if it had just been sent, it could follow the same write by another replica, and
/// even what has replaced that since.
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

/// Serves one operation that was sent at most `age` ago. Calls `reply` once. A merge is answered when it is durable.
fn serve(
    driver: &Arc<Driver>,
    view: Option<Arc<View>>,
    from: NodeId,
    request: ReplicaRequest,
    age: Duration,
    arrival: Arrival,
    reply: ReplyTo,
) {
    let Some(view) = view else { return reply(Ok(ReplicaReply::Refused(Refusal::Storage))) };
    let Arrival { planned, trace, .. } = arrival;
    match request {
        ReplicaRequest::Merge { key, object, base, durability } => {
            merge(driver, key, object, base, durability, planned, reply);
        }
        // This node has left its cluster, and will end.
        ReplicaRequest::Hint { .. } if view.topology().member(view.this()).is_none() => {
            reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
        }
        ReplicaRequest::Hint { target, key, object, durability } => {
            let kept = move |kept| reply(Ok(ReplicaReply::to_merge(kept)));
            driver.local.keep_hint(target, key, object, durability, kept);
        }
        // Client requests come first. The sender keeps the hint, and sends it again.
        ReplicaRequest::Deliver { .. } if driver.local.store().backlog() > BACKLOG_MAX => {
            reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
        }
        // The hint was read when this node was a replica. The sender reads it again, and chooses another receiver. A busy
        // node would be sent the same hint for ever.
        ReplicaRequest::Deliver { key, .. } if !view.may_hold(key.bucket(), key.token()) => {
            reply(Ok(ReplicaReply::Refused(Refusal::NotReplica)));
        }
        ReplicaRequest::Deliver { key, object } => {
            // A hint of an ended generation would be refused for ever. Without a plan, the store keeps it as a late write.
            let planned = if driver.local.store().buckets().is_open_for(&key, &object) { planned } else { Epoch::ANY };
            merge(driver, key, object, None, Durability::Fsync, planned, reply);
        }
        ReplicaRequest::Read { key, want: Want::Hinted } => {
            let counting = driver.clone();
            let read = move |read: Result<KeyHints, _>| {
                reply(Ok(counted(&counting, value(read.map(|hints| hints.stored), Want::Hinted))));
            };
            driver.local.read_hints(key, read);
        }
        ReplicaRequest::Read { key, want } => read(driver, key, want, planned, reply),
        ReplicaRequest::ReadForCondition { key, want } => {
            let reply = driver.evaluators.on_read(key.token(), from, reply, driver.clock.now());
            read(driver, key, want, planned, reply);
        }
        ReplicaRequest::MayEvaluate { key, ticket } => {
            let may = driver.evaluators.permits(view.this(), key.token(), (ticket, from), driver.clock.now());
            reply(Ok(ReplicaReply::MayEvaluate(may)));
        }
        ReplicaRequest::List(query) => listed(driver.clone(), *query, planned, reply),
        ReplicaRequest::Forward(write) => forwarded(driver, &view, from, *write, age, trace, reply),
        ReplicaRequest::Register(message) => {
            register::serve(driver, view, (from, *message), age, planned, trace, reply)
        }
    }
}

/// A refused read lets the coordinator ask another replica at once.
fn value(read: Result<Stored, StoreError>, want: Want) -> ReplicaReply {
    read.map_or(ReplicaReply::Refused(Refusal::Busy), |stored| ReplicaReply::Value(ReplicaValue::of(stored, want)))
}

fn read(driver: &Arc<Driver>, key: Key, want: Want, planned: Epoch, reply: ReplyTo) {
    if want == Want::Digest {
        return read_digest(driver, key, planned, reply);
    }

    // Siblings that would be refused are not even loaded.
    let expected = driver.local.store().sibling_sizes().get(&key).filter(|_| want == Want::Object);
    if expected.is_some_and(|bytes| reserve_reply(driver, bytes).is_none()) {
        return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
    }

    let (local, driver) = (driver.local.clone(), driver.clone());
    local.read(key.clone(), planned, move |read| {
        let moved = driver.moved_replicas(&read, &key, planned);
        reply(Ok(moved.map_or_else(|| counted(&driver, value(read, want)), ReplicaReply::Moved)));
    });
}

fn read_digest(driver: &Arc<Driver>, key: Key, planned: Epoch, reply: ReplyTo) {
    let local = driver.local.clone();
    let driver = driver.clone();

    local.read_digest(key.clone(), planned, move |read| {
        if let Some(replicas) = driver.moved_replicas(&read, &key, planned) {
            return reply(Ok(ReplicaReply::Moved(replicas)));
        }

        reply(Ok(match read {
            Ok(Found::InSummary(digest)) => ReplicaReply::Value(ReplicaValue::Digest(digest)),
            Ok(Found::Row(stored)) => counted(&driver, value(Ok(stored), Want::Digest)),
            Err(error) => value(Err(error), Want::Digest),
        }));
    });
}

/// Counts large siblings until their reply is encoded, or refuses the read. The coordinator then asks again. The read cannot wait
/// here, because earlier replies in its batch keep their memory until the whole batch is answered.
fn counted(driver: &Driver, mut reply: ReplicaReply) -> ReplicaReply {
    if let ReplicaReply::Value(ReplicaValue::Object(envelope) | ReplicaValue::Unknown(Some(envelope))) = &mut reply
        && let Some(bytes) = counted_siblings_bytes(envelope)
    {
        let Some(memory) = reserve_reply(driver, bytes) else { return ReplicaReply::Refused(Refusal::Busy) };
        *envelope = memory.attach(envelope.clone());
    }
    reply
}

/// Memory for a row of this size and for its copy in the reply, if there is room now.
fn reserve_reply(driver: &Driver, bytes: usize) -> Option<Reservation> {
    let memory = driver.replies.reservation(None);
    memory.resize_at_once(2 * bytes).then_some(memory)
}

fn merge(
    driver: &Arc<Driver>,
    key: Key,
    object: Bytes,
    base: Option<u64>,
    durability: Durability,
    planned: Epoch,
    reply: ReplyTo,
) {
    let (local, driver) = (driver.local.clone(), driver.clone());
    local.merge(key.clone(), object, base, durability, planned, move |merged| {
        if let Some(replicas) = driver.moved_replicas(&merged, &key, planned) {
            return reply(Ok(ReplicaReply::Moved(replicas)));
        }
        let (result, concurrent) = match merged {
            Ok(concurrent) => (Ok(()), concurrent),
            Err(error) => (Err(error), None),
        };
        reply(Ok(ReplicaReply::to_merge(result).with_concurrent(concurrent)));
    });
}

fn listed(driver: Arc<Driver>, query: ListQuery, planned: Epoch, reply: ReplyTo) {
    rondo_host::spawn(async move {
        let store = driver.local.store();
        let page = if query.want == Want::Digest {
            let digest = driver.pages.digest(store, query.clone(), planned).await;
            digest.map(|digest| ReplicaReply::Value(ReplicaValue::Digest(digest)))
        } else {
            let page = driver.pages.read(store, query.clone(), planned).await;
            page.map(|page| ReplicaReply::Listed(Box::new(page)))
        };
        let page = page.unwrap_or_else(ReplicaReply::Refused);

        let replicas = driver.view_after_move(&query, planned).map(|view| MovedReplicas::new(&view, Token(0), planned));
        reply(Ok(replicas.map_or(page, |replicas| ReplicaReply::Moved(Box::new(replicas)))));
    });
}

/// Leads a forwarded write. If its key has large siblings, it first waits for their memory, because its sender may not know of them.
fn forwarded(
    driver: &Arc<Driver>,
    view: &Arc<View>,
    from: NodeId,
    write: ForwardedWrite,
    age: Duration,
    trace: Option<Arc<Trace>>,
    reply: ReplyTo,
) {
    let Some(siblings_bytes) = driver.local.store().sibling_sizes().get(&write.key) else {
        return lead(driver, view, from, write, age, trace, reply);
    };

    // The refusal must reach the sender before it gives up on this node, or it could not tell that nothing was written.
    let patience = Duration::from_millis(write.start_within_ms.into()).saturating_sub(age) / 2;
    let arrived_at = driver.clock.now();

    let (driver, view) = (driver.clone(), view.clone());
    rondo_host::spawn(async move {
        let memory = driver.forwarded_writes.reservation(None);
        if !memory.resize(Budget::WRITE_COPIES * siblings_bytes, patience).await {
            return reply(Ok(ReplicaReply::Refused(Refusal::Busy)));
        }

        let age = age + driver.clock.now().saturating_sub(arrived_at);
        let release_and_reply = Box::new(move |result| {
            drop(memory);
            reply(result);
        });
        lead(&driver, &view, from, write, age, trace, release_and_reply);
    });
}

fn lead(
    driver: &Arc<Driver>,
    view: &Arc<View>,
    from: NodeId,
    write: ForwardedWrite,
    age: Duration,
    trace: Option<Arc<Trace>>,
    reply: ReplyTo,
) {
    match write.into_request(age, driver.clock.now()) {
        Err(refusal) => reply(Ok(ReplicaReply::Refused(refusal))),
        Ok(mut request) => {
            request.locality.forwarded_by = Some(from);
            let writing = driver.write(request, view, trace);
            rondo_host::spawn(async { reply(Ok(ReplicaReply::Forwarded(writing.await.result))) });
        }
    }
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
            beside: None,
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
