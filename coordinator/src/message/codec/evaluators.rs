//! The encoding of the messages that keep two replicas from evaluating conditions on one key at the same time.
//!
//! An *evaluator* is a replica that checks the condition of a conditional write. It first reads the key from other
//! replicas, and their replies name any other recent evaluators of the key. It then asks those for permission to go
//! ahead. The protocol is in [`crate::evaluators`].
//!
//! A request for permission carries a *ticket*: of two competing writes, the one with the lower ticket goes first. Each
//! evaluator that a reply names comes with its `idle` time, which is the time since it last read the key.

use std::time::Duration;

use bytes::Bytes;
use rondo_storage::Key;

use super::{put_value, take_node, take_value, take_want, want_code};
use crate::evaluators::{EVALUATORS_MAX, Evaluator, Ticket};
use crate::message::{ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent};
use crate::wire::{VERSION, WireError, put_key, put_len, take_count, take_key, take_u8, take_u16, take_u64};

/// The kind of a read for a condition, and of a reply that names evaluators.
pub(super) const READ: u8 = 20;
/// The kind of a request for permission, and of its reply.
pub(super) const MAY_EVALUATE: u8 = 21;

pub(super) fn put_read(out: &mut Vec<u8>, key: &Key, want: ReplyContent) {
    out.extend_from_slice(&[VERSION, READ, want_code(want)]);
    put_key(out, key);
}

pub(super) fn take_read(input: &mut Bytes) -> Result<ReplicaRequest, WireError> {
    let want = take_want(input)?;
    let key = take_key(input)?;
    Ok(ReplicaRequest::ReadForCondition { key, want })
}

pub(super) fn put_permission_request(out: &mut Vec<u8>, key: &Key, ticket: Ticket) {
    out.extend_from_slice(&[VERSION, MAY_EVALUATE]);
    out.extend_from_slice(&ticket.0.to_le_bytes());
    put_key(out, key);
}

pub(super) fn take_permission_request(input: &mut Bytes) -> Result<ReplicaRequest, WireError> {
    let ticket = Ticket(take_u64(input)?);
    let key = take_key(input)?;
    Ok(ReplicaRequest::MayEvaluate { key, ticket })
}

/// Writes the evaluators, followed by the ordinary reply to a read.
pub(super) fn put_value_and_evaluators(out: &mut Vec<u8>, value: &ReplicaValue, evaluators: &[Evaluator]) {
    out.push(READ);

    put_len(out, evaluators.len());
    for Evaluator { node, idle } in evaluators {
        let idle_ms = u16::try_from(idle.as_millis()).unwrap_or(u16::MAX);
        out.extend_from_slice(&node.0.to_le_bytes());
        out.extend_from_slice(&idle_ms.to_le_bytes());
    }

    put_value(out, value);
}

pub(super) fn take_value_and_evaluators(input: &mut Bytes) -> Result<ReplicaReply, WireError> {
    let count = take_count(input, "evaluators", EVALUATORS_MAX)?;
    let mut evaluators = Vec::with_capacity(count);
    for _ in 0..count {
        let node = take_node(input)?;
        let idle = Duration::from_millis(take_u16(input)?.into());
        evaluators.push(Evaluator { node, idle });
    }

    let kind = take_u8(input)?;
    let value = take_value(kind, input)?;
    Ok(ReplicaReply::ValueAndEvaluators { value, evaluators })
}

pub(super) fn take_permission(input: &mut Bytes) -> Result<ReplicaReply, WireError> {
    match take_u8(input)? {
        0 => Ok(ReplicaReply::MayEvaluate(false)),
        1 => Ok(ReplicaReply::MayEvaluate(true)),
        _ => Err(WireError::Value("permission")),
    }
}
