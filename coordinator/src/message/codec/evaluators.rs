//! The messages by which the evaluators of a key find and ask each other.

use std::time::Duration;

use bytes::Bytes;
use rondo_storage::Key;

use super::{put_value, take_node, take_value, take_want, want_code};
use crate::evaluators::{EVALUATORS_MAX, Evaluator, Ticket};
use crate::message::{ReplicaReply, ReplicaRequest, ReplicaValue, Want};
use crate::wire::{VERSION, WireError, put_key, put_len, take_key, take_len, take_u8, take_u16, take_u64};

/// The kind of a read for a condition, and of a reply that names evaluators.
pub(super) const READ: u8 = 20;
/// The kind of the question to another evaluator, and of its reply.
pub(super) const MAY_EVALUATE: u8 = 21;

pub(super) fn put_read(out: &mut Vec<u8>, key: &Key, want: Want) {
    out.extend_from_slice(&[VERSION, READ, want_code(want)]);
    put_key(out, key);
}

pub(super) fn take_read(input: &mut Bytes) -> Result<ReplicaRequest, WireError> {
    let want = take_want(input)?;
    Ok(ReplicaRequest::ReadForCondition { key: take_key(input)?, want })
}

pub(super) fn put_question(out: &mut Vec<u8>, key: &Key, ticket: Ticket) {
    out.extend_from_slice(&[VERSION, MAY_EVALUATE]);
    out.extend_from_slice(&ticket.0.to_le_bytes());
    put_key(out, key);
}

pub(super) fn take_question(input: &mut Bytes) -> Result<ReplicaRequest, WireError> {
    let ticket = Ticket(take_u64(input)?);
    Ok(ReplicaRequest::MayEvaluate { key: take_key(input)?, ticket })
}

pub(super) fn put_named(out: &mut Vec<u8>, value: &ReplicaValue, evaluators: &[Evaluator]) {
    out.push(READ);
    put_len(out, evaluators.len());
    for Evaluator { node, idle } in evaluators {
        let idle_ms = u16::try_from(idle.as_millis()).unwrap_or(u16::MAX);
        out.extend_from_slice(&node.0.to_le_bytes());
        out.extend_from_slice(&idle_ms.to_le_bytes());
    }
    put_value(out, value);
}

pub(super) fn take_named(input: &mut Bytes) -> Result<ReplicaReply, WireError> {
    let len = take_len(input)?;
    if len > EVALUATORS_MAX {
        return Err(WireError::TooLong { what: "evaluators", len, max: EVALUATORS_MAX });
    }

    let mut evaluators = Vec::with_capacity(len);
    for _ in 0..len {
        let node = take_node(input)?;
        let idle = Duration::from_millis(take_u16(input)?.into());
        evaluators.push(Evaluator { node, idle });
    }

    let kind = take_u8(input)?;
    Ok(ReplicaReply::ValueAndEvaluators { value: take_value(kind, input)?, evaluators })
}

pub(super) fn take_permission(input: &mut Bytes) -> Result<ReplicaReply, WireError> {
    match take_u8(input)? {
        0 => Ok(ReplicaReply::MayEvaluate(false)),
        1 => Ok(ReplicaReply::MayEvaluate(true)),
        _ => Err(WireError::Value("permission")),
    }
}
