//! Turns the coordinator's failures into error responses.
//!
//! The handlers call [`failed`] whenever a read or a write of a key fails. The error of a write also states its
//! *outcome*, which tells the client whether the write may have taken effect despite the error.
//!
//! Some errors give the client a causal context for its next attempt. `seal_with_seen_fields` encodes it as a *token*,
//! the string in `Rondo-Context`, together with an attachment that this file only passes on: either `citations` (the
//! receipts of recent writes) or `seen_fields` (the fields of a document that the client has seen).

use std::time::Duration;

use rondo_coordinator::{Failure, Outcome};
use rondo_storage::versions::document::{DocumentError, Mismatch};
use rondo_storage::versions::{CausalContext, Citations, ETag};
use rondo_text::counted;

use crate::admission::Reason;
use crate::mistake::Mistake;
use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::absence;
use crate::routes::kv::objects::{CONTEXT, ObjectRequest, etag_header, header_text};
use crate::state::HttpState;

/// The error response for a failed request. For a write, it contains the outcome.
pub(crate) fn failed(state: &HttpState, failure: Failure, request: &ObjectRequest, kind: RequestKind) -> Problem {
    let (problem, outcome) = match failure {
        // These three return early, and so state no outcome.
        Failure::ContextNotReached => {
            let detail = "no reachable replica has the write that Rondo-Context refers to";
            return Problem::new(Kind::ContextNotReached, detail);
        }
        Failure::TooManySiblings { count, max, context, citations } => {
            return too_many_siblings(count, max, &context, &citations, request);
        }
        Failure::ConditionFailed { etag, context, citations } => {
            return condition_failed(etag.as_ref(), &context, &citations, request);
        }

        Failure::Unavailable { required, acked, n, outcome } => {
            let detail = unavailable_detail(state, request, kind, acked, required);
            (Problem::new(Kind::Unavailable, detail).counting(required, acked, n), outcome)
        }
        Failure::TimedOut { required, acked, n, outcome } => {
            let detail = timed_out_detail(state, request, kind, acked, required);
            (Problem::new(Kind::TimedOut, detail).counting(required, acked, n), outcome)
        }
        Failure::IdempotencyKeyReused => {
            let detail = "this Idempotency-Key was already used for a write to this key with a different value or \
                 batch position; use a new Idempotency-Key for each write";
            (Problem::new(Kind::IdempotencyKeyReused, detail).naming("Idempotency-Key", ""), Outcome::NotApplied)
        }
        Failure::OutcomeForgotten => {
            let detail = "the record of an earlier attempt may have been discarded, so the retry was not applied; \
                 read the key to see whether the write succeeded";
            (Problem::new(Kind::OutcomeForgotten, detail), Outcome::Unknown)
        }
        Failure::Overtaken => {
            let detail = "another attempt of this batch has already applied a later line to the key, so this line \
                          cannot be applied";
            (Problem::new(Kind::Overtaken, detail), Outcome::NotApplied)
        }
        Failure::Locked(_) => {
            let shown = format_duration(request.options.timeout);
            let detail = format!("after {shown}, the key is still locked by transactions; nothing was written");
            (Problem::new(Kind::TimedOut, detail), Outcome::NotApplied)
        }
        Failure::NotANumber => {
            let detail = "the value is not an integer, or the sum would be out of range; nothing was written";
            (Problem::new(Kind::NotANumber, detail), Outcome::NotApplied)
        }
        Failure::Document(error @ DocumentError::ContextTooOld) => {
            // Clients that were generated from an earlier release's OpenAPI document expect a context in every 409 of a
            // PUT, so they get their own context back.
            let refused = request.context.clone().unwrap_or_default();
            let token = request.tokens.seal_with_seen_fields(&request.key, &refused, &request.document.seen_fields);
            (Problem::from(error).member("context", &token), Outcome::NotApplied)
        }
        Failure::Document(error) => (Problem::from(error), Outcome::NotApplied),
        Failure::LowDisk => {
            let detail = "a replica's disk is nearly full; nothing was written, but reads still work";
            (Problem::new(Kind::LowDisk, detail), Outcome::NotApplied)
        }
        // Only `Busy` is expected here. `IndexBuilding` and `QueryTooOld` are failures of listings, and the caller of a
        // read handles `NeedsMemory` by reading again.
        Failure::Busy | Failure::IndexBuilding(_) | Failure::QueryTooOld | Failure::NeedsMemory(_) => {
            let detail = "too many requests are waiting for disks or other nodes; the request was not started";
            (Problem::new(Kind::Refused(Reason::Queues), detail), Outcome::NotApplied)
        }
        Failure::Moved(_) => {
            // Clients should not see this: only a node that has forwarded a write gets this failure, and that node then
            // tries the current replicas.
            let detail = "the key has moved to other nodes; the request was not started";
            (Problem::new(Kind::Unavailable, detail), Outcome::NotApplied)
        }
    };

    match kind {
        RequestKind::Write => problem.outcome(outcome),
        RequestKind::Read => problem,
    }
}

fn unavailable_detail(
    state: &HttpState,
    request: &ObjectRequest,
    kind: RequestKind,
    acked: u8,
    required: u8,
) -> String {
    let why = missing_replicas(state, request, kind).unwrap_or_else(|| "the others cannot be reached".into());

    let detail = if acked < required {
        format!("{}: {why}", answered(acked, required))
    } else {
        let acked = counted(acked, "replica", "replicas");
        format!("{acked} responded, but more are required, for example while a partition is moving: {why}")
    };
    detail + majority_rule(request)
}

fn timed_out_detail(state: &HttpState, request: &ObjectRequest, kind: RequestKind, acked: u8, required: u8) -> String {
    let shown = format_duration(request.options.timeout);
    let rule = majority_rule(request);
    let why = missing_replicas(state, request, kind).map(|why| format!(": {why}{rule}")).unwrap_or_default();
    format!("after {shown}, {}{why}", answered(acked, required))
}

/// Ends a message about missing replicas in a linearizable bucket, where a lower R or W would not help.
fn majority_rule(request: &ObjectRequest) -> &'static str {
    if request.bucket.is_linearizable() {
        "; a linearizable bucket always needs a majority of all replicas"
    } else {
        ""
    }
}

/// A phrase such as `1 of 2 required replicas responded`.
pub(crate) fn answered(acked: u8, required: u8) -> String {
    format!("{acked} of {} responded", counted(required, "required replica", "required replicas"))
}

/// Names the key's replicas that are missing at the moment, if this node knows of any.
pub(crate) fn missing_replicas(state: &HttpState, request: &ObjectRequest, kind: RequestKind) -> Option<String> {
    let view = state.view().ok()?;
    // `first_n` is the N with which the bucket began. The topology knows of later resizes, and derives the current N.
    let n = view.replication(request.key.bucket(), request.bucket.first_n());

    let missing = absence::of_replicas(&view, request.key.token(), n, kind, |node| state.service().is_failing(node));
    if missing.is_empty() { None } else { Some(missing) }
}

/// The error for a write that would leave too many siblings. It has the context with which a write replaces them all.
fn too_many_siblings(
    count: u32,
    max: u16,
    context: &CausalContext,
    citations: &Citations,
    request: &ObjectRequest,
) -> Problem {
    let token = request.tokens.seal_with_seen_fields(&request.key, context, &citations.0);

    // If the number of siblings is within its limit, the write has exceeded the limit on their size.
    let why = if count > max.into() {
        counted(max, "is allowed", "are allowed")
    } else {
        "which are too large together (see limits.siblings_bytes)".into()
    };
    let count = counted(count, "version", "versions");
    let detail = format!("the key would have {count}, {why}; write with this context to resolve them");

    Problem::new(Kind::TooManySiblings, detail).member("context", &token).header(CONTEXT, header_text(token))
}

/// A 412 with the key's current ETag and context, which the client needs for its next attempt.
pub(crate) fn condition_failed(
    etag: Option<&ETag>,
    context: &CausalContext,
    citations: &Citations,
    request: &ObjectRequest,
) -> Problem {
    let token = request.tokens.seal_with_seen_fields(&request.key, context, &citations.0);
    let detail = match etag {
        Some(_) if !request.document.if_fields.is_empty() => {
            "a field is missing or does not have the value that the condition expects"
        }
        Some(_) => {
            "the key already exists, or has changed since it was read; this response contains its current ETag and \
             context"
        }
        None => "the key has no value",
    };

    let problem = Problem::new(Kind::ConditionFailed, detail)
        .member("etag", &etag.map(ETag::as_str))
        .member("context", &token)
        .header(CONTEXT, header_text(token));

    let Some(etag) = etag else { return problem };
    let (name, value) = etag_header(etag.as_str());
    problem.header(name, value)
}

fn format_duration(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

impl From<DocumentError> for Problem {
    fn from(error: DocumentError) -> Self {
        let kind = match error {
            DocumentError::RemovesTtl => return Mistake::RemovedTtl.refusal(),
            DocumentError::BadJson(_) => Kind::BadJson,
            DocumentError::StoredNotJson => Kind::NotJson,
            DocumentError::TooDeep | DocumentError::TooManyFields | DocumentError::PathTooLong => {
                Kind::DocumentTooLarge
            }
            DocumentError::BadPatch(_) => Kind::BadRequest,
            DocumentError::PatchFailed(_, Mismatch::BelowMin | Mismatch::AboveMax) => Kind::OutOfBounds,
            DocumentError::PatchFailed(..) => Kind::PatchFailed,
            DocumentError::NeedsRegister => Kind::MediaType,
            DocumentError::OutOfBounds(_) => Kind::OutOfBounds,
            DocumentError::TooLarge | DocumentError::PatchTooLarge => Kind::ValueTooLarge,
            DocumentError::NotANumber => Kind::NotANumber,
            DocumentError::Missing => Kind::NoSuchKey,
            DocumentError::ContextTooOld => Kind::ContextTooOld,
            DocumentError::KeyReused => Kind::IdempotencyKeyReused,
        };
        Self::new(kind, error.to_string())
    }
}
