//! `POST /v1/batch`: many operations in one request. Not a transaction: every line is handled like a request of its
//! own.

mod expired;
pub(super) mod line;
mod names;
mod replace;
mod run;
mod width;

use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use rondo_coordinator::Trace;
use tokio::time::Instant;

use crate::admission::{Class, Permit};
use crate::auth::access::Client;
use crate::connection::unread_body::RequestBody;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::query::{Query, SupportedParams};
use crate::request::{json_body, params};
use crate::router::Body;
use crate::routes::Call;
use crate::routes::bulk::stream::{self, NDJSON};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;
use expired::ExpiredPuts;
pub(crate) use line::refusal;

const LINES_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;

/// An admitted batch, with its part of the node's limits.
struct BatchRequest {
    lines: Vec<Bytes>,
    /// The `Idempotency-Key` of the batch, from which its lines get theirs.
    idempotency: Option<IdempotencyKey>,
    expired_puts: ExpiredPuts,
    request_id: String,
    /// The trace that every operation carries to the other nodes.
    trace: Option<Arc<Trace>>,
    client: Client,
    _admitted: Permit,
    _held: Permit,
}

/// Carries out nothing before the whole batch has arrived: a 413 means that nothing was done.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let (state, id) = (call.state, call.id);
    let batch = BatchRequest::read(call).await?;
    let (pieces, response) = stream::lines();
    stream::spawn(pieces.clone(), id, run::run(Arc::new(batch), state.clone(), pieces));
    Ok(response)
}

impl BatchRequest {
    async fn read(Call { state, parts, incoming, id, timing, permit, .. }: Call<'_>) -> Result<Self, Problem> {
        let (client, admitted) = (Client::of(&parts.extensions), std::mem::take(permit));
        Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
        refuse_choices(&parts.headers)?;
        check_type(&parts.headers)?;
        let idempotency = IdempotencyKey::read(&parts.headers)?;
        let (text, held) = read_text(state, &client, incoming, BYTES_MAX, timing).await?;
        let lines = lines(&text, "batch", LINES_MAX)?;
        let (expired_puts, request_id, trace) = (ExpiredPuts::of(&parts.headers), id.to_owned(), timing.trace.clone());
        Ok(Self { lines, idempotency, expired_puts, request_id, trace, client, _admitted: admitted, _held: held })
    }
}

/// Reads a body of lines. It counts among the uploads until the permit is dropped.
pub(super) async fn read_text(
    state: &HttpState,
    client: &Client,
    incoming: &mut RequestBody,
    bytes_max: usize,
    timing: &mut RequestTiming,
) -> Result<(Bytes, Permit), Problem> {
    let bytes_max = bytes_max.min(state.shared.in_flight.upload_bytes_max(client));
    let limits = BodyLimits { bytes_max, stall: state.limits().body_stall() };
    let mut held = state.admit(Class::Upload, client)?;
    let began = Instant::now();
    let body = body::collect(incoming, limits, &mut held).await;
    timing.body = Some(began.elapsed());
    let text = json_body::decoded(&body?)?;
    held.grow_to(text.len().min(bytes_max))?;
    Ok((text, held))
}

/// All lines that are not blank. `request` names their request in an error.
pub(super) fn lines(body: &Bytes, request: &str, lines_max: usize) -> Result<Vec<Bytes>, Problem> {
    let lines = body.split(|&byte| byte == b'\n').map(|line| rondo_text::without_mark(line).trim_ascii());
    let lines = lines.filter(|line| !line.is_empty());
    let lines: Vec<Bytes> = lines.take(lines_max + 1).map(|line| body.slice_ref(line)).collect();
    if lines.len() > lines_max {
        let detail = format!("the {request} has more than {lines_max} lines, which is the limit; nothing was done");
        return Err(Problem::new(Kind::ValueTooLarge, detail));
    }
    Ok(lines)
}

/// Refuses `Rondo-…` headers, because each line has fields for these options.
fn refuse_choices(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.iter().find(|(name, value)| name.as_str().starts_with("rondo-") && !value.is_empty()) {
        Some((name, value)) => {
            let value = String::from_utf8_lossy(value.as_bytes());
            Err(Problem::parameter(&params::title(name), &value, "no Rondo-… header on a batch; use the line's fields"))
        }
        None => Ok(()),
    }
}

/// Accepts newline-delimited JSON by any of its names, and what curl (`--data-binary`) and generated clients send by
/// default.
pub(super) fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(sent) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let text = String::from_utf8_lossy(sent.as_bytes()).to_ascii_lowercase();
    match text.split(';').next().unwrap_or_default().trim() {
        NDJSON | "application/ndjson" | "application/jsonl" => Ok(()),
        "application/octet-stream" | "application/x-www-form-urlencoded" => Ok(()),
        other => {
            let detail = format!("Content-Type: {other:?} is not allowed; allowed: {NDJSON}");
            Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", other).allowing(NDJSON))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_are_none_and_there_is_a_limit() {
        let split = |text: &str| {
            lines(&Bytes::copy_from_slice(text.as_bytes()), "batch", LINES_MAX).map_err(|problem| problem.kind())
        };
        assert_eq!(split("").unwrap(), Vec::<Bytes>::new());
        assert_eq!(split("a\r\n\n  \nb").unwrap(), ["a", "b"]);
        assert_eq!(split(&"x\n".repeat(LINES_MAX)).unwrap().len(), LINES_MAX);
        assert_eq!(split(&"x\n".repeat(LINES_MAX + 1)), Err(Kind::ValueTooLarge));
    }

    #[test]
    fn only_lines_of_json_are_taken() {
        let kind = |value: &'static str| {
            check_type(&[(CONTENT_TYPE, http::HeaderValue::from_static(value))].into_iter().collect::<HeaderMap>())
                .map_err(|problem| problem.kind())
        };
        assert_eq!(kind("Application/X-NDJSON; charset=utf-8"), Ok(()));
        assert_eq!(kind("text/csv"), Err(Kind::MediaType));
    }
}
