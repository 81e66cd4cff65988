//! The messages between nodes about registers, the keys of linearizable buckets.
//!
//! The protocol is Paxos, as [`crate::register`] describes. One replica *leads* a `LeaderGroup`, the registers of one
//! partition that have the same N, after a majority has promised it a *round* (a ballot number). Other nodes forward
//! their clients' requests to the leader, which asks the replicas to accept each new version. A replica that has
//! promised a later round replies with `Outvoted` instead.
//!
//! Say A receives a client's write, and B is the replica that should lead:
//!
//! ```text
//! A → B          Propose   B replies with `Answered` at the end
//! B → replicas   Promise   only if B does not lead yet
//! B → replicas   Consult   only for the key's first request in B's round
//! B → replicas   Accept    B waits for a majority
//! ```
//!
//! The replies `Merged` (success), `Missing` and `LowDisk` are in `ReplicaReply` instead of `RegisterReply`, because
//! requests on eventual buckets use them too.

use bytes::Bytes;
use rondo_ring::ReplicationFactor;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Candidacy, LeaderGroup, Operation};
use rondo_storage::versions::intent::IntentAnswer;
use rondo_storage::versions::{Dot, Round};

use crate::answer::{Failure, ReadAnswer, WriteAnswer};

/// One operation on a register at another replica.
#[derive(Clone, Debug)]
pub enum RegisterMessage {
    /// Promise to accept nothing from an earlier round (Paxos phase 1). Answered with `Promised` or `Outvoted`.
    Promise {
        /// The keys that the sender wants to lead.
        group: LeaderGroup,
        /// The round to promise.
        round: Round,
        /// Rare: the sender has lost data and was refilled. Its votes count again once all replicas have promised.
        after_refill: bool,
    },
    /// Grant the leader of this round a lease, with which it can answer reads from its own copy. Answered with
    /// `Promised` or `Outvoted`.
    Lease {
        /// The keys that the sender leads.
        group: LeaderGroup,
        /// The leader's round.
        round: Round,
    },
    /// Reply with the receiver's copy of the key. A new leader asks this of a majority, because an earlier leader may
    /// have written a version that it lacks. Answered with a value or `Outvoted`.
    Consult {
        /// The key.
        key: Key,
        /// N of the bucket.
        n: ReplicationFactor,
        /// The leader's round.
        round: Round,
        /// The digest of the leader's copy. A replica that has the same copy replies with only the digest.
        digest: Option<u64>,
    },
    /// Store this version (Paxos phase 2). Answered with `Merged` once it is durable, or with `Outvoted`.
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
    /// Store this version, which a majority has already accepted. This is read repair, so it needs no round.
    Learn {
        /// The key.
        key: Key,
        /// The version, as an envelope.
        object: Bytes,
    },
    /// Carry out this request as the leader.
    Propose(ForwardedProposal),
    /// Like `Accept`, but only names the version, whose value the receiver probably has. If it does not, it replies
    /// with `Missing`. From cluster version 9 on.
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
    /// Sync the disk, so that the sender can measure how quick the receiver is. Answered with `Merged`, or with
    /// `LowDisk` if the disk is full. From cluster version 9 on.
    Sync,
    /// Let other replicas lead for a while. It is sent to a node that keeps stalling while other nodes respond. Answered
    /// with `Merged`. From cluster version 10 on.
    StepDown,
    /// Like `Accept`, even if the free disk space is below the reserve. The leader sends it only after the replica has
    /// refused an `Accept` for lack of space, and only if the key would otherwise stay unreadable. From cluster version
    /// 10 on.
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
    /// What to do. A write carries its request's id.
    pub operation: Operation,
    /// A register's versions are numbered in order. This is a number that the key had reached before any node was
    /// asked to carry out the request, or 0 if none is known. If it is 7, an earlier attempt of this request can only
    /// have written version 8 or later.
    pub reached: u64,
    /// True if a node that was asked earlier may have carried out the request. It must not be applied twice.
    pub was_attempted: bool,
    /// The time left until the client's deadline when this was sent, in ms.
    pub remaining_ms: u32,
    /// The time after sending within which the receiver must begin, in ms. After that, the sender asks another node.
    pub start_within_ms: u32,
}

/// The reply to a [`RegisterMessage`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack for a short time")]
pub enum RegisterReply {
    /// The round is promised, or the lease granted.
    Promised,
    /// The replica has refused, because it has promised this later round.
    Outvoted(Round),
    /// The leader's reply to `Propose`.
    Answered(Result<RegisterAnswer, Failure>),
}

/// The answer to a request on a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterAnswer {
    /// The answer to a read.
    Read(ReadAnswer),
    /// The answer to a write or an increment.
    Written {
        /// The write.
        write: WriteAnswer,
        /// The new number after an increment.
        sum: Option<i64>,
    },
    /// The answer to a step of a transaction that has not written a value.
    Intent(IntentAnswer),
}

impl RegisterMessage {
    /// Returns the bucket and the key that the message is about. Both are empty if it is not about a single key.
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

    /// Returns whether the sender is still a candidate for its round, or has been elected.
    ///
    /// A replica promises each round to only one candidate, and only a candidate sends `Promise`. Any other message
    /// with a round comes from an elected leader, so a replica that missed the election promises when that arrives.
    pub fn candidacy(&self) -> Candidacy {
        match self {
            Self::Promise { after_refill: true, .. } => Candidacy::Refilled,
            Self::Promise { after_refill: false, .. } => Candidacy::New,
            _ => Candidacy::Elected,
        }
    }
}
