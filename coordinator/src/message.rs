//! The requests that a coordinator sends to replicas, and their replies.
//!
//! A request's state machine asks the server to send a [`ReplicaRequest`], and gets back either a [`ReplicaReply`] or a
//! [`ReplicaError`]. The messages for linearizable buckets are in `message/register.rs`, and the encoding of all messages
//! is in `message/codec.rs`.
//!
//! A usual write is a `Merge` to each replica, and a usual read is a `Read`. The other requests that carry a write are:
//!
//! | request | from | to | the receiver |
//! |---|---|---|---|
//! | `Forward` | the node that the client asked | a replica | becomes the coordinator |
//! | `Hint` | the coordinator | a fallback | keeps the write for a replica that is away |
//! | `Deliver` | a node that has kept a hint | the replica that was away | merges the write |
//!
//! Each request travels with the epoch for which it was *planned*: that of the topology from which its sender chose the
//! replicas. If it was planned at epoch 7 and the partition has moved at epoch 8, a replica that knows this replies
//! `Moved`, and names the current replicas.

mod codec;
pub(crate) mod register;
mod replica;

use std::num::NonZeroU64;

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Change, ListPage, ListRange};
use rondo_storage::versions::ConcurrentValues;

use crate::Now;
use crate::answer::{Failure, WriteAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::evaluators::{Evaluator, Ticket};
pub use crate::replicas::{MovedReplicas, ZonedNode};
use register::{RegisterMessage, RegisterReply};

/// One operation on one replica.
#[derive(Clone, Debug)]
pub enum ReplicaRequest {
    /// Merge this envelope. Answered with `Merged` once it is durable.
    Merge {
        /// The key to merge into.
        key: Key,
        /// The envelope to merge.
        object: Bytes,
        /// The digest of the coordinator's row before the write. A replica whose row has this digest can merge faster,
        /// without decoding the row's receipts. Only from cluster version 10 on.
        base: Option<u64>,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Read the key from the replica's store.
    Read {
        /// The key to read.
        key: Key,
        /// Whether to return the whole object or its digest.
        want: ReplyContent,
    },
    /// Like `Read`, from a node that is about to evaluate the condition of a write. The replica records the sender as
    /// an [evaluator](crate::evaluators) of the key, and replies with any others. The sender can then ask those with
    /// `MayEvaluate`, so that two nodes do not evaluate conditions at once. Only from cluster version 11 on.
    ReadForCondition {
        /// The key to read.
        key: Key,
        /// Whether to return the whole object or its digest.
        want: ReplyContent,
    },
    /// Say whether the sender may evaluate a condition, or has to wait for a conditional write that the receiver is
    /// coordinating. Only from cluster version 11 on.
    MayEvaluate {
        /// The key of the sender's write.
        key: Key,
        /// The number that orders that write among others. Of two competing writes, the one with the lower ticket goes
        /// first.
        ticket: Ticket,
    },
    /// Coordinate this client's write. Sent by a node that must not do so itself, usually because it is not a replica.
    Forward(Box<ForwardedWrite>),
    /// List keys that the replica holds.
    List(Box<ListQuery>),
    /// Keep this envelope as a hint for a replica that cannot be reached. Answered with `Merged` once it is durable.
    Hint {
        /// The replica that missed the write.
        target: NodeId,
        /// The key of the write.
        key: Key,
        /// The envelope to deliver.
        object: Bytes,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Deliver a hint: merge this envelope, which was kept while the replica was away. Answered as a `Merge` with
    /// fsync. Refused as `Busy` while the replica is busy with client requests.
    Deliver {
        /// The key of the write.
        key: Key,
        /// The envelope to merge.
        object: Bytes,
    },
    /// An operation on a key of a linearizable bucket.
    Register(Box<RegisterMessage>),
}

impl ReplicaRequest {
    /// Returns the bucket, and the key or the prefix of the keys that the request is about.
    pub fn subject(&self) -> (&str, &str) {
        match self {
            Self::Merge { key, .. } | Self::Read { key, .. } | Self::Hint { key, .. } | Self::Deliver { key, .. } => {
                (key.bucket(), key.key())
            }
            Self::ReadForCondition { key, .. } | Self::MayEvaluate { key, .. } => (key.bucket(), key.key()),
            Self::Forward(write) => (write.key.bucket(), write.key.key()),
            Self::List(query) => (&query.range.bucket, &query.range.selection.prefix),
            Self::Register(message) => message.subject(),
        }
    }
}

/// What a `Read` or a `List` returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyContent {
    /// The envelope, or the page.
    Object,
    /// Its digest, as a [`ReplicaValue::Digest`].
    Digest,
    /// Like `Object`, but taken from the hints that the node keeps for other nodes.
    Hinted,
}

/// A request for one page of a listing from one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListQuery {
    /// The keys to list.
    pub range: ListRange,
    /// The maximum number of rows. A replica may return fewer.
    pub rows_max: u32,
    /// What to return. Only the listing of a group asks for a digest or for hints. That needs cluster version 9.
    pub want: ReplyContent,
}

impl ListQuery {
    /// The maximum number of keys in [`ListRange::keys`].
    pub const KEYS_MAX: usize = 256;

    /// Returns true if one of the query's partitions has moved since the epoch for which the query was planned.
    ///
    /// The replica then refuses the page, and the listing continues with the current replicas (C15). The replica must
    /// call this with its newest view, after it has read the page, because the partition may move during the read.
    pub fn has_moved(&self, view: &View, planned: Epoch) -> bool {
        let n = view.topology().n();
        // `accepts_read` is true if the partition has had its present replicas since `planned` or earlier.
        let accepts_read = |partition| view.placement_of(partition, n).accepts_read(planned);
        !self.range.partitions.iter().all(accepts_read)
    }
}

/// The sender of a write request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this node. The random id names the request if it is forwarded.
    Client {
        /// The id by which replicas recognise two forwarded attempts as one write.
        write_id: NonZeroU64,
    },
    /// Another node, which forwarded the write. This node coordinates it or refuses, and never forwards it again (C1).
    Peer {
        /// Until this time no other node is asked to carry out the same request. It equals `begin_until` for a first
        /// attempt, and is zero if the sender has already asked another replica. `Now` is a time on this node's clock.
        exclusive_until: Now,
        /// The latest time to begin. If the write began later, it could replace what the client has written since.
        begin_until: Now,
    },
}

/// A client's write on its way to the replica that coordinates it. The node that the client asked has already applied the
/// bucket's properties and the request's headers.
#[derive(Clone, Debug)]
pub struct ForwardedWrite {
    /// The key to write.
    pub key: Key,
    /// The write. Its `metadata.write_id` is not 0.
    pub change: Change,
    /// The N with which the bucket began, which is not the N in force after a resize. The receiver derives that from
    /// this one and its topology.
    pub n: ReplicationFactor,
    /// W as a level rather than a count, because the replica resolves it in its own view.
    pub w: ConsistencyLevel,
    /// The nodes that count towards W. With `Sloppy` a node that is not a replica coordinates the write too: it receives
    /// the write only if no replica can be reached.
    pub quorum: QuorumKind,
    /// The time left until the client's deadline when this was sent, in ms.
    pub remaining_ms: u32,
    /// The time after sending within which the replica must begin, in ms. If it begins later, because it was stopped or
    /// the request was queued, it refuses with [`Refusal::Expired`]. By then another replica has been asked, and a late
    /// blind write could replace a newer one.
    pub start_within_ms: u32,
    /// True if this is the first attempt that can take effect: no replica that was asked before can have begun the
    /// write.
    pub is_first: bool,
    /// True if the write waits for no other region or zone, and so must not queue behind one that does. Only the
    /// sender's connections use this field, so it is not encoded.
    pub is_local: bool,
}

/// A replica's reply.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each request on a register an allocation")]
pub enum ReplicaReply {
    /// The merge is durable.
    Merged,
    /// The merge is durable. The replica also holds these versions, which the sender has never seen.
    MergedConcurrent(Box<ConcurrentValues>),
    /// The reply to `Read`.
    Value(ReplicaValue),
    /// The reply to `ReadForCondition`, if other nodes have recently evaluated conditions on the key. Otherwise the
    /// reply is `Value`.
    ValueAndEvaluators {
        /// What the replica holds.
        value: ReplicaValue,
        /// The other nodes that have evaluated conditions.
        evaluators: Vec<Evaluator>,
    },
    /// The reply to `MayEvaluate`: true if the sender may go ahead, false if it has to ask again.
    MayEvaluate(bool),
    /// The reply to `Forward`.
    Forwarded(Result<WriteAnswer, Failure>),
    /// The reply to `List`.
    Listed(Box<ListPage>),
    /// The replica refused the request.
    Refused(Refusal),
    /// The replica refused a merge or a read that was planned for other replicas. Nothing was done.
    Moved(Box<MovedReplicas>),
    /// A reply that only a `Register` request can get.
    Register(RegisterReply),
}

/// What a replica holds for a key, and whether that counts towards R.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaValue {
    /// The replica holds nothing. Counts towards R.
    Missing,
    /// The digest of the envelope. Counts towards R.
    Digest(u64),
    /// The envelope. Counts towards R.
    Object(Bytes),
    /// The copy is damaged, or may lack writes. Does not count towards R. Carries the envelope if it could be read.
    Unknown(Option<Bytes>),
}

/// Why a replica refused a request. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The replica's disk is nearly full, or it has reached its limit of hints.
    LowDisk,
    /// The replica has too many requests in flight.
    Busy,
    /// The node is not a replica of the key in its own layout.
    NotReplica,
    /// A forwarded write could not begin within its `start_within_ms`.
    Expired,
    /// The replica's copy is damaged, so it cannot coordinate.
    Damaged,
    /// The storage failed or is not serving yet.
    Storage,
}

/// Why there is no reply.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ReplicaError {
    /// The request was not sent, so the replica cannot have begun it.
    #[error("the node could not be reached; no request was sent")]
    NotSent,
    /// The connection broke after the request was sent. The replica may have carried it out.
    #[error("the connection broke before the reply")]
    Lost,
    /// The deadline passed after the request was sent. The replica may have carried it out, or may still do so.
    #[error("no reply before the deadline")]
    TimedOut,
}
