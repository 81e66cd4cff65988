//! PUT, POST, PATCH and DELETE of one key. Each handler turns its request into an [`Operation`].

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use rondo_api::json::{JSON_PATCH_TYPE, Json, MERGE_PATCH_TYPE};
use rondo_coordinator::{ConsistencyLevel, Failure, Outcome};
use rondo_lines::batch::Addition;
use rondo_server::aside;
use rondo_storage::Key;
use rondo_storage::store::{Condition, TtlError};

use crate::admission::Class;
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::conditions::{Preconditions, PreferredReturn};
use crate::request::metadata::metadata;
use crate::request::params::{RequestKind, refuse_metadata};
use crate::request::query::{Query, SupportedParams};
use crate::request::{path, unmodified_since};
use crate::router::OBJECTS;
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::{ObjectRequest, failed, header_text};
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::{get, write};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const POST_PARAMS: SupportedParams = SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl"], flags: &[] };
const PUT_PARAMS: SupportedParams =
    SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl", "if_field", "eq"], flags: &["typed"] };
const PATCH_PARAMS: SupportedParams = SupportedParams { flags: &["keep_ttl", "typed"], ..PUT_PARAMS };
const ADD_PARAMS: SupportedParams = SupportedParams {
    values: &["add", "min", "max", "field", "r", "w", "quorum", "timeout", "ttl", "repeats", "if_field", "eq"],
    flags: &["keep_ttl", "typed"],
};
const DELETE_PARAMS: SupportedParams =
    SupportedParams { values: &["r", "w", "quorum", "timeout", "if_field", "eq"], flags: &["typed"] };

/// `PUT /v1/kv/{bucket}/{key...}`
pub(crate) async fn put(call: Call<'_>) -> HandlerResult {
    let storing = store(path::key(call.rest)?, Preconditions::read(call.rare)?.of_put()?, &PUT_PARAMS, call)?;
    storing.await
}

/// `POST /v1/kv/{bucket}`. The new key begins with the time, so that a listing has such keys in the order of their
/// creation.
pub(crate) async fn post(call: Call<'_>) -> HandlerResult {
    let bucket = &path::bucket(call.rest)?;
    let chosen = format!("{:014x}{:016x}", call.state.service().wall_us(), call.state.ids().number());
    let mut response = store(Key::new(bucket, &chosen).map_err(path::refused)?, None, &POST_PARAMS, call)?.await?;
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().insert(LOCATION, header_text(format!("{OBJECTS}{bucket}/{chosen}")));
    Ok(response)
}

/// No `async fn`, which would keep a second copy of its arguments.
fn store(
    key: Key,
    condition: Option<Condition>,
    params: &'static SupportedParams,
    call: Call<'_>,
) -> Result<impl Future<Output = HandlerResult>, Problem> {
    let mut asked = ObjectRequest::new(&call, key, &Query::parse(call.parts.uri.query(), params)?)?;
    let Call { state, parts, rare, incoming, timing, .. } = call;
    let (metadata, preferred) = (metadata(&parts.headers, rare)?, PreferredReturn::read(rare));
    let mut held = state.admit(Class::Upload, &asked.client)?;
    Ok(async move {
        let value = body::collect(incoming, body_limits(state, &asked), &mut held).await;
        timing.body = Some(asked.elapsed(state));
        let value = value?;
        asked.client.confirm(state)?;
        asked.restart_timeout(state);
        let condition = unmodified_since::condition(state, &mut asked, rare, condition, timing).await?;
        let write = Write::of_body(state, &asked, Operation::Put(value, metadata), condition).await?;
        write::answer(state, Write { preferred, ..write }, timing).await
    })
}

/// `PATCH /v1/kv/{bucket}/{key...}`. With a body, it is a merge patch or a JSON Patch. Without one, the
/// value gets a new lifetime.
pub(crate) async fn patch(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &PATCH_PARAMS)?;
    let (conditions, preferred) = (Preconditions::read(&parts.headers)?, PreferredReturn::read(&parts.headers));
    refuse_metadata(&parts.headers)?;
    let (mut asked, Call { incoming, timing, .. }) = (ObjectRequest::new(&call, key, &query)?, call);
    let mut held = asked.can_edit().then(|| state.admit(Class::Upload, &asked.client)).transpose()?;
    let body = if let Some(held) = &mut held {
        Some(body::collect(incoming, body_limits(state, &asked), held).await?).filter(|body| !body.is_empty())
    } else {
        refuse_body(state, incoming).await.map(|()| None)?
    };
    let condition = if body.is_some() { conditions.of_put()? } else { check_refresh(&asked, &query, &conditions)? };
    if body.is_some() || asked.bucket.holds_documents() {
        asked.client.confirm(state)?;
    }
    asked.restart_timeout(state);
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    let operation = if let Some(body) = body { patch_of(parts, body).await? } else { Operation::Renew };
    let write = Write::of_body(state, &asked, operation, condition).await?;
    write::answer(state, Write { preferred, ..write }, timing).await
}

/// `POST /v1/kv/{bucket}/{key...}?add=N`
pub(crate) async fn add(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &ADD_PARAMS)?;
    let [min, max] = ["min", "max"].map(|name| query.get(name).map(String::from));
    let operation = Operation::Add(Addition { amount: query.required("add")?.into(), min, max });
    let condition = Preconditions::read(&parts.headers)?.of_put()?;
    refuse_metadata(&parts.headers)?;
    let (mut asked, timing) = (ObjectRequest::new(&call, key, &query)?, call.timing);
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    if let Some(context) = query.get("repeats") {
        // Boxed, so that the future of every other request stays small.
        let noted = Box::pin(note_repetition(state, &mut asked, context, timing)).await;
        noted.map_err(|problem| Need::Repetition.explain(state, &asked, problem))?;
    }
    write::answer(state, Write::new(state, &asked, operation, condition)?, timing).await
}

/// `DELETE /v1/kv/{bucket}/{key...}`. Answers 204 even if there was no value.
pub(crate) async fn delete(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &DELETE_PARAMS)?;
    let condition = Preconditions::read(&parts.headers)?.of_change()?;
    refuse_metadata(&parts.headers)?;
    let (mut asked, timing) = (ObjectRequest::new(&call, key, &query)?, call.timing);
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    write::answer(state, Write::new(state, &asked, Operation::Delete, condition)?, timing).await
}

fn body_limits(state: &HttpState, asked: &ObjectRequest) -> BodyLimits {
    BodyLimits { bytes_max: asked.value_bytes_max(state), stall: state.limits().body_stall() }
}

/// Checks a PATCH without a body, and returns its condition.
fn check_refresh(
    asked: &ObjectRequest,
    query: &Query<'_>,
    sent: &Preconditions<'_>,
) -> Result<Option<Condition>, Problem> {
    let condition = sent.of_change()?;
    if query.has("keep_ttl") {
        return Err(Problem::parameter("keep_ttl", "true", "keep_ttl on a PATCH with a body"));
    }
    if !asked.document.sets_lifetime {
        let problem = Problem::new(Kind::BadParameter, "Rondo-Ttl is missing; a PATCH changes the lifetime of a value");
        return Err(problem.naming("Rondo-Ttl", "").allowing(TtlError.to_string()));
    }
    Ok(condition)
}

/// Only the type tells the two kinds of patch apart: an array is also a merge patch, which replaces the whole value. So steps
/// that come with neither type are refused.
async fn patch_of(parts: &Parts, body: Bytes) -> Result<Operation, Problem> {
    let sent =
        parts.headers.get(CONTENT_TYPE).map(|sent| String::from_utf8_lossy(sent.as_bytes()).to_ascii_lowercase());
    let sent = sent.unwrap_or_default();
    if sent.starts_with("application/json-patch") {
        return Ok(Operation::JsonPatch(body));
    }
    // A merge patch may begin with a byte order mark, so steps are also looked for behind one.
    let json = Json::new(&body.slice_ref(rondo_text::without_mark(&body)));
    if sent.starts_with("application/merge-patch") || !aside(body.len(), move || json.looks_like_json_patch()).await {
        return Ok(Operation::Patch(body));
    }
    let detail = format!(
        "the body looks like a JSON Patch, and as a merge patch it would replace the whole value; send it as \
         {JSON_PATCH_TYPE} to apply its steps in a linearizable bucket, or as {MERGE_PATCH_TYPE} to store the list"
    );
    let problem = Problem::new(Kind::MediaType, detail).naming("Content-Type", &sent).outcome(Outcome::NotApplied);
    Err(problem.allowing(format!("{JSON_PATCH_TYPE}, {MERGE_PATCH_TYPE}")))
}

async fn refuse_body(state: &HttpState, incoming: &mut RequestBody) -> Result<(), Problem> {
    let limits = BodyLimits { bytes_max: 0, stall: state.limits().body_stall() };
    let refused = |problem: Problem| match problem.kind() {
        Kind::ValueTooLarge => Problem::new(
            Kind::BadRequest,
            "here a PATCH has no body; a merge patch needs a linearizable bucket, or conflict=merge, and a JSON \
             Patch needs a linearizable bucket",
        ),
        _ => problem,
    };
    body::collect_small(incoming, limits).await.map(drop).map_err(refused)
}

/// Refuses to repeat an addition that a document may have forgotten. For a register, its leader checks that.
async fn note_repetition(
    state: &HttpState,
    asked: &mut ObjectRequest,
    context: &str,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    if asked.idempotency_key.is_none() {
        return Err(Problem::parameter("repeats", context, "repeats with the Idempotency-Key of the first attempt"));
    }
    let refused = |_| Problem::parameter("repeats", context, "a context from a response for this key");
    let (seen, _) = asked.tokens.open_with_sight(&asked.key, context).map_err(refused)?;
    if asked.bucket.holds_documents() {
        // The first attempt may have gone to another site.
        asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, ConsistencyLevel::Quorum);
        let read = get::fetch(state, asked, timing).await;
        let read =
            read.map_err(|failure| failed(state, failure, asked, RequestKind::Read).outcome(Outcome::Unknown))?;
        if read.object.may_forget_increments_after(&seen) {
            return Err(failed(state, Failure::OutcomeForgotten, asked, RequestKind::Write));
        }
    }
    asked.document.repeats = Some(seen);
    Ok(())
}
