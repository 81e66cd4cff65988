//! Request coordination: turns one client request into operations on the N replicas of a key.
//!
//! The state machines here do no I/O (Dynamo, SOSP 2007, section 4.5). Each request is one [`put::Write`] or
//! [`get::Read`], which takes [`Event`]s and returns [`Action`]s. The driver owns the store, the sockets and the clock:
//! `node` in production, the simulator in tests.
//!
//! These invariants hold. A write asserts those that follow from its own state, and never relies on a peer or a client for that.
//!
//! - **C1** A client write has exactly one dot, unless its second round replaces that by a later one. Only a replica coordinates
//!   it; in a sloppy quorum a fallback does if no replica can be reached. A forwarded write goes to a second replica only if the first
//!   cannot have begun it, or if both would leave one sibling (`write_id`).
//! - **C2** A write succeeds only with W durable acknowledgements of distinct replicas. In a sloppy quorum they come from
//!   distinct nodes, each a replica or a fallback for another replica, and the answer says whether a fallback was counted.
//! - **C3** `not-applied` is reported only if no replica can have taken the write.
//! - **C4** A read succeeds only with R votes of distinct replicas, and returns only what those replicas hold. A replica
//!   whose copy is unknown, damaged or not trusted does not vote. In a sloppy quorum fallbacks count as in C2, but
//!   fallbacks that hold nothing of the key are not an answer without a replica's vote.
//! - **C5** Tombstones and expired versions are filtered after the merge, never before.
//! - **C6** Every request is answered exactly once, by its deadline.
//! - **C7** A read sends every replica that it found behind what that replica lacks. The answer does not wait for it.
//! - **C8** A listing is in byte order, without duplicates, and complete. It decides on a key only after R replicas of
//!   the key's partition have reported what they hold of it ([`list::List`]). Within a group, a sloppy quorum counts
//!   fallbacks as in C4. One vote is always a replica's, because a listing says that all other keys have no value.
//! - **C9** A read asks another replica once a slow one takes longer than the other replicas do. At most one read in
//!   twenty, and a few more, may do so. Reads that avoid a replica that answers no requests at all do not count towards
//!   this limit, and neither do those before a write without a condition.
//! - **C10** A hint is kept for every replica that misses a write which is durable here, on this node or on a fallback.
//!   A replica misses a write if it is down or does not acknowledge it in the write's time.
//! - **C11** A replica that has no room for a write, or does not know yet that it is to take it, is asked again for as long
//!   as the client waits.
//! - **C12** A blind write replaces every write that W replicas acknowledged before it, if W is a majority. It never
//!   replaces a write that was requested after this one was answered.
//! - **C13** While the nodes agree on which nodes are up, and on who owns a key, one replica judges every condition on the
//!   key, against what a quorum holds. It is not passed over for being as slow as the other replicas ([`pace`]).
//! - **C14** While a partition changes hands, a write needs W acknowledgements of its old and W of its new replicas. Only
//!   replicas that reads ask coordinate writes and judge conditions.
//! - **C15** A partition that changes hands fails no request. A request that was planned for other replicas continues with
//!   the present ones, and keeps the votes of replicas that stay. A read keeps none if the N of its bucket changes.
//!   It follows at most four changes of one partition.
//! - **C16** Blind PUTs at a majority do not conflict while all replicas answer. One that succeeds is never hidden by a version
//!   that was acknowledged before it began.
//! - **C17** With W above 1, a write that may have been attempted before reads a quorum first. A node that has sent a write to
//!   several replicas reports success only after an attempt that was marked as a retry (V12).
//! - **C18** A sloppy request passes over several silent nodes within a second, with the default settings, even if they are
//!   believed to be up. The limit of C9 does not hold it back.
//! - **C19** `local-quorum` counts in the [site](sites) of the node that the client asked, whichever replica coordinates. For the
//!   clients of one site, it is the majority of C12, C16 and C17. Only a condition makes it wait for another site.
//! - **C20** A request turns away from a [stalled](rondo_ring::Responsiveness) node after the failover delay, but never while that
//!   node may still begin it. A node that is only late keeps the request.
//! - **C21** A node that [cannot write](rondo_ring::View::can_write) leaves its clients' writes, conditions and the lead to the
//!   other replicas, if C22 allows it. The last of the replicas that are up never declines.
//! - **C22** No node is passed over whose vote its successor needs. That holds for leaders, judges and the coordinators of forwarded
//!   writes, and for a node that would step down. A slow node is needed unless prompt replicas make a quorum without it. One that cannot
//!   vote is needed unless prompt or slow ones do, but a request waits only 2 s for a node that answers nothing at all.
//! - **C30** A drained node acknowledges a write only once another node has it too, unless the key has no other replica.
//! - **C31** Two replicas that can reach each other never evaluate conditions on one key at the same time, and the later one reads what
//!   the earlier one has written ([`evaluators`]). A node that stops finishes its conditional writes before it closes its peer port.
//!
//! # Code map
//! - Writes: `src/put.rs` lists the kinds of write and their phases. `src/put/` has a file for each side path:
//!   forwarding, hints, sloppy and local quorums, partition moves, a failing local disk, the read before a retry, and
//!   the second round. `src/forwarder.rs` tracks which nodes were asked, for registers too.
//! - Reads: `src/get.rs`, with read repair in `src/get/repair.rs` and the budget for extra reads in `src/hedge.rs`.
//! - Linearizable requests: `src/register.rs`. A read first asks a majority (`src/register/agreement.rs`). Everything
//!   else goes to the leader (`src/register/leading.rs`), which may first need promises (`src/register/election.rs`).
//! - Transactions: `src/transaction.rs`. Each write leaves an intent. `src/transaction/resolution.rs` decides what
//!   another request does when it finds one.
//! - Listings and index queries: `src/list.rs` merges and filters pages from R replicas of each partition.
//! - Slow and distant nodes: `src/timers.rs` and `src/pace.rs` decide how long to wait, and `src/plan/leaders.rs`
//!   decides from each node's fitness (`src/fitness.rs`) whether it is passed over, and which replica takes over.
//! - `src/visibility.rs` tells a watch when reads show a write. `src/staleness.rs` estimates how stale reads are.

pub mod answer;
pub mod bucket;
pub mod consistency_level;
mod conversion;
pub mod evaluators;
mod fitness;
mod forwarder;
pub mod get;
pub mod hedge;
pub mod list;
pub mod message;
pub mod options;
pub mod pace;
mod plan;
pub mod put;
pub mod quorum;
pub mod register;
mod replicas;
pub mod sites;
pub mod staleness;
mod step;
mod timers;
pub mod trace;
mod traffic_limits;
pub mod transaction;
mod visibility;
pub mod wire;

pub use answer::{Failure, Outcome, ReadAnswer, WriteAnswer};
pub use bucket::{
    Bucket, BucketKind, BucketState, Conditions, FieldError, Indexes, Mode, Property, QuorumKind, RequestedLevel,
};
pub use consistency_level::{ConsistencyLevel, ConsistencyLevelError, LevelUse};
pub use conversion::{Conversion, Extent, Holdup};
pub use get::{Read, ReadRequest};
pub use hedge::HedgeBudget;
pub use list::{List, ListAction, ListActions, ListAnswer, ListEvent, ListItem, ListRequest, ListVotes, QueryProgress};
pub use message::{
    ForwardedWrite, ListQuery, MovedReplicas, Refusal, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, Want,
    ZonedNode,
};
pub use options::{CoordinatorOptions, OptionError};
pub use put::{Locality, Origin, Write, WriteRequest};
pub use register::{Register, RegisterAnswer, RegisterRequest};
pub use step::StepNumber;
pub use trace::Trace;
pub use traffic_limits::TrafficLimits;
pub use visibility::Visibility;
pub use wire::WireError;

use bytes::Bytes;
use rondo_ring::{Epoch, FirstN, NodeId};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{Change, StoreError, Stored, Updated};
use smallvec::SmallVec;
use std::time::Duration;

/// Monotonic time since an arbitrary origin of this process.
pub type Now = Duration;

/// A task for the driver. It answers each `Send`, `CatchUp`, `RequestPermission`, `UpdateHere`, `HintHere`, `MergeHere`,
/// `ReadHere` and `MayHedge` with exactly one event of its kind (`UpdateHere` with `Updated`, then with `Durable` if that was `Ok`). If
/// this node's store refuses an operation because the partition has other replicas, the event is [`Event::Moved`] instead.
/// Each event goes to the machine together with the [number](Self::step) of its action.
///
/// Every operation on a store, here or on another node, carries the epoch with which it was planned: `planned` of the
/// state machine, as it is when the machine returns the action.
#[derive(Clone, Debug)]
pub enum Action {
    /// Read, modify and write the key in this node's store.
    UpdateHere {
        /// The number to return with the result.
        step: StepNumber,
        /// The key to write.
        key: Key,
        /// The client's write.
        change: Box<Change>,
        /// The N that the write was planned for. If the bucket has got another one, the event is [`Event::OtherN`].
        n: FirstN,
        /// Replicas that are down. A hint for each is kept here, in the same batch. Mostly empty.
        hint_for: SmallVec<NodeId, 1>,
        /// The latest time to begin. After it the write is refused as [`StoreError::GivenUp`].
        begin_until: Now,
    },
    /// Apply the write to the hints that this node keeps for the key's replicas, none of which can be reached, and keep
    /// the result as hints. Answered as `UpdateHere`.
    UpdateHints {
        /// The number to return with the result.
        step: StepNumber,
        /// The key to write.
        key: Key,
        /// The client's write.
        change: Box<Change>,
        /// The replicas to keep the result for.
        hint_for: SmallVec<NodeId, 1>,
        /// See `UpdateHere`.
        begin_until: Now,
    },
    /// Keep a hint here for a replica that missed the write.
    HintHere {
        /// The number to return with the result.
        step: StepNumber,
        /// The replica that missed it.
        target: NodeId,
        /// The key of the write.
        key: Key,
        /// The envelope to deliver.
        object: Bytes,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Merge an envelope into this node's store.
    MergeHere {
        /// The number to return with the result.
        step: StepNumber,
        /// The key to merge into.
        key: Key,
        /// The envelope to merge.
        object: Bytes,
        /// The durability to wait for.
        durability: Durability,
    },
    /// Run this read, starting with its [`begin`](Read::begin).
    CatchUp(StepNumber, Box<Read>),
    /// Ask this node's [`Evaluators`](evaluators::Evaluators) whether the write may evaluate its condition. The write gets a ticket
    /// with its first such action, and keeps it while it [is evaluating](Write::is_evaluating).
    RequestPermission(StepNumber, Box<evaluators::Evaluation>),
    /// Read the key from this node's store.
    ReadHere {
        /// The key to read.
        key: Key,
    },
    /// Read the hints that this node keeps for other nodes. Answered as `ReadHere`.
    ReadHintsHere {
        /// The key to read.
        key: Key,
    },
    /// Send one request to another node.
    Send {
        /// The number to return with the result.
        step: StepNumber,
        /// The node to ask.
        to: NodeId,
        /// The request to send.
        request: ReplicaRequest,
        /// The time to give up, with `ReplicaError::TimedOut`.
        deadline: Now,
    },
    /// Ask whether the read may ask one replica more than it needs, because a replica is late. The driver agrees if the
    /// [`HedgeBudget`] allows it, or if the late replica answers no requests at all: the extra request then replaces one.
    MayHedge {
        /// The replica that is late.
        late: NodeId,
    },
    /// Answer the client's write. Emitted exactly once.
    AnswerWrite(Result<WriteAnswer, Failure>),
    /// Answer the client's read. Emitted exactly once.
    AnswerRead(Result<ReadAnswer, Failure>),
    /// Deliver `Event::Wake` at this time. Replaces an earlier `WakeAt`.
    WakeAt(Now),
}

impl Action {
    /// The number to return with each event that answers this action.
    pub fn step(&self) -> StepNumber {
        match self {
            Self::UpdateHere { step, .. }
            | Self::UpdateHints { step, .. }
            | Self::HintHere { step, .. }
            | Self::MergeHere { step, .. }
            | Self::CatchUp(step, _)
            | Self::RequestPermission(step, _)
            | Self::Send { step, .. } => *step,
            Self::ReadHere { .. }
            | Self::ReadHintsHere { .. }
            | Self::MayHedge { .. }
            | Self::AnswerWrite(_)
            | Self::AnswerRead(_)
            | Self::WakeAt(_) => StepNumber::default(),
        }
    }
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each reply an allocation")]
pub enum Event {
    /// The store queued the write of `UpdateHere`, or refused it.
    Updated(Result<Updated, StoreError>),
    /// The read of `CatchUp` was answered.
    CaughtUp(Box<Result<ReadAnswer, Failure>>),
    /// The answer to `RequestPermission`.
    Permission(evaluators::Permission),
    /// The write of `UpdateHere` is durable here, or it failed and is not stored.
    Durable(Result<(), EngineError>),
    /// `HintHere` finished.
    Hinted(Result<(), StoreError>),
    /// `MergeHere` finished.
    MergedHere(Result<(), StoreError>),
    /// `ReadHere` finished.
    ReadHere(Stored),
    /// `ReadHere` was given up because the disk is slow.
    NotReadHere,
    /// `Send` finished.
    Reply {
        /// The node that was asked.
        from: NodeId,
        /// Its reply, or the reason why there is none.
        result: Result<ReplicaReply, ReplicaError>,
    },
    /// This node's store refused `UpdateHere`, `UpdateHints`, `MergeHere`, `ReadHere` or `ReadHintsHere`, because the
    /// partition has these replicas now. Nothing was done.
    Moved(Box<MovedReplicas>),
    /// `UpdateHere` was refused, because the bucket was empty and has got this N meanwhile. Nothing was done.
    OtherN(FirstN),
    /// The time of `WakeAt` has come.
    Wake,
    /// The answer to `MayHedge`.
    MayHedge(bool),
}

/// The actions that follow from one event.
///
/// They are on the heap, because an action has some 400 bytes, and each return would copy all that fit inline.
pub type Actions = Vec<Action>;

/// The connection to the other nodes, through which a driver carries out [`Action::Send`]. `node` implements it over
/// its peer connections.
pub trait Replicas {
    /// Sends the request. Calls `reply` exactly once, by the deadline at the latest. `planned` is the epoch with which
    /// the state machine has planned the request. `trace` is the trace of the client's request, if it has one.
    fn send(
        &self,
        to: NodeId,
        request: ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Now,
        reply: ReplyTo,
    );

    /// Returns the 95th percentile of the node's read latency, or `None` if too few reads are known. Called for every
    /// replica of every read.
    fn read_p95(&self, of: NodeId) -> Option<Duration>;

    /// Returns true if the node currently seems to answer none of this node's requests.
    fn is_silent(&self, node: NodeId) -> bool;

    /// Finds out whether the replica `awaited` still answers, and measures the [pace] of this node and of the replicas `others`. Only
    /// nodes that were not measured lately get a probe.
    fn probe_replicas(&self, key: &Key, awaited: NodeId, others: &[NodeId]);

    /// Returns the [pace] of this peer, or of this node if that is slower.
    fn pace_of(&self, peer: NodeId) -> Duration;

    /// Returns the [pace] of this node and of its peers.
    fn pace(&self) -> Duration;

    /// Notes that a peer has asked this node to [step down](register::RegisterMessage::StepDown).
    fn step_down(&self);
}

/// The callback that takes a reply.
pub type ReplyTo = Box<dyn FnOnce(Result<ReplicaReply, ReplicaError>) + Send>;

/// Gives a topology the cluster version that users have.
#[cfg(test)]
fn at_highest_version(mut topology: rondo_ring::Topology) -> std::sync::Arc<rondo_ring::Topology> {
    topology.set_cluster_version(rondo_ring::ClusterVersion::HIGHEST);
    topology.into()
}
