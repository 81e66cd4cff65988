//! `POST /v1/transaction`: lines on keys of linearizable buckets, of which all take effect or none.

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
use line::{CheckedLine, Shared};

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
    framing: Framing,
    _held: Permit,
}

pub(crate) async fn answer(mut call: Call<'_>) -> HandlerResult {
    let read = Transaction::read(&mut call).await;
    let Transaction { mut lines, request, framing, _held } =
        read.map_err(|problem| problem.outcome(Outcome::NotApplied))?;
    let Call { state, parts, id, timing, .. } = call;
    let began = state.service().now();
    let memory = Arc::new(state.reservation(&lines[0].asked.client));
    let answer = carry_out(state, &mut lines, request, memory.clone(), timing).await;
    timing.quorum = Some(state.service().now().saturating_sub(began));
    let body = Results::new(framing);
    let content_type = body.content_type();
    let is_replayed = matches!(answer, Ok(TransactionAnswer::Replayed(_)));
    let body = match answer? {
        TransactionAnswer::Written(answers) | TransactionAnswer::Replayed(answers) => {
            written(&lines, answers, body).await.into()
        }
        TransactionAnswer::Read { reads, now_us } => budget::until_sent(
            memory,
            values(state, &lines, reads, now_us, id, AbsentETag::of(state, &parts.headers), body).await,
        ),
    };
    let mut response = with_type(content_type, body);
    if is_replayed {
        response.headers_mut().insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
    }
    for warning in lines.iter().filter_map(|line| line.asked.warning.as_ref()) {
        warning.add_to(response.headers_mut());
    }
    Ok(response)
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
        let Operations { framing, texts } = batch::split(text, "transaction", LINES_MAX).await?;
        for (index, text) in texts.into_iter().enumerate() {
            let (line, operation) = CheckedLine::read(state, &shared, index, text).await?;
            operations.push(protocol::Line { key: line.asked.key.clone(), operation });
            lines.push(line);
        }
        let request = request(state, &lines, operations, timeout);
        request.check().map_err(|refused| failure::problem(state, &lines, refused))?;
        line::count(state, &mut lines)?;
        Ok(Self { lines, request, framing, _held: held })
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

/// With an `Idempotency-Key`, the name covers all keys and what is written to them. So the same key on other lines is no retry.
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
    lines: &mut [CheckedLine],
    request: TransactionRequest,
    memory: Arc<Reservation>,
    timing: &RequestTiming,
) -> Result<TransactionAnswer, Problem> {
    let _running = match lines.iter().any(|line| line.kind.of_write().is_some()) {
        true => Some(state.service().backups().admit_transaction(request.deadline).await.ok_or_else(failure::held)?),
        false => None,
    };
    lines.iter().for_each(|line| line.asked.note_bytes(state, || line.bytes));

    let unguarded = guards::without_guards(lines, &request);
    let mut answer =
        admission::run(state, &lines[0].asked.client, request, memory.clone(), timing.trace.clone()).await?;
    if let Err(failed) = &answer
        && guards::excuse(lines, failed)
        && let Some(request) = unguarded
    {
        answer = admission::run(state, &lines[0].asked.client, request, memory, timing.trace.clone()).await?;
    }
    answer.map_err(|failed| failure::problem(state, lines, failed))
}

async fn written(lines: &[CheckedLine], answers: Vec<Option<WriteAnswer>>, mut body: Results) -> Vec<u8> {
    for (line, answer) in lines.iter().zip(answers) {
        let reply = match (line.kind.of_write(), answer) {
            (Some(kind), Some(answer)) => write::of_line(&line.asked, kind, answer),
            _ => Reply::default(),
        };
        body.push(&result::succeeded(Some(&line.name()), reply).await);
    }
    body.finish()
}

async fn values(
    state: &HttpState,
    lines: &[CheckedLine],
    reads: Vec<ReadAnswer>,
    now_us: u64,
    request_id: &str,
    absent_etag: AbsentETag,
    mut body: Results,
) -> Vec<u8> {
    for (line, read) in lines.iter().zip(reads) {
        let name = line.name();
        body.push(&match get::of_line(state, &line.asked, read, now_us).await {
            Ok(reply) => result::succeeded(Some(&name), reply).await,
            Err(problem) => result::failed(Some(&name), absent_etag.add_to(problem), request_id).1,
        });
    }
    body.finish()
}
