//! The encoding of the messages and replies about registers, the keys of linearizable buckets.
//!
//! Most messages go from a leader to the other replicas, and carry the bucket's N and the leader's *round* (its Paxos
//! ballot). A *proposal* goes the other way: it forwards a client's operation to the leader. An operation that writes
//! has a *change*: the value, its conditions and the ID of the request.
//!
//! Transactions use proposals too. A *prepare* wraps one *line* of the transaction, which is an ordinary write, addition
//! or check. It usually leaves an *intent* that locks the key, and a *resolve* later commits or removes that intent.
//!
//! One leader serves a `LeaderGroup`: the registers of one partition that have the same N. `put_x` appends an `x` to
//! the output, and `take_x` removes one from the front of the input.

use bytes::Bytes;
use rondo_ring::{PartitionId, ReplicationFactor};
use rondo_storage::store::{LeaderGroup, Operation};
use rondo_storage::versions::intent::{Action, Encoded, IntentAnswer, IntentSerial, Prepare, PreparePurpose};
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::{Generation, Object, Round};

use super::answer::{put_answer, put_failure, take_answer, take_failure};
use super::change::{put_change, take_change};
use super::{OVERHEAD_BYTES, durability_code, flag_if, take_durability, take_n, take_object};
use crate::answer::ReadAnswer;
use crate::message::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
use crate::wire::{
    OBJECT_BYTES_MAX, WireError, put_bytes, put_key, take_bytes, take_key, take_u8, take_u16, take_u32, take_u64,
};

/// The first byte of a [`RegisterMessage`].
mod message_kind {
    /// Paxos phase 1.
    pub(super) const PROMISE: u8 = 1;
    /// The leader asks for a replica's copy of a key. If the copy matches the leader's `digest`, only that is returned.
    pub(super) const CONSULT: u8 = 2;
    /// Paxos phase 2.
    pub(super) const ACCEPT: u8 = 3;
    /// Carries a version that a majority has already accepted.
    pub(super) const LEARN: u8 = 4;
    pub(super) const PROPOSE: u8 = 5;
    /// The leader asks for the right to answer reads from its own copy.
    pub(super) const LEASE: u8 = 6;
    /// Like `ACCEPT`, but only names a version that was sent before.
    pub(super) const CONFIRM: u8 = 7;
    /// Asks for a disk sync, to measure how quick the receiver is.
    pub(super) const SYNC: u8 = 8;
    /// Like `ACCEPT`, even if the disk is nearly full.
    pub(super) const ACCEPT_INTO_RESERVE: u8 = 9;
    /// Asks a node that keeps stalling to let other replicas lead for a while.
    pub(super) const STEP_DOWN: u8 = 10;
}

/// The first byte of a [`RegisterReply`].
mod reply_kind {
    pub(super) const PROMISED: u8 = 1;
    /// The replica refuses, because it has promised a later round.
    pub(super) const OUTVOTED: u8 = 2;
    pub(super) const READ: u8 = 3;
    pub(super) const WRITTEN: u8 = 4;
    pub(super) const FAILED: u8 = 5;
    pub(super) const INTENT: u8 = 6;
}

pub(super) fn put_message(out: &mut Vec<u8>, message: &RegisterMessage) {
    match message {
        RegisterMessage::Promise { group, round, after_refill } => {
            // `after_refill`: the sender was refilled, and so needs the promises of all replicas.
            out.extend_from_slice(&[message_kind::PROMISE, u8::from(*after_refill)]);
            out.extend_from_slice(&group.partition.0.to_le_bytes());
            put_n_and_round(out, group.n, *round);
        }
        RegisterMessage::Consult { key, n, round, digest } => {
            out.push(message_kind::CONSULT);
            put_n_and_round(out, *n, *round);
            put_key(out, key);
            put_optional_u64(out, *digest);
        }
        RegisterMessage::Accept { key, n, round, object, durability } => {
            out.extend_from_slice(&[message_kind::ACCEPT, durability_code(*durability)]);
            put_n_and_round(out, *n, *round);
            put_key(out, key);
            put_bytes(out, object);
        }
        RegisterMessage::Learn { key, object } => {
            out.push(message_kind::LEARN);
            put_key(out, key);
            put_bytes(out, object);
        }
        RegisterMessage::Propose(proposal) => {
            out.push(message_kind::PROPOSE);
            put_proposal(out, proposal);
        }
        RegisterMessage::Lease { group, round } => {
            out.push(message_kind::LEASE);
            out.extend_from_slice(&group.partition.0.to_le_bytes());
            put_n_and_round(out, group.n, *round);
        }
        RegisterMessage::Confirm { key, n, dot, durability } => {
            out.extend_from_slice(&[message_kind::CONFIRM, durability_code(*durability)]);
            // The dot names the version. The upper 32 bits of its counter are the round, so only the lower 32 follow.
            put_n_and_round(out, *n, Round::of(*dot));
            out.extend_from_slice(&(dot.counter as u32).to_le_bytes());
            put_key(out, key);
        }
        RegisterMessage::Sync => out.push(message_kind::SYNC),
        RegisterMessage::AcceptIntoReserve { key, n, round, object } => {
            out.push(message_kind::ACCEPT_INTO_RESERVE);
            put_n_and_round(out, *n, *round);
            put_key(out, key);
            put_bytes(out, object);
        }
        RegisterMessage::StepDown => out.push(message_kind::STEP_DOWN),
    }
}

pub(super) fn take_message(input: &mut Bytes) -> Result<RegisterMessage, WireError> {
    match take_u8(input)? {
        message_kind::PROMISE => {
            let after_refill = take_u8(input)? != 0;
            let partition = PartitionId(take_u16(input)?);
            let (n, round) = take_n_and_round(input)?;
            Ok(RegisterMessage::Promise { group: LeaderGroup { partition, n }, round, after_refill })
        }
        message_kind::CONSULT => {
            let (n, round) = take_n_and_round(input)?;
            let key = take_key(input)?;
            let digest = take_optional_u64(input)?;
            Ok(RegisterMessage::Consult { key, n, round, digest })
        }
        message_kind::ACCEPT => {
            let durability = take_durability(input)?;
            let (n, round) = take_n_and_round(input)?;
            let key = take_key(input)?;
            let object = take_object(input)?;
            Ok(RegisterMessage::Accept { key, n, round, object, durability })
        }
        message_kind::LEARN => {
            let key = take_key(input)?;
            let object = take_object(input)?;
            Ok(RegisterMessage::Learn { key, object })
        }
        message_kind::PROPOSE => Ok(RegisterMessage::Propose(take_proposal(input)?)),
        message_kind::LEASE => {
            let partition = PartitionId(take_u16(input)?);
            let (n, round) = take_n_and_round(input)?;
            Ok(RegisterMessage::Lease { group: LeaderGroup { partition, n }, round })
        }
        message_kind::CONFIRM => {
            let durability = take_durability(input)?;
            let (n, round) = take_n_and_round(input)?;
            let dot = round.dot(take_u32(input)?);
            let key = take_key(input)?;
            Ok(RegisterMessage::Confirm { key, n, dot, durability })
        }
        message_kind::SYNC => Ok(RegisterMessage::Sync),
        message_kind::ACCEPT_INTO_RESERVE => {
            let (n, round) = take_n_and_round(input)?;
            let key = take_key(input)?;
            let object = take_object(input)?;
            Ok(RegisterMessage::AcceptIntoReserve { key, n, round, object })
        }
        message_kind::STEP_DOWN => Ok(RegisterMessage::StepDown),
        _ => Err(WireError::Value("kind of message about a register")),
    }
}

/// Estimates the encoded size. The estimate is never much too low.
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
        RegisterMessage::Propose(proposal) => operation_bytes(&proposal.operation),
    };

    let (bucket, key) = message.subject();
    OVERHEAD_BYTES + bucket.len() + key.len() + value_bytes
}

/// Estimates the size of the part of an operation that can be large: its value, or the keys that a commit lists.
fn operation_bytes(operation: &Operation) -> usize {
    const SECONDARY_OVERHEAD_BYTES: usize = 16;

    // A commit lists the transaction's other intents, its *secondaries*.
    if let Operation::Resolve(step) = operation {
        let Action::Commit(secondaries) = &step.action else { return 0 };
        return secondaries.iter().map(|secondary| secondary.key.row().len() + SECONDARY_OVERHEAD_BYTES).sum();
    }

    let value = operation.change().and_then(|change| change.value.as_ref());
    value.map_or(0, Bytes::len)
}

fn put_n_and_round(out: &mut Vec<u8>, n: ReplicationFactor, round: Round) {
    out.push(n.get());
    out.extend_from_slice(&round.0.to_le_bytes());
}

fn take_n_and_round(input: &mut Bytes) -> Result<(ReplicationFactor, Round), WireError> {
    let n = take_n(input)?;
    let round = Round(take_u32(input)?);
    Ok((n, round))
}

fn put_optional_u64(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(u8::from(number.is_some()));
    if let Some(number) = number {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

fn take_optional_u64(input: &mut Bytes) -> Result<Option<u64>, WireError> {
    match take_u8(input)? {
        0 => Ok(None),
        1 => take_u64(input).map(Some),
        _ => Err(WireError::Value("optional number")),
    }
}

/// A flag of a proposal: the time of the request follows the flags. From cluster version 9 on.
const HAS_TIME: u8 = 2;

fn put_proposal(out: &mut Vec<u8>, proposal: &ForwardedProposal) {
    // `asked_us` is when the client's node began the request, or 0 if unknown. `put_change` leaves this field out.
    let asked_us = proposal.operation.change().map_or(0, |change| change.attempt.asked_us);
    let has_time = asked_us != 0;

    // The lowest bit says that another node may already have carried out the request.
    let flags = u8::from(proposal.was_attempted) | flag_if(HAS_TIME, has_time);
    out.extend_from_slice(&[proposal.n.get(), flags]);
    if has_time {
        out.extend_from_slice(&asked_us.to_le_bytes());
    }

    // A version counter that the key had reached before the request's first attempt, or 0.
    out.extend_from_slice(&proposal.reached.to_le_bytes());
    // The time until the client's deadline, and the time within which the receiver must begin.
    out.extend_from_slice(&proposal.remaining_ms.to_le_bytes());
    out.extend_from_slice(&proposal.start_within_ms.to_le_bytes());
    put_key(out, &proposal.key);
    put_operation(out, &proposal.operation);
}

fn take_proposal(input: &mut Bytes) -> Result<ForwardedProposal, WireError> {
    let n = take_n(input)?;
    let flags = take_u8(input)?;
    let was_attempted = flags & !HAS_TIME != 0;
    let asked_us = if flags & HAS_TIME != 0 { take_u64(input)? } else { 0 };

    let reached = take_u64(input)?;
    let remaining_ms = take_u32(input)?;
    let start_within_ms = take_u32(input)?;
    let key = take_key(input)?;

    let mut operation = take_operation(input)?;
    if let Some(change) = operation.change_mut() {
        change.attempt.asked_us = asked_us;
    }

    Ok(ForwardedProposal { key, n, operation, reached, was_attempted, remaining_ms, start_within_ms })
}

/// The first byte of an [`Operation`]. The codes of prepares are in [`PREPARE_KINDS`].
mod operation_kind {
    pub(super) const READ: u8 = 0;
    pub(super) const WRITE: u8 = 1;
    pub(super) const ADD: u8 = 2;
    /// A read that also brings all reachable replicas up to date, for anti-entropy.
    pub(super) const SETTLE: u8 = 3;
    pub(super) const ADD_WITH_BOUNDS: u8 = 4;
    /// A line of a transaction that only tests a condition.
    pub(super) const CHECK: u8 = 5;
    pub(super) const RESOLVE: u8 = 8;
}

/// What the first byte of a prepare stands for.
struct PrepareKind {
    code: u8,
    purpose: PreparePurpose,
    /// Whether the prepare names the transaction's *primary*, the intent that records the decision.
    has_primary: bool,
}

/// The codes of prepares. `Lay` evaluates the line and stores (*lays*) its intent. `LayOrRefuse` is its form at cluster
/// version 9. `Trial` only evaluates the line, and `Recall` only asks whether the transaction has committed.
/// `blocks_reads` says whether reads of the key must wait for the intent too.
const PREPARE_KINDS: [PrepareKind; 8] = [
    PrepareKind { code: 6, purpose: PreparePurpose::LayOrRefuse, has_primary: false },
    PrepareKind { code: 7, purpose: PreparePurpose::LayOrRefuse, has_primary: true },
    PrepareKind { code: 9, purpose: PreparePurpose::Trial, has_primary: false },
    PrepareKind { code: 10, purpose: PreparePurpose::Recall, has_primary: false },
    PrepareKind { code: 11, purpose: PreparePurpose::Lay { blocks_reads: false }, has_primary: false },
    PrepareKind { code: 12, purpose: PreparePurpose::Lay { blocks_reads: false }, has_primary: true },
    PrepareKind { code: 13, purpose: PreparePurpose::Lay { blocks_reads: true }, has_primary: false },
    PrepareKind { code: 14, purpose: PreparePurpose::Lay { blocks_reads: true }, has_primary: true },
];

fn put_operation(out: &mut Vec<u8>, operation: &Operation) {
    match operation {
        Operation::Read => out.push(operation_kind::READ),
        Operation::Settle => out.push(operation_kind::SETTLE),
        Operation::Write(change) => {
            out.push(operation_kind::WRITE);
            put_change(out, change);
        }
        Operation::Add(amount, Bounds::NONE, change) => {
            out.push(operation_kind::ADD);
            out.extend_from_slice(&amount.to_le_bytes());
            put_change(out, change);
        }
        Operation::Add(amount, Bounds { min, max }, change) => {
            out.push(operation_kind::ADD_WITH_BOUNDS);
            out.extend_from_slice(&amount.to_le_bytes());
            out.extend_from_slice(&min.to_le_bytes());
            out.extend_from_slice(&max.to_le_bytes());
            put_change(out, change);
        }
        Operation::Check(change) => {
            out.push(operation_kind::CHECK);
            put_change(out, change);
        }
        Operation::Prepare(prepare) => {
            out.push(prepare_code(prepare));
            // `attempt` is not a count, but a random number that the lines of one attempt of the transaction share.
            out.extend_from_slice(&prepare.attempt.to_le_bytes());
            if let Some(primary) = &prepare.primary {
                put_encoded(out, primary);
            }
            put_operation(out, &prepare.line);
        }
        Operation::Resolve(step) => {
            out.push(operation_kind::RESOLVE);
            put_encoded(out, &**step);
        }
    }
}

fn prepare_code(prepare: &Prepare) -> u8 {
    let has_primary = prepare.primary.is_some();
    let kind = PREPARE_KINDS.iter().find(|kind| kind.purpose == prepare.purpose && kind.has_primary == has_primary);
    kind.expect("invariant: only a prepare that lays an intent names a primary").code
}

fn take_operation(input: &mut Bytes) -> Result<Operation, WireError> {
    let code = take_u8(input)?;
    match code {
        operation_kind::READ => Ok(Operation::Read),
        operation_kind::SETTLE => Ok(Operation::Settle),
        operation_kind::RESOLVE => Ok(Operation::Resolve(Box::new(take_encoded(input)?))),
        _ if let Some(kind) = PREPARE_KINDS.iter().find(|kind| kind.code == code) => take_prepare(input, kind),
        _ => take_line(input, code),
    }
}

fn take_prepare(input: &mut Bytes, kind: &PrepareKind) -> Result<Operation, WireError> {
    let attempt = take_u64(input)?;
    let primary = if kind.has_primary { Some(take_encoded(input)?) } else { None };
    let line_code = take_u8(input)?;
    let line = take_line(input, line_code)?;

    let prepare = Prepare { line, attempt, primary, purpose: kind.purpose };
    Ok(Operation::Prepare(Box::new(prepare)))
}

/// Takes an operation that can be a line of a transaction. The caller has already taken its code.
fn take_line(input: &mut Bytes, code: u8) -> Result<Operation, WireError> {
    match code {
        operation_kind::WRITE => Ok(Operation::Write(Box::new(take_change(input)?))),
        operation_kind::ADD => {
            let amount = take_u64(input)? as i64;
            let change = take_change(input)?;
            Ok(Operation::Add(amount, Bounds::NONE, Box::new(change)))
        }
        operation_kind::ADD_WITH_BOUNDS => {
            let amount = take_u64(input)? as i64;
            let min = take_u64(input)? as i64;
            let max = take_u64(input)? as i64;
            let change = take_change(input)?;
            Ok(Operation::Add(amount, Bounds { min, max }, Box::new(change)))
        }
        operation_kind::CHECK => Ok(Operation::Check(Box::new(take_change(input)?))),
        _ => Err(WireError::Value("operation")),
    }
}

/// Writes a part of a transaction for which the storage crate defines the encoding.
pub(super) fn put_encoded(out: &mut Vec<u8>, part: &impl Encoded) {
    put_bytes(out, &part.encode());
}

pub(super) fn take_encoded<T: Encoded>(input: &mut Bytes) -> Result<T, WireError> {
    let encoded = take_bytes(input, "intent", OBJECT_BYTES_MAX)?;
    Ok(T::decode(&encoded)?)
}

pub(super) fn put_reply(out: &mut Vec<u8>, reply: &RegisterReply) {
    match reply {
        RegisterReply::Promised => out.push(reply_kind::PROMISED),
        RegisterReply::Outvoted(round) => {
            out.push(reply_kind::OUTVOTED);
            out.extend_from_slice(&round.0.to_le_bytes());
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Read(ReadAnswer { object, acks, n, .. }))) => {
            out.extend_from_slice(&[reply_kind::READ, *acks, *n]);
            put_bytes(out, &object.encode());
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Written { write, sum })) => {
            out.push(reply_kind::WRITTEN);
            put_answer(out, write);
            put_optional_u64(out, sum.map(|sum| sum as u64));
        }
        RegisterReply::Answered(Ok(RegisterAnswer::Intent(answer))) => {
            out.push(reply_kind::INTENT);
            put_intent_answer(out, *answer);
        }
        RegisterReply::Answered(Err(failure)) => {
            out.push(reply_kind::FAILED);
            put_failure(out, failure);
        }
    }
}

pub(super) fn take_reply(input: &mut Bytes) -> Result<RegisterReply, WireError> {
    match take_u8(input)? {
        reply_kind::PROMISED => Ok(RegisterReply::Promised),
        reply_kind::OUTVOTED => Ok(RegisterReply::Outvoted(Round(take_u32(input)?))),
        reply_kind::READ => {
            let read = take_read_answer(input)?;
            Ok(RegisterReply::Answered(Ok(RegisterAnswer::Read(read))))
        }
        reply_kind::WRITTEN => {
            let write = take_answer(input)?;
            let sum = take_optional_u64(input)?.map(|sum| sum as i64);
            Ok(RegisterReply::Answered(Ok(RegisterAnswer::Written { write, sum })))
        }
        reply_kind::INTENT => {
            let answer = take_intent_answer(input)?;
            Ok(RegisterReply::Answered(Ok(RegisterAnswer::Intent(answer))))
        }
        reply_kind::FAILED => Ok(RegisterReply::Answered(Err(take_failure(input)?))),
        _ => Err(WireError::Value("kind of reply about a register")),
    }
}

fn take_read_answer(input: &mut Bytes) -> Result<ReadAnswer, WireError> {
    let acks = take_u8(input)?;
    let n = take_u8(input)?;
    let object = Object::decode(&take_object(input)?)?;
    // The last three fields are not sent. Registers use no fallbacks, and `store` would time this node's own store.
    Ok(ReadAnswer { object: Box::new(object), acks, n, sloppy: false, is_unanimous: true, store: None })
}

/// Writes the result of a step of a transaction, and the serial number of the intent if the step has laid one.
fn put_intent_answer(out: &mut Vec<u8>, answer: IntentAnswer) {
    let (code, serial) = match answer {
        IntentAnswer::Laid(serial) => (0, Some(serial)),
        IntentAnswer::Removed => (1, None),
        // The key has no intent to which the step applies.
        IntentAnswer::Gone => (2, None),
        // The transaction has already committed.
        IntentAnswer::Repeated => (3, None),
        // The line of a `Trial` would succeed.
        IntentAnswer::Holds => (4, None),
        // Like `Laid`, but the key may have forgotten that an earlier attempt has committed.
        IntentAnswer::LaidInDoubt(serial) => (5, Some(serial)),
        // A `Recall` has found that no attempt has committed.
        IntentAnswer::New => (6, None),
    };

    out.push(code);
    if let Some(IntentSerial { generation, counter }) = serial {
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

/// Takes the number that identifies one intent of a key.
fn take_serial(input: &mut Bytes) -> Result<IntentSerial, WireError> {
    let generation = Generation(take_u32(input)?);
    let counter = take_u64(input)?;
    Ok(IntentSerial { generation, counter })
}
