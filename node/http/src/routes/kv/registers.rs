//! Requests on objects of linearizable buckets, where each key is a register (`coordinator/src/register.rs`).

use rondo_coordinator::put::Origin;
use rondo_coordinator::{Failure, ReadAnswer, RegisterAnswer, RegisterRequest, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::store::{Change, Operation};
use rondo_storage::versions::register::{Bounds, NO_VALUE};
use rondo_storage::versions::{ActorId, CausalContext};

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
            if let Some(version) = read.object.register() {
                // Without the lower counters, which other versions may get after a restore.
                let no_value = (!version.is_live(state.service().wall_us())).then_some(NO_VALUE);
                read.object.context = [version.name(), version.dot].into_iter().chain(no_value).collect();
            } else {
                read.object.context = CausalContext::default();
            }
            Ok(read)
        }
        // No node answers a read like this.
        RegisterAnswer::Written { .. } => Err(Failure::Busy),
    }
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
    let is_delete = change.value.is_none();
    let operation = match kind {
        // An edit makes its addition by itself. Without bounds, it travels in the form that earlier releases know.
        WriteKind::Add(summand, bounds) if change.edit.is_none() || bounds != Bounds::NONE => {
            Operation::Add(summand, bounds, change)
        }
        _ => Operation::Write(change),
    };
    let RegisterAnswer::Written { mut write, sum } = carry_out(state, asked, operation, timing).await? else {
        // No node answers a write like this.
        return Err(Failure::Busy);
    };
    if is_delete {
        write.context.insert(NO_VALUE);
    }
    Ok(WriteAnswer { sum, ..write })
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
    let Answered { result: mut answer, steps } = state.service().register(request, timing.trace.clone()).await;
    timing.add_steps(steps);
    timing.quorum = Some(asked.elapsed(state).saturating_sub(before));
    if let Err(Failure::ConditionFailed { etag: None, context, .. }) = &mut answer {
        context.insert(NO_VALUE);
    }
    answer
}
