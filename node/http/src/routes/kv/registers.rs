//! Reads and writes in linearizable buckets, where each key is a register (`coordinator/src/register.rs`).
//!
//! The handlers for single keys come here instead of starting a quorum read or write. The request goes to the key's
//! leader, and the result is given the same shape as in an eventual bucket, so the rest of a handler is the same.
//!
//! In these buckets, a write with a context is conditional: the register must still be as the client has seen it. So a
//! context must also say whether there was a value. If there was none, it contains the special dot [`NO_VALUE`]:
//!
//! 1. Ann reads the value `a`. The key is then deleted, and Bob reads that it has no value.
//! 2. The deleted row is reaped, so the leader has no version left to compare a context with.
//! 3. Both write with their contexts. Only Bob's has `NO_VALUE`, so his is up to date, and Ann's is refused.

use rondo_coordinator::put::Origin;
use rondo_coordinator::{Failure, ReadAnswer, RegisterAnswer, RegisterRequest, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::store::{Change, Operation};
use rondo_storage::versions::register::{Bounds, NO_VALUE};
use rondo_storage::versions::{ActorId, CausalContext, Object};

use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::WriteKind;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Reads a register. `began_us` is the current time, which decides whether its value has expired.
pub(crate) async fn read(
    state: &HttpState,
    request: &ObjectRequest,
    began_us: u64,
    timing: &mut RequestTiming,
) -> Result<ReadAnswer, Failure> {
    match carry_out(state, request, Operation::Read, timing).await? {
        RegisterAnswer::Read(mut read) => {
            narrow_context(&mut read.object, began_us);
            Ok(read)
        }
        // No node sends these in response to a read.
        RegisterAnswer::Written { .. } | RegisterAnswer::Intent(_) => Err(Failure::Busy),
    }
}

/// Replaces a register's stored context with the one that its reader gets. That names only the current version, and
/// also has `NO_VALUE` if the version is deleted or expired. A key that has no version gets an empty context.
pub(crate) fn narrow_context(register: &mut Object, now_us: u64) {
    let Some(version) = register.register() else {
        register.context = CausalContext::default();
        return;
    };

    // An ordinary context also covers all lower counters, but this one must not. For example, a client reads counter 9,
    // a restore from a backup takes the register back to 5, and a new write gets 6. A context that covered 1 to 9 would
    // claim that the client has seen that write.
    //
    // Clients know a version by its *name*, the dot of the write that created it. Its `dot` is different if a later
    // leader has had to write it again, so the context has both.
    let dots = [version.name(), version.dot];
    let no_value = if version.is_live(now_us) { None } else { Some(NO_VALUE) };
    register.context = dots.into_iter().chain(no_value).collect();
}

/// Writes or deletes a register, or adds to the number that it holds as text.
pub(super) async fn write(
    state: &HttpState,
    request: &ObjectRequest,
    change: Box<Change>,
    kind: WriteKind,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Failure> {
    debug_assert_ne!(change.metadata.write_id, 0, "without an id, a second leader would repeat the write");

    let answer = carry_out(state, request, operation(change, kind), timing).await?;
    // `sum` is the result of an increment.
    let RegisterAnswer::Written { write, sum } = answer else {
        // No node sends anything else in response to a write.
        return Err(Failure::Busy);
    };

    Ok(with_client_context(WriteAnswer { sum, ..write }, kind))
}

/// The operation that the key's leader runs for a write.
pub(crate) fn operation(change: Box<Change>, kind: WriteKind) -> Operation {
    match kind {
        // An increment takes one of two forms. `change.edit` is set if it adds to a JSON field or keeps the TTL, and
        // that edit then does the adding.
        //
        // - Without an edit, it is an `Add`: the leader adds `amount` to the whole value.
        // - With an edit and a `min` or `max`, it is an `Add` too, because only that form carries `bounds`.
        // - With an edit and no bounds, it is an ordinary `Write`, the form that earlier releases know.
        WriteKind::Add(amount, bounds) if change.edit.is_none() || bounds != Bounds::NONE => {
            Operation::Add(amount, bounds, change)
        }
        _ => Operation::Write(change),
    }
}

/// Completes the context of a successful write: after a delete, the client has seen that there is no value.
pub(super) fn with_client_context(mut write: WriteAnswer, kind: WriteKind) -> WriteAnswer {
    if kind == WriteKind::Delete {
        write.context.insert(NO_VALUE);
    }
    write
}

/// Completes the context of a failed condition: if the key has no ETag, the client has seen that there is no value.
pub(crate) fn complete_failure_context(mut failure: Failure) -> Failure {
    if let Failure::ConditionFailed { etag: None, context, .. } = &mut failure {
        context.insert(NO_VALUE);
    }
    failure
}

/// Passes an operation to the coordinator, and records how long it took.
async fn carry_out(
    state: &HttpState,
    request: &ObjectRequest,
    operation: Operation,
    timing: &mut RequestTiming,
) -> Result<RegisterAnswer, Failure> {
    // A write must not be applied twice, so the leader may have to look for an earlier attempt of it. The versions of a
    // register are numbered by one counter, and `reached` is a number that the key had before the first attempt, or 0
    // if none is known. If it is 7, the leader need only look among the versions from 8 on.
    //
    // Normally this is the first attempt, and the number is the latest that this node knows. But if the client says
    // that it retries an increment, `repeats` holds the context that it had before its first attempt, and the number
    // comes from there.
    let reached = match &request.document.repeats {
        Some(seen) => seen.highest(ActorId::REGISTER),
        None if operation.writes() => state.service().counter_reached(&request.key),
        None => 0,
    };
    let register_request = RegisterRequest {
        key: request.key.clone(),
        n: request.bucket.n,
        operation,
        reached,
        was_attempted: request.document.repeats.is_some(),
        // With a lease, the leader can answer reads by itself.
        is_leased: request.bucket.lease_reads,
        deadline: request.deadline,
        // Only writes in eventual buckets use this id. A register's write is known by `change.metadata.write_id`.
        origin: Origin::Client { write_id: state.ids().write_id() },
    };

    let before = request.elapsed(state);
    let trace = timing.trace.clone();
    // A restore from a backup (`Rondo-Restoring`) is served even while the bucket refuses other requests because it has
    // lost data.
    let Answered { result, steps } = if request.client.restores(request.key.bucket()) {
        Box::pin(state.service().restore_register(register_request, trace)).await
    } else {
        state.service().register(register_request, trace).await
    };

    timing.add_steps(steps);
    timing.quorum = Some(request.elapsed(state).saturating_sub(before));
    result.map_err(complete_failure_context)
}
