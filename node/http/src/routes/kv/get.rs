//! Reads of one key: the handler for GET and HEAD, and the functions with which other handlers read.
//!
//! A GET passes through these functions:
//!
//! ```text
//! get                              parses the request
//!   get_plain or get_siblings      accounts for the memory of the response
//!     read                         admits the read; lines of a batch start here
//!       fetch_within               asks the coordinator for the key's versions
//!       reply                      builds the reply: a value, a list of siblings or an error
//! ```
//!
//! [`fetch`] is for other handlers that need only the versions, without admission or a [`Reply`].
//!
//! Most reads take `get_plain`. `get_siblings` is for the rare key with *large siblings*: several versions with more
//! than 64 KiB in all. A read must reserve memory for those first, but their size is known only once they have been
//! read. Suppose that a key has 20 siblings of 1 MiB:
//!
//! 1. The first GET reads without a reservation (`get_plain`). The coordinator gives up when it sees their size, and
//!    the read fails with [`ReadFailure::NeedsMemory`].
//! 2. The handler reserves the memory, and reads again (`get_siblings`).
//! 3. This node remembers the size (`sibling_sizes`), so the next GET of the key begins with step 2.
//!
//! Throughout, `request` is the checked request: the key, its bucket, the options and the client. `state.admit` checks
//! one of the node's overload limits. It returns a 429, or a permit that counts against the limit until it is dropped.

mod versions;

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Response};
use http_body_util::Full;
use rondo_coordinator::get::ReadRequest;
use rondo_coordinator::{Failure, Now, ReadAnswer};
use rondo_server::{Answered, aside};
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use rondo_storage::versions::{BatchProgress, Object, Sibling};

use self::versions::{add_acks, present};
pub(crate) use self::versions::{context_of, only_version};
use crate::admission::backlog::RequestWork;
use crate::admission::siblings::ExpectedSiblings;
use crate::admission::{Class, budget};
use crate::problem::Problem;
use crate::request::content_negotiation::ResponseFormat;
use crate::request::params::RequestKind;
use crate::request::query::{Query, SupportedParams};
use crate::request::read_conditions::ReadConditions;
use crate::request::{path, range, restoring};
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::reply::{Payload, Reply};
use crate::routes::kv::request::{CheckedRequest, Verb};
use crate::routes::kv::{documents, registers};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams =
    SupportedParams { values: &["r", "w", "quorum", "timeout", "siblings", "sibling", "field"], flags: &["conflicts"] };

/// `GET | HEAD /v1/kv/{bucket}/{key...}`
pub(crate) async fn get(call: Call<'_>) -> HandlerResult {
    // The block drops the query before the first `await`, so that it does not make the handler's future larger.
    let (CheckedRequest { request, read_conditions, .. }, format) = {
        let key = path::key(call.rest)?;
        let query = Query::parse(call.parts.uri.query(), &PARAMS)?;
        let format = ResponseFormat::read(&call.parts.headers, &query)?;
        (CheckedRequest::of_call(&call, Verb::Get, key, &query)?, format)
    };
    let Call { state, parts, rare, id, timing, .. } = call;

    let response = match get_plain(state, &request, &format, &read_conditions, timing).await {
        Ok(response) => response,
        Err(ReadFailure::Failed(problem)) => return Err(problem),
        Err(ReadFailure::NeedsMemory(siblings)) => {
            // Boxed, so that the future of every other read stays small.
            Box::pin(get_siblings(state, &request, siblings, &format, &read_conditions, id, timing)).await?
        }
    };

    // Only a GET can ask for a byte range.
    // `rare` is the map in which to look up rarely used headers, such as `Range`.
    if parts.method == Method::GET { range::part(response, rare) } else { Ok(response) }
}

/// Why a read has no reply.
pub(crate) enum ReadFailure {
    Failed(Problem),
    /// The key has large siblings of about this size. The caller must reserve memory for them, and read again.
    NeedsMemory(ExpectedSiblings),
}

impl From<Problem> for ReadFailure {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

/// The versions that a read has found, and the time that decides which of them have expired.
pub(crate) struct Fetched {
    pub(crate) read: ReadAnswer,
    /// When the read began, in µs since 1970 (C5).
    ///
    /// A later time would be wrong. A replica's reply can be delayed, and its TTL renewed meanwhile. The reply would
    /// then look expired, although the key has had a value all along.
    pub(crate) began_us: u64,
}

/// Answers a GET without reserving memory. Fails with `NeedsMemory` if the key has large siblings.
async fn get_plain(
    state: &HttpState,
    request: &ObjectRequest,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    timing: &mut RequestTiming,
) -> Result<Response<Full<Bytes>>, ReadFailure> {
    if let Some(siblings) = state.expected_siblings(&request.key) {
        return Err(ReadFailure::NeedsMemory(siblings));
    }

    // The size of the response is not known yet, so this permit counts an estimate until the body exists.
    let _download_permit = state.admit(Class::Download(request.began()), &request.client)?;
    let reply = read(state, request, request.began(), ExpectedSiblings::default(), format, conditions, timing).await?;

    // The body counts towards the bytes in flight until it has been sent, so its permit is attached to it.
    let mut response = reply.into_response();
    let body = std::mem::take(response.body_mut()).into_inner().unwrap_or_default();
    let response_permit = state.admit(Class::Response(body.len()), &request.client)?;
    *response.body_mut() = Full::new(response_permit.attach(body));
    Ok(response)
}

/// Answers the GET of a key with large siblings. They count in the memory budget until the response is sent.
///
/// `siblings` holds no versions. It is only their expected size in bytes.
async fn get_siblings(
    state: &HttpState,
    request: &ObjectRequest,
    mut siblings: ExpectedSiblings,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    request_id: &str,
    timing: &mut RequestTiming,
) -> HandlerResult {
    // The loop ends, because each further attempt reserves more memory, and the size of a row is limited.
    loop {
        let memory = state.reserve_siblings(request, siblings).await?;
        let response = match read(state, request, state.service().now(), siblings, format, conditions, timing).await {
            Ok(mut reply) => {
                // A single value is a slice of the row. Without a copy, it would keep all its siblings in memory.
                if let Payload::Value(Sibling { value: Some(value), .. }) = &mut reply.payload {
                    *value = Bytes::copy_from_slice(value);
                }
                reply.into_response()
            }
            // A 409 contains all values, so the error response needs the reservation too.
            Err(ReadFailure::Failed(problem)) => problem.respond(request_id),
            Err(ReadFailure::NeedsMemory(larger)) => {
                siblings = larger;
                continue;
            }
        };

        let (head, body) = response.into_parts();
        let body = body.into_inner().unwrap_or_default();
        return Ok(Response::from_parts(head, Full::new(budget::until_sent(memory, body))));
    }
}

/// Reads a key and builds the reply, for a single request or a batch line. Returns a 429 if too many reads are waiting.
///
/// `siblings` is a size: the bytes of large siblings for which the caller has reserved memory. Its default, 0, means no
/// reservation. `now` is when this attempt began.
pub(crate) async fn read(
    state: &HttpState,
    request: &ObjectRequest,
    now: Now,
    siblings: ExpectedSiblings,
    format: &ResponseFormat,
    conditions: &ReadConditions,
    timing: &mut RequestTiming,
) -> Result<Reply, ReadFailure> {
    let permit =
        state.admit(Class::Read(RequestWork { bytes: 0, now, deadline: request.deadline }), &request.client)?;
    let fetched = fetch_within(state, request, Some(siblings), timing).await;
    let now = state.service().now();
    // Admission learns from this how fast the node completes reads.
    permit.complete(&fetched, now);

    let sibling_sizes = state.service().sibling_sizes();
    let Fetched { read, began_us } = match fetched {
        Ok(fetched) => fetched,
        Err(Failure::NeedsMemory(bytes)) => {
            sibling_sizes.note(&request.key, Some(bytes));
            return Err(ReadFailure::NeedsMemory(ExpectedSiblings::of_size(bytes)));
        }
        Err(failure) => return Err(failed(state, failure, request, RequestKind::Read).into()),
    };

    // Learn from the size, for later reads.
    let bytes = read.object.values_bytes();
    if siblings == ExpectedSiblings::default() {
        // An ordinary read. It feeds the estimate of a response's size, which the permit in `get_plain` counts.
        state.shared.in_flight.note_read(bytes, &request.client, now);
    } else {
        // A read with reserved memory. Remember the new size, or forget the key (`None`) if a write has meanwhile
        // replaced its siblings.
        let are_still_large = ExpectedSiblings::of_versions(read.object.siblings.len(), bytes).is_some();
        sibling_sizes.note(&request.key, are_still_large.then_some(bytes));
    }

    Ok(reply(state, request, read, began_us, format, conditions).await?)
}

/// Builds the reply to a read that the coordinator has completed. It shows the key as of `now_us`.
async fn reply(
    state: &HttpState,
    request: &ObjectRequest,
    mut read: ReadAnswer,
    now_us: u64,
    format: &ResponseFormat,
    conditions: &ReadConditions,
) -> Result<Reply, Problem> {
    check_batch_order(request, &read).map_err(|failure| failed(state, failure, request, RequestKind::Read))?;

    // A value that looks expired may have been renewed on a replica that was not read. The client does not get that
    // value, so its next write must not replace it. So unless a majority was read, `withhold_expired` takes the expired
    // versions out of the context that the client gets.
    read.withhold_expired(now_us, request.context.as_ref());

    // A response that lists several versions, as a 409 does, checks whether each value is JSON. For large values
    // (`may_list_much`), that would block this thread, so `run_aside` does the same work on another.
    let bytes = live_bytes(&read, now_us);
    let may_list = read.object.siblings.len() > 1 || matches!(format, ResponseFormat::List(_));
    let may_list_much = may_list && bytes > LARGE_JSON_BYTES;

    // If the client asks for one JSON field, or for a document's conflicts, `narrow` puts that in place of the value.
    // That needs a single version, so `only_version` fails with a 404 or a 409 otherwise.
    if !request.document.field.is_empty() || request.document.wants_conflicts {
        let pick = move |request: &ObjectRequest, read: &ReadAnswer| only_version(request, read, now_us).cloned();

        // Boxed, here and below, so that the future of every other read stays small.
        let version =
            if may_list_much { Box::pin(run_aside(request, &read, pick)).await? } else { pick(request, &read)? };
        let narrowed = Box::pin(documents::narrow(state, request, version, &mut read.object)).await;
        narrowed.map_err(|problem| add_acks(problem, &read))?;
    }

    // `present` chooses between the value, a list of siblings, and a status such as 304, 404 or 409.
    let reply = if may_list_much {
        let format = format.clone();
        let conditions = conditions.clone();
        Box::pin(run_aside(request, &read, move |request, read| present(request, read, now_us, &format, &conditions)))
            .await
    } else {
        present(request, &read, now_us, format, conditions)
    };
    let mut reply = with_last_write(reply, request, &read.object)?;

    // `reply.context` is the token in `Rondo-Context`. For a document, it must also record the fields that were read.
    if read.object.is_document() {
        let (conflicts, token) = Box::pin(documents::conflicts_and_token(state, request, read.object)).await;
        reply.conflicts = conflicts;
        reply.context = Some(token);
    }

    Ok(reply)
}

/// If the client is restoring the bucket from a backup, adds the time of the key's last write, even to a 404.
fn with_last_write(reply: Result<Reply, Problem>, request: &ObjectRequest, object: &Object) -> Result<Reply, Problem> {
    if !request.client.restores(request.key.bucket()) {
        return reply;
    }

    let written = restoring::last_write(object);
    match reply {
        Ok(reply) => Ok(Reply { written: Some(Box::new(written)), ..reply }),
        Err(problem) => Err(problem.header(restoring::WRITTEN, written)),
    }
}

/// The reply to a transaction's line that has read a register at the time `now_us`.
pub(crate) async fn reply_to_transaction_read(
    state: &HttpState,
    request: &ObjectRequest,
    mut read: ReadAnswer,
    now_us: u64,
) -> Result<Reply, Problem> {
    // The client's context names only the register's current version. The value counts towards the rate limits.
    registers::narrow_context(&mut read.object, now_us);
    request.note_bytes(state, || live_bytes(&read, now_us));
    read.withhold_expired(now_us, None);

    if !request.document.field.is_empty() {
        let version = only_version(request, &read, now_us)?.clone();
        documents::narrow(state, request, version, &mut read.object).await?;
    }

    present(request, &read, now_us, &ResponseFormat::Value(None), &ReadConditions::default())
}

/// Refuses a read in a retried batch if it would show what later lines have written in an earlier attempt (V16):
///
/// 1. A batch reads a key and then deletes it. Both lines succeed, but the response is lost.
/// 2. The client retries the batch, and the read now finds the key deleted.
/// 3. The client would conclude that the key had no value.
fn check_batch_order(request: &ObjectRequest, read: &ReadAnswer) -> Result<(), Failure> {
    // Only a line of a batch has a position. The key's receipts show which lines of that batch have written to it:
    // none (`Unknown`), only earlier ones (`Before`), or a later one (`Beyond`). `OtherLines` means that a different
    // batch has used the same `Idempotency-Key`.
    let Some(position) = request.idempotency_key.and_then(IdempotencyKey::place) else { return Ok(()) };

    match read.object.receipts().batch_progress(position) {
        BatchProgress::Unknown | BatchProgress::Before { .. } => Ok(()),
        BatchProgress::Beyond { .. } => Err(Failure::Overtaken),
        BatchProgress::OtherLines => Err(Failure::IdempotencyKeyReused),
    }
}

/// Runs `work` on another thread, with copies of the request and of the read.
async fn run_aside<T: Send + 'static>(
    request: &ObjectRequest,
    read: &ReadAnswer,
    work: impl FnOnce(&ObjectRequest, &ReadAnswer) -> T + Send + 'static,
) -> T {
    let request = request.clone();
    let read = read.clone();
    aside(read.object.values_bytes(), move || work(&request, &read)).await
}

/// Passes a read to the coordinator. If the object is a document, its fields are rendered as a JSON value.
pub(crate) fn fetch(
    state: &HttpState,
    request: &ObjectRequest,
    timing: &mut RequestTiming,
) -> impl Future<Output = Result<Fetched, Failure>> {
    fetch_within(state, request, None, timing)
}

/// Like [`fetch`], but an ordinary quorum read fails with `NeedsMemory` if the key has more bytes of large siblings
/// than are `reserved`.
///
/// `None` means no limit. `Some` of the default means that nothing is reserved, so any large siblings fail the read.
async fn fetch_within(
    state: &HttpState,
    request: &ObjectRequest,
    reserved: Option<ExpectedSiblings>,
    timing: &mut RequestTiming,
) -> Result<Fetched, Failure> {
    let began_us = state.service().wall_us();

    let mut read = if request.bucket.is_linearizable() {
        // Boxed, so that the future of every other read stays small.
        Box::pin(registers::read(state, request, began_us, timing)).await?
    } else if request.options.waits_for_repairs {
        // A read for a client of the change feed returns only once R replicas have stored its result.
        Box::pin(state.service().read_settled(read_request(state, request))).await?
    } else {
        fetch_eventual(state, request, reserved, timing).await?
    };

    read.object.render();
    request.note_bytes(state, || live_bytes(&read, began_us));
    Ok(Fetched { read, began_us })
}

/// An ordinary quorum read in an eventual bucket.
fn fetch_eventual(
    state: &HttpState,
    request: &ObjectRequest,
    reserved: Option<ExpectedSiblings>,
    timing: &mut RequestTiming,
) -> impl Future<Output = Result<ReadAnswer, Failure>> {
    let siblings_bytes_max = reserved.map(ExpectedSiblings::bytes_max);
    let read = ReadRequest { siblings_bytes_max, ..read_request(state, request) };
    tracing::trace!(target: "rondo::step", "read {:?}", read.key);

    let reading = state.service().read(read, timing.trace.clone());
    reading.map(|Answered { result: read, steps }| {
        timing.add_steps(steps);
        timing.quorum = Some(request.elapsed(state));
        timing.store = read.as_ref().ok().and_then(|read| read.store);
        read
    })
}

/// Builds the coordinator's request. `first_n` is the bucket's original N, from which the coordinator derives the
/// current one. While N is changing, `level` may turn a numeric R into `quorum` or `all`, to suit both values of N.
fn read_request(state: &HttpState, request: &ObjectRequest) -> ReadRequest {
    ReadRequest {
        key: request.key.clone(),
        n: request.bucket.first_n(),
        r: state.service().level(request.key.bucket(), &request.bucket, request.options.r),
        quorum: request.options.quorum,
        // If the client has sent a context, the result must be at least that new. `unsettled` is filled in later, with
        // the part of that context which some replica may not have seen yet.
        at_least: request.context.clone(),
        unsettled: None,
        siblings_bytes_max: None,
        deadline: request.deadline,
    }
}

/// The total size of the values that are neither deleted nor expired.
fn live_bytes(read: &ReadAnswer, now_us: u64) -> usize {
    read.object.live(now_us).filter_map(|sibling| sibling.value.as_ref()).map(Bytes::len).sum()
}
