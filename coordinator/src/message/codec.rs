//! Encoding of peer messages: format version, kind, fields. Messages are self-delimiting, so one body can contain
//! several. An object or value is copied once, into the send buffer, and not at all when it is received.

mod answer;
mod batch;
mod edit;
mod evaluators;
mod list;
mod moved;
mod register;

use bytes::Bytes;
use rondo_ring::{NodeId, ReplicationFactor};
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, Expiration, Ttl};
use rondo_storage::versions::{CausalContext, Concurrent, Conflict, Metadata};
use smallvec::SmallVec;

use self::answer::{put_answer, put_failure, take_answer, take_failure};
use self::edit::{put_condition, take_condition};
use crate::answer::WriteAnswer;
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ForwardedWrite, Refusal, ReplicaReply, ReplicaRequest, ReplicaValue, Want};
use crate::wire::{
    CONTEXT_BYTES_MAX, OBJECT_BYTES_MAX, TEXT_BYTES_MAX, VERSION, WireError, put_bytes, put_key, put_len, take_bytes,
    take_key, take_len, take_u8, take_u16, take_u32, take_u64,
};

/// The maximum number of `Rondo-Meta-*` fields.
const USER_FIELDS_MAX: usize = 64;
/// More than the fixed fields of any message take, without key and metadata texts.
const OVERHEAD_BYTES: usize = 128;
/// The kind of a merge that has a base.
const MERGE_WITH_BASE: u8 = 10;

impl ReplicaRequest {
    /// Appends the encoded request to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes_expected());
        match self {
            Self::Merge { key, object, base, durability } => {
                let kind = if base.is_some() { MERGE_WITH_BASE } else { 1 };
                out.extend_from_slice(&[VERSION, kind, durability_code(*durability)]);
                base.iter().for_each(|digest| out.extend_from_slice(&digest.to_le_bytes()));
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Read { key, want } => {
                out.extend_from_slice(&[VERSION, 2, want_code(*want)]);
                put_key(out, key);
            }
            Self::ReadForCondition { key, want } => evaluators::put_read(out, key, *want),
            Self::MayEvaluate { key, ticket } => evaluators::put_question(out, key, *ticket),
            Self::Forward(write) => {
                out.extend_from_slice(&[VERSION, 3]);
                put_forward(out, write);
            }
            Self::List(query) => {
                out.push(VERSION);
                list::put_query(out, query);
            }
            Self::Hint { target, key, object, durability } => {
                out.extend_from_slice(&[VERSION, 5, durability_code(*durability)]);
                out.extend_from_slice(&target.0.to_le_bytes());
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Deliver { key, object } => {
                out.extend_from_slice(&[VERSION, 6]);
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Register(message) => {
                out.extend_from_slice(&[VERSION, 7]);
                register::put_message(out, message);
            }
        }
    }

    /// Takes one request off the front of `input`. After an error the rest of `input` is meaningless.
    pub fn decode(input: &mut Bytes) -> Result<Self, WireError> {
        check_version(input)?;
        match take_u8(input)? {
            kind @ (1 | MERGE_WITH_BASE) => {
                let durability = take_durability(input)?;
                let base = (kind == MERGE_WITH_BASE).then(|| take_u64(input)).transpose()?;
                let key = take_key(input)?;
                Ok(Self::Merge { key, object: take_bytes(input, "object", OBJECT_BYTES_MAX)?, base, durability })
            }
            2 => Ok(Self::Read { want: take_want(input)?, key: take_key(input)? }),
            evaluators::READ => evaluators::take_read(input),
            evaluators::MAY_EVALUATE => evaluators::take_question(input),
            3 => Ok(Self::Forward(Box::new(take_forward(input)?))),
            kind @ (list::PLAIN_QUERY | list::SELECTING_QUERY | list::SEARCHING_QUERY) => {
                Ok(Self::List(Box::new(list::take_query(kind, input)?)))
            }
            5 => {
                let (durability, target) = (take_durability(input)?, take_node(input)?);
                let key = take_key(input)?;
                let object = take_bytes(input, "object", OBJECT_BYTES_MAX)?;
                Ok(Self::Hint { target, key, object, durability })
            }
            6 => {
                let key = take_key(input)?;
                Ok(Self::Deliver { key, object: take_bytes(input, "object", OBJECT_BYTES_MAX)? })
            }
            7 => Ok(Self::Register(Box::new(register::take_message(input)?))),
            _ => Err(WireError::Value("kind of request")),
        }
    }

    /// Estimates the encoded size, never much too low. Used for the buffer, and for limits on the bytes in flight.
    pub fn bytes_expected(&self) -> usize {
        let (key, value_len) = match self {
            Self::Merge { key, object, .. } | Self::Hint { key, object, .. } | Self::Deliver { key, object } => {
                (key, object.len())
            }
            Self::Read { key, .. } | Self::ReadForCondition { key, .. } | Self::MayEvaluate { key, .. } => (key, 0),
            Self::Forward(write) => (&write.key, write.change.value_bytes()),
            Self::List(query) => return OVERHEAD_BYTES + list::query_bytes(query),
            Self::Register(message) => return register::bytes_expected(message),
        };
        OVERHEAD_BYTES + key.row().len() + value_len
    }
}

impl ReplicaReply {
    /// Appends the encoded reply to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        match self {
            Self::Merged => out.push(1),
            Self::MergedConcurrent(kept) => {
                if let Some(document) = &kept.document {
                    return put_object(out, 15, document);
                }
                out.push(11);
                put_context(out, &kept.dots);
                out.extend_from_slice(&kept.values.to_le_bytes());
            }
            Self::Value(value) => put_value(out, value),
            Self::ValueAndEvaluators { value, evaluators } => evaluators::put_named(out, value, evaluators),
            Self::MayEvaluate(may) => out.extend_from_slice(&[evaluators::MAY_EVALUATE, u8::from(*may)]),
            Self::Forwarded(Ok(answer)) => {
                out.push(if answer.sum.is_some() { 16 } else { 7 });
                put_answer(out, answer);
                answer.sum.iter().for_each(|sum| out.extend_from_slice(&sum.to_le_bytes()));
            }
            Self::Forwarded(Err(failure)) => {
                out.push(8);
                put_failure(out, failure);
            }
            Self::Refused(refusal) => out.extend_from_slice(&[9, refusal_code(*refusal)]),
            Self::Listed(page) => list::put_page(out, page),
            Self::Moved(replicas) => {
                out.push(12);
                moved::put_replicas(out, replicas);
            }
            Self::Register(reply) => {
                out.push(13);
                register::put_reply(out, reply);
            }
        }
    }

    /// Takes one reply off the front of `input`. After an error the rest of `input` is meaningless.
    pub fn decode(input: &mut Bytes) -> Result<Self, WireError> {
        check_version(input)?;
        let value = match take_u8(input)? {
            1 => return Ok(Self::Merged),
            7 => return Ok(Self::Forwarded(Ok(take_answer(input)?))),
            8 => return Ok(Self::Forwarded(Err(take_failure(input)?))),
            9 => return Ok(Self::Refused(take_refusal(input)?)),
            kind @ (list::PLAIN_PAGE | list::SKIPPING_PAGE | list::SEARCHED_PAGE) => {
                return Ok(Self::Listed(Box::new(list::take_page(kind, input)?)));
            }
            11 => {
                let kept = Concurrent { dots: take_context(input)?, values: take_u32(input)?, document: None };
                return Ok(Self::MergedConcurrent(Box::new(kept)));
            }
            12 => return Ok(Self::Moved(Box::new(moved::take_replicas(input)?))),
            13 => return Ok(Self::Register(register::take_reply(input)?)),
            15 => {
                let document = Some(take_bytes(input, "object", OBJECT_BYTES_MAX)?);
                let kept = Concurrent { dots: CausalContext::default(), values: 0, document };
                return Ok(Self::MergedConcurrent(Box::new(kept)));
            }
            16 => {
                let answer = take_answer(input)?;
                return Ok(Self::Forwarded(Ok(WriteAnswer { sum: Some(take_u64(input)? as i64), ..answer })));
            }
            evaluators::READ => return evaluators::take_named(input),
            evaluators::MAY_EVALUATE => return evaluators::take_permission(input),
            kind => take_value(kind, input)?,
        };
        Ok(Self::Value(value))
    }
}

fn want_code(want: Want) -> u8 {
    match want {
        Want::Object => 0,
        Want::Digest => 1,
        Want::Hinted => 2,
    }
}

fn take_want(input: &mut Bytes) -> Result<Want, WireError> {
    match take_u8(input)? {
        0 => Ok(Want::Object),
        1 => Ok(Want::Digest),
        2 => Ok(Want::Hinted),
        _ => Err(WireError::Value("kind of read")),
    }
}

/// Writes the kind of the reply, and then its fields.
fn put_value(out: &mut Vec<u8>, value: &ReplicaValue) {
    match value {
        ReplicaValue::Missing => out.push(2),
        ReplicaValue::Digest(digest) => {
            out.push(3);
            out.extend_from_slice(&digest.to_le_bytes());
        }
        ReplicaValue::Object(object) => put_object(out, 4, object),
        ReplicaValue::Unknown(None) => out.push(5),
        ReplicaValue::Unknown(Some(object)) => put_object(out, 6, object),
    }
}

fn take_value(kind: u8, input: &mut Bytes) -> Result<ReplicaValue, WireError> {
    match kind {
        2 => Ok(ReplicaValue::Missing),
        3 => Ok(ReplicaValue::Digest(take_u64(input)?)),
        4 => Ok(ReplicaValue::Object(take_bytes(input, "object", OBJECT_BYTES_MAX)?)),
        5 => Ok(ReplicaValue::Unknown(None)),
        6 => Ok(ReplicaValue::Unknown(Some(take_bytes(input, "object", OBJECT_BYTES_MAX)?))),
        _ => Err(WireError::Value("kind of reply")),
    }
}

fn check_version(input: &mut Bytes) -> Result<(), WireError> {
    match take_u8(input)? {
        VERSION => Ok(()),
        other => Err(WireError::Version(other)),
    }
}

fn put_object(out: &mut Vec<u8>, kind: u8, object: &[u8]) {
    out.reserve(object.len() + OVERHEAD_BYTES);
    out.push(kind);
    put_bytes(out, object);
}

fn durability_code(durability: Durability) -> u8 {
    match durability {
        Durability::Fsync => 0,
        Durability::Interval => 1,
    }
}

fn take_durability(input: &mut Bytes) -> Result<Durability, WireError> {
    durability_of(take_u8(input)?)
}

fn durability_of(code: u8) -> Result<Durability, WireError> {
    match code {
        0 => Ok(Durability::Fsync),
        1 => Ok(Durability::Interval),
        _ => Err(WireError::Value("durability")),
    }
}

fn take_node(input: &mut Bytes) -> Result<NodeId, WireError> {
    let low = u128::from(take_u64(input)?);
    Ok(NodeId(low | u128::from(take_u64(input)?) << 64))
}

fn put_context(out: &mut Vec<u8>, context: &CausalContext) {
    put_len(out, context.encoded_len());
    context.encode_into(out);
}

fn take_context(input: &mut Bytes) -> Result<CausalContext, WireError> {
    Ok(CausalContext::decode(&take_bytes(input, "context", CONTEXT_BYTES_MAX)?)?)
}

const HAS_CONTEXT: u8 = 1;
const HAS_VALUE: u8 = 2;
const BLIND_SIBLING: u8 = 4;
const LAST_WRITER: u8 = 8;
const HAS_CONDITION: u8 = 16;
const HAS_TTL: u8 = 32;
const SLOPPY: u8 = 64;
const FIRST: u8 = 128;

/// In the byte of a change's durability: an edit follows the value.
const HAS_EDIT: u8 = 128;
/// In the same byte: the change repeats a request, and the time of its first attempt follows.
const REPEATED: u8 = 64;
/// In the same byte: the change ends with its series.
const IN_SERIES: u8 = 32;
/// In the same byte: the client itself has repeated the request.
const RESENT: u8 = 16;
/// In the same byte: the change has the receipts that its context cites.
const CITING: u8 = 8;
/// In the same byte: the fingerprint of the request comes last.
const FINGERPRINTED: u8 = 4;
/// In the same byte: what only the line of a batch has follows all that.
const OF_BATCH: u8 = 2;

fn second_flags(change: &Change) -> u8 {
    let attempt = &change.attempt;
    let flags = [
        (HAS_EDIT, change.edit.is_some()),
        (REPEATED, attempt.is_repeated),
        (IN_SERIES, attempt.series.is_some()),
        (RESENT, attempt.is_resent),
        (CITING, !attempt.citations.is_empty()),
        (FINGERPRINTED, attempt.fingerprint.is_some()),
        (OF_BATCH, batch::has_parts(change)),
    ];
    flags.iter().filter(|(_, is_set)| *is_set).fold(durability_code(change.durability), |all, (flag, _)| all | flag)
}

/// The flags of a change. The two highest bits are free for the message that contains it.
fn change_flags(change: &Change) -> u8 {
    let mut flags = 0;
    flags |= if change.context.is_some() { HAS_CONTEXT } else { 0 };
    flags |= if change.value.is_some() { HAS_VALUE } else { 0 };
    flags |= if change.blind == BlindPut::Sibling { BLIND_SIBLING } else { 0 };
    flags |= if change.conflict == Conflict::Lww { LAST_WRITER } else { 0 };
    flags |= if change.condition.is_some() { HAS_CONDITION } else { 0 };
    flags | if change.ttl.is_some() { HAS_TTL } else { 0 }
}

fn put_forward(out: &mut Vec<u8>, write: &ForwardedWrite) {
    let change = &write.change;
    let mut flags = change_flags(change);
    flags |= if write.quorum == QuorumKind::Sloppy { SLOPPY } else { 0 };
    flags |= if write.is_first { FIRST } else { 0 };
    out.extend_from_slice(&[flags, second_flags(change), write.n.get(), write.w.code()]);
    out.extend_from_slice(&write.remaining_ms.to_le_bytes());
    out.extend_from_slice(&write.start_within_ms.to_le_bytes());
    out.extend_from_slice(&change.siblings_max.to_le_bytes());
    put_key(out, &write.key);
    put_content(out, change);
}

/// Writes the parts of a change whose length varies.
fn put_content(out: &mut Vec<u8>, change: &Change) {
    // An earlier release ignores the fixed time and counts the TTL from the write.
    put_metadata(out, &change.metadata, change.ttl.map_or(0, |ttl| ttl.until_us));
    change.ttl.iter().for_each(|expiration| out.extend_from_slice(&expiration.ttl.seconds().to_le_bytes()));
    change.condition.iter().for_each(|condition| put_condition(out, condition));
    change.context.iter().for_each(|context| put_context(out, context));
    change.value.iter().for_each(|value| put_bytes(out, value));
    change.edit.iter().for_each(|edit| edit::put_edit(out, edit));
    edit::put_attempt(out, &change.attempt);
    batch::put_parts(out, change);
}

fn take_forward(input: &mut Bytes) -> Result<ForwardedWrite, WireError> {
    let (flags, second) = (take_u8(input)?, take_u8(input)?);
    let n = ReplicationFactor::new(take_u8(input)?).map_err(|_| WireError::Value("n"))?;
    let w = ConsistencyLevel::from_code(take_u8(input)?).ok_or(WireError::Value("w"))?;
    let (remaining_ms, start_within_ms) = (take_u32(input)?, take_u32(input)?);
    let siblings_max = take_u16(input)?;
    let key = take_key(input)?;
    let change = take_content(input, flags, second, siblings_max)?;
    let quorum = if flags & SLOPPY != 0 { QuorumKind::Sloppy } else { QuorumKind::Strict };
    let is_first = flags & FIRST != 0;
    Ok(ForwardedWrite { key, change, n, w, quorum, remaining_ms, start_within_ms, is_first, is_local: false })
}

fn put_change(out: &mut Vec<u8>, change: &Change) {
    out.extend_from_slice(&[change_flags(change), second_flags(change)]);
    out.extend_from_slice(&change.siblings_max.to_le_bytes());
    put_content(out, change);
}

fn take_change(input: &mut Bytes) -> Result<Change, WireError> {
    let (flags, second, siblings_max) = (take_u8(input)?, take_u8(input)?, take_u16(input)?);
    take_content(input, flags, second, siblings_max)
}

fn take_content(input: &mut Bytes, flags: u8, second: u8, siblings_max: u16) -> Result<Change, WireError> {
    let mut metadata = take_metadata(input)?;
    let until_us = std::mem::take(&mut metadata.expires_us);
    let ttl = (flags & HAS_TTL != 0).then(|| take_ttl(input)).transpose()?;
    let ttl = ttl.map(|ttl| Expiration { ttl, until_us });
    let condition = (flags & HAS_CONDITION != 0).then(|| take_condition(input)).transpose()?;
    let context = (flags & HAS_CONTEXT != 0).then(|| take_context(input)).transpose()?;
    let value = (flags & HAS_VALUE != 0).then(|| take_bytes(input, "value", OBJECT_BYTES_MAX)).transpose()?;
    let blind = if flags & BLIND_SIBLING != 0 { BlindPut::Sibling } else { BlindPut::Overwrite };
    let conflict = if flags & LAST_WRITER != 0 { Conflict::Lww } else { Conflict::Siblings };
    let take_edit = || edit::take_edit(input, value.as_deref().unwrap_or_default()).map(Box::new);
    let edit = (second & HAS_EDIT != 0).then(take_edit).transpose()?;
    let attempt = edit::take_attempt(input, second)?;
    let durability =
        durability_of(second & !(HAS_EDIT | REPEATED | RESENT | CITING | IN_SERIES | FINGERPRINTED | OF_BATCH))?;
    let change = Change {
        edit,
        context,
        blind,
        conflict,
        condition,
        value,
        metadata,
        ttl,
        siblings_max,
        durability,
        attempt,
        findings: Default::default(),
        beside: None,
    };
    if second & OF_BATCH == 0 { Ok(change) } else { batch::take_parts(input, change) }
}

fn take_ttl(input: &mut Bytes) -> Result<Ttl, WireError> {
    Ttl::new(take_u32(input)?.into()).map_err(|_| WireError::Value("ttl"))
}

fn put_metadata(out: &mut Vec<u8>, metadata: &Metadata, expires_us: u64) {
    for number in [metadata.modified_us, expires_us, metadata.write_id] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    put_bytes(out, &metadata.content_type);
    put_bytes(out, &metadata.content_encoding);
    put_len(out, metadata.user.len());
    for (name, value) in &metadata.user {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

fn take_metadata(input: &mut Bytes) -> Result<Metadata, WireError> {
    let (modified_us, expires_us, write_id) = (take_u64(input)?, take_u64(input)?, take_u64(input)?);
    if write_id == 0 {
        return Err(WireError::Value("write id"));
    }
    let content_type = take_bytes(input, "content type", TEXT_BYTES_MAX)?;
    let content_encoding = take_bytes(input, "content encoding", TEXT_BYTES_MAX)?;
    let len = take_len(input)?;
    if len > USER_FIELDS_MAX {
        return Err(WireError::TooLong { what: "user metadata", len, max: USER_FIELDS_MAX });
    }
    let mut user = SmallVec::with_capacity(len);
    for _ in 0..len {
        let name = take_bytes(input, "metadata name", TEXT_BYTES_MAX)?;
        user.push((name, take_bytes(input, "metadata value", TEXT_BYTES_MAX)?));
    }
    Ok(Metadata { content_type, content_encoding, user, modified_us, expires_us, write_id, ..Metadata::default() })
}

/// All refusals, in the order of their codes.
const REFUSALS: [Refusal; 6] =
    [Refusal::LowDisk, Refusal::Busy, Refusal::NotReplica, Refusal::Expired, Refusal::Damaged, Refusal::Storage];

fn refusal_code(refusal: Refusal) -> u8 {
    match refusal {
        Refusal::LowDisk => 0,
        Refusal::Busy => 1,
        Refusal::NotReplica => 2,
        Refusal::Expired => 3,
        Refusal::Damaged => 4,
        Refusal::Storage => 5,
    }
}

fn take_refusal(input: &mut Bytes) -> Result<Refusal, WireError> {
    REFUSALS.get(usize::from(take_u8(input)?)).copied().ok_or(WireError::Value("refusal"))
}
