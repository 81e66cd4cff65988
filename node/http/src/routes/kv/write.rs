//! Carries out a [`Write`], and builds its [`Reply`].
//!
//! A `Write` is a checked `request` (the key, its bucket, the options and the client) together with a `change` (the
//! value or the edit, with its condition and TTL).
//!
//! Single requests and batch lines call [`answer`]. The work has three layers:
//!
//! 1. [`answer`] builds the reply, including the context token for the client's next write.
//! 2. [`carry_out`] enforces the bucket's quota, passes a renewal to [`renewal`], and turns a failure into an error.
//! 3. [`send`] admits the write and passes it to the coordinator.
//!
//! A *context token*, the string in `Rondo-Context`, holds a causal context and an attachment. The code calls the
//! attachment `seen_fields`, but it is one of two things:
//!
//! - For a document, the *seen fields*: a record of the fields that the client has seen.
//! - For any other value, *citations*: copies of the *receipts* by which a key recognises retries of recent writes
//!   (V14).
//!
//! Citations solve this problem:
//!
//! 1. Ann writes A, which only replica n1 stores, and her response is lost.
//! 2. Bob reads A, and replaces it with B at n2, which has never had A's receipt.
//! 3. Ann retries at n2, which would store A again. But Bob's token has cited the receipt, and his write has stored it
//!    there.
//!
//! `Box::pin` around a rare step keeps the future of every other write small.

mod renewal;

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, Origin, ReadAnswer, WriteAnswer, WriteRequest};
use rondo_ring::ClusterVersion;
use rondo_server::{Answered, aside};
use rondo_simulation::mutant;
use rondo_storage::store::{Attempt, Change};
use rondo_storage::versions::document::{self, Action, Fields};
use rondo_storage::versions::{Citations, ETag, Metadata, Sibling};

use crate::admission::Class;
use crate::admission::backlog::RequestWork;
use crate::admission::siblings::ExpectedSiblings;
use crate::mistake::Warning;
use crate::problem::{Kind, Problem};
use crate::request::conditions::PreferredReturn;
use crate::request::content_negotiation::ResponseFormat;
use crate::request::params::RequestKind;
use crate::request::read_conditions::ReadConditions;
use crate::routes::kv::documents::seen_fields_version;
use crate::routes::kv::final_rejection::{self, ExpectedETags};
use crate::routes::kv::get::ReadFailure;
use crate::routes::kv::majority::MajorityReason;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::operation::{Content, Write, WriteKind};
use crate::routes::kv::registers;
use crate::routes::kv::reply::{Acks, Payload, Reply};
use crate::routes::kv::{documents, get, quota, ttl_guard};
use crate::state::HttpState;
use crate::telemetry::request_id::{IdempotencyKey, WriteName};
use crate::telemetry::request_timing::RequestTiming;

/// A successful write.
pub(crate) struct CompletedWrite {
    pub(crate) answer: WriteAnswer,
    /// The value that was sent to the replicas, if the client has asked for it with `Prefer: return=representation`.
    content: Option<Box<Content>>,
    /// A warning about a mistake that could not be detected before the write was attempted.
    warning: Option<Warning>,
}

impl CompletedWrite {
    /// A write that returns neither a value nor a warning.
    fn of(answer: WriteAnswer) -> Self {
        Self { answer, content: None, warning: None }
    }

    /// Encodes the seen fields for the response to the PUT of a document with these fields. The client has seen the
    /// stored metadata only if the response returns it.
    async fn seen_fields(&self, state: &HttpState, fields: Fields) -> Vec<u8> {
        let shown_metadata = self.content.as_deref().map(|content| content.metadata.clone()).unwrap_or_default();
        // The version of the encoding, which all nodes must be able to read.
        let version = seen_fields_version(state);
        let seen = self.answer.context.clone();
        aside(fields.bytes(), move || fields.seen_fields_at(version, &seen, &shown_metadata)).await
    }
}

/// Carries out a write, and returns the reply for its client.
pub(crate) async fn answer(state: &HttpState, write: Write<'_>, timing: &mut RequestTiming) -> Result<Reply, Problem> {
    let Write { request, kind, preferred, .. } = write;

    // A tombstone for a missing key would add a row to a bucket that has reached its quota. So in such a bucket, a
    // plain delete first reads the key, and stores nothing if it is missing.
    if quota::may_add_tombstone(state, &write)
        && let Some(read) = Box::pin(quota::read_absence(state, request, timing)).await
    {
        return Ok(deleted_nothing(request, &read));
    }

    // A client that replaces a document has seen the fields that it sends, so its new token must record them. They are
    // copied here, because `carry_out` consumes the write.
    let sent_fields = match write.change.edit.as_ref().map(|edit| &edit.action) {
        Some(Action::Replace(fields)) => Some(fields.clone()),
        _ => None,
    };

    let written = match carry_out(state, write, timing).await {
        Ok(written) => written,
        // An increment has found no number. If that is because its field is inside an array, the error should say so.
        Err(problem) if problem.kind() == Kind::NotANumber => {
            return Err(Box::pin(documents::explain_not_a_number(state, request, problem, timing)).await);
        }
        Err(problem) => return Err(problem),
    };

    // It takes a read to return the patched value. If the read fails, the write has still succeeded, so the client gets
    // the usual reply without the value.
    let returns_patched_value = kind == WriteKind::Patch && preferred == PreferredReturn::Representation;
    if returns_patched_value && let Ok(read) = Box::pin(read_back(state, request, &written.answer, timing)).await {
        let is_replayed = written.answer.is_replayed;
        return Ok(Reply { is_representation: true, is_replayed, warning: request.warning.clone(), ..read });
    }

    // Build the token's attachment. Despite its name, `seen_fields` gets either a document's seen fields, or, at the
    // end, the citations of any other value.
    let mut seen_fields = match sent_fields {
        Some(fields) => written.seen_fields(state, fields).await,
        None => Vec::new(),
    };
    // A *counter* is a document's field that increments add to. A read's token records how much the client has seen of
    // each. The response to a write has no such totals, so its token gets a note that they are unknown.
    if written.answer.has_counters {
        document::note_counters(&mut seen_fields);
    }
    seen_fields.extend_from_slice(&answer_citations(state, request, &written.answer).0);

    Ok(reply(request, kind, written, &seen_fields))
}

/// The *citations* for the token in the response to a write: copies of receipts, which the client's next write carries
/// to replicas that lack them.
pub(crate) fn answer_citations(state: &HttpState, request: &ObjectRequest, answer: &WriteAnswer) -> Citations {
    // Unless the write has reached a strict majority, a majority may still lack the receipts that the request cited. So
    // the new token cites them again.
    let is_weak = answer.sloppy || answer.acks <= answer.n / 2;
    let cited_again = if is_weak { request_citations(state, request) } else { Bytes::new() };
    answer.citations.with(&cited_again)
}

/// The receipts that the client's token cites. They are in the bytes where a document's token has its seen fields.
fn request_citations(state: &HttpState, request: &ObjectRequest) -> Bytes {
    let cited = &request.document.seen_fields;
    if cited.is_empty() || request.bucket.holds_documents() {
        return Bytes::new();
    }

    // `EXACT_WRITES` is the cluster version from which keys have receipts.
    let has_receipts = cluster_supports(state, ClusterVersion::EXACT_WRITES);
    if has_receipts { cited.clone() } else { Bytes::new() }
}

/// Carries out a write without building a reply.
pub(crate) async fn carry_out(
    state: &HttpState,
    mut write: Write<'_>,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    let request = write.request;

    if write.kind == WriteKind::Renew {
        // Boxed, so that the future of every other write stays small.
        let renewed = Box::pin(renewal::renew(state, write, timing)).await;
        return renewed.map_err(|problem| MajorityReason::Renewal.explain(state, request, problem));
    }

    if let Err(refusal) = quota::check(state, &write) {
        // The bucket has reached its quota. The write is refused, unless it replaces a known version of a register with
        // a value that is no larger, as when a lock is renewed.
        Box::pin(quota::excuse_non_growing_put(state, &write, refusal, timing)).await?;
    }

    // Rare: the client is restoring an eventual bucket from a backup. It writes each key under a condition, so as not
    // to replace what an application writes meanwhile. But one replica of the key checks the conditions, and an
    // application's unconditional write normally bypasses that replica. So there are two safeguards:
    //
    // 1. `serialize_writes` routes all of the bucket's writes through that replica.
    // 2. If the condition still misses a write during a failover, `is_restored` makes the restored version rank below
    //    that write (V17).
    let is_conditional = write.change.condition.is_some();
    if is_conditional && request.client.restores(request.key.bucket()) && !request.bucket.is_linearizable() {
        Box::pin(state.service().serialize_writes(request.key.bucket())).await;

        write.change.metadata.is_restored =
            write.kind == WriteKind::Put && state.view()?.cluster_version() >= ClusterVersion::RESTORED_VERSIONS;
        if mutant("restores like any other write") {
            write.change.metadata.is_restored = false;
        }
    }

    // For a retry with `If-Match`, keep its ETags, because `send` consumes the write. Say the retry expects the ETag 7,
    // and fails because 7 has been replaced. An ETag never returns, so an earlier attempt that is still on its way must
    // fail too. The error then tells the client that the rejection is *final*.
    let expected_etags = ExpectedETags::of(state, &write);
    let failure = match send(state, write, timing).await? {
        Ok(written) => return Ok(written),
        Err(failure) => failure,
    };

    let is_final = expected_etags.is_some_and(|etags| etags.are_replaced(&failure));
    let problem = failed(state, failure, request, RequestKind::Write);
    if is_final {
        return Err(final_rejection::mark(problem));
    }
    if is_conditional {
        // A condition needs a majority whatever W is. If that is why the write has failed, the message says so.
        return Err(MajorityReason::Condition.explain(state, request, problem));
    }
    Err(problem)
}

/// Passes a write to the coordinator. The outer error is a 429, if too many writes are waiting already. The inner
/// result is the coordinator's.
async fn send(
    state: &HttpState,
    write: Write<'_>,
    timing: &mut RequestTiming,
) -> Result<Result<CompletedWrite, Failure>, Problem> {
    // The write's *name* is `None` without an `Idempotency-Key`. It has the id that all attempts share, and a
    // fingerprint of the content.
    let name = write.name();
    let Write { request, kind, mut change, preferred } = write;

    // A batch normally runs a fixed number of lines at once. `has_spare_room` marks an *extra* line, which it runs
    // beyond that number. The batch has already reserved memory for such a line, so `Class::Free` admits it without
    // counting it as a waiting write.
    let bytes = change.value_bytes();
    let work = RequestWork { bytes, now: state.service().now(), deadline: request.deadline };
    let permit = state.admit(if request.has_spare_room { Class::Free } else { Class::Write(work) }, &request.client)?;
    request.note_bytes(state, || bytes);

    let content = if preferred == PreferredReturn::Representation {
        Some(Box::new(Content { value: change.value.clone(), metadata: change.metadata.clone() }))
    } else {
        None
    };

    describe_attempt(state, request, name, &mut change.attempt);

    // With an `Idempotency-Key`, all attempts of the write have the same id. Otherwise the id is random.
    let keyed_id = name.map(|name| name.id);
    let write_id = keyed_id.unwrap_or_else(|| state.ids().write_id());

    let (result, warning) = if request.bucket.is_linearizable() {
        change.metadata.write_id = write_id.get();

        // `ttl_guard` writes the register, and refuses or warns if an increment would remove its TTL by accident.
        // Boxed, so that the future of every other write stays small.
        Box::pin(ttl_guard::write(state, request, change, kind, timing)).await
    } else {
        // Without an `Idempotency-Key`, the version gets no id here (0). The coordinator stores the random one only if
        // it forwards the write, so that two forwarded attempts count as one write.
        change.metadata.write_id = keyed_id.map_or(0, NonZeroU64::get);
        change.attempt.citations = request_citations(state, request);

        let before = request.elapsed(state);
        let writing = state.service().write(write_request(state, request, *change, write_id), timing.trace.clone());
        let Answered { result, steps } = writing.await;

        timing.add_steps(steps);
        timing.quorum = Some(request.elapsed(state).saturating_sub(before));
        (result, None)
    };
    permit.complete(&result, state.service().now());

    // This node remembers which keys have large siblings. If it is not a replica of the key, it would not otherwise
    // learn that they are gone.
    if result.as_ref().is_ok_and(|answer| answer.siblings <= 1) {
        state.service().sibling_sizes().note(&request.key, None);
    }

    Ok(result.map(|answer| CompletedWrite { answer, content, warning }))
}

/// Fills in what the replicas need to recognise this *attempt* as a retry, and a few flags. Each part is set only once
/// the cluster version supports it.
#[inline]
fn describe_attempt(state: &HttpState, request: &ObjectRequest, name: Option<WriteName>, attempt: &mut Attempt) {
    if let Some(keyed) = keyed_attempt(state, request) {
        // The fingerprint is a hash of the content, and `position` is that of a line in its batch.
        let has_fingerprints = cluster_supports(state, ClusterVersion::LONG_HASHES);
        let fingerprint = if has_fingerprints { name.map(|name| name.fingerprint) } else { None };
        let position = request.idempotency_key.and_then(IdempotencyKey::place);
        *attempt = Attempt { fingerprint, position, ..keyed };
    }

    attempt.is_extra = request.has_spare_room && supports_extra_lines(state);
    // Tell the replicas that the client is restoring this bucket from a backup.
    attempt.is_restore =
        request.client.restores(request.key.bucket()) && cluster_supports(state, ClusterVersion::RESTORED_SIBLINGS);
}

/// Whether all replicas know the flag `is_extra`. It marks a line that its batch runs beyond its usual concurrency. A
/// replica refuses such a line as busy rather than hold a large value in memory for it.
pub(crate) fn supports_extra_lines(state: &HttpState) -> bool {
    cluster_supports(state, ClusterVersion::EXACT_BATCHES)
}

/// Whether the cluster has reached this version. False until the cluster is formed.
fn cluster_supports(state: &HttpState, version: ClusterVersion) -> bool {
    state.view().is_ok_and(|view| view.cluster_version() >= version)
}

/// Describes whether a request is a retry, and when its first attempt was sent. `None` without an `Idempotency-Key`.
pub(crate) fn keyed_attempt(state: &HttpState, request: &ObjectRequest) -> Option<Attempt> {
    let idempotency_key = request.idempotency_key?;

    // A retry states its *age*, the time since the first attempt. A first attempt has none.
    let age = match idempotency_key.age() {
        Some(age_when_sent) => Some(state.service().age_on_arrival(age_when_sent)),
        // The retry of an increment can carry `repeats`, the context that the client had before its first attempt. That
        // already tells how far back the key's receipts must reach. So the age is not needed, and zero only marks the
        // request as a retry.
        None if request.document.repeats.is_some() => Some(Duration::ZERO),
        None => None,
    };
    // A *series* is writes that a client sends one at a time. Each shows that the earlier ones will not be retried.
    Some(state.service().attempt(age, idempotency_key.series()))
}

/// Builds the coordinator's request. `first_n` is the bucket's original N, from which the coordinator derives the
/// current one. While N is changing, `level` may turn a numeric W into `quorum` or `all`, to suit both values of N.
fn write_request(state: &HttpState, request: &ObjectRequest, change: Change, write_id: NonZeroU64) -> WriteRequest {
    tracing::trace!(target: "rondo::step", "write {:?}", request.key);
    WriteRequest {
        key: request.key.clone(),
        change,
        n: request.bucket.first_n(),
        w: state.service().level(request.key.bucket(), &request.bucket, request.options.w),
        quorum: request.options.quorum,
        deadline: request.deadline,
        origin: Origin::Client { write_id },
        locality: Default::default(),
    }
}

/// Reads the value that a patch has produced.
async fn read_back(
    state: &HttpState,
    request: &ObjectRequest,
    written: &WriteAnswer,
    timing: &mut RequestTiming,
) -> Result<Reply, ReadFailure> {
    // With the write's context, the read cannot return an older value.
    let request = ObjectRequest { context: Some(written.context.clone()), ..request.clone() };

    let now = state.service().now();
    let format = ResponseFormat::Value(None);
    let conditions = ReadConditions::default();
    get::read(state, &request, now, ExpectedSiblings::default(), &format, &conditions, timing).await
}

/// Builds the reply to a successful write. `seen_fields` is the attachment of its context token.
fn reply(request: &ObjectRequest, kind: WriteKind, written: CompletedWrite, seen_fields: &[u8]) -> Reply {
    let CompletedWrite { answer, content, warning } = written;
    let WriteAnswer { dot, modified_us, expires_us, .. } = answer;

    let payload = match (kind, content) {
        (WriteKind::Put | WriteKind::Renew, Some(content)) => {
            let Content { value, metadata } = *content;
            Payload::Value(Sibling { dot, value, metadata: Metadata { modified_us, expires_us, ..metadata } })
        }
        (WriteKind::Add(..), _) => Payload::Sum(answer.sum.unwrap_or_default()),
        _ => Payload::Nothing,
    };

    // A delete should leave no version and any other write one. Further versions are concurrent with this write.
    let leaves_value = kind != WriteKind::Delete;
    let own_versions = u32::from(leaves_value);
    let reports_siblings = answer.siblings > own_versions && !matches!(kind, WriteKind::Add(..));

    Reply {
        is_representation: matches!(payload, Payload::Value(_)),
        is_replayed: answer.is_replayed,
        payload,
        etag: ETag::of(leaves_value.then_some(dot)),
        context: Some(request.tokens.seal_with_seen_fields(&request.key, &answer.context, seen_fields)),
        acks: Some(Acks { count: answer.acks, n: answer.n, hinted: answer.hinted, sloppy: answer.sloppy }),
        siblings: reports_siblings.then_some(answer.siblings as usize),
        conflicts: 0,
        written: None,
        warning: warning.or_else(|| request.warning.clone()),
        // Only a patch, an increment or a renewal reports the expiry time. 0 leaves the header out.
        expires_us: if matches!(kind, WriteKind::Put | WriteKind::Delete) { 0 } else { expires_us },
    }
}

/// The reply to a delete that has stored nothing, because its key does not exist.
fn deleted_nothing(request: &ObjectRequest, read: &ReadAnswer) -> Reply {
    Reply {
        context: Some(request.tokens.seal_with_seen_fields(&request.key, &request.seen(&read.object), &[])),
        acks: Some(Acks { count: read.acks, n: read.n, hinted: 0, sloppy: read.sloppy }),
        warning: request.warning.clone(),
        ..Reply::default()
    }
}

/// The reply to a transaction's line that has written a register.
pub(crate) fn reply_to_transaction_write(request: &ObjectRequest, kind: WriteKind, answer: WriteAnswer) -> Reply {
    let written = CompletedWrite::of(registers::with_client_context(answer, kind));
    reply(request, kind, written, &[])
}
