//! PATCH. With a body, it is a merge patch (`documents.rs`). Without one, a value gets a new lifetime and stays as it is.
//!
//! The node reads the value, and has the version renewed on the condition that the key still shows only that one. If another
//! write came between, the node reads again. The version keeps its ETag, and the contexts that cover it.
//!
//! During an upgrade, the value is written as a new version instead. That can conflict with a concurrent write.

use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, Outcome, ReadAnswer};
use rondo_ring::ClusterVersion;
use rondo_storage::store::{Condition, TtlError};
use rondo_storage::versions::{ETag, Metadata, Sibling};

use crate::admission::Class;
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::conditions::{Preconditions, PreferredReturn};
use crate::request::params;
use crate::request::query::{Query, SupportedParams};
use crate::request::{path, unmodified_since};
use crate::routes::kv::objects::{EXPIRES, ObjectRequest, RequestKind, condition_failed, failed, header_text};
use crate::routes::kv::put::{CompletedWrite, WriteContent};
use crate::routes::kv::siblings::rfc3339;
use crate::routes::kv::{documents, get, put};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams =
    SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl"], flags: &["keep_ttl"] };

/// Pause before a read is repeated because the write that it needs cannot be read yet.
const PAUSE: Duration = Duration::from_millis(5);

/// `PATCH /v1/kv/{bucket}/{key...}`
pub(crate) async fn patch(Call { state, parts, incoming, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let conditions = Preconditions::read(&parts.headers)?;
    params::refuse_metadata(&parts.headers)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    let mut held = documents::can_edit(&asked).then(|| state.admit(Class::Upload, &asked.client)).transpose()?;
    let body = if let Some(held) = &mut held {
        let limits = BodyLimits { bytes_max: asked.value_bytes_max(state), stall: state.limits().body_stall() };
        Some(body::collect(incoming, limits, held).await?).filter(|body| !body.is_empty())
    } else {
        refuse_body(state, incoming).await.map(|()| None)?
    };
    let condition = if body.is_some() { conditions.of_put()? } else { check_refresh(&asked, &query, &conditions)? };
    if body.is_some() || asked.bucket.holds_documents() {
        refuse_json_patch(parts)?;
        asked.client.confirm(state)?;
        asked.restart_timeout(state);
        let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
        return documents::patch(state, asked, body, (condition, PreferredReturn::read(&parts.headers)), timing).await;
    }
    // The write needs a majority in any case. With fewer owners, the read could miss the value.
    asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n);
    asked.restart_timeout(state);
    // A repeated PATCH does no harm, and each attempt may write another value.
    asked.idempotency_key = None;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    let put = renew(state, asked, condition, PreferredReturn::read(&parts.headers), timing).await?;
    let mut response = put.response();
    response.headers_mut().insert(EXPIRES, header_text(rfc3339(put.written.expires_us)));
    Ok(response)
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

/// A JSON Patch (RFC 6902) is an array. As a merge patch it would replace the document.
fn refuse_json_patch(parts: &http::request::Parts) -> Result<(), Problem> {
    let sent = parts.headers.get(http::header::CONTENT_TYPE).map(|sent| sent.as_bytes().to_ascii_lowercase());
    if sent.is_some_and(|sent| sent.starts_with(b"application/json-patch")) {
        return Err(Problem::new(Kind::MediaType, "the body must be application/merge-patch+json (RFC 7396)"));
    }
    Ok(())
}

async fn refuse_body(state: &HttpState, incoming: &mut RequestBody) -> Result<(), Problem> {
    let limits = BodyLimits { bytes_max: 0, stall: state.limits().body_stall() };
    let refused = |problem: Problem| match problem.kind() {
        Kind::ValueTooLarge => Problem::new(
            Kind::BadRequest,
            "here a PATCH has no body; a merge patch needs a linearizable bucket, or conflict=merge",
        ),
        _ => problem,
    };
    body::collect_small(incoming, limits).await.map(drop).map_err(refused)
}

/// Reads the value and writes it again, until no other write comes between.
async fn renew(
    state: &HttpState,
    mut asked: ObjectRequest,
    condition: Option<Condition>,
    preferred: PreferredReturn,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let mut held = state.admit(Class::Upload, &asked.client)?;
    let mut has_met_another = false;
    while state.service().now() < asked.deadline {
        let read = match get::fetch(state, &asked, timing).await {
            Ok(read) => read,
            // The other write is still in its coordinator's queue.
            Err(Failure::ContextNotReached) if has_met_another => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failed(state, failure, &asked, RequestKind::Write)),
        };
        let version = judge(&asked, &read, condition.as_ref(), state.service().wall_us())?;
        let unchanged = match ETag::of([version.name()]) {
            Some(etag) if state.view()?.cluster_version() >= ClusterVersion::OVERWRITES => Condition::Renewing(etag),
            etag => Condition::AnyOf(etag.into_iter().collect()),
        };
        let Sibling { value, metadata, .. } = version.clone();
        held.grow_to(value.as_ref().map_or(0, Bytes::len))?;
        let metadata = Metadata { modified_us: 0, expires_us: 0, ..metadata };
        let writing = WriteContent { value, metadata, condition: Some(unchanged) };
        let represented = (preferred == PreferredReturn::Representation).then(|| writing.clone());
        // The condition names the version that is replaced. A context could leave it as a sibling.
        asked.context = None;
        match put::attempt(state, &asked, writing, timing).await? {
            Ok(written) => return Ok(CompletedWrite::new(asked, written, represented)),
            Err(Failure::ConditionFailed { context, .. }) => {
                // Otherwise the next read could miss what the coordinator of the write has.
                let mut newer = read.object.context.clone();
                newer.join(&context);
                (asked.context, has_met_another) = (Some(newer), true);
            }
            Err(failure) => return Err(failed(state, failure, &asked, RequestKind::Write)),
        }
    }
    let detail = "other writes replaced the value again and again until the deadline; its lifetime has not changed";
    Err(Problem::new(Kind::TimedOut, detail).outcome(Outcome::NotApplied))
}

/// Returns the version that gets the new lifetime.
fn judge<'a>(
    asked: &ObjectRequest,
    read: &'a ReadAnswer,
    condition: Option<&Condition>,
    now_us: u64,
) -> Result<&'a Sibling, Problem> {
    let version = get::only_version(asked, read, now_us)?;
    let conflict = asked.bucket.conflict;
    let etag = read.object.etag(now_us, conflict);
    if condition.is_some_and(|condition| !condition.holds(&read.object, now_us, conflict)) {
        let context = read.object.seen().into_owned();
        return Err(condition_failed(etag.as_ref(), &context, asked));
    }
    Ok(version)
}
