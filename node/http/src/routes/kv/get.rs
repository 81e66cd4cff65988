//! GET and HEAD.

use bytes::Bytes;
use futures_util::FutureExt;
use http::{HeaderValue, Method, Response};
use http_body_util::Full;
use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::{Failure, Now, ReadAnswer};
use rondo_server::{Answered, aside};
use rondo_storage::store::Condition;
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use rondo_storage::versions::{BatchProgress, CausalContext, Dot, ETag, Object, Sibling};
use rondo_text::counted;
use smallvec::SmallVec;

use crate::admission::backlog::Work;
use crate::admission::siblings::ExpectedSiblings;
use crate::admission::{Class, budget};
use crate::problem::{Kind, Problem};
use crate::request::content_negotiation::{ListFormat, ResponseFormat};
use crate::request::query::{Query, SupportedParams};
use crate::request::range;
use crate::request::read_conditions::ReadConditions;
use crate::request::{params, path, restoring};
use crate::routes::kv::documents;
use crate::routes::kv::multipart::{self, Multipart};
use crate::routes::kv::objects::{self, CONTEXT, DELETED, ObjectRequest, SIBLINGS};
use crate::routes::kv::registers;
use crate::routes::kv::reply::{Acks, Payload, Reply};
use crate::routes::kv::request::{Checked, Verb};
use crate::routes::kv::siblings;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams =
    SupportedParams { values: &["r", "w", "quorum", "timeout", "siblings", "sibling", "field"], flags: &["conflicts"] };

/// `GET | HEAD /v1/kv/{bucket}/{key...}`
pub(crate) async fn get(call: Call<'_>) -> HandlerResult {
    // The block keeps the query out of the future.
    let (Checked { asked, read_conditions, .. }, format) = {
        let key = path::key(call.rest)?;
        let query = Query::parse(call.parts.uri.query(), &PARAMS)?;
        let format = ResponseFormat::read(&call.parts.headers, &query)?;
        (Checked::of_call(&call, Verb::Get, key, &query)?, format)
    };
    let Call { state, parts, rare, id, timing, .. } = call;

    let response = match get_plain(state, &asked, &format, &read_conditions, timing).await {
        Ok(response) => response,
        Err(NotRead::Failed(problem)) => return Err(problem),
        Err(NotRead::NeedsMemory(siblings)) => {
            // Boxed, so that the future of every other read stays small.
            Box::pin(get_siblings(state, &asked, siblings, &format, &read_conditions, id, timing)).await?
        }
    };
    if parts.method == Method::GET { range::part(response, rare) } else { Ok(response) }
}

/// Why a read has no reply.
pub(crate) enum NotRead {
    Failed(Problem),
    /// The caller must reserve the memory for these siblings, and read again.
    NeedsMemory(ExpectedSiblings),
}

impl From<Problem> for NotRead {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

/// Answers a GET unless the key has large siblings.
async fn get_plain(
    state: &HttpState,
    asked: &ObjectRequest,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    timing: &mut RequestTiming,
) -> Result<Response<Full<Bytes>>, NotRead> {
    if let Some(siblings) = state.expected_siblings(&asked.key) {
        return Err(NotRead::NeedsMemory(siblings));
    }

    let _reading = state.admit(Class::Download(asked.began()), &asked.client)?;
    let reply = read(state, asked, asked.began(), ExpectedSiblings::default(), format, conditions, timing).await?;

    let mut response = reply.into_response();
    let value = std::mem::take(response.body_mut()).into_inner().unwrap_or_default();
    *response.body_mut() = Full::new(state.admit(Class::Response(value.len()), &asked.client)?.attach(value));
    Ok(response)
}

/// Answers the GET of a key with large siblings. They count in the memory budget until the response is sent.
async fn get_siblings(
    state: &HttpState,
    asked: &ObjectRequest,
    mut siblings: ExpectedSiblings,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    request_id: &str,
    timing: &mut RequestTiming,
) -> HandlerResult {
    // Each further attempt is for a larger size, and rows have a limit.
    loop {
        let memory = state.reserve_siblings(asked, siblings).await?;
        let response = match read(state, asked, state.service().now(), siblings, format, conditions, timing).await {
            Ok(mut reply) => {
                // One version is a slice of the row, and would keep all the others in memory.
                if let Payload::Value(Sibling { value: Some(value), .. }) = &mut reply.payload {
                    *value = Bytes::copy_from_slice(value);
                }
                reply.into_response()
            }
            // A 409 has all values.
            Err(NotRead::Failed(problem)) => problem.respond(request_id),
            Err(NotRead::NeedsMemory(larger)) => {
                siblings = larger;
                continue;
            }
        };

        let (head, body) = response.into_parts();
        let body = body.into_inner().unwrap_or_default();
        return Ok(Response::from_parts(head, Full::new(budget::until_sent(memory, body))));
    }
}

/// Reads a key, for a plain request or for a line of a batch, unless too many wait already. The caller has reserved the memory for
/// these `siblings`.
pub(crate) async fn read(
    state: &HttpState,
    asked: &ObjectRequest,
    now: Now,
    siblings: ExpectedSiblings,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    timing: &mut RequestTiming,
) -> Result<Reply, NotRead> {
    let turn = state.admit(Class::Read(Work { bytes: 0, now, deadline: asked.deadline }), &asked.client)?;
    let read = fetch_within(state, asked, Some(siblings), timing).await;
    let now = state.service().now();
    turn.complete(&read, now);

    let sizes = state.service().sibling_sizes();
    let read = match read {
        Ok(read) => read,
        Err(Failure::NeedsMemory(bytes)) => {
            sizes.note(&asked.key, Some(bytes));
            return Err(NotRead::NeedsMemory(ExpectedSiblings::of_size(bytes)));
        }
        Err(failure) => return Err(objects::failed(state, failure, asked, params::RequestKind::Read).into()),
    };

    let bytes = read.object.values_bytes();
    if siblings == ExpectedSiblings::default() {
        state.shared.in_flight.note_read(bytes, &asked.client, now);
    } else {
        // The siblings may have been resolved through another node.
        let are_large = ExpectedSiblings::of_versions(read.object.siblings.len(), bytes).is_some();
        sizes.note(&asked.key, are_large.then_some(bytes));
    }
    Ok(reply(state, asked, read, format, conditions).await?)
}

/// The reply to a read that the coordinator has answered.
async fn reply(
    state: &HttpState,
    asked: &ObjectRequest,
    mut read: ReadAnswer,
    format: &ResponseFormat,
    conditions: &ReadConditions,
) -> Result<Reply, Problem> {
    check_turn(asked, &read).map_err(|failure| objects::failed(state, failure, asked, params::RequestKind::Read))?;
    let now_us = state.service().wall_us();
    read.withhold_expired(now_us, asked.context.as_ref());
    let bytes: usize = live_values(&read, now_us).map(Bytes::len).sum();
    let may_list = read.object.siblings.len() > 1 || matches!(format, ResponseFormat::List(_));
    let lists_much = may_list && bytes > LARGE_JSON_BYTES;
    if !asked.document.field.is_empty() || asked.document.wants_conflicts {
        let only = move |asked: &ObjectRequest, read: &ReadAnswer| only_version(asked, read, now_us).cloned();
        // Boxed, here and below, so that the future of every other read stays small.
        let version = if lists_much { Box::pin(list_aside(asked, &read, only)).await } else { only(asked, &read) }?;
        let narrowed = Box::pin(documents::narrow(state, asked, version, &mut read.object)).await;
        narrowed.map_err(|problem| add_acks(problem, &read))?;
    }
    let reply = if lists_much {
        let (format, conditions) = (format.clone(), conditions.clone());
        Box::pin(list_aside(asked, &read, move |asked, read| answer(asked, read, now_us, &format, &conditions))).await
    } else {
        answer(asked, &read, now_us, format, conditions)
    };
    let mut reply = with_last_write(reply, asked, &read.object)?;
    if read.object.is_document() {
        let (conflicts, token) = Box::pin(documents::conflicts_and_token(state, asked, read.object)).await;
        reply.conflicts = conflicts;
        reply.context = Some(token);
    }
    Ok(reply)
}

/// Tells a restore when the key was last written, whether it has a value or not.
fn with_last_write(reply: Result<Reply, Problem>, asked: &ObjectRequest, object: &Object) -> Result<Reply, Problem> {
    if !asked.client.restores(asked.key.bucket()) {
        return reply;
    }
    let written = restoring::last_write(object);
    match reply {
        Ok(reply) => Ok(Reply { written: Some(Box::new(written)), ..reply }),
        Err(problem) => Err(problem.header(restoring::WRITTEN, written)),
    }
}

/// The result for a register that a transaction has read at this time.
pub(crate) async fn of_line(
    state: &HttpState,
    asked: &ObjectRequest,
    mut read: ReadAnswer,
    now_us: u64,
) -> Result<Reply, Problem> {
    registers::narrow_context(&mut read.object, now_us);
    asked.note_bytes(state, || live_values(&read, now_us).map(Bytes::len).sum());
    read.withhold_expired(now_us, None);
    if !asked.document.field.is_empty() {
        let version = only_version(asked, &read, now_us)?.clone();
        documents::narrow(state, asked, version, &mut read.object).await?;
    }
    answer(asked, &read, now_us, &ResponseFormat::Value(None), &ReadConditions::default())
}

/// Refuses the line of a batch that would show what later lines have written in an earlier attempt (V16). A client that reads a
/// key and then deletes it would conclude that there was no value.
fn check_turn(asked: &ObjectRequest, read: &ReadAnswer) -> Result<(), Failure> {
    let Some(place) = asked.idempotency_key.and_then(IdempotencyKey::place) else { return Ok(()) };
    match read.object.receipts().batch_progress(place) {
        BatchProgress::Unknown | BatchProgress::Before { .. } => Ok(()),
        BatchProgress::Beyond { .. } => Err(Failure::Overtaken),
        BatchProgress::OtherLines => Err(Failure::IdempotencyKeyReused),
    }
}

/// Does work that may list large versions on another thread. A list checks whether each value is JSON.
async fn list_aside<T: Send + 'static>(
    asked: &ObjectRequest,
    read: &ReadAnswer,
    work: impl FnOnce(&ObjectRequest, &ReadAnswer) -> T + Send + 'static,
) -> T {
    let (asked, read) = (asked.clone(), read.clone());
    aside(read.object.values_bytes(), move || work(&asked, &read)).await
}

/// Passes a read to the coordinator. A document comes with its JSON.
pub(crate) fn fetch(
    state: &HttpState,
    asked: &ObjectRequest,
    timing: &mut RequestTiming,
) -> impl Future<Output = Result<ReadAnswer, Failure>> {
    fetch_within(state, asked, None, timing)
}

/// Like [`fetch`], but fails if the key has larger siblings than the `reserved` ones.
async fn fetch_within(
    state: &HttpState,
    asked: &ObjectRequest,
    reserved: Option<ExpectedSiblings>,
    timing: &mut RequestTiming,
) -> Result<ReadAnswer, Failure> {
    let mut read = if asked.bucket.is_linearizable() {
        // Boxed, so that the future of every other read stays small.
        Box::pin(registers::read(state, asked, timing)).await
    } else if asked.options.is_settled {
        Box::pin(state.service().read_settled(read_request(state, asked))).await
    } else {
        fetch_object(state, asked, reserved, timing).await
    };
    if let Ok(read) = &mut read {
        read.object.render();
        asked.note_bytes(state, || live_values(read, state.service().wall_us()).map(Bytes::len).sum());
    }
    read
}

fn live_values(read: &ReadAnswer, now_us: u64) -> impl Iterator<Item = &Bytes> {
    read.object.live(now_us).filter_map(|sibling| sibling.value.as_ref())
}

fn read_request(state: &HttpState, asked: &ObjectRequest) -> ReadRequest {
    ReadRequest {
        key: asked.key.clone(),
        n: asked.bucket.first_n(),
        r: state.service().level(asked.key.bucket(), &asked.bucket, asked.options.r),
        quorum: asked.options.quorum,
        at_least: asked.context.clone(),
        unsettled: None,
        siblings_bytes_max: None,
        deadline: asked.deadline,
    }
}

fn fetch_object(
    state: &HttpState,
    asked: &ObjectRequest,
    reserved: Option<ExpectedSiblings>,
    timing: &mut RequestTiming,
) -> impl Future<Output = Result<ReadAnswer, Failure>> {
    let siblings_bytes_max = reserved.map(ExpectedSiblings::bytes_max);
    let request = ReadRequest { siblings_bytes_max, ..read_request(state, asked) };
    tracing::trace!(target: "rondo::step", "read {:?}", request.key);
    state.service().read(request, timing.trace.clone()).map(|Answered { result: read, steps }| {
        timing.add_steps(steps);
        timing.quorum = Some(asked.elapsed(state));
        timing.store = read.as_ref().ok().and_then(|read| read.store);
        read
    })
}

/// Returns the only version of a key. If there is none or more than one, returns the problem that a GET gets.
pub(crate) fn only_version<'a>(
    asked: &ObjectRequest,
    read: &'a ReadAnswer,
    now_us: u64,
) -> Result<&'a Sibling, Problem> {
    let live: SmallVec<&Sibling, 4> = read.object.shown(now_us, asked.bucket.conflict).collect();
    match (live.as_slice(), ETag::of(live.iter().map(|sibling| sibling.name()))) {
        ([one], _) => Ok(one),
        (several, Some(etag)) => {
            Err(conflict(&etag, seal(asked, read, &asked.seen(&read.object), now_us), several, read))
        }
        (_, None) => Err(missing(asked, read, now_us)),
    }
}

fn answer(
    asked: &ObjectRequest,
    read: &ReadAnswer,
    now_us: u64,
    format: &ResponseFormat,
    conditions: &ReadConditions,
) -> Result<Reply, Problem> {
    let live: SmallVec<&Sibling, 4> = read.object.shown(now_us, asked.bucket.conflict).collect();
    let Some(etag) = ETag::of(live.iter().map(|sibling| sibling.name())) else {
        return Err(missing(asked, read, now_us));
    };
    let token = |context: &CausalContext| seal(asked, read, context, now_us);
    let value = |version: &Sibling, etag: &ETag| match conditions.knows(etag.as_str()) {
        true => Payload::Unchanged(Some(version.clone())),
        false => Payload::Value(version.clone()),
    };
    let (etag, payload, token) = match (format, live.as_slice()) {
        (ResponseFormat::Version(wanted), several) => {
            let Some(one) = find_version(wanted, several) else {
                let nothing_seen = objects::header_text(token(&CausalContext::default()));
                return Err(no_such_version(wanted, several, read).header(CONTEXT, nothing_seen));
            };
            let context = if several.len() == 1 { asked.seen(&read.object).into_owned() } else { covering(one.dot) };
            (wanted.clone(), value(one, wanted), token(&context))
        }
        (ResponseFormat::Value(_), [one]) => {
            let payload = value(one, &etag);
            (etag, payload, token(&asked.seen(&read.object)))
        }
        (ResponseFormat::Value(None), several) => {
            return Err(conflict(&etag, token(&asked.seen(&read.object)), several, read));
        }
        (ResponseFormat::List(form) | ResponseFormat::Value(Some(form)), all) => {
            let token = token(&asked.seen(&read.object));
            let payload = if conditions.knows(etag.as_str()) {
                Payload::Unchanged(None)
            } else {
                list(*form, &etag, &token, all)
            };
            (etag, payload, token)
        }
    };
    // A read that fails anyway ignores its conditions (RFC 9110, section 13.2.1).
    let holds = |condition: &Condition| match (condition, format) {
        (Condition::AnyOf(etags), ResponseFormat::Version(_)) => etags.contains(&etag),
        _ => condition.holds(&read.object, now_us, asked.bucket.conflict),
    };
    if !conditions.if_match.as_ref().is_none_or(holds) {
        return Err(objects::condition_failed(Some(&etag), &asked.seen(&read.object), &read.citations(now_us), asked));
    }
    Ok(Reply {
        payload,
        etag: Some(etag),
        context: Some(token),
        acks: Some(Acks { count: read.acks, n: read.n, hinted: 0, sloppy: read.sloppy }),
        siblings: Some(live.len()).filter(|count| *count > 1),
        ..Reply::default()
    })
}

/// The context that a GET of all versions returns. For a document, it reads all fields.
pub(crate) fn context_of(state: &HttpState, asked: &ObjectRequest, read: &ReadAnswer, now_us: u64) -> String {
    let seen = asked.seen(&read.object);
    if !read.object.is_document() {
        return seal(asked, read, &seen, now_us);
    }
    asked.tokens.seal_with_seen_fields(
        &asked.key,
        &seen,
        &read.object.seen_fields_at(documents::seen_fields_version(state), &seen),
    )
}

/// The token for a context from this read.
fn seal(asked: &ObjectRequest, read: &ReadAnswer, context: &CausalContext, now_us: u64) -> String {
    let notes = read.object.seen_fields_of_expiry(now_us).unwrap_or_else(|| read.citations(now_us).0.into());
    asked.tokens.seal_with_seen_fields(&asked.key, context, &notes)
}

fn find_version<'a>(wanted: &ETag, live: &[&'a Sibling]) -> Option<&'a Sibling> {
    live.iter().copied().find(|sibling| ETag::of([sibling.name()]).as_ref() == Some(wanted))
}

/// The context for one of several versions. A write with it replaces this version and none of the other ones.
fn covering(version: Dot) -> CausalContext {
    let mut context = CausalContext::default();
    context.insert(version);
    context
}

fn no_such_version(wanted: &ETag, live: &[&Sibling], read: &ReadAnswer) -> Problem {
    let names: Vec<String> = live.iter().take(NAMED_MAX).map(|sibling| siblings::etag(sibling)).collect();
    let more = if live.len() > NAMED_MAX { ", …" } else { "" };
    let detail = format!("{wanted} is not among the {} of this key", counted(live.len(), "version", "versions"));
    let allowed = format!("{}{more}", names.join(", "));
    add_acks(Problem::new(Kind::NoSuchVersion, detail).naming("sibling", wanted.as_str()).allowing(allowed), read)
}

/// Maximum number of versions that an error lists.
const NAMED_MAX: usize = 10;

fn add_acks(problem: Problem, read: &ReadAnswer) -> Problem {
    let acks = objects::acks(read.acks, read.n);
    problem.header(objects::ACKS, acks).header(objects::QUORUM, objects::kind(read.sloppy))
}

/// A 404 for a key without a value. Its context is empty if nothing is stored. Unlike a write without a context, one with
/// this context does not replace what another client has written since.
fn missing(asked: &ObjectRequest, read: &ReadAnswer, now_us: u64) -> Problem {
    let problem = if *read.object == Object::default() || read.object.is_unwritten_register() {
        Problem::new(Kind::NoSuchKey, "the key was never written, or its tombstone has been reaped")
    } else {
        let problem = Problem::new(Kind::Deleted, "the value was deleted or has expired");
        problem.header(DELETED, HeaderValue::from_static("true"))
    };
    add_acks(problem, read).header(CONTEXT, objects::header_text(seal(asked, read, &asked.seen(&read.object), now_us)))
}

/// A 409, so that a script that does not expect siblings stops instead of using one at random.
fn conflict(etag: &ETag, token: String, live: &[&Sibling], read: &ReadAnswer) -> Problem {
    let members = siblings::list_members(&token, live);
    let detail =
        format!("{} versions were written concurrently; to resolve them, PUT one value with this context", live.len());
    let (name, value) = objects::quoted(etag.as_str());
    add_acks(Problem::new(Kind::Siblings, detail).raw_members(members), read)
        .header(name, value)
        .header(SIBLINGS, HeaderValue::from(live.len()))
        .header(CONTEXT, objects::header_text(token))
}

fn list(form: ListFormat, etag: &ETag, token: &str, live: &[&Sibling]) -> Payload {
    match form {
        ListFormat::Json => Payload::List(HeaderValue::from_static(siblings::LIST_TYPE), siblings::list(token, live)),
        ListFormat::Multipart => {
            let Multipart { content_type, body } = multipart::list(etag, live);
            Payload::List(objects::header_text(content_type), body)
        }
    }
}
