//! `POST /v1/batch`: many operations in one request.
//!
//! Each operation is a JSON object, called a *line*. The body is newline-delimited JSON or a JSON array, and the
//! response has one result for each line, in the same order and format. A batch is not a transaction: every line is
//! handled like a request of its own, and can fail alone.
//!
//! This file reads the request and begins the response. Transactions share its functions for reading a body.
//! `batch/run.rs` schedules the lines, and `batch/line.rs` runs each of them.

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

/// A batch that has been admitted and read completely. The tasks of its lines share it.
struct BatchRequest {
    /// The JSON text of each line, not yet parsed.
    lines: Vec<Bytes>,
    /// Whether the body is newline-delimited JSON or an array.
    framing: Framing,
    /// Whether the 404 of a `get` line has an ETag.
    absent_etag: AbsentETag,
    /// The `Idempotency-Key` of the batch, from which each line derives its own.
    idempotency: Option<IdempotencyKey>,
    /// What to do with a put whose `expires` time has already passed. That depends on the client's release.
    expired_puts: ExpiredPuts,
    request_id: String,
    /// The trace that every operation carries to the other nodes.
    trace: Option<Arc<Trace>>,
    client: Client,
    /// True until the first line is admitted. The request itself has counted towards the rate limit of its access
    /// token, so that line does not count again. Otherwise, with a low limit, the requests alone could use it up, and
    /// no line would ever pass.
    has_paid_line: AtomicBool,
    /// The permit with which the router admitted the request.
    _admitted: Permit,
    /// Counts the body among the node's uploads.
    _upload: Permit,
}

/// Handles a batch. No line runs before the whole body has arrived, so a 413 means that nothing was done.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let Call { state, id, .. } = call;
    let batch = Arc::new(BatchRequest::read(call).await?);

    // The response is returned at once. Whatever the lines' task later sends to `pieces` becomes its body.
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

/// Looks for a line that deserves a warning, on another thread if the batch is large.
///
/// Such a line is valid but probably a mistake, for example because its condition is empty. The search comes first
/// because the warning is a header, and the headers are sent before any line runs.
async fn find_mistake(state: Arc<HttpState>, batch: Arc<BatchRequest>) -> Option<Mistake> {
    let bytes = batch.lines.iter().map(Bytes::len).sum();
    aside(bytes, move || first_mistake(&*state, &batch.client, &batch.lines)).await
}

impl BatchRequest {
    async fn read(Call { state, parts, incoming, id, timing, permit, .. }: Call<'_>) -> Result<Self, Problem> {
        let client = Client::of(&parts.extensions);

        // The lines run after the handler has returned, so the batch takes over the request's permit.
        let admitted = std::mem::take(permit);

        Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
        refuse_option_headers(&parts.headers)?;
        check_type(&parts.headers)?;
        let idempotency = IdempotencyKey::read(&parts.headers)?;

        let (text, upload) = read_text(state, &client, incoming, BYTES_MAX, timing).await?;
        let Operations { framing, texts: lines } = split(text, "batch", LINES_MAX).await?;

        Ok(Self {
            lines,
            framing,
            absent_etag: AbsentETag::of(state, &parts.headers),
            idempotency,
            expired_puts: ExpiredPuts::of(&parts.headers),
            request_id: id.to_owned(),
            trace: timing.trace.clone(),
            client,
            has_paid_line: AtomicBool::new(true),
            _admitted: admitted,
            _upload: upload,
        })
    }
}

/// Reads the whole body of a batch or a transaction. It counts among the node's uploads until the permit is dropped.
pub(super) async fn read_text(
    state: &HttpState,
    client: &Client,
    incoming: &mut RequestBody,
    bytes_max: usize,
    timing: &mut RequestTiming,
) -> Result<(Bytes, Permit), Problem> {
    let bytes_max = bytes_max.min(state.shared.in_flight.upload_bytes_max(client));
    let limits = BodyLimits { bytes_max, stall: state.limits().body_stall() };
    let mut upload = state.admit(Class::Upload, client)?;

    let began = Instant::now();
    let body = body::collect(incoming, limits, &mut upload).await;
    timing.body = Some(began.elapsed());

    let text = json_body::decoded(&body?)?;
    // Decoding UTF-16 can make the text longer than the body that the permit has counted.
    upload.grow_to(text.len().min(bytes_max))?;
    Ok((text, upload))
}

/// Splits a body into the texts of its lines. `request` is the word for the request in an error message.
pub(super) async fn split(body: Bytes, request: &str, lines_max: usize) -> Result<Operations, Problem> {
    // `aside` moves the work to another thread if the body is large.
    let operations = aside(body.len(), move || Operations::split(&body, lines_max)).await;

    operations.map_err(|error| {
        let kind = match error {
            FramingError::TooMany(_) => Kind::ValueTooLarge,
            FramingError::Syntax(_) => Kind::BadRequest,
        };
        Problem::new(kind, format!("the {request} {error}; nothing was done"))
    })
}

/// Refuses `Rondo-…` headers, because each line has fields for these options. An empty header counts as absent.
fn refuse_option_headers(headers: &HeaderMap) -> Result<(), Problem> {
    for (name, value) in headers {
        if name.as_str().starts_with("rondo-") && !value.is_empty() {
            let value = String::from_utf8_lossy(value.as_bytes());
            let allowed = "no Rondo-… header on a batch; use the line's fields";
            return Err(Problem::parameter(&params::title(name), &value, allowed));
        }
    }
    Ok(())
}

/// Checks the `Content-Type` of a batch or a transaction, if it has one.
pub(super) fn check_type(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(header) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let text = String::from_utf8_lossy(header.as_bytes()).to_ascii_lowercase();
    let media_type = text.split(';').next().unwrap_or_default().trim();

    match media_type {
        JSON | NDJSON | "application/ndjson" | "application/jsonl" => Ok(()),
        // These are the defaults of curl, `fetch` and generated clients. HTML forms can send them too, but
        // `cross_origin::check_post` has already refused forms from other sites.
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
