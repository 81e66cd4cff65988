//! The actions that a [`Register`](super::Register) request gives its driver, and the events that the driver returns.
//!
//! A *round* is a leader's term (a Paxos ballot). A replica that has promised a higher round *outvotes* the leader. A
//! *group* here is the keys of one partition in buckets with the same N, which share a leader. A *step* number ties an
//! event to the action that caused it.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::store::{LeaderRequest, LeaderResponse, MajorityRead, StoreError, StoredKey};
use rondo_storage::versions::{Dot, Round};
use smallvec::SmallVec;

use super::RegisterAnswer;
use crate::answer::Failure;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::{Now, StepNumber};

/// A task for the driver. It answers each `ReadHere`, `ProposeHere`, `Elect` and `Send` with one event of its kind,
/// and passes the action's step number along with the event.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each request on a register an allocation")]
pub enum RegisterAction {
    /// Read the key from this node's store.
    ReadHere(StepNumber),
    /// Carry out the request as the leader ([`Registers::propose`](rondo_storage::store::Registers::propose)). Answered
    /// with `LeaderResponse`, and if that is `Ok` also with `Durable`.
    ProposeHere {
        /// The step that needs it.
        step: StepNumber,
        /// The request.
        proposal: Box<LeaderRequest>,
        /// What a majority holds of the key.
        consulted: Option<MajorityRead>,
        /// The latest time to begin. After it the request is refused as [`StoreError::GivenUp`].
        begin_until: Now,
    },
    /// Make this node the leader of the key's group in a round above this one, by an [`Election`](super::Election),
    /// unless it already leads such a round. Requests that need the same election share it.
    Elect {
        /// The step that needs it.
        step: StepNumber,
        /// The highest round in which the request cannot succeed.
        above: Round,
        /// The highest round in which this node has tried the request. If this node now leads the round `above`, and
        /// `above` is higher than this round, the request was only outvoted by this node's own election for another
        /// request. No election is needed then: it would outvote the other request in turn.
        failed_in: Round,
    },
    /// Note that a majority has this version, or a later one. No event follows. See
    /// [`Registers::note_version`](rondo_storage::store::Registers::note_version).
    NoteVersion {
        /// The version.
        dot: Dot,
        /// The leader's round, if this is the latest version and a majority that follows the leader has it. Otherwise
        /// 0.
        confirmed_in: Round,
    },
    /// Store a version here that a majority has. No event follows.
    LearnHere(Bytes),
    /// Send one request to another node.
    Send {
        /// The step that needs the reply.
        step: StepNumber,
        /// The node to ask.
        to: NodeId,
        /// The request to send.
        request: ReplicaRequest,
        /// The time to give up.
        deadline: Now,
    },
    /// Deliver `RegisterEvent::Wake` at this time. Replaces an earlier `WakeAt`.
    WakeAt(Now),
    /// Answer the request. It is over: later events need not be delivered.
    Answer(Result<RegisterAnswer, Failure>),
}

/// The result of a [`RegisterAction`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each request on a register an allocation")]
pub enum RegisterEvent {
    /// `ReadHere` finished. `None`: the disk is slow, or the partition has moved.
    ReadHere(Option<StoredKey>),
    /// The store has evaluated the request, or refused it.
    Proposed(Result<LeaderResponse, StoreError>),
    /// Whether the version of `ProposeHere` is durable here. Can come before `LeaderResponse`.
    Durable(bool),
    /// `Elect` finished.
    Elected(Result<(), Failure>),
    /// `Send` finished.
    Reply {
        /// The node that was asked.
        from: NodeId,
        /// Its reply, or the reason why there is none.
        result: Result<ReplicaReply, ReplicaError>,
    },
    /// The time of `WakeAt` has come.
    Wake,
}

/// The actions that follow from one event.
pub type RegisterActions = SmallVec<RegisterAction, 4>;
