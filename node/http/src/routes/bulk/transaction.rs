//! `POST /v1/transaction`: lines on keys of linearizable buckets, of which all take effect or none.

mod failure;
mod line;

use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use rondo_api::transaction::{BODY_BYTES_MAX, LINES_MAX, READ_BYTES_MAX, VALUE_BYTES_MAX};
use rondo_coordinator::transaction::{self as protocol, Cause, TransactionAnswer, TransactionRequest};
use rondo_coordinator::{Bucket, Outcome, ReadAnswer, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_storage::store::Attempt;
use rondo_storage::versions::Metadata;

use crate::admission::{Class, Permit};
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::{self, RondoHeaders};
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::bulk::batch::{self, line as result};
use crate::routes::bulk::stream::NDJSON;
use crate::routes::kv::{get, write};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;
use line::{CheckedLine, LineKind, Shared};

const PARAMS: SupportedParams = SupportedParams { values: &["timeout"], flags: &[] };
/// Tells the name of a transaction from those of single writes. Receipts on disk depend on it.
const KIND_OF_WRITE: u8 = 4;

const _: () = assert!(LINES_MAX == protocol::LINES_MAX && VALUE_BYTES_MAX == protocol::VALUE_BYTES_MAX);
const _: () = assert!(READ_BYTES_MAX == protocol::READ_BYTES_MAX);

/// A transaction that has passed all checks and limits. Nothing of it is begun.
struct Transaction {
    /// At least one.
    lines: Vec<CheckedLine>,
    request: TransactionRequest,
    _held: Permit,
}

pub(crate) async fn answer(mut call: Call<'_>) -> HandlerResult {
    let read = Transaction::read(&mut call).await;
    let Transaction { lines, request, _held } = read.map_err(|problem| problem.outcome(Outcome::NotApplied))?;
    let Call { state, id, timing, .. } = call;
    let began = state.service().now();
    let answer = carry_out(state, &lines, request, timing).await;
    timing.quorum = Some(state.service().now().saturating_sub(began));
    let body = match answer? {
        TransactionAnswer::Written(answers) => written(&lines, answers).await,
        TransactionAnswer::Read { reads, now_us } => values(state, &lines, reads, now_us, id).await?,
    };
    Ok(with_type(NDJSON, body))
}

impl Transaction {
    async fn read(call: &mut Call<'_>) -> Result<Self, Problem> {
        let (state, parts) = (call.state, call.parts);
        let (client, query) = (Client::of(&parts.extensions), Query::parse(parts.uri.query(), &PARAMS)?);
        let timeout = timeout(state, &parts.headers, &query)?;
        batch::check_type(&parts.headers)?;
        let idempotency_key = IdempotencyKey::read(&parts.headers)?;
        if state.view()?.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Err(failure::too_early());
        }
        let (text, held) = batch::read_text(state, &client, call.incoming, BODY_BYTES_MAX, call.timing).await?;
        client.confirm(state)?;
        let (shared, mut lines, mut operations) = (Shared { client, idempotency_key, timeout }, Vec::new(), Vec::new());
        for (index, text) in batch::lines(&text, "transaction", LINES_MAX)?.into_iter().enumerate() {
            let (line, operation) = CheckedLine::read(state, &shared, index, text).await?;
            operations.push(protocol::Line { key: line.asked.key.clone(), operation });
            lines.push(line);
        }
        let request = request(state, &lines, operations, timeout);
        request.check().map_err(|refused| failure::problem(state, &lines, refused))?;
        line::count(state, &mut lines)?;
        Ok(Self { lines, request, _held: held })
    }
}

/// Refuses the other `Rondo-…` headers, because each line has fields for these options.
fn timeout(state: &HttpState, headers: &HeaderMap, query: &Query<'_>) -> Result<Duration, Problem> {
    let mut ours = headers.iter().filter(|(name, value)| name.as_str().starts_with("rondo-") && !value.is_empty());
    if let Some((name, value)) = ours.find(|(name, _)| name.as_str() != "rondo-timeout") {
        let allowed = "only Rondo-Timeout on a transaction; use the line's fields";
        return Err(Problem::parameter(&params::title(name), &String::from_utf8_lossy(value.as_bytes()), allowed));
    }
    Ok(RondoHeaders::read(headers)?.request_options(query, &Bucket::default(), state.limits())?.timeout)
}

/// With an `Idempotency-Key`, the name covers all keys and what is written to them. So the same key on other lines is no repetition.
fn request(
    state: &HttpState,
    lines: &[CheckedLine],
    operations: Vec<protocol::Line>,
    timeout: Duration,
) -> TransactionRequest {
    let asked = lines.first().map(|line| &*line.asked);
    let name = asked.and_then(|asked| asked.idempotency_key).map(|key| {
        let content = Bytes::from_iter(lines.iter().flat_map(CheckedLine::digest));
        key.of(Some(&content), &Metadata::default()).of_kind(KIND_OF_WRITE)
    });
    let attempt = asked.and_then(|asked| write::keyed_attempt(state, asked)).unwrap_or_default();
    TransactionRequest {
        lines: operations,
        id: name.map_or_else(|| state.ids().write_id(), |name| name.id),
        attempt: Attempt { fingerprint: name.map(|name| name.fingerprint), ..attempt },
        deadline: state.service().now() + timeout,
    }
}

async fn carry_out(
    state: &HttpState,
    lines: &[CheckedLine],
    request: TransactionRequest,
    timing: &RequestTiming,
) -> Result<TransactionAnswer, Problem> {
    let client = &lines[0].asked.client;
    let (turn, _reading, _running) = if lines[0].kind == LineKind::Get {
        let now = state.service().now();
        (state.admit(Class::Read(now), client)?, state.admit(Class::Download(now), client)?, None)
    } else {
        let running = match lines.iter().any(|line| line.kind.of_write().is_some()) {
            true => {
                Some(state.service().backups().admit_transaction(request.deadline).await.ok_or_else(failure::held)?)
            }
            false => None,
        };
        let turn = state.admit(Class::Write(lines.iter().map(|line| line.bytes).sum()), client)?;
        lines.iter().for_each(|line| line.asked.note_bytes(state, || line.bytes));
        (turn, Permit::Free, running)
    };
    let answer = state.service().transaction(request, timing.trace.clone()).await;
    turn.complete(&failure::for_backlog(&answer), state.service().now());
    if answer.as_ref().is_err_and(|failed| failed.cause == Cause::ReadsTooLarge) {
        state.shared.in_flight.note_read(READ_BYTES_MAX, client, state.service().now());
    }
    answer.map_err(|failed| failure::problem(state, lines, failed))
}

async fn written(lines: &[CheckedLine], answers: Vec<Option<WriteAnswer>>) -> Bytes {
    let mut body = Vec::new();
    for (line, answer) in lines.iter().zip(answers) {
        let response = match (line.kind.of_write(), answer) {
            (Some(kind), Some(answer)) => result::with_number(write::of_line(&line.asked, kind, answer)),
            _ => write::empty(),
        };
        body.extend(result::succeeded(Some(&line.name()), response).await);
        body.push(b'\n');
    }
    body.into()
}

async fn values(
    state: &HttpState,
    lines: &[CheckedLine],
    reads: Vec<ReadAnswer>,
    now_us: u64,
    request_id: &str,
) -> Result<Bytes, Problem> {
    let (client, bytes) = (&lines[0].asked.client, reads.iter().map(|read| read.object.values_bytes()).sum());
    state.shared.in_flight.note_read(bytes, client, state.service().now());
    let (sending, mut body) = (state.admit(Class::Response(bytes), client)?, Vec::new());
    for (line, read) in lines.iter().zip(reads) {
        let name = line.name();
        body.extend(match get::of_line(state, &line.asked, read, now_us).await {
            Ok(response) => result::succeeded(Some(&name), response).await,
            Err(problem) => result::failed(Some(&name), problem, request_id).1,
        });
        body.push(b'\n');
    }
    Ok(sending.attach(body.into()))
}
