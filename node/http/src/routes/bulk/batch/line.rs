//! Runs one line of a batch, in the task that the batch's scheduler has started for it.
//!
//! A *line* is one operation of the batch. It becomes the same read or write as a single request, so that the same
//! rules apply. That includes three limits, each of which can refuse the line:
//!
//! 1. the rate limit of the client's access token (`Class::TokenRate`),
//! 2. the node's limit on requests in progress (`Class::Request`),
//! 3. the limits of the line's bucket (`request.admit`).
//!
//! `state.admit` counts the line towards the limit of a class. `Class::Free` has none, and serves to skip a limit.
//!
//! A batch runs a fixed number of lines at a time. Beyond that it may start plain overwrites as *extra* lines
//! (`LineWeight::Extra`). Instead of the second limit, they count towards the node's *spare room*, a separate allowance
//! that takes nothing from other clients.

use std::sync::atomic::Ordering;

use rondo_coordinator::Failure;
use rondo_lines::batch::Line;

use crate::admission::Class;
use crate::admission::siblings::ExpectedSiblings;
use crate::problem::Problem;
use crate::request::content_negotiation::ResponseFormat;
use crate::routes::bulk::line::{LineTask, check, check_scopes, verb};
pub(super) use crate::routes::bulk::line::{ObjectName, ParsedLine, name};
use crate::routes::bulk::result;
use crate::routes::kv::get::ReadFailure;
use crate::routes::kv::operation::Write;
use crate::routes::kv::reply::Reply;
use crate::routes::kv::request::CheckedRequest;
use crate::routes::kv::{get, objects, write};
use crate::state::HttpState;
use crate::telemetry::metrics;
use crate::telemetry::request_timing::RequestTiming;

use super::BatchRequest;
use super::names::LineIdempotency;
use super::replace::replace;
use super::width::{LineOutcome, LineWeight};

/// The result of a line that has run.
pub(super) struct LineResult {
    pub(super) status: u16,
    /// The JSON object for the response, without a newline.
    pub(super) text: Vec<u8>,
    /// Whether the line succeeded, was turned away before it wrote anything, or failed otherwise. The scheduler uses
    /// this to decide how many lines to run at a time, and whether to run this one again.
    pub(super) ending: LineOutcome,
}

impl LineResult {
    pub(super) fn failed(name: Option<&ObjectName>, problem: Problem, request_id: &str, ending: LineOutcome) -> Self {
        let (status, text) = result::failed(name, problem, request_id);
        Self { status, text, ending }
    }
}

/// The kind of request as which a line counts in the metrics.
pub(super) fn metric(line: &ParsedLine) -> metrics::Operation {
    let Ok(Some(line)) = line else { return metrics::Operation::Other };

    for (op, operation) in metrics::LINE_OPS {
        if line.has_op(op) {
            return operation;
        }
    }
    metrics::Operation::Other
}

/// Runs a line and renders its result, whether it succeeds or fails.
///
/// `siblings` is the size of the key's siblings for which the caller has reserved memory. If a read finds larger ones,
/// their size is returned as the error, and the caller must run the line again with more memory.
pub(super) async fn run(
    state: &HttpState,
    batch: &BatchRequest,
    line: ParsedLine,
    idempotency: LineIdempotency,
    weight: &LineWeight,
    siblings: ExpectedSiblings,
    timing: &mut RequestTiming,
) -> Result<LineResult, ExpectedSiblings> {
    let name = name(&line);
    let reply = match line {
        // An `end` line, such as the last line of a dump, has no effect.
        Ok(None) => Ok(Reply::default()),
        Ok(Some(line)) => carry_out(state, batch, line, idempotency, weight, siblings, timing).await,
        Err(error) => Err(ReadFailure::Failed(error.into())),
    };

    match reply {
        Ok(reply) => {
            let status = reply.status().as_u16();
            let text = result::succeeded(name.as_ref(), reply).await;
            Ok(LineResult { status, text, ending: LineOutcome::Done })
        }
        Err(ReadFailure::NeedsMemory(larger)) => Err(larger),
        Err(ReadFailure::Failed(problem)) => {
            let ending = if problem.is_turned_away() { LineOutcome::TurnedAway } else { LineOutcome::Failed };
            Ok(LineResult::failed(name.as_ref(), problem, &batch.request_id, ending))
        }
    }
}

/// Checks a line against the client's access token, and counts it towards the token's rate limit.
fn check_access(state: &HttpState, line: &Line, batch: &BatchRequest) -> Result<(), Problem> {
    // The token may have been revoked since the batch began.
    batch.client.confirm(state)?;
    check_scopes(line, &batch.client)?;

    // The batch's own request has already counted once towards the token's rate. The first line to get here takes that
    // credit, and is not counted again.
    let is_paid = batch.has_paid_line.swap(false, Ordering::Relaxed);
    let class = if is_paid { Class::Free } else { Class::TokenRate };
    state.admit(class, &batch.client).map(drop)
}

async fn carry_out(
    state: &HttpState,
    batch: &BatchRequest,
    line: Line,
    idempotency: LineIdempotency,
    weight: &LineWeight,
    siblings: ExpectedSiblings,
    timing: &mut RequestTiming,
) -> Result<Reply, ReadFailure> {
    check_access(state, &line, batch)?;
    let BatchRequest { client, expired_puts, absent_etag, .. } = batch;

    // An extra line already counts in the node's spare room, instead of among the requests. No line counts among the
    // uploads, because the batch as a whole does.
    let has_spare_room = matches!(weight, LineWeight::Extra(_));
    let class = if has_spare_room { Class::Free } else { Class::Request };
    let _admitted = state.admit(class, client)?;

    let value_bytes_max = state.value_bytes_max(&state.service().bucket(&line.bucket), client);
    let (checked, task) = check(state, client, &line, value_bytes_max)?;
    let CheckedRequest { mut request, condition, read_conditions } = checked;

    let kind = verb(&line).kind();
    // Counts the line towards the limits of its bucket, which may refuse it.
    request.admit(state, kind)?;
    request.has_spare_room = has_spare_room;
    request.idempotency_key = match idempotency {
        LineIdempotency::None => None,
        LineIdempotency::Key(key) => Some(key),
        // An earlier line on this key has shown that another batch used the same `Idempotency-Key`.
        LineIdempotency::Reused => {
            return Err(objects::failed(state, Failure::IdempotencyKeyReused, &request, kind).into());
        }
    };

    let reply = match task {
        LineTask::Get => {
            // Asks for the plain value. If the key has siblings, the result is a 409. Despite its name, `ReadFailure`
            // is the error of every kind of line.
            let format = ResponseFormat::Value(None);
            let began = request.began();
            return match get::read(state, &request, began, siblings, &format, &read_conditions, timing).await {
                Err(ReadFailure::Failed(problem)) => Err(absent_etag.add_to(problem).into()),
                other => other,
            };
        }
        LineTask::Write(operation) => {
            write::answer(state, Write::of_body(state, &request, operation, condition).await?, timing).await
        }
        // A put whose `expires` time has passed is never stored. `expired_puts` decides whether it succeeds.
        LineTask::ExpiredPut(put) => Box::pin(expired_puts.answer(state, &request, put, condition, timing)).await,
        // A put with `siblings`, which replace all versions of the key.
        LineTask::Replace(versions) => Box::pin(replace(state, *request, versions, *expired_puts, timing)).await,
    };
    Ok(reply?)
}
