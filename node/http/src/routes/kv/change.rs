//! The handlers for PUT, POST, PATCH and DELETE of one key.
//!
//! All of them take the same steps:
//!
//! 1. Check the request, which yields `request` (the key, its bucket and the options) and any condition.
//! 2. Reserve memory and read the body. Afterwards `client.confirm` checks the access token again, because it may have
//!    been revoked during a long upload, and the timeout restarts, because the upload does not count towards it.
//! 3. Turn an `If-Unmodified-Since` header, if there is one, into a condition. That takes a read of the key.
//! 4. Build a [`Write`] from an [`Operation`], and pass it to [`write::answer`], which carries it out.
//!
//! Two kinds of POST need more. A POST to a bucket chooses a new key, and derives it from the `Idempotency-Key` if
//! there is one, so that a retry does not create a second key. A POST to a key is an increment, whose retry can carry
//! the parameter `repeats` so that it does not count twice.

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
use crate::routes::kv::majority::MajorityReason;
use crate::routes::kv::objects::{ObjectRequest, failed, header_text};
use crate::routes::kv::operation::{Operation, Write, how_to_convert};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::request::{CheckedRequest, Verb};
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
    // A variable that lives across an `await` makes the handler's future larger. The block drops the query before that.
    let storing = {
        let key = path::key(call.rest)?;
        let query = Query::parse(call.parts.uri.query(), &PUT_PARAMS)?;
        let checked = CheckedRequest::of_call(&call, Verb::Put, key, &query)?;
        store(checked, call)?
    };
    storing.await
}

/// `POST /v1/kv/{bucket}`. Stores the value under a new key, which this node chooses and returns in `Location`.
pub(crate) async fn post(call: Call<'_>) -> HandlerResult {
    let bucket = &path::bucket(call.rest)?;

    let derived = derived_key(&call);
    let is_derived = derived.is_some();
    let chosen = derived.unwrap_or_else(|| key_by_time(&call));

    let key = Key::new(bucket, &chosen).map_err(path::refused)?;
    let mut checked =
        CheckedRequest::of_call(&call, Verb::Put, key, &Query::parse(call.parts.uri.query(), &POST_PARAMS)?)?;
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

/// Derives the new key of a POST from its `Idempotency-Key`, as 30 hex digits. All attempts of the request must choose
/// the same key, on any node and in any release.
fn derived_key(call: &Call<'_>) -> Option<String> {
    // Programs written for release 0.4.0 rely on all new keys being ordered by time.
    if call.state.service().compatibility() == Some(Compatibility::Release4) {
        return None;
    }

    // `rare` is where rarely used headers are looked up. It is the request's header map if the request has any of them,
    // and otherwise an empty map, in which a lookup is cheaper.
    let idempotency_key = call.rare.get_all("idempotency-key").iter().find(|value| !value.is_empty())?;

    // Thirty hex digits hold 120 of the hash's 128 bits.
    Some(format!("{:030x}", xxh3_128(idempotency_key.as_bytes()) >> 8))
}

/// A new key of 30 hex digits. It begins with the time, so a listing returns such keys in the order of their creation.
fn key_by_time(call: &Call<'_>) -> String {
    format!("{:014x}{:016x}", call.state.service().wall_us(), call.state.ids().number())
}

/// Keeps a POST with a derived key from replacing an existing value. That could otherwise happen if a client reuses an
/// `Idempotency-Key` after the replicas have discarded the receipt of its first use. A true retry is recognised by its
/// receipt, and succeeds.
fn create_only(checked: &mut CheckedRequest) {
    let CheckedRequest { request, condition, .. } = checked;
    let RequestOptions { w, quorum, .. } = request.options;

    let w_is_majority = match w {
        ConsistencyLevel::Quorum | ConsistencyLevel::EachQuorum | ConsistencyLevel::All => true,
        ConsistencyLevel::Count(count) => count > request.bucket.n.get() / 2,
        ConsistencyLevel::One | ConsistencyLevel::LocalQuorum => false,
    };
    let needs_majority = w_is_majority && quorum != QuorumKind::Sloppy;

    if needs_majority || request.bucket.is_linearizable() {
        *condition = Some(Condition::Absent);
    } else {
        // A condition needs a majority, which would make this write less available than the client has asked for. With
        // an empty context it replaces nothing, and becomes concurrent with an existing value.
        request.context = Some(CausalContext::default());
    }
}

fn already_created(key: &str) -> Problem {
    let detail = format!(
        "an earlier POST with this Idempotency-Key already created the key {key}; use a new Idempotency-Key \
             for each write"
    );
    Problem::new(Kind::IdempotencyKeyReused, detail).naming("Idempotency-Key", "").outcome(Outcome::NotApplied)
}

/// Reads the body of a PUT or a POST, and stores it as the key's value.
///
/// This is not an `async fn`, because the future of one would keep a second copy of its arguments.
fn store(checked: CheckedRequest, call: Call<'_>) -> Result<impl Future<Output = HandlerResult>, Problem> {
    let CheckedRequest { mut request, condition, .. } = checked;
    let Call { state, parts, rare, incoming, timing, .. } = call;

    // `rare` serves to look up rarely used headers. It is an empty map if the request has none of them.
    let metadata = metadata(&parts.headers, rare)?;
    // Whether the client asks, with `Prefer`, to get the value back.
    let preferred = PreferredReturn::read(rare);
    let mut upload_permit = state.admit(Class::Upload, &request.client)?;

    Ok(async move {
        // A write stores again every sibling that it does not replace, so it needs memory if the key has large ones.
        // Reserve it before reading the body: otherwise the bodies of waiting writes would use up the upload limit.
        let _memory = state.reserve_rewrite(&request).await?;

        let value = body::collect(incoming, body_limits(state, &request), &mut upload_permit).await;
        timing.body = Some(request.elapsed(state));
        let value = value?;

        request.client.confirm(state)?;
        request.restart_timeout(state);

        let condition = unmodified_since::condition(state, &mut request, rare, condition, timing).await?;
        let write = Write::of_body(state, &request, Operation::Put(value, metadata), condition).await?;
        write::answer(state, Write { preferred, ..write }, timing).await.map(Reply::into_response)
    })
}

/// `PATCH /v1/kv/{bucket}/{key...}`. With a body, it is a merge patch or a JSON Patch. Without a body, it is a renewal:
/// the value only gets a new TTL.
pub(crate) async fn patch(call: Call<'_>) -> HandlerResult {
    let key = path::key(call.rest)?;
    let query = Query::parse(call.parts.uri.query(), &PATCH_PARAMS)?;
    let CheckedRequest { mut request, condition, .. } = CheckedRequest::of_call(&call, Verb::Edit, key, &query)?;

    let Call { state, parts, incoming, timing, .. } = call;
    let preferred = PreferredReturn::read(&parts.headers);

    // The permit is declared here, so that the body counts towards the upload limit until the request ends.
    let mut upload_permit;
    // Only linearizable buckets and buckets of documents can apply a patch.
    let body = if request.can_edit() {
        upload_permit = state.admit(Class::Upload, &request.client)?;
        let body = body::collect(incoming, body_limits(state, &request), &mut upload_permit).await?;
        if body.is_empty() { None } else { Some(body) }
    } else {
        refuse_body(state, &request, incoming).await?;
        None
    };

    if body.is_none() {
        check_renewal(&request, &Preconditions::read(&parts.headers)?)?;
    }
    // Check that the access token was not revoked during the upload. A renewal uploads nothing, and skips this check
    // except in a bucket of documents.
    if body.is_some() || request.bucket.holds_documents() {
        request.client.confirm(state)?;
    }
    request.restart_timeout(state);

    // However small an edit is, it rewrites the whole stored value, and needs memory for that.
    let _memory = state.reserve_edit(&request.client, &request.key, request.options.timeout).await?;
    let condition = unmodified_since::condition(state, &mut request, &parts.headers, condition, timing).await?;

    let operation = match body {
        Some(body) => patch_operation(parts, body).await?,
        None => Operation::Renew,
    };
    let write = Write::of_body(state, &request, operation, condition).await?;
    write::answer(state, Write { preferred, ..write }, timing).await.map(Reply::into_response)
}

/// `POST /v1/kv/{bucket}/{key...}?add=N`. Increments a number.
pub(crate) async fn add(call: Call<'_>) -> HandlerResult {
    let key = path::key(call.rest)?;
    let query = Query::parse(call.parts.uri.query(), &ADD_PARAMS)?;
    let operation = Operation::Add(addition_of(&query)?);
    let CheckedRequest { mut request, condition, .. } = CheckedRequest::of_call(&call, Verb::Edit, key, &query)?;

    let Call { state, parts, timing, .. } = call;
    let _memory = state.reserve_edit(&request.client, &request.key, request.options.timeout).await?;
    let condition = unmodified_since::condition(state, &mut request, &parts.headers, condition, timing).await?;

    if let Some(context) = query.get("repeats") {
        // Boxed, so that the future of every other request stays small.
        let noted = Box::pin(check_repeated_increment(state, &mut request, context, timing)).await;
        // The check reads a majority, whatever W is. If it fails for lack of one, the error blames `repeats`.
        noted.map_err(|problem| MajorityReason::Retry.explain(state, &request, problem))?;
    }

    let write = Write::new(state, &request, operation, condition)?;
    write::answer(state, write, timing).await.map(Reply::into_response)
}

/// Takes the amount and the bounds of an increment from its query.
fn addition_of(query: &Query<'_>) -> Result<Addition, Problem> {
    let Some(amount) = query.get("add") else {
        let detail = format!("add is missing. {POST_ADVICE}");
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", ""));
    };

    let min = query.get("min").map(String::from);
    let max = query.get("max").map(String::from);
    Ok(Addition { amount: amount.into(), min, max })
}

/// `DELETE /v1/kv/{bucket}/{key...}`. Answers 204 even if there was no value.
pub(crate) async fn delete(call: Call<'_>) -> HandlerResult {
    let key = path::key(call.rest)?;
    let query = Query::parse(call.parts.uri.query(), &DELETE_PARAMS)?;
    let CheckedRequest { mut request, condition, .. } = CheckedRequest::of_call(&call, Verb::Delete, key, &query)?;

    let Call { state, parts, timing, .. } = call;
    let _memory = state.reserve_rewrite(&request).await?;
    let condition = unmodified_since::condition(state, &mut request, &parts.headers, condition, timing).await?;

    let write = Write::new(state, &request, Operation::Delete, condition)?;
    write::answer(state, write, timing).await.map(Reply::into_response)
}

fn body_limits(state: &HttpState, request: &ObjectRequest) -> BodyLimits {
    BodyLimits { bytes_max: request.value_bytes_max(state), stall: state.limits().body_stall() }
}

/// Checks a PATCH without a body. It must set a TTL, and cannot have `If-None-Match` or `keep_ttl`.
fn check_renewal(request: &ObjectRequest, preconditions: &Preconditions<'_>) -> Result<(), Problem> {
    // Called only because it refuses `If-None-Match`.
    preconditions.of_change()?;

    if request.document.keeps_ttl {
        return Err(Problem::parameter("keep_ttl", "true", "keep_ttl on a PATCH with a body"));
    }

    if !request.document.sets_ttl {
        let detail = "Rondo-Ttl is missing; a PATCH without a body changes a value's TTL";
        return Err(Problem::new(Kind::BadParameter, detail).naming("Rondo-Ttl", "").allowing(TtlError.to_string()));
    }

    Ok(())
}

/// Decides whether a body is a JSON Patch or a merge patch.
///
/// Only the `Content-Type` tells them apart. A JSON Patch is an array of operations, but an array is also a valid merge
/// patch, which replaces the whole value. So a body that looks like a JSON Patch and has neither type is refused.
async fn patch_operation(parts: &Parts, body: Bytes) -> Result<Operation, Problem> {
    let content_type = match parts.headers.get(CONTENT_TYPE) {
        Some(value) => String::from_utf8_lossy(value.as_bytes()).to_ascii_lowercase(),
        None => String::new(),
    };
    if content_type.starts_with("application/json-patch") {
        return Ok(Operation::JsonPatch(body));
    }
    if content_type.starts_with("application/merge-patch") {
        return Ok(Operation::Patch(body));
    }

    // A merge patch may begin with a byte order mark, so the check must look behind one.
    let json = Json::new(&body.slice_ref(rondo_text::without_byte_order_mark(&body)));
    // `aside` runs the check on another thread if the body is large.
    let looks_like_json_patch = aside(body.len(), move || json.looks_like_json_patch()).await;
    if !looks_like_json_patch {
        return Ok(Operation::Patch(body));
    }

    let detail = format!(
        "the body looks like a JSON Patch, but as a merge patch it would replace the whole value; send it as \
         {JSON_PATCH_TYPE} to apply its operations in a linearizable bucket, or as {MERGE_PATCH_TYPE} to store the \
         array"
    );
    let problem = Problem::new(Kind::MediaType, detail).naming("Content-Type", &content_type);
    Err(problem.outcome(Outcome::NotApplied).allowing(format!("{JSON_PATCH_TYPE}, {MERGE_PATCH_TYPE}")))
}

/// Refuses a PATCH with a body, in a bucket whose values cannot be patched.
async fn refuse_body(state: &HttpState, request: &ObjectRequest, incoming: &mut RequestBody) -> Result<(), Problem> {
    // With a limit of zero, any body is too large.
    let limits = BodyLimits { bytes_max: 0, stall: state.limits().body_stall() };

    match body::collect_small(incoming, limits).await {
        Ok(_) => Ok(()),
        Err(problem) if problem.kind() == Kind::ValueTooLarge => {
            let detail = format!(
                "a PATCH in this bucket cannot have a body; a merge patch needs a linearizable bucket or \
                 conflict=merge, and a JSON Patch needs a linearizable bucket; {}",
                how_to_convert(request, "conflict=merge")
            );
            Err(Problem::new(Kind::BadRequest, detail))
        }
        Err(problem) => Err(problem),
    }
}

/// Handles the parameter `repeats`, which marks an increment as a retry. Its value is the context that the client had
/// before its first attempt.
///
/// A key keeps only a limited number of receipts, so a retry could count twice:
///
/// 1. The client reads the key, and gets a context.
/// 2. Its increment is applied, but the response is lost.
/// 3. Many other writes push out the increment's receipt.
/// 4. The client retries, and no receipt shows that the increment was applied.
///
/// The context tells from when on receipts matter. If the key may have discarded any since then, the retry is refused.
/// This function checks that for a document. For a register, it leaves the context in the request for the leader.
async fn check_repeated_increment(
    state: &HttpState,
    request: &mut ObjectRequest,
    context: &str,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    if request.idempotency_key.is_none() {
        let allowed = "repeats together with the Idempotency-Key of the first attempt";
        return Err(Problem::parameter("repeats", context, allowed));
    }

    let refused = |_| Problem::parameter("repeats", context, "a context from a response for this key");
    // Authenticate and decode the client's `Rondo-Context` string. The second result, which describes the fields that
    // the client has seen of a document, is not needed here.
    let (seen, _) = request.tokens.open_with_seen_fields(&request.key, context).map_err(refused)?;

    if request.bucket.holds_documents() {
        // Read a majority of all replicas, because the first attempt may have gone to another site.
        request.options.r = request.options.r.at_least_quorum(request.bucket.n, ConsistencyLevel::Quorum);
        let fetched = get::fetch(state, request, timing).await;
        let get::Fetched { read, .. } =
            fetched.map_err(|failure| failed(state, failure, request, RequestKind::Read).outcome(Outcome::Unknown))?;

        if read.object.may_forget_increments_after(&seen) {
            return Err(failed(state, Failure::OutcomeForgotten, request, RequestKind::Write));
        }
    }

    request.document.repeats = Some(seen);
    Ok(())
}
