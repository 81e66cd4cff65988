//! The actions that a [`Register`](super::Register) request gives its driver, and the events that the driver returns.
//!
//! A request on a linearizable key is a state machine without I/O. The driver in `node/server` carries out its actions.
//!
//! One replica *leads* the key for a *round* (a Paxos ballot). A replica that has promised a higher round refuses that
//! leader, or *outvotes* it. "Here" in a name means this node's own store. A typical write on the leader goes like
//! this:
//!
//! ```text
//! action                        event
//! Elect, unless already leader  Elected
//! ProposeHere                   Proposed   the store has evaluated the request, and made a new version
//!                               Durable    that version is on this node's disk
//! Send, to the other replicas   Reply      a replica has stored it
//! NoteVersion, Answer                      once a majority has it
//! ```
//!
//! The request's *step* number rises whenever it enters another phase. An event comes with the number of its action, so
//! the request can ignore the late results of an earlier phase.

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
    /// with `Proposed`, and if that is `Ok` also with `Durable`.
    ProposeHere {
        /// The step that needs it.
        step: StepNumber,
        /// The request.
        proposal: Box<LeaderRequest>,
        /// What a majority holds of the key. The store needs it for the first request on a key in a round, because an
        /// earlier leader may have written a version that this node lacks.
        consulted: Option<MajorityRead>,
        /// The latest time to begin. After it the request is refused as [`StoreError::GivenUp`].
        begin_until: Now,
    },
    /// Make this node the leader. Leadership covers all keys of the partition whose buckets have the same N as this
    /// key's, so their requests share one [`Election`](super::Election).
    ///
    /// - If this node already leads a round that is at least `above` and higher than `failed_in`, that round is used.
    /// - Otherwise the driver holds an election for a round higher than `above`.
    ///
    /// Say the request was tried in round 4, and was outvoted by round 5, which this node itself has won for another
    /// request. Then `above` is 5 and `failed_in` is 4. The request can use round 5, whereas an election for round 6
    /// would outvote the other request in turn.
    Elect {
        /// The step that needs it.
        step: StepNumber,
        /// The highest round that has outvoted the request.
        above: Round,
        /// The highest round in which this node has tried the request.
        failed_in: Round,
    },
    /// Tell this node's store that a majority has this version, or a later one. No event follows. See
    /// [`Registers::note_version`](rondo_storage::store::Registers::note_version).
    ///
    /// The store's own row does not show that, because it may hold a write that no majority ever accepts. The note lets
    /// a leader serve later reads without the other replicas, while no other leader can be elected.
    NoteVersion {
        /// The ID of the version.
        dot: Dot,
        /// The round in which the leader has confirmed with a majority that this is the latest version, or 0 if there
        /// was no such confirmation.
        confirmed_in: Round,
    },
    /// Store this encoded object, whose version a majority has. It is the read repair of this node's own copy. No event
    /// follows.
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
    /// `ReadHere` finished. `None` means that the read failed, because the disk is slow or the partition has moved. It
    /// does not mean that the key is absent.
    ReadHere(Option<StoredKey>),
    /// The store has evaluated the request, or refused it.
    Proposed(Result<LeaderResponse, StoreError>),
    /// Whether the version of `ProposeHere` is durable here. Can come before `Proposed`.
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
