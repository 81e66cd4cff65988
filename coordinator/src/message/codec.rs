//! The binary encoding of the requests that a coordinator sends to a replica, and of the replies.
//!
//! The peer connections call `encode_into` and `decode`. A message consists of the format version, a byte for its kind,
//! and the fields of that kind (docs/internals/peers.md). The decoder can tell where a message ends, so one body can
//! contain several. An object or value is copied once, into the send buffer, and not at all when it is received.
//!
//! Here and in the submodules, `put_x` appends an `x` to the output, and `take_x` removes one from the front of the
//! input. Nodes of different releases talk to each other during an upgrade. A message that needs a new field therefore
//! gets a new kind or flag, and keeps its old encoding when the field is absent.

mod answer;
mod batch;
mod change;
mod edit;
mod evaluators;
mod list;
mod moved;
mod register;

use bytes::Bytes;
use rondo_ring::{NodeId, ReplicationFactor};
use rondo_storage::engine::Durability;
use rondo_storage::versions::{CausalContext, ConcurrentValues};

use self::answer::{put_answer, put_failure, take_answer, take_failure};
use crate::answer::WriteAnswer;
use crate::message::{Refusal, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent};
use crate::wire::{
    CONTEXT_BYTES_MAX, OBJECT_BYTES_MAX, VERSION, WireError, put_bytes, put_key, put_len, take_bytes, take_key,
    take_u8, take_u32, take_u64,
};

/// An upper bound for the fixed fields of any message. It does not include the key or the metadata texts.
const OVERHEAD_BYTES: usize = 128;

/// The byte that identifies a request.
///
/// | kind | asks the replica to |
/// |---|---|
/// | `MERGE` | merge an object into its row |
/// | `MERGE_WITH_BASE` | do the same; it also has the digest of the coordinator's earlier row, to speed that up |
/// | `READ` | return its object, the object's digest, or its hints for the key |
/// | `FORWARD` | coordinate a client's write |
/// | `HINT` | keep an object for another replica, which is unreachable |
/// | `DELIVER` | merge an object that was kept for it as a hint |
/// | `REGISTER` | take part in a request on a linearizable key |
///
/// The module `list` defines the kinds for listings. `evaluators` defines those by which two nodes avoid evaluating
/// conditional writes of one key at once: `ReadForCondition` and `MayEvaluate`. Its constants, such as
/// `evaluators::READ`, are not the ones of the same name here.
mod request_kind {
    pub(super) const MERGE: u8 = 1;
    pub(super) const READ: u8 = 2;
    pub(super) const FORWARD: u8 = 3;
    pub(super) const HINT: u8 = 5;
    pub(super) const DELIVER: u8 = 6;
    pub(super) const REGISTER: u8 = 7;
    pub(super) const MERGE_WITH_BASE: u8 = 10;
}

/// The byte that identifies a reply. The modules `list` and `evaluators` define further kinds.
///
/// `MISSING` to `UNKNOWN_WITH_OBJECT` answer a read. *Unknown* means that the replica may lack writes of the key, so
/// that its reply does not count towards R. `MOVED` refuses a request that was planned for other replicas, and names
/// the present ones.
mod reply_kind {
    pub(super) const MERGED: u8 = 1;
    pub(super) const MISSING: u8 = 2;
    pub(super) const DIGEST: u8 = 3;
    pub(super) const OBJECT: u8 = 4;
    pub(super) const UNKNOWN: u8 = 5;
    pub(super) const UNKNOWN_WITH_OBJECT: u8 = 6;
    pub(super) const FORWARD_SUCCEEDED: u8 = 7;
    pub(super) const FORWARD_FAILED: u8 = 8;
    pub(super) const REFUSED: u8 = 9;
    pub(super) const MERGED_WITH_DOTS: u8 = 11;
    pub(super) const MOVED: u8 = 12;
    pub(super) const REGISTER: u8 = 13;
    pub(super) const MERGED_WITH_DOCUMENT: u8 = 15;
    pub(super) const FORWARD_SUCCEEDED_WITH_SUM: u8 = 16;
}

impl ReplicaRequest {
    /// Appends the encoded request to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes_expected());

        match self {
            Self::Merge { key, object, base, durability } => {
                let kind = if base.is_some() { request_kind::MERGE_WITH_BASE } else { request_kind::MERGE };
                out.extend_from_slice(&[VERSION, kind, durability_code(*durability)]);
                if let Some(digest) = base {
                    out.extend_from_slice(&digest.to_le_bytes());
                }
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Read { key, want } => {
                out.extend_from_slice(&[VERSION, request_kind::READ, want_code(*want)]);
                put_key(out, key);
            }
            // These two functions write the version and the kind themselves.
            Self::ReadForCondition { key, want } => evaluators::put_read(out, key, *want),
            Self::MayEvaluate { key, ticket } => evaluators::put_permission_request(out, key, *ticket),
            Self::Forward(write) => {
                out.extend_from_slice(&[VERSION, request_kind::FORWARD]);
                change::put_forward(out, write);
            }
            Self::List(query) => {
                out.push(VERSION);
                // This writes the kind, which depends on the features that the query uses.
                list::put_query(out, query);
            }
            Self::Hint { target, key, object, durability } => {
                out.extend_from_slice(&[VERSION, request_kind::HINT, durability_code(*durability)]);
                out.extend_from_slice(&target.0.to_le_bytes());
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Deliver { key, object } => {
                out.extend_from_slice(&[VERSION, request_kind::DELIVER]);
                put_key(out, key);
                put_bytes(out, object);
            }
            Self::Register(message) => {
                out.extend_from_slice(&[VERSION, request_kind::REGISTER]);
                register::put_message(out, message);
            }
        }
    }

    /// Takes one request off the front of `input`. After an error the rest of `input` is meaningless.
    pub fn decode(input: &mut Bytes) -> Result<Self, WireError> {
        check_version(input)?;

        let kind = take_u8(input)?;
        match kind {
            request_kind::MERGE | request_kind::MERGE_WITH_BASE => {
                let durability = take_durability(input)?;
                let base = if kind == request_kind::MERGE_WITH_BASE { Some(take_u64(input)?) } else { None };
                let key = take_key(input)?;
                let object = take_object(input)?;
                Ok(Self::Merge { key, object, base, durability })
            }
            request_kind::READ => {
                let want = take_want(input)?;
                let key = take_key(input)?;
                Ok(Self::Read { key, want })
            }
            evaluators::READ => evaluators::take_read(input),
            evaluators::MAY_EVALUATE => evaluators::take_permission_request(input),
            request_kind::FORWARD => Ok(Self::Forward(Box::new(change::take_forward(input)?))),
            list::PLAIN_QUERY | list::SELECTING_QUERY | list::SEARCHING_QUERY => {
                let query = list::take_query(kind, input)?;
                Ok(Self::List(Box::new(query)))
            }
            request_kind::HINT => {
                let durability = take_durability(input)?;
                let target = take_node(input)?;
                let key = take_key(input)?;
                let object = take_object(input)?;
                Ok(Self::Hint { target, key, object, durability })
            }
            request_kind::DELIVER => {
                let key = take_key(input)?;
                let object = take_object(input)?;
                Ok(Self::Deliver { key, object })
            }
            request_kind::REGISTER => Ok(Self::Register(Box::new(register::take_message(input)?))),
            _ => Err(WireError::Value("kind of request")),
        }
    }

    /// Estimates the encoded size, to reserve a buffer and to limit the bytes in flight. It is not an upper bound, but
    /// is never far below the true size.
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
            Self::Merged => out.push(reply_kind::MERGED),
            // The replica holds versions that the sender has not seen. It sends their dots and the number of live
            // values among them or, for a document, the whole envelope.
            Self::MergedConcurrent(concurrent) => match &concurrent.document {
                Some(document) => put_kind_and_object(out, reply_kind::MERGED_WITH_DOCUMENT, document),
                None => {
                    out.push(reply_kind::MERGED_WITH_DOTS);
                    put_context(out, &concurrent.dots);
                    out.extend_from_slice(&concurrent.values.to_le_bytes());
                }
            },
            Self::Value(value) => put_value(out, value),
            Self::ValueAndEvaluators { value, evaluators } => {
                evaluators::put_value_and_evaluators(out, value, evaluators);
            }
            Self::MayEvaluate(is_permitted) => {
                out.extend_from_slice(&[evaluators::MAY_EVALUATE, u8::from(*is_permitted)]);
            }
            // Only an increment has a sum: the new total.
            Self::Forwarded(Ok(answer)) => match answer.sum {
                Some(sum) => {
                    out.push(reply_kind::FORWARD_SUCCEEDED_WITH_SUM);
                    put_answer(out, answer);
                    out.extend_from_slice(&sum.to_le_bytes());
                }
                None => {
                    out.push(reply_kind::FORWARD_SUCCEEDED);
                    put_answer(out, answer);
                }
            },
            Self::Forwarded(Err(failure)) => {
                out.push(reply_kind::FORWARD_FAILED);
                put_failure(out, failure);
            }
            Self::Refused(refusal) => out.extend_from_slice(&[reply_kind::REFUSED, refusal_code(*refusal)]),
            Self::Listed(page) => list::put_page(out, page),
            Self::Moved(replicas) => {
                out.push(reply_kind::MOVED);
                moved::put_replicas(out, replicas);
            }
            Self::Register(reply) => {
                out.push(reply_kind::REGISTER);
                register::put_reply(out, reply);
            }
        }
    }

    /// Takes one reply off the front of `input`. After an error the rest of `input` is meaningless.
    pub fn decode(input: &mut Bytes) -> Result<Self, WireError> {
        check_version(input)?;

        let kind = take_u8(input)?;
        match kind {
            reply_kind::MERGED => Ok(Self::Merged),
            reply_kind::MERGED_WITH_DOTS => {
                let dots = take_context(input)?;
                let values = take_u32(input)?;
                let concurrent = ConcurrentValues { dots, values, document: None };
                Ok(Self::MergedConcurrent(Box::new(concurrent)))
            }
            reply_kind::MERGED_WITH_DOCUMENT => {
                let document = Some(take_object(input)?);
                let concurrent = ConcurrentValues { dots: CausalContext::default(), values: 0, document };
                Ok(Self::MergedConcurrent(Box::new(concurrent)))
            }
            reply_kind::FORWARD_SUCCEEDED => Ok(Self::Forwarded(Ok(take_answer(input)?))),
            reply_kind::FORWARD_SUCCEEDED_WITH_SUM => {
                let answer = take_answer(input)?;
                let sum = take_u64(input)? as i64;
                Ok(Self::Forwarded(Ok(WriteAnswer { sum: Some(sum), ..answer })))
            }
            reply_kind::FORWARD_FAILED => Ok(Self::Forwarded(Err(take_failure(input)?))),
            reply_kind::REFUSED => Ok(Self::Refused(take_refusal(input)?)),
            list::PLAIN_PAGE | list::SKIPPING_PAGE | list::SEARCHED_PAGE => {
                let page = list::take_page(kind, input)?;
                Ok(Self::Listed(Box::new(page)))
            }
            reply_kind::MOVED => Ok(Self::Moved(Box::new(moved::take_replicas(input)?))),
            reply_kind::REGISTER => Ok(Self::Register(register::take_reply(input)?)),
            evaluators::READ => evaluators::take_value_and_evaluators(input),
            evaluators::MAY_EVALUATE => evaluators::take_permission(input),
            // The remaining kinds are the replies to a read. `take_value` rejects any other.
            _ => Ok(Self::Value(take_value(kind, input)?)),
        }
    }
}

fn check_version(input: &mut Bytes) -> Result<(), WireError> {
    match take_u8(input)? {
        VERSION => Ok(()),
        other => Err(WireError::Version(other)),
    }
}

fn want_code(want: ReplyContent) -> u8 {
    match want {
        ReplyContent::Object => 0,
        ReplyContent::Digest => 1,
        ReplyContent::Hinted => 2,
    }
}

fn take_want(input: &mut Bytes) -> Result<ReplyContent, WireError> {
    match take_u8(input)? {
        0 => Ok(ReplyContent::Object),
        1 => Ok(ReplyContent::Digest),
        2 => Ok(ReplyContent::Hinted),
        _ => Err(WireError::Value("kind of read")),
    }
}

/// Writes the reply to a read, including its kind.
fn put_value(out: &mut Vec<u8>, value: &ReplicaValue) {
    match value {
        ReplicaValue::Missing => out.push(reply_kind::MISSING),
        ReplicaValue::Digest(digest) => {
            out.push(reply_kind::DIGEST);
            out.extend_from_slice(&digest.to_le_bytes());
        }
        ReplicaValue::Object(object) => put_kind_and_object(out, reply_kind::OBJECT, object),
        ReplicaValue::Unknown(None) => out.push(reply_kind::UNKNOWN),
        ReplicaValue::Unknown(Some(object)) => put_kind_and_object(out, reply_kind::UNKNOWN_WITH_OBJECT, object),
    }
}

/// Takes the reply to a read. The caller has already taken its kind.
fn take_value(kind: u8, input: &mut Bytes) -> Result<ReplicaValue, WireError> {
    match kind {
        reply_kind::MISSING => Ok(ReplicaValue::Missing),
        reply_kind::DIGEST => Ok(ReplicaValue::Digest(take_u64(input)?)),
        reply_kind::OBJECT => Ok(ReplicaValue::Object(take_object(input)?)),
        reply_kind::UNKNOWN => Ok(ReplicaValue::Unknown(None)),
        reply_kind::UNKNOWN_WITH_OBJECT => Ok(ReplicaValue::Unknown(Some(take_object(input)?))),
        _ => Err(WireError::Value("kind of reply")),
    }
}

fn put_kind_and_object(out: &mut Vec<u8>, kind: u8, object: &[u8]) {
    out.reserve(object.len() + OVERHEAD_BYTES);
    out.push(kind);
    put_bytes(out, object);
}

/// Takes an envelope, without decoding it.
fn take_object(input: &mut Bytes) -> Result<Bytes, WireError> {
    take_bytes(input, "object", OBJECT_BYTES_MAX)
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

fn take_n(input: &mut Bytes) -> Result<ReplicationFactor, WireError> {
    let n = take_u8(input)?;
    ReplicationFactor::new(n).map_err(|_| WireError::Value("n"))
}

fn take_node(input: &mut Bytes) -> Result<NodeId, WireError> {
    let low = u128::from(take_u64(input)?);
    let high = u128::from(take_u64(input)?);
    Ok(NodeId(low | (high << 64)))
}

fn put_context(out: &mut Vec<u8>, context: &CausalContext) {
    put_len(out, context.encoded_len());
    context.encode_into(out);
}

fn take_context(input: &mut Bytes) -> Result<CausalContext, WireError> {
    let encoded = take_bytes(input, "context", CONTEXT_BYTES_MAX)?;
    Ok(CausalContext::decode(&encoded)?)
}

/// Returns the flag if it is set, and 0 otherwise. The results for several flags are combined with `|`.
fn flag_if(flag: u8, is_set: bool) -> u8 {
    if is_set { flag } else { 0 }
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
    let code = usize::from(take_u8(input)?);
    REFUSALS.get(code).copied().ok_or(WireError::Value("refusal"))
}
