//! Requests on objects of linearizable buckets, where each key is a register (`coordinator/src/register.rs`).

use bytes::Bytes;
use rondo_coordinator::put::Origin;
use rondo_coordinator::{Failure, ReadAnswer, RegisterAnswer, RegisterRequest, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::store::{BlindPut, Change, Operation};
use rondo_storage::versions::register::NO_VALUE;
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Metadata};

use crate::admission::Class;
use crate::problem::Problem;
use crate::routes::kv::documents;
use crate::routes::kv::objects::{ObjectRequest, RequestKind, failed};
use crate::routes::kv::put::WriteContent;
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

/// Writes or deletes a register.
pub(crate) async fn write(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Failure> {
    let is_delete = writing.value.is_none();
    let edit = documents::edit(state, asked, writing.value.as_ref()).map_err(Failure::Document)?;
    let change = Box::new(Change { edit, ..change(state, asked, writing) });
    let mut write = written(carry_out(state, asked, Operation::Write(change), timing).await?)?;
    if is_delete {
        write.context.insert(NO_VALUE);
    }
    Ok(write)
}

/// Adds to the number that a register holds as text.
pub(crate) async fn add(
    state: &HttpState,
    asked: &ObjectRequest,
    summand: i64,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Problem> {
    let bytes = writing.value.as_ref().map_or(0, Bytes::len);
    let operation = Operation::Add(summand, Box::new(change(state, asked, writing)));
    let turn = state.admit(Class::Write(bytes), &asked.client)?;
    let answer = carry_out(state, asked, operation, timing).await;
    turn.complete(&answer, state.service().now());
    answer.and_then(written).map_err(|failure| failed(state, failure, asked, RequestKind::Write))
}

fn written(answer: RegisterAnswer) -> Result<WriteAnswer, Failure> {
    match answer {
        RegisterAnswer::Written { write, sum } => Ok(WriteAnswer { sum, ..write }),
        // No node answers a write like this.
        RegisterAnswer::Read(_) => Err(Failure::Busy),
    }
}

/// The change for a write. Each has an id, so that no owner carries it out a second time.
fn change(state: &HttpState, asked: &ObjectRequest, writing: WriteContent) -> Change {
    let WriteContent { value, metadata, condition } = writing;
    let id = asked.idempotency_key.map(|name| name.of(value.as_ref(), &metadata));
    let write_id = id.unwrap_or_else(|| state.ids().write_id()).get();
    Change {
        context: asked.context.clone(),
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition,
        value,
        metadata: Metadata { write_id, ..metadata },
        ttl: asked.options.ttl,
        siblings_max: asked.bucket.max_siblings,
        edit: None,
        durability: asked.bucket.durability,
    }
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
    if let Err(Failure::ConditionFailed { etag: None, context }) = &mut answer {
        context.insert(NO_VALUE);
    }
    answer
}
