//! PUT, and POST with a key that this node chooses.

use std::num::NonZeroU64;

use bytes::Bytes;
use http::header::LOCATION;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use rondo_coordinator::put::{Origin, WriteRequest};
use rondo_coordinator::{Failure, WriteAnswer};
use rondo_server::Answered;
use rondo_storage::Key;
use rondo_storage::store::{Change, Condition};
use rondo_storage::versions::{ETag, Metadata, Sibling};

use crate::admission::Class;
use crate::connection::unread_body::RequestBody;
use crate::problem::Problem;
use crate::request::body::{self, BodyLimits};
use crate::request::conditions::{PREFERENCE_APPLIED, Preconditions, PreferredReturn, REPRESENTATION};
use crate::request::metadata::metadata;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::request::unmodified_since;
use crate::routes::kv::objects::{self, CONTEXT, HINTED, ObjectRequest, SIBLINGS};
use crate::routes::kv::registers;
use crate::routes::kv::{documents, get};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams = SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl"], flags: &[] };

/// `PUT /v1/kv/{bucket}/{key...}`
pub(crate) async fn put(Call { state, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let condition = Preconditions::read(&parts.headers)?.of_put()?;
    write(state, key, parts, incoming, condition, timing).await.map(|put| put.response())
}

/// `POST /v1/kv/{bucket}`. The new key begins with the time, so that a listing has such keys in the order of their
/// creation.
pub(crate) async fn post(Call { state, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let bucket = &path::bucket(rest)?;
    let chosen = format!("{:014x}{:016x}", state.service().wall_us(), state.ids().number());
    let key = Key::new(bucket, &chosen).map_err(path::refused)?;
    let put = write(state, key, parts, incoming, None, timing).await?;
    let response = put.representation.as_ref().map_or_else(empty, represented);
    let mut response = answer(StatusCode::CREATED, response, &put);
    let location = format!("{}{bucket}/{chosen}", crate::router::OBJECTS);
    response.headers_mut().insert(LOCATION, objects::header_text(location));
    Ok(response)
}

/// A successful write.
pub(crate) struct CompletedWrite {
    asked: ObjectRequest,
    pub(crate) written: WriteAnswer,
    /// The stored version, if the client asked for it.
    representation: Option<Sibling>,
    /// After the PUT of a document, what goes with the context.
    sight: Bytes,
}

impl CompletedWrite {
    /// `represented` is the content of the write, if the client asked for it.
    pub(crate) fn new(asked: ObjectRequest, written: WriteAnswer, represented: Option<WriteContent>) -> Self {
        let representation = represented.map(|content| stored(content, &written));
        Self { asked, written, representation, sight: Bytes::new() }
    }

    /// The response to a PUT.
    pub(crate) fn response(&self) -> Response<Full<Bytes>> {
        let (code, response) = match &self.representation {
            Some(stored) => (StatusCode::OK, represented(stored)),
            None => (StatusCode::NO_CONTENT, empty()),
        };
        answer(code, response, self)
    }
}

/// The options that only writes of a value have.
pub(crate) struct PutOptions {
    pub(crate) condition: Option<Condition>,
    pub(crate) metadata: Metadata,
    pub(crate) preferred: PreferredReturn,
}

async fn write(
    state: &HttpState,
    key: Key,
    parts: &Parts,
    incoming: &mut RequestBody,
    condition: Option<Condition>,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    let (metadata, preferred) = (metadata(&parts.headers)?, PreferredReturn::read(&parts.headers));
    let mut held = state.admit(Class::Upload, &asked.client)?;
    let limits = BodyLimits { bytes_max: asked.value_bytes_max(state), stall: state.limits().body_stall() };
    let value = body::collect(incoming, limits, &mut held).await;
    timing.body = Some(asked.elapsed(state));
    let value = value?;
    asked.client.confirm(state)?;
    asked.restart_timeout(state);
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    store(state, asked, PutOptions { condition, metadata, preferred }, value, timing).await
}

/// Stores a value, for a plain request or for a line of a batch.
pub(crate) async fn store(
    state: &HttpState,
    mut asked: ObjectRequest,
    options: PutOptions,
    value: Bytes,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let PutOptions { condition, mut metadata, preferred } = options;
    let sight = asked.bucket.holds_documents().then(|| documents::prepare_put(&mut asked, &value, &mut metadata));
    let sight = sight.transpose()?.unwrap_or_default();
    let writing = WriteContent { value: Some(value), metadata, condition };
    let represented = (preferred == PreferredReturn::Representation).then(|| writing.clone());
    let written = coordinate(state, &asked, writing, timing).await?;
    Ok(CompletedWrite { sight, ..CompletedWrite::new(asked, written, represented) })
}

fn stored(content: WriteContent, written: &WriteAnswer) -> Sibling {
    let WriteAnswer { dot, modified_us, expires_us, .. } = *written;
    Sibling { dot, value: content.value, metadata: Metadata { modified_us, expires_us, ..content.metadata } }
}

/// The content of a write.
#[derive(Clone)]
pub(crate) struct WriteContent {
    /// The new value, or `None` for a delete.
    pub(crate) value: Option<Bytes>,
    pub(crate) metadata: Metadata,
    pub(crate) condition: Option<Condition>,
}

/// Passes a write or a delete to the coordinator. Returns the response for a failure.
pub(crate) async fn coordinate(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Problem> {
    let written = attempt(state, asked, writing, timing).await?;
    written.map_err(|failure| objects::failed(state, failure, asked, objects::RequestKind::Write))
}

/// Passes a write or a delete to the coordinator, and returns its answer. A 429 if too many wait already.
pub(crate) async fn attempt(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<Result<WriteAnswer, Failure>, Problem> {
    let turn = state.admit(Class::Write(writing.value.as_ref().map_or(0, Bytes::len)), &asked.client)?;
    let written = carry_out(state, asked, writing, timing).await;
    turn.complete(&written, state.service().now());
    Ok(written)
}

async fn carry_out(
    state: &HttpState,
    asked: &ObjectRequest,
    writing: WriteContent,
    timing: &mut RequestTiming,
) -> Result<WriteAnswer, Failure> {
    let bucket = &asked.bucket;
    asked.note_bytes(state, || writing.value.as_ref().map_or(0, Bytes::len));
    if bucket.is_linearizable() {
        return registers::write(state, asked, writing, timing).await;
    }
    let WriteContent { value, mut metadata, condition } = writing;
    let named = asked.idempotency_key.map(|name| name.of(value.as_ref(), &metadata));
    metadata.write_id = named.map_or(0, NonZeroU64::get);
    let edit = documents::edit(state, asked, value.as_ref()).map_err(Failure::Document)?;
    let change = Change {
        context: asked.context.clone(),
        blind: bucket.blind_put,
        conflict: bucket.conflict,
        condition,
        value,
        metadata,
        ttl: asked.options.ttl,
        siblings_max: bucket.max_siblings,
        edit,
        durability: bucket.durability,
    };
    let request = WriteRequest {
        key: asked.key.clone(),
        change,
        n: bucket.first_n(),
        w: state.service().level(asked.key.bucket(), bucket, asked.options.w),
        quorum: asked.options.quorum,
        deadline: asked.deadline,
        origin: Origin::Client { write_id: named.unwrap_or_else(|| state.ids().write_id()) },
    };
    tracing::trace!(target: "rondo::step", "write {:?}", request.key);
    let before = asked.elapsed(state);
    let Answered { result: written, steps } = state.service().write(request, timing.trace.clone()).await;
    timing.add_steps(steps);
    timing.quorum = Some(asked.elapsed(state).saturating_sub(before));
    written
}

fn answer(status: StatusCode, mut response: Response<Full<Bytes>>, put: &CompletedWrite) -> Response<Full<Bytes>> {
    let written = &put.written;
    acknowledge(&mut response, &put.asked, written);
    if !put.sight.is_empty() {
        let token = put.asked.tokens.seal_with_sight(&put.asked.key, &written.context, &put.sight);
        response.headers_mut().insert(CONTEXT, objects::header_text(token));
    }
    *response.status_mut() = status;
    if let Some(etag) = ETag::of([written.dot]) {
        response.headers_mut().extend([objects::quoted(etag.as_str())]);
    }
    if written.siblings > 1 {
        response.headers_mut().insert(SIBLINGS, HeaderValue::from(written.siblings));
    }
    response
}

/// A 204 without headers.
pub(crate) fn empty() -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::new()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn represented(stored: &Sibling) -> Response<Full<Bytes>> {
    let mut response = get::value(stored, false);
    response.headers_mut().insert(PREFERENCE_APPLIED, HeaderValue::from_static(REPRESENTATION));
    response
}

/// Adds the headers that PUT and DELETE have in common.
pub(crate) fn acknowledge(response: &mut Response<Full<Bytes>>, asked: &ObjectRequest, written: &WriteAnswer) {
    objects::add_acks(response, written.acks, written.n, written.sloppy);
    if written.hinted > 0 {
        response.headers_mut().insert(HINTED, HeaderValue::from(u16::from(written.hinted)));
    }
    let token = asked.tokens.seal(&asked.key, &written.context);
    response.headers_mut().insert(CONTEXT, objects::header_text(token));
}
