//! `POST /v1/transaction`: operations on keys of linearizable buckets, of which either all take effect or none.
//!
//! The body has the format of a batch: each operation is a JSON object, called a *line*. A transaction either only
//! reads, or writes and checks conditions. `answer` takes three steps:
//!
//! 1. `Transaction::read` checks all lines. It keeps each in two forms: as a `protocol::Line` for the coordinator, and
//!    as a `CheckedLine` for rendering its result.
//! 2. `carry_out` passes the request to `admission::run`, which waits for the node's limits and then runs the protocol
//!    (`coordinator/src/transaction.rs`).
//! 3. `render_writes` or `render_reads` returns one result for each line. If the transaction has failed, the response
//!    is a single error instead.
//!
//! An increment replaces the key's TTL along with its value. If the client has said nothing about the TTL, removing it
//! is probably a mistake, so the line carries a *TTL guard*, which fails the transaction if the key has a TTL. In a
//! `strict` bucket, the client gets that error. Otherwise the transaction runs again without the guard, and the client
//! gets a warning.

mod admission;
mod failure;
mod guards;
mod line;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use rondo_api::transaction::{BODY_BYTES_MAX, LINES_MAX, READ_BYTES_MAX, VALUE_BYTES_MAX};
use rondo_coordinator::transaction::{self as protocol, TransactionAnswer, TransactionRequest};
use rondo_coordinator::{Bucket, Outcome, ReadAnswer, WriteAnswer};
use rondo_lines::framing::{Framing, Operations};
use rondo_ring::ClusterVersion;
use rondo_server::Reservation;
use rondo_storage::store::Attempt;
use rondo_storage::versions::Metadata;

use crate::admission::{Permit, budget};
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::{self, RondoHeaders};
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::bulk::batch;
use crate::routes::bulk::result::{self, Results};
use crate::routes::kv::missing::AbsentETag;
use crate::routes::kv::objects::IDEMPOTENCY_REPLAYED;
use crate::routes::kv::reply::Reply;
use crate::routes::kv::{get, write};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;
use line::{CheckedLine, CommonOptions};

const PARAMS: SupportedParams = SupportedParams { values: &["timeout"], flags: &[] };
/// Distinguishes a transaction from a single write with the same `Idempotency-Key`. Receipts on disk depend on this
/// number.
const KIND_OF_WRITE: u8 = 4;

// The limits of the public API must equal those that the protocol enforces.
const _: () = assert!(LINES_MAX == protocol::LINES_MAX && VALUE_BYTES_MAX == protocol::VALUE_BYTES_MAX);
const _: () = assert!(READ_BYTES_MAX == protocol::READ_BYTES_MAX);

/// A transaction that has passed all checks and rate limits, and has not begun.
struct Transaction {
    /// There is at least one line.
    lines: Vec<CheckedLine>,
    request: TransactionRequest,
    /// Whether the body is a JSON array or newline-delimited JSON. The response has the same form.
    framing: Framing,
    /// Counts the body towards the node's limit on uploads, until it is dropped.
    _upload: Permit,
}

/// Handles a transaction.
pub(crate) async fn answer(mut call: Call<'_>) -> HandlerResult {
    let checked = Transaction::read(&mut call).await;
    let Transaction { mut lines, request, framing, _upload } =
        checked.map_err(|problem| problem.outcome(Outcome::NotApplied))?;
    let Call { state, parts, id, timing, .. } = call;

    let began = state.service().now();
    // The transaction's share of the node's memory budget. It is empty at first, and `admission::run` fills it. All
    // lines have the same client.
    let memory = Arc::new(state.reservation(&lines[0].request.client));
    let result = carry_out(state, &mut lines, request, memory.clone(), timing).await;
    timing.quorum = Some(state.service().now().saturating_sub(began));
    let committed = result?;

    let results = Results::new(framing);
    let content_type = results.content_type();
    // A replay is the result of an earlier attempt with the same `Idempotency-Key`, which has committed.
    let is_replayed = matches!(committed, TransactionAnswer::Replayed(_));
    let body = match committed {
        TransactionAnswer::Written(writes) | TransactionAnswer::Replayed(writes) => {
            render_writes(&lines, writes, results).await.into()
        }
        TransactionAnswer::Read { reads, now_us } => {
            // Whether the result for a missing key gets the ETag `absent`. Clients of early releases would misread it.
            let absent_etag = AbsentETag::of(state, &parts.headers);
            let body = render_reads(state, &lines, reads, now_us, id, absent_etag, results).await;
            // The body holds the values, so it keeps its size reserved in `memory` until it has been sent.
            budget::until_sent(memory, body)
        }
    };

    let mut response = with_type(content_type, body);
    if is_replayed {
        response.headers_mut().insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
    for warning in lines.iter().filter_map(|line| line.request.warning.as_ref()) {
        warning.add_to(response.headers_mut());
    }
    Ok(response)
}

impl Transaction {
    /// Reads and checks the whole request.
    async fn read(call: &mut Call<'_>) -> Result<Self, Problem> {
        let state = call.state;
        let parts = call.parts;
        let client = Client::of(&parts.extensions);

        let query = Query::parse(parts.uri.query(), &PARAMS)?;
        refuse_option_headers(&parts.headers)?;
        let timeout = timeout(state, &parts.headers, &query)?;
        batch::check_type(&parts.headers)?;
        let idempotency_key = IdempotencyKey::read(&parts.headers)?;
        if state.view()?.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Err(failure::too_early());
        }

        let (text, upload) = batch::read_text(state, &client, call.incoming, BODY_BYTES_MAX, call.timing).await?;

        // The access token may have been revoked while the body arrived.
        client.confirm(state)?;

        let common = CommonOptions { client, idempotency_key, timeout };
        let mut lines = Vec::new();
        let mut operations = Vec::new();
        let Operations { framing, texts } = batch::split(text, "transaction", LINES_MAX).await?;
        for (index, text) in texts.into_iter().enumerate() {
            let (line, operation) = CheckedLine::read(state, &common, index, text).await?;
            operations.push(protocol::Line { key: line.request.key.clone(), operation });
            lines.push(line);
        }

        let request = protocol_request(state, &lines, operations, timeout);
        // The protocol's own rules for the lines as a whole.
        request.check().map_err(|refused| failure::problem(state, &lines, refused))?;
        // Counts each line as a request towards the rate limits, which may refuse the transaction.
        line::count_towards_limits(state, &mut lines)?;
        Ok(Self { lines, request, framing, _upload: upload })
    }
}

/// Refuses all `Rondo-…` headers but `Rondo-Timeout`, because each line has fields for these options. An empty header
/// counts as absent.
fn refuse_option_headers(headers: &HeaderMap) -> Result<(), Problem> {
    for (name, value) in headers {
        let is_line_option = name.as_str().starts_with("rondo-") && name.as_str() != "rondo-timeout";
        if is_line_option && !value.is_empty() {
            let value = String::from_utf8_lossy(value.as_bytes());
            let allowed = "only Rondo-Timeout on a transaction; use the line's fields";
            return Err(Problem::parameter(&params::title(name), &value, allowed));
        }
    }
    Ok(())
}

/// The timeout of the whole transaction. It does not depend on a bucket, so any properties will do to read it.
fn timeout(state: &HttpState, headers: &HeaderMap, query: &Query<'_>) -> Result<Duration, Problem> {
    let options = RondoHeaders::read(headers)?.request_options(query, &Bucket::default(), state.limits())?;
    Ok(options.timeout)
}

/// Builds the coordinator's request.
fn protocol_request(
    state: &HttpState,
    lines: &[CheckedLine],
    operations: Vec<protocol::Line>,
    timeout: Duration,
) -> TransactionRequest {
    // All lines have the same `Idempotency-Key`, so the first one stands for the transaction.
    let first = lines.first().map(|line| &*line.request);

    // The id and the `fingerprint` (a longer hash) in `write_name` are derived from that header and from a digest of
    // each line's key and content. So a retry gets the same id, but the same header with other lines does not.
    let write_name = first.and_then(|first| first.idempotency_key).map(|key| {
        let content = Bytes::from_iter(lines.iter().flat_map(CheckedLine::digest));
        key.write_name_for(Some(&content), &Metadata::default()).of_kind(KIND_OF_WRITE)
    });

    // `attempt` tells the replicas whether this is a retry, and when the first attempt was sent.
    let mut attempt: Attempt = first.and_then(|first| write::keyed_attempt(state, first)).unwrap_or_default();
    attempt.fingerprint = write_name.map(|name| name.fingerprint);

    let id = match write_name {
        Some(name) => name.id,
        None => state.ids().write_id(),
    };
    TransactionRequest { lines: operations, id, attempt, deadline: state.service().now() + timeout }
}

/// Runs the transaction. If it fails on a [TTL guard](guards) in a bucket that only warns of mistakes, runs it again
/// without those guards.
async fn carry_out(
    state: &HttpState,
    lines: &mut [CheckedLine],
    request: TransactionRequest,
    memory: Arc<Reservation>,
    timing: &RequestTiming,
) -> Result<TransactionAnswer, Problem> {
    // A backup can pause transactions that write. This waits for such a pause to end. The transaction then counts as
    // running until `_running` is dropped.
    let has_writes = lines.iter().any(|line| line.kind.write_kind().is_some());
    let _running = if has_writes {
        let admitted = state.service().backups().admit_transaction(request.deadline).await;
        Some(admitted.ok_or_else(failure::paused_by_backup)?)
    } else {
        None
    };

    // The values count towards the rate limits of the access token and of their buckets.
    for line in lines.iter() {
        line.request.note_bytes(state, || line.bytes);
    }

    // The request for a second run, made now because the first run consumes `request`. `None` if no line has a guard
    // that may be removed.
    let unguarded = guards::without_guards(lines, &request);
    let mut result =
        admission::run(state, &lines[0].request.client, request, memory.clone(), timing.trace.clone()).await?;

    // If a removable guard has caused the failure, `downgrade_to_warning` gives its line the warning and returns true.
    if let Err(failed) = &result
        && guards::downgrade_to_warning(lines, failed)
        && let Some(request) = unguarded
    {
        result = admission::run(state, &lines[0].request.client, request, memory, timing.trace.clone()).await?;
    }
    result.map_err(|failed| failure::problem(state, lines, failed))
}

/// The response body of a transaction that has written.
async fn render_writes(lines: &[CheckedLine], writes: Vec<Option<WriteAnswer>>, mut results: Results) -> Vec<u8> {
    for (line, written) in lines.iter().zip(writes) {
        let reply = match (line.kind.write_kind(), written) {
            (Some(kind), Some(written)) => write::reply_to_transaction_write(&line.request, kind, written),
            // A `check` line has nothing to report.
            _ => Reply::default(),
        };
        results.push(&result::succeeded(Some(&line.name()), reply).await);
    }
    results.finish()
}

/// The response body of a transaction that has only read. A line can still have an error, such as a 404.
async fn render_reads(
    state: &HttpState,
    lines: &[CheckedLine],
    reads: Vec<ReadAnswer>,
    now_us: u64,
    request_id: &str,
    absent_etag: AbsentETag,
    mut results: Results,
) -> Vec<u8> {
    for (line, read) in lines.iter().zip(reads) {
        let name = line.name();
        let text = match get::reply_to_transaction_read(state, &line.request, read, now_us).await {
            Ok(reply) => result::succeeded(Some(&name), reply).await,
            Err(problem) => {
                let (_status, text) = result::failed(Some(&name), absent_etag.add_to(problem), request_id);
                text
            }
        };
        results.push(&text);
    }
    results.finish()
}
