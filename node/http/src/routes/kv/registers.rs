//! Requests on objects of linearizable buckets, where each key is a register (`coordinator/src/register.rs`).

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::Full;
use rondo_coordinator::put::Origin;
use rondo_coordinator::{Failure, ReadAnswer, RegisterAnswer, RegisterRequest, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::store::{BlindPut, Change, Operation};
use rondo_storage::versions::register::NO_VALUE;
use rondo_storage::versions::{CausalContext, Conflict, ETag, Metadata};

use crate::admission::Class;
use crate::problem::{Kind, Problem};
use crate::request::conditions::Preconditions;
use crate::request::params::refuse_metadata;
use crate::request::query::{Query, SupportedParams};
use crate::request::{path, unmodified_since};
use crate::routes::kv::objects::{ObjectRequest, RequestKind, failed, quoted};
use crate::routes::kv::put::{WriteContent, acknowledge};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams = SupportedParams { values: &["add", "timeout", "ttl"], flags: &[] };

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
    let change = Box::new(change(state, asked, writing));
    let (mut write, _) = written(carry_out(state, asked, Operation::Write(change), timing).await?)?;
    if is_delete {
        write.context.insert(NO_VALUE);
    }
    Ok(write)
}

/// `POST /v1/kv/{bucket}/{key...}?add=N`: adds to the number that the register holds, and returns the new one.
pub(crate) async fn add(Call { state, parts, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let text = query.required("add")?;
    let summand = text
        .parse::<i64>()
        .map_err(|_| Problem::parameter("add", text, format!("a whole number from {} to {}", i64::MIN, i64::MAX)))?;
    let condition = Preconditions::read(&parts.headers)?.of_put()?;
    refuse_metadata(&parts.headers)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    if !asked.bucket.is_linearizable() {
        let detail =
            format!("{} is an eventual bucket; only linearizable ones can add to a number", asked.key.bucket());
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", text).allowing("a linearizable bucket"));
    }
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    let metadata = Metadata { content_type: Bytes::from_static(b"text/plain"), ..Metadata::default() };
    // The value is that of the request, so that an Idempotency-Key cannot be used for another one.
    let writing = WriteContent { value: Some(Bytes::copy_from_slice(text.as_bytes())), metadata, condition };
    let operation = Operation::Add(summand, Box::new(change(state, &asked, writing)));
    let turn = state.admit(Class::Write(text.len()), &asked.client)?;
    let answer = carry_out(state, &asked, operation, timing).await;
    turn.complete(&answer, state.service().now());
    let (write, sum) =
        answer.and_then(written).map_err(|failure| failed(state, failure, &asked, RequestKind::Write))?;
    let mut response = Response::new(Full::new(Bytes::from(format!("{}\n", sum.unwrap_or_default()))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    acknowledge(&mut response, &asked, &write);
    response.headers_mut().extend(ETag::of([write.dot]).map(|etag| quoted(etag.as_str())));
    Ok(response)
}

fn written(answer: RegisterAnswer) -> Result<(WriteAnswer, Option<i64>), Failure> {
    match answer {
        RegisterAnswer::Written { write, sum } => Ok((write, sum)),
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
        durability: asked.bucket.durability,
    }
}

async fn carry_out(
    state: &HttpState,
    asked: &ObjectRequest,
    operation: Operation,
    timing: &mut RequestTiming,
) -> Result<RegisterAnswer, Failure> {
    let reached = if operation.writes() { state.service().counter_reached(&asked.key) } else { 0 };
    let request = RegisterRequest {
        key: asked.key.clone(),
        n: asked.bucket.n,
        operation,
        reached,
        was_attempted: false,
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
