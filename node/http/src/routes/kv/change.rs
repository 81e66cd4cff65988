//! PUT, POST, PATCH and DELETE of one key. Each handler turns its request into an [`Operation`].

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use rondo_api::json::{JSON_PATCH_TYPE, Json, MERGE_PATCH_TYPE};
use rondo_coordinator::{ConsistencyLevel, Failure, Outcome, QuorumKind};
use rondo_lines::batch::Addition;
use rondo_ring::Compatibility;
use rondo_server::aside;
use rondo_storage::Key;
use rondo_storage::store::{Condition, TtlError};
use rondo_storage::versions::CausalContext;
use xxhash_rust::xxh3::xxh3_128;

use crate::admission::Class;
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::conditions::{Preconditions, PreferredReturn};
use crate::request::guesses::POST_ADVICE;
use crate::request::metadata::metadata;
use crate::request::params::{RequestKind, RequestOptions};
use crate::request::query::{Query, SupportedParams};
use crate::request::{path, unmodified_since};
use crate::router::OBJECTS;
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::{ObjectRequest, failed, header_text};
use crate::routes::kv::operation::{Operation, Write, how_to_convert};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::request::{Checked, Verb};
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
    let key = path::key(call.rest)?;
    let storing =
        store(Checked::of_call(&call, Verb::Put, key, &Query::parse(call.parts.uri.query(), &PUT_PARAMS)?)?, call)?;
    storing.await
}

/// `POST /v1/kv/{bucket}`
pub(crate) async fn post(call: Call<'_>) -> HandlerResult {
    let bucket = &path::bucket(call.rest)?;
    let derived = derived_key(&call);
    let is_derived = derived.is_some();
    let chosen = derived.unwrap_or_else(|| key_by_time(&call));

    let key = Key::new(bucket, &chosen).map_err(path::refused)?;
    let mut checked = Checked::of_call(&call, Verb::Put, key, &Query::parse(call.parts.uri.query(), &POST_PARAMS)?)?;
    if is_derived {
        create_only(&mut checked);
    }
    let location = header_text(format!("{OBJECTS}{bucket}/{chosen}"));
    let mut response = store(checked, call)?.await.map_err(|problem| match problem.kind() {
        Kind::ConditionFailed => already_created(&chosen),
        _ => problem,
    })?;
    *response.status_mut() = StatusCode::CREATED;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// The new key of a POST with an `Idempotency-Key`, as 30 hex digits. All attempts must choose the same, on any node and in any release.
fn derived_key(call: &Call<'_>) -> Option<String> {
    // Programs for release 0.4.0 rely on the order of all new keys.
    if call.state.service().compatibility() == Some(Compatibility::Release4) {
        return None;
    }

    let name = call.rare.get_all("idempotency-key").iter().find(|name| !name.is_empty())?;
    Some(format!("{:030x}", xxh3_128(name.as_bytes()) >> 8))
}

/// 30 hex digits that begin with the time, so that a listing has such keys in the order of their creation.
fn key_by_time(call: &Call<'_>) -> String {
    format!("{:014x}{:016x}", call.state.service().wall_us(), call.state.ids().number())
}

/// Keeps a POST from replacing a value after the key has forgotten the first use of its `Idempotency-Key`. A condition needs a
/// majority. A write that asks for less gets an empty context instead, so it stays available and is concurrent with that value.
fn create_only(Checked { asked, condition, .. }: &mut Checked) {
    let RequestOptions { w, quorum, .. } = asked.options;
    let needs_majority = match w {
        _ if quorum == QuorumKind::Sloppy => false,
        ConsistencyLevel::Quorum | ConsistencyLevel::EachQuorum | ConsistencyLevel::All => true,
        ConsistencyLevel::Count(count) => count > asked.bucket.n.get() / 2,
        ConsistencyLevel::One | ConsistencyLevel::LocalQuorum => false,
    };
    if needs_majority || asked.bucket.is_linearizable() {
        *condition = Some(Condition::Absent);
    } else {
        asked.context = Some(CausalContext::default());
    }
}

fn already_created(key: &str) -> Problem {
    let detail = format!(
        "an earlier POST with this Idempotency-Key already created the key {key}; use a new Idempotency-Key \
             for each write"
    );
    Problem::new(Kind::IdempotencyKeyReused, detail).naming("Idempotency-Key", "").outcome(Outcome::NotApplied)
}

/// No `async fn`, which would keep a second copy of its arguments.
fn store(checked: Checked, call: Call<'_>) -> Result<impl Future<Output = HandlerResult>, Problem> {
    let Checked { mut asked, condition, .. } = checked;
    let Call { state, parts, rare, incoming, timing, .. } = call;
    let (metadata, preferred) = (metadata(&parts.headers, rare)?, PreferredReturn::read(rare));
    let mut held = state.admit(Class::Upload, &asked.client)?;
    Ok(async move {
        // Before the body is read: writes that waited with their bodies would use up the limit on uploads.
        let _memory = state.reserve_rewrite(&asked).await?;
        let value = body::collect(incoming, body_limits(state, &asked), &mut held).await;
        timing.body = Some(asked.elapsed(state));
        let value = value?;
        asked.client.confirm(state)?;
        asked.restart_timeout(state);
        let condition = unmodified_since::condition(state, &mut asked, rare, condition, timing).await?;
        let write = Write::of_body(state, &asked, Operation::Put(value, metadata), condition).await?;
        write::answer(state, Write { preferred, ..write }, timing).await.map(Reply::into_response)
    })
}

/// `PATCH /v1/kv/{bucket}/{key...}`. With a body, it is a merge patch or a JSON Patch. Without one, the
/// value gets a new TTL.
pub(crate) async fn patch(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &PATCH_PARAMS)?;
    let Checked { mut asked, condition, .. } = Checked::of_call(&call, Verb::Edit, key, &query)?;
    let Call { incoming, timing, .. } = call;
    let preferred = PreferredReturn::read(&parts.headers);
    let mut held = asked.can_edit().then(|| state.admit(Class::Upload, &asked.client)).transpose()?;
    let body = if let Some(held) = &mut held {
        Some(body::collect(incoming, body_limits(state, &asked), held).await?).filter(|body| !body.is_empty())
    } else {
        refuse_body(state, &asked, incoming).await.map(|()| None)?
    };
    if body.is_none() {
        check_refresh(&asked, &Preconditions::read(&parts.headers)?)?;
    }
    if body.is_some() || asked.bucket.holds_documents() {
        asked.client.confirm(state)?;
    }
    asked.restart_timeout(state);
    let _memory = state.reserve_edit(&asked.client, &asked.key, asked.options.timeout).await?;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    let operation = if let Some(body) = body { patch_of(parts, body).await? } else { Operation::Renew };
    let write = Write::of_body(state, &asked, operation, condition).await?;
    write::answer(state, Write { preferred, ..write }, timing).await.map(Reply::into_response)
}

/// `POST /v1/kv/{bucket}/{key...}?add=N`
pub(crate) async fn add(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &ADD_PARAMS)?;
    let [min, max] = ["min", "max"].map(|name| query.get(name).map(String::from));
    let amount = query.get("add").ok_or_else(|| {
        let detail = format!("add is missing. {POST_ADVICE}");
        Problem::new(Kind::BadParameter, detail).naming("add", "")
    })?;
    let operation = Operation::Add(Addition { amount: amount.into(), min, max });
    let Checked { mut asked, condition, .. } = Checked::of_call(&call, Verb::Edit, key, &query)?;
    let timing = call.timing;
    let _memory = state.reserve_edit(&asked.client, &asked.key, asked.options.timeout).await?;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    if let Some(context) = query.get("repeats") {
        // Boxed, so that the future of every other request stays small.
        let noted = Box::pin(note_retry(state, &mut asked, context, timing)).await;
        noted.map_err(|problem| Need::Retry.explain(state, &asked, problem))?;
    }
    write::answer(state, Write::new(state, &asked, operation, condition)?, timing).await.map(Reply::into_response)
}

/// `DELETE /v1/kv/{bucket}/{key...}`. Answers 204 even if there was no value.
pub(crate) async fn delete(call: Call<'_>) -> HandlerResult {
    let Call { state, parts, rest, .. } = call;
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &DELETE_PARAMS)?;
    let Checked { mut asked, condition, .. } = Checked::of_call(&call, Verb::Delete, key, &query)?;
    let timing = call.timing;
    let _memory = state.reserve_rewrite(&asked).await?;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    write::answer(state, Write::new(state, &asked, Operation::Delete, condition)?, timing)
        .await
        .map(Reply::into_response)
}

fn body_limits(state: &HttpState, asked: &ObjectRequest) -> BodyLimits {
    BodyLimits { bytes_max: asked.value_bytes_max(state), stall: state.limits().body_stall() }
}

/// Refuses what only a PATCH with a body can have.
fn check_refresh(asked: &ObjectRequest, sent: &Preconditions<'_>) -> Result<(), Problem> {
    sent.of_change()?;
    if asked.document.keeps_ttl {
        return Err(Problem::parameter("keep_ttl", "true", "keep_ttl on a PATCH with a body"));
    }
    if !asked.document.sets_ttl {
        let problem =
            Problem::new(Kind::BadParameter, "Rondo-Ttl is missing; a PATCH without a body changes a value's TTL");
        return Err(problem.naming("Rondo-Ttl", "").allowing(TtlError.to_string()));
    }
    Ok(())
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
        "the body looks like a JSON Patch, but as a merge patch it would replace the whole value; send it as \
         {JSON_PATCH_TYPE} to apply its operations in a linearizable bucket, or as {MERGE_PATCH_TYPE} to store the \
         array"
    );
    let problem = Problem::new(Kind::MediaType, detail).naming("Content-Type", &sent).outcome(Outcome::NotApplied);
    Err(problem.allowing(format!("{JSON_PATCH_TYPE}, {MERGE_PATCH_TYPE}")))
}

async fn refuse_body(state: &HttpState, asked: &ObjectRequest, incoming: &mut RequestBody) -> Result<(), Problem> {
    let limits = BodyLimits { bytes_max: 0, stall: state.limits().body_stall() };
    let refused = |problem: Problem| match problem.kind() {
        Kind::ValueTooLarge => Problem::new(
            Kind::BadRequest,
            format!(
                "a PATCH in this bucket cannot have a body; a merge patch needs a linearizable bucket or \
                 conflict=merge, and a JSON Patch needs a linearizable bucket; {}",
                how_to_convert(asked, "conflict=merge")
            ),
        ),
        _ => problem,
    };
    body::collect_small(incoming, limits).await.map(drop).map_err(refused)
}

/// Refuses to repeat an addition that a document may have forgotten. For a register, its leader checks that.
async fn note_retry(
    state: &HttpState,
    asked: &mut ObjectRequest,
    context: &str,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    if asked.idempotency_key.is_none() {
        return Err(Problem::parameter(
            "repeats",
            context,
            "repeats together with the Idempotency-Key of the first attempt",
        ));
    }
    let refused = |_| Problem::parameter("repeats", context, "a context from a response for this key");
    let (seen, _) = asked.tokens.open_with_seen_fields(&asked.key, context).map_err(refused)?;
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
