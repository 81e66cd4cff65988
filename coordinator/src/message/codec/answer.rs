//! Encoding of the answer to a forwarded write, and of its failures.

use bytes::Bytes;
use rondo_storage::versions::{ActorId, Citations, Dot};

use super::edit::{self, take_etag};
use super::register::{put_encoded, take_encoded};
use super::{moved, put_context, take_context};
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::wire::{WireError, put_bytes, take_u8, take_u16, take_u32, take_u64};

/// In the flags of an answer. Only from cluster version 10 on.
const REPLAYED: u8 = 8;

pub(super) fn put_answer(out: &mut Vec<u8>, answer: &WriteAnswer) {
    let is_citing = !answer.citations.0.is_empty();
    let replayed = if answer.is_replayed { REPLAYED } else { 0 };
    out.extend_from_slice(&answer.dot.actor.0.to_le_bytes());
    out.extend_from_slice(&answer.dot.counter.to_le_bytes());
    out.extend_from_slice(&answer.siblings.to_le_bytes());
    out.extend_from_slice(&answer.modified_us.to_le_bytes());
    out.extend_from_slice(&answer.expires_us.to_le_bytes());
    out.extend_from_slice(&[
        answer.acks,
        answer.n,
        answer.hinted,
        u8::from(answer.sloppy) | u8::from(answer.has_counters) << 1 | u8::from(is_citing) << 2 | replayed,
    ]);
    put_context(out, &answer.context);
    edit::put_citations(out, &answer.citations.0);
}

fn take_citations(input: &mut Bytes, is_citing: bool) -> Result<Citations, WireError> {
    Ok(Citations(edit::take_citations(input, is_citing)?[..].into()))
}

pub(super) fn take_answer(input: &mut Bytes) -> Result<WriteAnswer, WireError> {
    let dot = Dot { actor: ActorId(take_u64(input)?), counter: take_u64(input)? };
    let siblings = take_u32(input)?;
    let (modified_us, expires_us) = (take_u64(input)?, take_u64(input)?);
    let (acks, n, hinted) = (take_u8(input)?, take_u8(input)?, take_u8(input)?);
    let (sloppy, has_counters, is_citing, is_replayed) = match take_u8(input)? {
        flags @ 0..16 => (flags & 1 != 0, flags & 2 != 0, flags & 4 != 0, flags & REPLAYED != 0),
        _ => return Err(WireError::Value("kind of quorum")),
    };
    let context = take_context(input)?;
    Ok(WriteAnswer {
        dot,
        context,
        siblings,
        modified_us,
        expires_us,
        acks,
        n,
        hinted,
        sloppy,
        has_counters,
        citations: take_citations(input, is_citing)?,
        sum: None,
        is_replayed,
    })
}

pub(super) fn put_failure(out: &mut Vec<u8>, failure: &Failure) {
    let mut counted = |kind: u8, required: u8, acked: u8, n: u8, outcome: Outcome| {
        out.extend_from_slice(&[kind, required, acked, n, u8::from(outcome == Outcome::Unknown)]);
    };
    match failure {
        Failure::Unavailable { required, acked, n, outcome } => counted(1, *required, *acked, *n, *outcome),
        Failure::TimedOut { required, acked, n, outcome } => counted(2, *required, *acked, *n, *outcome),
        Failure::ContextNotReached => out.push(3),
        Failure::TooManySiblings { count, max, context, citations } => {
            out.push(if citations.0.is_empty() { 4 } else { 14 });
            out.extend_from_slice(&count.to_le_bytes());
            out.extend_from_slice(&max.to_le_bytes());
            put_context(out, context);
            edit::put_citations(out, &citations.0);
        }
        Failure::LowDisk => out.push(5),
        Failure::IdempotencyKeyReused => out.push(8),
        // Listings and such reads are not forwarded.
        Failure::Busy | Failure::IndexBuilding(_) | Failure::QueryTooOld | Failure::NeedsMemory(_) => out.push(6),
        Failure::NotANumber => out.push(10),
        Failure::OutcomeForgotten => out.push(12),
        Failure::Overtaken => out.push(15),
        Failure::Locked(lock) => {
            out.push(16);
            put_encoded(out, &**lock);
        }
        Failure::Document(error) => {
            out.push(11);
            edit::put_error(out, error);
        }
        Failure::ConditionFailed { etag, context, citations } => {
            out.push(if citations.0.is_empty() { 7 } else { 13 });
            put_bytes(out, etag.as_ref().map_or(&[], |etag| etag.as_str().as_bytes()));
            put_context(out, context);
            edit::put_citations(out, &citations.0);
        }
        Failure::Moved(replicas) => {
            out.push(9);
            moved::put_replicas(out, replicas);
        }
    }
}

pub(super) fn take_failure(input: &mut Bytes) -> Result<Failure, WireError> {
    match take_u8(input)? {
        kind @ (1 | 2) => {
            let (required, acked, n) = (take_u8(input)?, take_u8(input)?, take_u8(input)?);
            let outcome = match take_u8(input)? {
                0 => Outcome::NotApplied,
                1 => Outcome::Unknown,
                _ => return Err(WireError::Value("outcome")),
            };
            Ok(match kind {
                1 => Failure::Unavailable { required, acked, n, outcome },
                _ => Failure::TimedOut { required, acked, n, outcome },
            })
        }
        3 => Ok(Failure::ContextNotReached),
        kind @ (4 | 14) => {
            let (count, max, context) = (take_u32(input)?, take_u16(input)?, take_context(input)?);
            Ok(Failure::TooManySiblings { count, max, context, citations: take_citations(input, kind == 14)? })
        }
        5 => Ok(Failure::LowDisk),
        6 => Ok(Failure::Busy),
        kind @ (7 | 13) => {
            let etag = if input.first() == Some(&0) { take_u8(input).map(|_| None)? } else { Some(take_etag(input)?) };
            Ok(Failure::ConditionFailed {
                etag,
                context: take_context(input)?,
                citations: take_citations(input, kind == 13)?,
            })
        }
        8 => Ok(Failure::IdempotencyKeyReused),
        9 => Ok(Failure::Moved(Box::new(moved::take_replicas(input)?))),
        10 => Ok(Failure::NotANumber),
        11 => edit::take_error(input).map(Failure::Document),
        12 => Ok(Failure::OutcomeForgotten),
        15 => Ok(Failure::Overtaken),
        16 => Ok(Failure::Locked(Box::new(take_encoded(input)?))),
        _ => Err(WireError::Value("failure")),
    }
}
