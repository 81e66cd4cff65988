//! One line of a batch. It becomes the same read or write as a single request, so that the same rules apply.

use std::sync::atomic::Ordering;

use rondo_coordinator::Failure;
use rondo_lines::batch::Line;

use crate::admission::Class;
use crate::admission::siblings::ExpectedSiblings;
use crate::problem::Problem;
use crate::request::content_negotiation::ResponseFormat;
pub(super) use crate::routes::bulk::line::{ObjectName, Parsed, name};
use crate::routes::bulk::line::{Task, check, check_scopes, verb};
pub(super) use crate::routes::bulk::result::failed;
use crate::routes::bulk::result::succeeded;
use crate::routes::kv::get::NotRead;
use crate::routes::kv::operation::Write;
use crate::routes::kv::reply::Reply;
use crate::routes::kv::request::Checked;
use crate::routes::kv::{get, objects, write};
use crate::state::HttpState;
use crate::telemetry::metrics;
use crate::telemetry::request_timing::RequestTiming;

use super::BatchRequest;
use super::names::LineName;
use super::replace::replace;
use super::width::{Ending, Weight};

/// The kind of request that a line stands for.
pub(super) fn metric(line: &Parsed) -> metrics::Operation {
    let is_its = |(op, _): &(&str, _)| matches!(line, Ok(Some(line)) if line.has_op(op));
    metrics::LINE_OPS.into_iter().find(is_its).map_or(metrics::Operation::Other, |(_, operation)| operation)
}

/// Carries out a line. Returns its status and the line of the response without its line end, and how it has ended.
///
/// The line has the memory for these `siblings`. A read that meets larger ones returns them as the error.
pub(super) async fn answer(
    state: &HttpState,
    batch: &BatchRequest,
    line: Parsed,
    line_name: LineName,
    weight: &Weight,
    siblings: ExpectedSiblings,
    timing: &mut RequestTiming,
) -> Result<((u16, Vec<u8>), Ending), ExpectedSiblings> {
    let name = name(&line);
    let answer = match line {
        Ok(None) => Ok(Reply::default()),
        Ok(Some(line)) => carry_out(state, batch, line, line_name, weight, siblings, timing).await,
        Err(error) => Err(NotRead::Failed(error.into())),
    };
    match answer {
        Ok(reply) => Ok(((reply.status().as_u16(), succeeded(name.as_ref(), reply).await), Ending::Done)),
        Err(NotRead::NeedsMemory(larger)) => Err(larger),
        Err(NotRead::Failed(problem)) => {
            let ending = if problem.is_turned_away() { Ending::TurnedAway } else { Ending::Failed };
            Ok((failed(name.as_ref(), problem, &batch.request_id), ending))
        }
    }
}

/// A line needs the access of a request of its own, and counts like one.
fn check_access(state: &HttpState, line: &Line, batch: &BatchRequest) -> Result<(), Problem> {
    batch.client.confirm(state)?;
    check_scopes(line, &batch.client)?;
    let is_paid = batch.has_paid_line.swap(false, Ordering::Relaxed);
    state.admit(if is_paid { Class::Free } else { Class::TokenRate }, &batch.client).map(drop)
}

async fn carry_out(
    state: &HttpState,
    batch: &BatchRequest,
    line: Line,
    line_name: LineName,
    weight: &Weight,
    siblings: ExpectedSiblings,
    timing: &mut RequestTiming,
) -> Result<Reply, NotRead> {
    check_access(state, &line, batch)?;
    let BatchRequest { client, expired_puts, absent_etag, .. } = batch;
    let has_spare_room = matches!(weight, Weight::Extra(_));
    let _admitted = state.admit(if has_spare_room { Class::Free } else { Class::Request }, client)?;
    // The batch as a whole counts among the uploads. Its lines do not count again.
    let value_bytes_max = state.value_bytes_max(&state.service().bucket(&line.bucket), client);
    let (Checked { mut asked, condition, read_conditions }, task) = check(state, client, &line, value_bytes_max)?;
    let kind = verb(&line).kind();
    asked.admit(state, kind)?;
    asked.has_spare_room = has_spare_room;
    asked.idempotency_key = match line_name {
        LineName::None => None,
        LineName::Key(key) => Some(key),
        LineName::Reused => return Err(objects::failed(state, Failure::IdempotencyKeyReused, &asked, kind).into()),
    };
    let reply = match task {
        Task::Get => {
            let format = ResponseFormat::Value(None);
            return match get::read(state, &asked, asked.began(), siblings, &format, &read_conditions, timing).await {
                Err(NotRead::Failed(problem)) => Err(absent_etag.add_to(problem).into()),
                other => other,
            };
        }
        Task::Write(operation) => {
            write::answer(state, Write::of_body(state, &asked, operation, condition).await?, timing).await
        }
        Task::ExpiredPut(put) => Box::pin(expired_puts.answer(state, &asked, put, condition, timing)).await,
        Task::Replace(versions) => Box::pin(replace(state, *asked, versions, *expired_puts, timing)).await,
    };
    Ok(reply?)
}
