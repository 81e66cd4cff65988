//! `POST /v1/batch`: many operations in one request. Not a transaction: every line is handled like a request of its
//! own.

mod expired;
mod line;
mod memory;
mod names;
mod replace;
mod run;
mod width;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Response};
use rondo_coordinator::Trace;
use rondo_lines::framing::{Framing, FramingError, Operations};
use rondo_server::aside;
use tokio::time::Instant;

use crate::admission::{Class, Permit};
use crate::auth::access::Client;
use crate::connection::unread_body::RequestBody;
use crate::mistake::Mistake;
use crate::problem::{Kind, Problem};
use crate::request::body::{self, BodyLimits};
use crate::request::query::{Query, SupportedParams};
use crate::request::{json_body, params};
use crate::router::Body;
use crate::routes::Call;
use crate::routes::bulk::line::first_mistake;
use crate::routes::bulk::stream::{self, NDJSON};
use crate::routes::kv::missing::AbsentETag;
use crate::routes::kv::objects::JSON;
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;
use expired::ExpiredPuts;

const LINES_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;

/// An admitted batch, with its part of the node's limits.
struct BatchRequest {
    lines: Vec<Bytes>,
    framing: Framing,
    absent_etag: AbsentETag,
    /// The `Idempotency-Key` of the batch, from which its lines get theirs.
    idempotency: Option<IdempotencyKey>,
    expired_puts: ExpiredPuts,
    request_id: String,
    /// The trace that every operation carries to the other nodes.
    trace: Option<Arc<Trace>>,
    client: Client,
    /// The request has counted towards the rate limit of its token, which pays for one line. Otherwise requests could use up a
    /// low limit, and no line would ever pass.
    has_paid_line: AtomicBool,
    _admitted: Permit,
    _held: Permit,
}

/// Carries out nothing before the whole batch has arrived: a 413 means that nothing was done.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let (state, id) = (call.state, call.id);
    let batch = Arc::new(BatchRequest::read(call).await?);
    let (pieces, mut response) = match batch.framing {
        Framing::Lines => stream::lines(),
        Framing::Array => stream::array(),
    };
    if let Some(mistake) = find_mistake(state.clone(), batch.clone()).await {
        mistake.warning().add_to(response.headers_mut());
    }
    stream::spawn(pieces.clone(), id, run::run(batch, state.clone(), pieces));
    Ok(response)
}

async fn find_mistake(state: Arc<HttpState>, batch: Arc<BatchRequest>) -> Option<Mistake> {
    let bytes = batch.lines.iter().map(Bytes::len).sum();
    aside(bytes, move || first_mistake(&*state, &batch.client, &batch.lines)).await
}

impl BatchRequest {
    async fn read(Call { state, parts, incoming, id, timing, permit, .. }: Call<'_>) -> Result<Self, Problem> {
        let (client, admitted) = (Client::of(&parts.extensions), std::mem::take(permit));
        Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
        refuse_choices(&parts.headers)?;
        check_type(&parts.headers)?;
        let idempotency = IdempotencyKey::read(&parts.headers)?;
        let (text, held) = read_text(state, &client, incoming, BYTES_MAX, timing).await?;
        let Operations { framing, texts: lines } = split(text, "batch", LINES_MAX).await?;
        let absent_etag = AbsentETag::of(state, &parts.headers);
        let (expired_puts, request_id, trace) = (ExpiredPuts::of(&parts.headers), id.to_owned(), timing.trace.clone());
        Ok(Self {
            lines,
            framing,
            absent_etag,
            idempotency,
            expired_puts,
            request_id,
            trace,
            client,
            has_paid_line: AtomicBool::new(true),
            _admitted: admitted,
            _held: held,
        })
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

/// Splits a body into its operations. `request` names their request in an error.
pub(super) async fn split(body: Bytes, request: &str, lines_max: usize) -> Result<Operations, Problem> {
    aside(body.len(), move || Operations::split(&body, lines_max)).await.map_err(|error| {
        let kind = match error {
            FramingError::TooMany(_) => Kind::ValueTooLarge,
            FramingError::Syntax(_) => Kind::BadRequest,
        };
        Problem::new(kind, format!("the {request} {error}; nothing was done"))
    })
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

/// Accepts JSON by any of its names, and the default types of curl, `fetch` and generated clients. Forms can send those too, but
/// [`check_post`](crate::auth::cross_origin::check_post) has refused the ones from other sites.
pub(super) fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(sent) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let text = String::from_utf8_lossy(sent.as_bytes()).to_ascii_lowercase();
    match text.split(';').next().unwrap_or_default().trim() {
        JSON | NDJSON | "application/ndjson" | "application/jsonl" => Ok(()),
        "application/octet-stream" | "application/x-www-form-urlencoded" | "text/plain" => Ok(()),
        other => {
            let allowed = format!("{JSON}, {NDJSON}");
            let detail = format!("Content-Type: {other:?} is not allowed; allowed: {allowed}");
            Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", other).allowing(allowed))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
