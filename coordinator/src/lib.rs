//! Request coordination: turns one client request into operations on the N replicas of a key (Dynamo, SOSP 2007,
//! section 4.5).
//!
//! Each request is a state machine that does no I/O, such as a [`put::Write`] or a [`get::Read`]. It takes [`Event`]s
//! and returns [`Action`]s. Its caller, the *driver*, owns the store, the sockets and the clock. The driver carries out
//! each action, and passes the result back as the next event. It is `node` in production, and the simulator in tests.
//!
//! A request begins by *planning*: it looks up the key's replicas in the current topology. It then *answers* the client
//! as soon as enough replicas have replied, and may continue in the background with repairs and hints. For example, a
//! PUT with W = 2 on replica A of A, B and C goes roughly like this:
//!
//! ```text
//! event from the driver     actions of the state machine
//! (start)                   UpdateHere
//! Updated(Ok)               Send to B, Send to C
//! Durable(Ok)               none: one vote of two
//! Reply from B              AnswerWrite
//! Reply from C: timed out   HintHere for C
//! ```
//!
//! # Where to start reading
//! Read [`Action`] and [`Event`] below, then `src/get.rs` and `src/put.rs`.
//!
//! - Writes: `src/put.rs` lists the kinds of write and their phases. `src/put/` has a file for each side path:
//!   forwarding, hints, sloppy and local quorums, partition moves, a failing local disk, the read before a retry, and
//!   the second round. `src/forwarder.rs` tracks which nodes were asked, for registers too.
//! - Reads: `src/get.rs`, with read repair in `src/get/repair.rs` and the budget for extra reads in `src/hedge.rs`.
//! - Linearizable requests: `src/register.rs`. A read first asks a majority (`src/register/agreement.rs`). Everything
//!   else goes to the leader (`src/register/leading.rs`), which may first need promises (`src/register/election.rs`).
//! - Transactions: `src/transaction.rs`. Each write leaves an intent. `src/transaction/resolution.rs` decides what
//!   another request does when it finds one.
//! - Listings and index queries: `src/list.rs` merges and filters pages from R replicas of each partition.
//! - Slow and distant nodes: `src/timers.rs` and `src/pace.rs` decide how long to wait. A node's *pace* is the time
//!   that it currently takes to respond or to sync its disk. `src/plan/leaders.rs` decides from each node's fitness
//!   (`src/fitness.rs`) whether it is bypassed, and which replica takes over.
//! - Messages between nodes: `src/message.rs`. Bucket properties: `src/bucket.rs`.
//! - `src/visibility.rs` tells a watch when reads show a write. `src/staleness.rs` estimates how stale reads are.
//!
//! # Invariants
//! This is a reference list: comments throughout the crate cite these by label. A write asserts the invariants that
//! follow from its own state. No assertion depends on what a peer or a client sends.
//!
//! C1 to C11 are about plain reads, writes and listings.
//!
//! - **C1** A client write has exactly one dot. The exception is its *second round* (`src/put/second_round.rs`): if the
//!   replicas report versions that the coordinator lacked, it sends the write again to replace those too, perhaps with
//!   a later dot. Only a replica coordinates a write, or in a sloppy quorum a fallback if no replica can be reached.
//!   Any other node forwards the write to a replica. It tries a second replica only if the first cannot have begun the
//!   write, or if both attempts carry the same id of the request (`write_id`), and so merge into a single sibling.
//! - **C2** A write succeeds only with W durable acknowledgements from distinct replicas. In a sloppy quorum they come
//!   from distinct nodes, each a replica or the fallback for a different replica. The answer says whether a fallback
//!   was counted.
//! - **C3** `not-applied` is reported only if no replica can have taken the write.
//! - **C4** A read succeeds only with R votes from distinct replicas, and returns only what those replicas hold. A
//!   replica whose copy is unknown, damaged or not trusted does not vote. In a sloppy quorum fallbacks count as in C2,
//!   but if they hold nothing for the key, the read also needs a replica's vote.
//! - **C5** Tombstones and expired versions are filtered after the merge, never before. The time at which the read
//!   began decides what has expired.
//! - **C6** Every request is answered exactly once, by its deadline.
//! - **C7** A read repairs every stale replica that it finds. The answer does not wait for the repair.
//! - **C8** A listing is in byte order, without duplicates, and complete. It decides on a key only after R replicas of
//!   the key's partition have reported what they hold for the key ([`list::List`]). Within a group, a sloppy quorum
//!   counts fallbacks as in C4. One vote is always a replica's, because a listing implies that all other keys have no
//!   value.
//! - **C9** A read *hedges*, which means that it asks one more replica, once a slow replica takes longer than the
//!   others usually do. At most one read in twenty, plus a few more, may hedge. The limit does not apply to a read that
//!   avoids a completely unresponsive replica, or to the read before an unconditional write.
//! - **C10** If a write is durable on this node, a hint is kept for every replica that misses it, either on this node
//!   or on a fallback. A replica misses a write if it is down or does not acknowledge the write in time.
//! - **C11** A replica that has no room for a write, or does not know yet that it is a replica of the key, is asked
//!   again for as long as the client waits.
//!
//! C12 to C19 are about overwrites, conditions, partition moves, retries, and sloppy and local quorums. A *blind* write
//! is one without a context.
//!
//! - **C12** If W is a majority, a blind write replaces every write that W replicas acknowledged before it. It never
//!   replaces a write that was requested after it was answered.
//! - **C13** While the nodes agree on which nodes are up and on a key's replicas, one replica (the *evaluator*)
//!   evaluates every condition on the key, against what a quorum holds. The evaluator is not bypassed while it is only
//!   as slow as the other replicas ([`pace`]).
//! - **C14** While a partition moves, a write needs W acknowledgements from its old replicas and W from its new ones.
//!   Only the replicas that serve reads coordinate writes and evaluate conditions.
//! - **C15** A partition move fails no request. A request that was planned for other replicas continues with the
//!   current ones, and keeps the votes of the replicas that stay. A read keeps no votes if its bucket's N changes. A
//!   request follows at most four changes of one partition.
//! - **C16** Blind PUTs whose W is a majority do not conflict while all replicas respond. A successful one is never
//!   hidden by a version that was acknowledged before it began.
//! - **C17** A replica recognises a retry by the *receipt* that an earlier attempt has left in the key's row. With W
//!   above 1, a write that may have been attempted before therefore reads a quorum first, to find that receipt. Say a
//!   node has forwarded a write to A, and then to B. It reports success only after an attempt that was marked as a
//!   retry. The mark makes the row keep the receipt until every replica has seen it (V12), including A, which may have
//!   applied the write too.
//! - **C18** With the default settings, a sloppy request bypasses several unresponsive nodes within a second, even if
//!   they are believed to be up. The limit on hedging (C9) does not hold it back.
//! - **C19** `local-quorum` counts replicas in the [site](sites) of the node that the client asked, whichever replica
//!   coordinates. For the clients of one site, it counts as the majority in C12, C16 and C17. Only a conditional write
//!   waits for another site.
//!
//! C20 to C22 say when a request *bypasses* a replica, and goes to its *successor*, the next one in the key's
//! preference list. A replica is *prompt* if it keeps up with the others, *slow* if it does not but may still vote in
//! time, and *stalled* if it does not respond while others do. The *failover delay* is how long a request waits for a
//! stalled node.
//!
//! - **C20** A request abandons a [stalled](rondo_ring::Responsiveness) node after the failover delay, but never while
//!   that node may still begin the request. A node that is only late keeps the request.
//! - **C21** A node that [cannot write](rondo_ring::View::can_write) *steps down* if C22 allows it: other replicas
//!   coordinate its clients' writes, evaluate conditions and lead registers. The last replica that is up never
//!   declines.
//! - **C22** A node is never bypassed if its successor would need its vote. For example, if A is slow and C is dead, B
//!   needs A for a majority, so going to B gains nothing. This applies to leaders, evaluators, the coordinators of
//!   forwarded writes, and nodes that would step down. A slow node is needed unless the prompt replicas make a quorum
//!   without it. A node that cannot vote is needed unless the prompt and slow replicas make one. However, a request
//!   waits only 2 s for a completely unresponsive node.
//!
//! C30 and C31 matter when a node stops, or hands the evaluation of conditions to another.
//!
//! - **C30** A drained node acknowledges a write only once another node has it too, unless the key has no other replica.
//! - **C31** Two replicas that can reach each other never evaluate conditions on one key at the same time, and the later
//!   one reads what the earlier one has written ([`evaluators`]). A node that stops finishes its conditional writes
//!   before it closes its peer port.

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
pub use conversion::{Conversion, StagingExtent, WaitReason};
pub use get::{Read, ReadRequest};
pub use hedge::HedgeBudget;
pub use list::{List, ListAction, ListActions, ListAnswer, ListEvent, ListItem, ListRequest, ListVotes, QueryProgress};
pub use message::{
    ForwardedWrite, ListQuery, MovedReplicas, Refusal, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue,
    ReplyContent, ZonedNode,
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
use rondo_storage::store::{Change, StoreError, StoredKey, Updated};
use smallvec::SmallVec;
use std::time::Duration;

/// Monotonic time since an arbitrary origin of this process.
pub type Now = Duration;

/// A task for the driver, which reports the result as an [`Event`]. *Here* means in this node's store, and an
/// *envelope* is an encoded object.
///
/// | action | its event |
/// |---|---|
/// | `UpdateHere`, `UpdateHints` | `Updated`, and then `Durable` if the update was `Ok` |
/// | `HintHere` | `Hinted` |
/// | `MergeHere` | `MergedHere` |
/// | `ReadHere`, `ReadHintsHere` | `ReadHere`, or `NotReadHere` |
/// | `CatchUp` | `CaughtUp` |
/// | `RequestPermission` | `Permission` |
/// | `Send` | `Reply` |
/// | `MayHedge` | `MayHedge` |
///
/// The driver returns each of these events exactly once, together with the [step number](Self::step) of its action. By
/// that number, the state machine matches the event to the action.
///
/// Every operation on a store, here or on another node, carries the epoch of the topology for which it was planned. The
/// driver gets it from the state machine's method `planned`, at the moment when the machine returns the action. If this
/// node's store finds that the partition has got other replicas since, the event is [`Event::Moved`] instead.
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
        /// The N with which the bucket was created, as this write knows it. Rarely that is outdated, because an empty
        /// bucket has got another N. The event is then [`Event::OtherN`].
        n: FirstN,
        /// The replicas that are down, usually none. The store keeps a hint for each, in the same batch as the write.
        hint_for: SmallVec<NodeId, 1>,
        /// The latest time to begin. After it the write is refused as [`StoreError::GivenUp`], because the client may
        /// have moved on, and a late write could replace its next one.
        begin_until: Now,
    },
    /// Coordinate a write as a fallback, because none of the key's replicas can be reached. The store applies the write
    /// to the hints that it keeps for those replicas, and keeps the result as hints. The events are as for `UpdateHere`.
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
    /// Run this whole read, starting with [`Read::begin`], so that a write learns what the other replicas hold. A write
    /// needs that before it evaluates a condition, or if it may be a retry. The event is `CaughtUp`.
    CatchUp(StepNumber, Box<Read>),
    /// Ask this node's [`Evaluators`](evaluators::Evaluators) whether the write may evaluate its condition, which two
    /// replicas must not do at once for one key (C31). The first such action gives the write a ticket, which orders it
    /// among competing writes. The write keeps the ticket while it [is evaluating](Write::is_evaluating).
    RequestPermission(StepNumber, Box<evaluators::Evaluation>),
    /// Read the key from this node's store.
    ReadHere {
        /// The key to read.
        key: Key,
    },
    /// Read the hints that this node keeps for other nodes. The event is as for `ReadHere`.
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
    /// Ask whether the read may hedge: contact one replica more than it needs, because a replica is late. The driver
    /// agrees if the [`HedgeBudget`] allows it. It also agrees if the late replica is completely unresponsive, because
    /// the extra request then only replaces a lost one.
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
    /// The number to return with each event that results from this action. Answers, wake-ups and the actions of a read
    /// get the default number. A read needs none, because it has only one request to each node at a time.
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
    /// `CatchUp` finished, with what the other replicas hold.
    CaughtUp(Box<Result<ReadAnswer, Failure>>),
    /// The response to `RequestPermission`.
    Permission(evaluators::EvaluationPermission),
    /// The write of `UpdateHere` is durable here, or it failed and is not stored.
    Durable(Result<(), EngineError>),
    /// `HintHere` finished.
    Hinted(Result<(), StoreError>),
    /// `MergeHere` finished.
    MergedHere(Result<(), StoreError>),
    /// `ReadHere` finished.
    ReadHere(StoredKey),
    /// The driver has given up `ReadHere`, because the disk is slow.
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
    /// `UpdateHere` was refused, because the bucket was empty and its N has changed to this one. Nothing was done.
    OtherN(FirstN),
    /// The time of `WakeAt` has come.
    Wake,
    /// The response to `MayHedge`.
    MayHedge(bool),
}

/// The actions that follow from one event.
///
/// This is a `Vec` because an action takes about 400 bytes. With inline storage, every return would copy several.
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

    /// Finds out whether `awaited`, the replica that a request is waiting for, still responds. Also measures the [pace]
    /// of this node and of the replicas in `others`: the time that each currently takes to respond or to sync its disk.
    ///
    /// This sends a small request, a *probe*, to each node that has not been measured recently, and does not wait. The
    /// results show in later calls of `pace_of`.
    fn probe_replicas(&self, key: &Key, awaited: NodeId, others: &[NodeId]);

    /// Returns the [pace] of the peer, which is the time that it currently takes to respond or to sync its disk.
    /// Returns this node's own pace instead if this node is slower.
    fn pace_of(&self, peer: NodeId) -> Duration;

    /// Returns the [pace] of this node and of its peers.
    fn pace(&self) -> Duration;

    /// Notes that a peer has asked this node to [step down](register::RegisterMessage::StepDown): this node keeps
    /// stalling, and should let other replicas lead for a while.
    fn step_down(&self);
}

/// The callback that takes a reply.
pub type ReplyTo = Box<dyn FnOnce(Result<ReplicaReply, ReplicaError>) + Send>;

/// Raises a topology to the highest cluster version, which is the one that users run.
#[cfg(test)]
fn at_highest_version(mut topology: rondo_ring::Topology) -> std::sync::Arc<rondo_ring::Topology> {
    topology.set_cluster_version(rondo_ring::ClusterVersion::HIGHEST);
    topology.into()
}
