//! The encoding of the result of a forwarded request: a [`WriteAnswer`] or a [`Failure`].
//!
//! The node that has coordinated the request sends the result to the node that the client is connected to. Some results
//! end with *citations*, which go into the client's context. They name the writes that the client has seen, so that its
//! next write also replaces later retries of those writes. A result without citations keeps the encoding that earlier
//! releases can read.

use bytes::Bytes;
use rondo_storage::versions::{ActorId, Citations, Dot, ETag};

use super::edit::{self, take_etag};
use super::register::{put_encoded, take_encoded};
use super::{flag_if, moved, put_context, take_context};
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::wire::{WireError, put_bytes, take_u8, take_u16, take_u32, take_u64};

// The flags of a `WriteAnswer`.

/// A fallback was counted towards W, or a sloppy write may have left siblings.
const IS_SLOPPY: u8 = 1;
/// The value is a document with counters.
const HAS_COUNTERS: u8 = 2;
const HAS_CITATIONS: u8 = 4;
/// The answer is that of an earlier attempt of the same request. From cluster version 10 on.
const IS_REPLAYED: u8 = 8;
const ALL_FLAGS: u8 = IS_SLOPPY | HAS_COUNTERS | HAS_CITATIONS | IS_REPLAYED;

// The first byte of a `Failure`.

const UNAVAILABLE: u8 = 1;
const TIMED_OUT: u8 = 2;
const CONTEXT_NOT_REACHED: u8 = 3;
const TOO_MANY_SIBLINGS: u8 = 4;
const LOW_DISK: u8 = 5;
const BUSY: u8 = 6;
const CONDITION_FAILED: u8 = 7;
const IDEMPOTENCY_KEY_REUSED: u8 = 8;
const MOVED: u8 = 9;
const NOT_A_NUMBER: u8 = 10;
const DOCUMENT: u8 = 11;
/// The key may have forgotten an earlier attempt of the request, so this one was not carried out.
const OUTCOME_FORGOTTEN: u8 = 12;
const CONDITION_FAILED_WITH_CITATIONS: u8 = 13;
const TOO_MANY_SIBLINGS_WITH_CITATIONS: u8 = 14;
/// A later line of the same batch has already taken effect on the key.
const OVERTAKEN: u8 = 15;
/// A transaction's intent locks the key.
const LOCKED: u8 = 16;

/// Writes all fields except `sum`, which the enclosing reply carries.
pub(super) fn put_answer(out: &mut Vec<u8>, answer: &WriteAnswer) {
    let flags = flag_if(IS_SLOPPY, answer.sloppy)
        | flag_if(HAS_COUNTERS, answer.has_counters)
        | flag_if(HAS_CITATIONS, !answer.citations.0.is_empty())
        | flag_if(IS_REPLAYED, answer.is_replayed);

    out.extend_from_slice(&answer.dot.actor.0.to_le_bytes());
    out.extend_from_slice(&answer.dot.counter.to_le_bytes());
    out.extend_from_slice(&answer.siblings.to_le_bytes());
    out.extend_from_slice(&answer.modified_us.to_le_bytes());
    out.extend_from_slice(&answer.expires_us.to_le_bytes());
    out.extend_from_slice(&[answer.acks, answer.n, answer.hinted, flags]);

    put_context(out, &answer.context);
    edit::put_citations(out, &answer.citations.0);
}

pub(super) fn take_answer(input: &mut Bytes) -> Result<WriteAnswer, WireError> {
    let actor = ActorId(take_u64(input)?);
    let counter = take_u64(input)?;
    let siblings = take_u32(input)?;
    let modified_us = take_u64(input)?;
    let expires_us = take_u64(input)?;
    let acks = take_u8(input)?;
    let n = take_u8(input)?;
    let hinted = take_u8(input)?;

    let flags = take_u8(input)?;
    if flags & !ALL_FLAGS != 0 {
        return Err(WireError::Value("kind of quorum"));
    }

    let context = take_context(input)?;
    let citations = if flags & HAS_CITATIONS != 0 { take_citations(input)? } else { Citations::default() };

    Ok(WriteAnswer {
        dot: Dot { actor, counter },
        context,
        siblings,
        modified_us,
        expires_us,
        acks,
        n,
        hinted,
        sloppy: flags & IS_SLOPPY != 0,
        has_counters: flags & HAS_COUNTERS != 0,
        citations,
        sum: None,
        is_replayed: flags & IS_REPLAYED != 0,
    })
}

fn take_citations(input: &mut Bytes) -> Result<Citations, WireError> {
    let encoded = edit::take_citations(input)?;
    Ok(Citations(encoded[..].into()))
}

pub(super) fn put_failure(out: &mut Vec<u8>, failure: &Failure) {
    match failure {
        Failure::Unavailable { required, acked, n, outcome } => {
            out.extend_from_slice(&[UNAVAILABLE, *required, *acked, *n, outcome_code(*outcome)]);
        }
        Failure::TimedOut { required, acked, n, outcome } => {
            out.extend_from_slice(&[TIMED_OUT, *required, *acked, *n, outcome_code(*outcome)]);
        }
        Failure::ContextNotReached => out.push(CONTEXT_NOT_REACHED),
        Failure::TooManySiblings { count, max, context, citations } => {
            let kind = if citations.0.is_empty() { TOO_MANY_SIBLINGS } else { TOO_MANY_SIBLINGS_WITH_CITATIONS };
            out.push(kind);
            out.extend_from_slice(&count.to_le_bytes());
            out.extend_from_slice(&max.to_le_bytes());
            put_context(out, context);
            edit::put_citations(out, &citations.0);
        }
        Failure::ConditionFailed { etag, context, citations } => {
            let kind = if citations.0.is_empty() { CONDITION_FAILED } else { CONDITION_FAILED_WITH_CITATIONS };
            out.push(kind);
            put_optional_etag(out, etag.as_ref());
            put_context(out, context);
            edit::put_citations(out, &citations.0);
        }
        Failure::LowDisk => out.push(LOW_DISK),
        Failure::Busy => out.push(BUSY),
        // These have no code of their own, because they come from listings and reads that are never forwarded.
        Failure::IndexBuilding(_) | Failure::QueryTooOld | Failure::NeedsMemory(_) => out.push(BUSY),
        Failure::IdempotencyKeyReused => out.push(IDEMPOTENCY_KEY_REUSED),
        Failure::NotANumber => out.push(NOT_A_NUMBER),
        Failure::OutcomeForgotten => out.push(OUTCOME_FORGOTTEN),
        Failure::Overtaken => out.push(OVERTAKEN),
        Failure::Locked(lock) => {
            out.push(LOCKED);
            put_encoded(out, &**lock);
        }
        Failure::Document(error) => {
            out.push(DOCUMENT);
            edit::put_error(out, error);
        }
        Failure::Moved(replicas) => {
            out.push(MOVED);
            moved::put_replicas(out, replicas);
        }
    }
}

pub(super) fn take_failure(input: &mut Bytes) -> Result<Failure, WireError> {
    let kind = take_u8(input)?;
    match kind {
        UNAVAILABLE | TIMED_OUT => {
            let required = take_u8(input)?;
            let acked = take_u8(input)?;
            let n = take_u8(input)?;
            let outcome = take_outcome(input)?;

            if kind == UNAVAILABLE {
                Ok(Failure::Unavailable { required, acked, n, outcome })
            } else {
                Ok(Failure::TimedOut { required, acked, n, outcome })
            }
        }
        CONTEXT_NOT_REACHED => Ok(Failure::ContextNotReached),
        TOO_MANY_SIBLINGS | TOO_MANY_SIBLINGS_WITH_CITATIONS => {
            let count = take_u32(input)?;
            let max = take_u16(input)?;
            let context = take_context(input)?;
            let citations = if kind == TOO_MANY_SIBLINGS { Citations::default() } else { take_citations(input)? };
            Ok(Failure::TooManySiblings { count, max, context, citations })
        }
        CONDITION_FAILED | CONDITION_FAILED_WITH_CITATIONS => {
            let etag = take_optional_etag(input)?;
            let context = take_context(input)?;
            let citations = if kind == CONDITION_FAILED { Citations::default() } else { take_citations(input)? };
            Ok(Failure::ConditionFailed { etag, context, citations })
        }
        LOW_DISK => Ok(Failure::LowDisk),
        BUSY => Ok(Failure::Busy),
        IDEMPOTENCY_KEY_REUSED => Ok(Failure::IdempotencyKeyReused),
        NOT_A_NUMBER => Ok(Failure::NotANumber),
        OUTCOME_FORGOTTEN => Ok(Failure::OutcomeForgotten),
        OVERTAKEN => Ok(Failure::Overtaken),
        LOCKED => Ok(Failure::Locked(Box::new(take_encoded(input)?))),
        DOCUMENT => edit::take_error(input).map(Failure::Document),
        MOVED => Ok(Failure::Moved(Box::new(moved::take_replicas(input)?))),
        _ => Err(WireError::Value("failure")),
    }
}

fn outcome_code(outcome: Outcome) -> u8 {
    match outcome {
        Outcome::NotApplied => 0,
        Outcome::Unknown => 1,
    }
}

fn take_outcome(input: &mut Bytes) -> Result<Outcome, WireError> {
    match take_u8(input)? {
        0 => Ok(Outcome::NotApplied),
        1 => Ok(Outcome::Unknown),
        _ => Err(WireError::Value("outcome")),
    }
}

/// Writes an ETag, or an empty text for `None`.
fn put_optional_etag(out: &mut Vec<u8>, etag: Option<&ETag>) {
    let text = etag.map(ETag::as_str).unwrap_or_default();
    put_bytes(out, text.as_bytes());
}

fn take_optional_etag(input: &mut Bytes) -> Result<Option<ETag>, WireError> {
    // An empty text consists only of its length, 0.
    if input.first() == Some(&0) {
        take_u8(input)?;
        return Ok(None);
    }

    take_etag(input).map(Some)
}
