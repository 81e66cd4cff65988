//! Messages about registers, between the nodes.

use bytes::Bytes;
use rondo_ring::ReplicationFactor;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Candidacy, Group, Operation};
use rondo_storage::versions::intent::IntentAnswer;
use rondo_storage::versions::{Dot, Round};

use crate::answer::{Failure, ReadAnswer, WriteAnswer};

/// One operation on a register at another replica.
#[derive(Clone, Debug)]
pub enum RegisterMessage {
    /// Promise this round. Answered with `Promised` or `Outvoted`.
    Promise {
        /// The keys that the sender wants to lead.
        group: Group,
        /// The round to promise.
        round: Round,
        /// True if the sender was refilled, and needs the promises of all replicas.
        after_refill: bool,
    },
    /// Grant the leader of this round a lease. Answered with `Promised` or `Outvoted`.
    Lease {
        /// The keys that the sender leads.
        group: Group,
        /// The leader's round.
        round: Round,
    },
    /// Tell the leader of this round what you have of the key. Answered with a value or `Outvoted`.
    Consult {
        /// The key.
        key: Key,
        /// N of the bucket.
        n: ReplicationFactor,
        /// The leader's round.
        round: Round,
        /// The digest of the leader's copy. A digest is enough as an answer if it is the same.
        digest: Option<u64>,
    },
    /// Write this version. Answered with `Merged` once it is durable, or with `Outvoted`.
    Accept {
        /// The key.
        key: Key,
        /// N of the bucket.
        n: ReplicationFactor,
        /// The leader's round.
        round: Round,
        /// The version, as an envelope.
        object: Bytes,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Write this version, which a majority has.
    Learn {
        /// The key.
        key: Key,
        /// The version, as an envelope.
        object: Bytes,
    },
    /// Carry out this request as the leader.
    Propose(ForwardedProposal),
    /// Like `Accept`, for a version that was sent before. Answered with `Missing` if the receiver needs it. From cluster version 9 on.
    Confirm {
        /// The key.
        key: Key,
        /// N of the bucket.
        n: ReplicationFactor,
        /// The dot of the version. It names the leader's round.
        dot: Dot,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Sync your disk, so that the sender learns its [pace](crate::pace). Answered with `Merged`, or with `LowDisk` if the disk is
    /// full. From cluster version 9 on.
    Sync,
    /// You keep stalling while other nodes answer, so leave the lead to them for a while. Answered with `Merged`. From cluster
    /// version 10 on.
    StepDown,
    /// Like `Accept`, even if the free space is below the reserve. The leader sends it only after a refusal, if the key would
    /// otherwise stay unreadable. From cluster version 10 on.
    AcceptIntoReserve {
        /// The key.
        key: Key,
        /// N of the bucket.
        n: ReplicationFactor,
        /// The leader's round.
        round: Round,
        /// The version, as an envelope.
        object: Bytes,
    },
}

/// A client's request on its way to the leader.
#[derive(Clone, Debug)]
pub struct ForwardedProposal {
    /// The key.
    pub key: Key,
    /// N of the bucket.
    pub n: ReplicationFactor,
    /// What to do. A write has an id.
    pub operation: Operation,
    /// A counter that the key had reached before any node was asked. 0 if that is not known.
    pub reached: u64,
    /// True if another node may have carried out the request.
    pub was_attempted: bool,
    /// The time left until the client's deadline when this was sent, in ms.
    pub remaining_ms: u32,
    /// The time after sending within which the receiver must begin, in ms. By then another node has been asked.
    pub start_within_ms: u32,
}

/// The reply to a [`RegisterMessage`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack for a short time")]
pub enum RegisterReply {
    /// The round is promised, or the lease granted.
    Promised,
    /// This later round is promised.
    Outvoted(Round),
    /// The leader's answer.
    Answered(Result<RegisterAnswer, Failure>),
}

/// The answer to a request on a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterAnswer {
    /// The answer to a read.
    Read(ReadAnswer),
    /// The answer to a write or an addition.
    Written {
        /// The write.
        write: WriteAnswer,
        /// The new number after an addition.
        sum: Option<i64>,
    },
    /// The answer to a part of a transaction that has written no value.
    Intent(IntentAnswer),
}

impl RegisterMessage {
    /// Returns the bucket and the key that the message is about. Promises and leases are about many keys.
    pub fn subject(&self) -> (&str, &str) {
        match self {
            Self::Promise { .. } | Self::Lease { .. } | Self::Sync | Self::StepDown => ("", ""),
            Self::Consult { key, .. }
            | Self::Accept { key, .. }
            | Self::AcceptIntoReserve { key, .. }
            | Self::Confirm { key, .. }
            | Self::Learn { key, .. }
            | Self::Propose(ForwardedProposal { key, .. }) => (key.bucket(), key.key()),
        }
    }

    /// Who asks for the promise that the message needs, if this replica has not made it.
    pub fn candidacy(&self) -> Candidacy {
        match self {
            Self::Promise { after_refill: true, .. } => Candidacy::Refilled,
            Self::Promise { after_refill: false, .. } => Candidacy::New,
            _ => Candidacy::Elected,
        }
    }
}
