//! Encoding of messages about registers.

use bytes::Bytes;
use rondo_ring::{PartitionId, ReplicationFactor};
use rondo_storage::store::{Group, Operation};
use rondo_storage::versions::intent::{Action, Encoded, IntentAnswer, Prepare, Purpose, Serial, Step};
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::{Generation, Object, Round};

use super::{
    OVERHEAD_BYTES, durability_code, put_answer, put_change, put_failure, take_answer, take_change, take_durability,
    take_failure,
};
use crate::answer::ReadAnswer;
use crate::message::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
use crate::wire::{
    OBJECT_BYTES_MAX, WireError, put_bytes, put_key, take_bytes, take_key, take_u8, take_u16, take_u32, take_u64,
};

/// In the flags of a proposal: the time of the request follows. Only from cluster version 9 on.
const HAS_TIME: u8 = 2;

/// The code of each kind of prepare, with its purpose and whether it names a primary.
const PREPARES: [(u8, (Purpose, bool)); 8] = [
    (6, (Purpose::LayOrRefuse, false)),
    (7, (Purpose::LayOrRefuse, true)),
    (9, (Purpose::Trial, false)),
    (10, (Purpose::Recall, false)),
    (11, (Purpose::Lay { blocks_reads: false }, false)),
    (12, (Purpose::Lay { blocks_reads: false }, true)),
    (13, (Purpose::Lay { blocks_reads: true }, false)),
    (14, (Purpose::Lay { blocks_reads: true }, true)),
];

pub(super) fn put_message(out: &mut Vec<u8>, message: &RegisterMessage) {
    match message {
        RegisterMessage::Promise { group, round, after_refill } => {
            out.extend_from_slice(&[1, u8::from(*after_refill)]);
            out.extend_from_slice(&group.partition.0.to_le_bytes());
            put_round(out, group.n, *round);
        }
        RegisterMessage::Consult { key, n, round, digest } => {
            out.push(2);
            put_round(out, *n, *round);
            put_key(out, key);
            put_option(out, *digest);
        }
        RegisterMessage::Accept { key, n, round, object, durability } => {
            out.extend_from_slice(&[3, durability_code(*durability)]);
            put_round(out, *n, *round);
            put_key(out, key);
            put_bytes(out, object);
        }
        RegisterMessage::Learn { key, object } => {
            out.push(4);
            put_key(out, key);
            put_bytes(out, object);
        }
        RegisterMessage::Propose(proposal) => {
            out.push(5);
            put_proposal(out, proposal);
        }
        RegisterMessage::Lease { group, round } => {
            out.push(6);
            out.extend_from_slice(&group.partition.0.to_le_bytes());
            put_round(out, group.n, *round);
        }
        RegisterMessage::Confirm { key, n, dot, durability } => {
            out.extend_from_slice(&[7, durability_code(*durability)]);
            put_round(out, *n, Round::of(*dot));
            out.extend_from_slice(&(dot.counter as u32).to_le_bytes());
            put_key(out, key);
        }
        RegisterMessage::Sync => out.push(8),
        RegisterMessage::StepDown => out.push(10),
        RegisterMessage::AcceptIntoReserve { key, n, round, object } => {
            out.push(9);
            put_round(out, *n, *round);
            put_key(out, key);
            put_bytes(out, object);
        }
    }
}

pub(super) fn take_message(input: &mut Bytes) -> Result<RegisterMessage, WireError> {
    match take_u8(input)? {
        1 => {
            let (after_refill, partition) = (take_u8(input)? != 0, PartitionId(take_u16(input)?));
            let (n, round) = take_round(input)?;
            Ok(RegisterMessage::Promise { group: Group { partition, n }, round, after_refill })
        }
        2 => {
            let (n, round) = take_round(input)?;
            Ok(RegisterMessage::Consult { key: take_key(input)?, n, round, digest: take_option(input)? })
        }
        3 => {
            let durability = take_durability(input)?;
            let ((n, round), key) = (take_round(input)?, take_key(input)?);
            let object = take_bytes(input, "object", OBJECT_BYTES_MAX)?;
            Ok(RegisterMessage::Accept { key, n, round, object, durability })
        }
        4 => {
            let key = take_key(input)?;
            Ok(RegisterMessage::Learn { key, object: take_bytes(input, "object", OBJECT_BYTES_MAX)? })
        }
        5 => Ok(RegisterMessage::Propose(take_proposal(input)?)),
        6 => {
            let partition = PartitionId(take_u16(input)?);
            let (n, round) = take_round(input)?;
            Ok(RegisterMessage::Lease { group: Group { partition, n }, round })
        }
        7 => {
            let (durability, (n, round)) = (take_durability(input)?, take_round(input)?);
            let dot = round.dot(take_u32(input)?);
            Ok(RegisterMessage::Confirm { key: take_key(input)?, n, dot, durability })
        }
        8 => Ok(RegisterMessage::Sync),
        9 => {
            let (n, round) = take_round(input)?;
            let key = take_key(input)?;
            let object = take_bytes(input, "object", OBJECT_BYTES_MAX)?;
            Ok(RegisterMessage::AcceptIntoReserve { key, n, round, object })
        }
        10 => Ok(RegisterMessage::StepDown),
        _ => Err(WireError::Value("kind of message about a register")),
    }
}

/// Estimates the encoded size, never much too low.
pub(super) fn bytes_expected(message: &RegisterMessage) -> usize {
    let value_bytes = match message {
        RegisterMessage::Promise { .. }
        | RegisterMessage::Consult { .. }
        | RegisterMessage::Lease { .. }
        | RegisterMessage::Confirm { .. }
        | RegisterMessage::Sync
        | RegisterMessage::StepDown => 0,
        RegisterMessage::Accept { object, .. }
        | RegisterMessage::AcceptIntoReserve { object, .. }
        | RegisterMessage::Learn { object, .. } => object.len(),
        RegisterMessage::Propose(proposal) => match &proposal.operation {
            Operation::Resolve(step) => match &**step {
                Step { action: Action::Commit(members), .. } => members.iter().map(|it| it.key.row().len() + 16).sum(),
                _ => 0,
            },
            operation => operation.change().and_then(|change| change.value.as_ref()).map_or(0, Bytes::len),
        },
    };
    let (bucket, key) = message.subject();
    OVERHEAD_BYTES + bucket.len() + key.len() + value_bytes
}

fn put_round(out: &mut Vec<u8>, n: ReplicationFactor, round: Round) {
    out.push(n.get());
    out.extend_from_slice(&round.0.to_le_bytes());
}

fn take_round(input: &mut Bytes) -> Result<(ReplicationFactor, Round), WireError> {
    let n = ReplicationFactor::new(take_u8(input)?).map_err(|_| WireError::Value("n"))?;
    Ok((n, Round(take_u32(input)?)))
}

fn put_option(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(u8::from(number.is_some()));
    number.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
}

fn take_option(input: &mut Bytes) -> Result<Option<u64>, WireError> {
    match take_u8(input)? {
        0 => Ok(None),
        1 => take_u64(input).map(Some),
        _ => Err(WireError::Value("optional number")),
    }
}

fn put_proposal(out: &mut Vec<u8>, proposal: &ForwardedProposal) {
    let asked_us = proposal.operation.change().map(|change| change.attempt.asked_us).filter(|time| *time != 0);
    let flags = u8::from(proposal.was_attempted) | asked_us.map_or(0, |_| HAS_TIME);
    out.extend_from_slice(&[proposal.n.get(), flags]);
    out.extend(asked_us.into_iter().flat_map(u64::to_le_bytes));
    out.extend_from_slice(&proposal.reached.to_le_bytes());
    out.extend_from_slice(&proposal.remaining_ms.to_le_bytes());
    out.extend_from_slice(&proposal.start_within_ms.to_le_bytes());
    put_key(out, &proposal.key);
    put_operation(out, &proposal.operation);
}

fn put_operation(out: &mut Vec<u8>, operation: &Operation) {
    match operation {
        Operation::Read => out.push(0),
        Operation::Settle => out.push(3),
        Operation::Write(change) => {
            out.push(1);
            put_change(out, change);
        }
        Operation::Add(summand, Bounds::NONE, change) => {
            out.push(2);
            out.extend_from_slice(&summand.to_le_bytes());
            put_change(out, change);
        }
        Operation::Add(summand, Bounds { min, max }, change) => {
            out.push(4);
            out.extend([summand, min, max].into_iter().flat_map(|number| number.to_le_bytes()));
            put_change(out, change);
        }
        Operation::Check(change) => {
            out.push(5);
            put_change(out, change);
        }
        Operation::Prepare(prepare) => {
            let kind = (prepare.purpose, prepare.primary.is_some());
            let found = PREPARES.iter().find(|(_, known)| *known == kind);
            out.push(found.expect("invariant: only a prepare that lays an intent names a primary").0);
            out.extend_from_slice(&prepare.attempt.to_le_bytes());
            prepare.primary.iter().for_each(|primary| put_encoded(out, primary));
            put_operation(out, &prepare.line);
        }
        Operation::Resolve(step) => {
            out.push(8);
            put_encoded(out, &**step);
        }
    }
}

fn take_proposal(input: &mut Bytes) -> Result<ForwardedProposal, WireError> {
    let n = ReplicationFactor::new(take_u8(input)?).map_err(|_| WireError::Value("n"))?;
    let flags = take_u8(input)?;
    let asked_us = if flags & HAS_TIME != 0 { take_u64(input)? } else { 0 };
    let (was_attempted, reached) = (flags & !HAS_TIME != 0, take_u64(input)?);
    let (remaining_ms, start_within_ms, key) = (take_u32(input)?, take_u32(input)?, take_key(input)?);
    let mut operation = take_operation(input)?;
    if let Some(change) = operation.change_mut() {
        change.attempt.asked_us = asked_us;
    }
    Ok(ForwardedProposal { key, n, operation, reached, was_attempted, remaining_ms, start_within_ms })
}

fn take_operation(input: &mut Bytes) -> Result<Operation, WireError> {
    Ok(match take_u8(input)? {
        0 => Operation::Read,
        3 => Operation::Settle,
        8 => Operation::Resolve(Box::new(take_encoded(input)?)),
        kind => match PREPARES.iter().find(|(code, _)| *code == kind) {
            Some(&(_, (purpose, has_primary))) => {
                let (attempt, primary) = (take_u64(input)?, has_primary.then(|| take_encoded(input)).transpose()?);
                let kind = take_u8(input)?;
                Operation::Prepare(Box::new(Prepare { line: take_line(input, kind)?, attempt, primary, purpose }))
            }
            None => take_line(input, kind)?,
        },
    })
}

/// Reads an operation that can be a line of a transaction.
fn take_line(input: &mut Bytes, kind: u8) -> Result<Operation, WireError> {
    Ok(match kind {
        1 => Operation::Write(Box::new(take_change(input)?)),
        2 => Operation::Add(take_u64(input)? as i64, Bounds::NONE, Box::new(take_change(input)?)),
        4 => {
            let [summand, min, max] = [take_u64(input)?, take_u64(input)?, take_u64(input)?].map(|bits| bits as i64);
            Operation::Add(summand, Bounds { min, max }, Box::new(take_change(input)?))
        }
        5 => Operation::Check(Box::new(take_change(input)?)),
        _ => return Err(WireError::Value("operation")),
    })
}

pub(super) fn put_encoded(out: &mut Vec<u8>, part: &impl Encoded) {
    put_bytes(out, &part.encode());
}

pub(super) fn take_encoded<T: Encoded>(input: &mut Bytes) -> Result<T, WireError> {
    Ok(T::decode(&take_bytes(input, "intent", OBJECT_BYTES_MAX)?)?)
}

fn put_intent_answer(out: &mut Vec<u8>, answer: IntentAnswer) {
    let (code, serial) = match answer {
        IntentAnswer::Laid(serial) => (0, Some(serial)),
        IntentAnswer::Removed => (1, None),
        IntentAnswer::Gone => (2, None),
        IntentAnswer::Repeated => (3, None),
        IntentAnswer::Holds => (4, None),
        IntentAnswer::LaidInDoubt(serial) => (5, Some(serial)),
        IntentAnswer::New => (6, None),
    };
    out.push(code);
    if let Some(Serial { generation, counter }) = serial {
        out.extend_from_slice(&generation.0.to_le_bytes());
        out.extend_from_slice(&counter.to_le_bytes());
    }
}

fn take_intent_answer(input: &mut Bytes) -> Result<IntentAnswer, WireError> {
    Ok(match take_u8(input)? {
        0 => IntentAnswer::Laid(take_serial(input)?),
        1 => IntentAnswer::Removed,
        2 => IntentAnswer::Gone,
        3 => IntentAnswer::Repeated,
        4 => IntentAnswer::Holds,
        5 => IntentAnswer::LaidInDoubt(take_serial(input)?),
        6 => IntentAnswer::New,
        _ => return Err(WireError::Value("answer about an intent")),
    })
}

fn take_serial(input: &mut Bytes) -> Result<Serial, WireError> {
    Ok(Serial { generation: Generation(take_u32(input)?), counter: take_u64(input)? })
}

pub(super) fn put_reply(out: &mut Vec<u8>, reply: &RegisterReply) {
    match reply {
        RegisterReply::Promised => out.push(1),
        RegisterReply::Outvoted(round) => {
            out.push(2);
            out.extend_from_slice(&round.0.to_le_bytes());
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Read(ReadAnswer { object, acks, n, .. }))) => {
            out.extend_from_slice(&[3, *acks, *n]);
            put_bytes(out, &object.encode());
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Written { write, sum })) => {
            out.push(4);
            put_answer(out, write);
            put_option(out, sum.map(|sum| sum as u64));
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Intent(answer))) => {
            out.push(6);
            put_intent_answer(out, *answer);
        }
        RegisterReply::Answered(Err(failure)) => {
            out.push(5);
            put_failure(out, failure);
        }
    }
}

pub(super) fn take_reply(input: &mut Bytes) -> Result<RegisterReply, WireError> {
    Ok(match take_u8(input)? {
        1 => RegisterReply::Promised,
        2 => RegisterReply::Outvoted(Round(take_u32(input)?)),
        3 => {
            let (acks, n) = (take_u8(input)?, take_u8(input)?);
            let object = Object::decode(&take_bytes(input, "object", OBJECT_BYTES_MAX)?)?;
            RegisterReply::Answered(Ok(RegisterAnswer::Read(ReadAnswer {
                object: Box::new(object),
                acks,
                n,
                sloppy: false,
                is_unanimous: true,
                store: None,
            })))
        }
        4 => {
            let write = take_answer(input)?;
            let sum = take_option(input)?.map(|sum| sum as i64);
            RegisterReply::Answered(Ok(RegisterAnswer::Written { write, sum }))
        }
        5 => RegisterReply::Answered(Err(take_failure(input)?)),
        6 => RegisterReply::Answered(Ok(RegisterAnswer::Intent(take_intent_answer(input)?))),
        _ => return Err(WireError::Value("kind of reply about a register")),
    })
}
