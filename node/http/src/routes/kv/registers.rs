//! Requests on objects of linearizable buckets, where each key is a register (`coordinator/src/register.rs`).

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

/// Reads a register.
pub(crate) async fn read(
    state: &HttpState,
    asked: &ObjectRequest,
    timing: &mut RequestTiming,
) -> Result<ReadAnswer, Failure> {
    match carry_out(state, asked, Operation::Read, timing).await? {
        RegisterAnswer::Read(mut read) => {
            narrow_context(&mut read.object, state.service().wall_us());
            Ok(read)
        }
        // No node answers a read like this.
        RegisterAnswer::Written { .. } | RegisterAnswer::Intent(_) => Err(Failure::Busy),
    }
}

/// Gives a register the context that its reader gets.
pub(crate) fn narrow_context(register: &mut Object, now_us: u64) {
    register.context = register.register().map_or_else(CausalContext::default, |version| {
        // Without the lower counters, which other versions may get after a restore.
        let no_value = (!version.is_live(now_us)).then_some(NO_VALUE);
        [version.name(), version.dot].into_iter().chain(no_value).collect()
    });
}

/// Writes or deletes a register, or adds to the number that it holds as text.
pub(super) async fn write(
    state: &HttpState,
    asked: &ObjectRequest,
    change: Box<Change>,
    kind: WriteKind,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Failure> {
    debug_assert_ne!(change.metadata.write_id, 0, "without an id, a second leader would repeat the write");
    let RegisterAnswer::Written { write, sum } = carry_out(state, asked, operation(change, kind), timing).await? else {
        // No node answers a write like this.
        return Err(Failure::Busy);
    };
    Ok(written(WriteAnswer { sum, ..write }, kind))
}

/// What the leader is to do for a write.
pub(crate) fn operation(change: Box<Change>, kind: WriteKind) -> Operation {
    match kind {
        // An edit makes its addition by itself. Without bounds, it travels in the form that earlier releases know.
        WriteKind::Add(summand, bounds) if change.edit.is_none() || bounds != Bounds::NONE => {
            Operation::Add(summand, bounds, change)
        }
        _ => Operation::Write(change),
    }
}

/// Gives a write the context for its client.
pub(super) fn written(mut write: WriteAnswer, kind: WriteKind) -> WriteAnswer {
    if kind == WriteKind::Delete {
        write.context.insert(NO_VALUE);
    }
    write
}

/// Gives a refusal the context for its client.
pub(crate) fn refusal(mut failure: Failure) -> Failure {
    if let Failure::ConditionFailed { etag: None, context, .. } = &mut failure {
        context.insert(NO_VALUE);
    }
    failure
}

async fn carry_out(
    state: &HttpState,
    asked: &ObjectRequest,
    operation: Operation,
    timing: &mut RequestTiming,
) -> Result<RegisterAnswer, Failure> {
    let reached = match &asked.document.repeats {
        Some(seen) => seen.highest(ActorId::REGISTER),
        None if operation.writes() => state.service().counter_reached(&asked.key),
        None => 0,
    };
    let request = RegisterRequest {
        key: asked.key.clone(),
        n: asked.bucket.n,
        operation,
        reached,
        was_attempted: asked.document.repeats.is_some(),
        is_leased: asked.bucket.lease_reads,
        deadline: asked.deadline,
        origin: Origin::Client { write_id: state.ids().write_id() },
    };
    let before = asked.elapsed(state);
    let (service, trace) = (state.service(), timing.trace.clone());
    let Answered { result: answer, steps } = match asked.client.restores(asked.key.bucket()) {
        true => Box::pin(service.restore_register(request, trace)).await,
        false => service.register(request, trace).await,
    };
    timing.add_steps(steps);
    timing.quorum = Some(asked.elapsed(state).saturating_sub(before));
    answer.map_err(refusal)
}
