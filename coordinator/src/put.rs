//! A write, from the client's request to the last replica's reply. [`Write`] is in the order in which that happens.
//!
//! The coordinating owner reads, merges and writes in its own store, and sends the result to the other owners while its
//! own fsync runs (Dynamo, section 4.5). It answers at W durable acknowledgements; the other replies arrive later.
//!
//! The other files are for what most writes do not need. `forward.rs` hands a write to another node, which coordinates
//! it. `hints.rs` handles owners that miss the write, `catch_up.rs` versions that the coordinator lacks, and `moves.rs`
//! owners that change meanwhile. `locality.rs` has the rules of `local-quorum` and `each-quorum`.

mod additions;
mod catch_up;
mod coordination;
mod forward;
mod hints;
mod kind;
mod locality;
mod moves;
mod steps;

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Liveness, NodeId, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::EngineError;
use rondo_storage::store::{Change, StoreError, Updated};
use smallvec::SmallVec;

use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
pub use crate::message::Origin;
use crate::message::{ForwardedWrite, Refusal, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::options::CoordinatorOptions;
use crate::plan::{Fallbacks, Owner, Plan, Purpose};
use crate::quorum::{Decision, Quorum};
pub use crate::timers::CLIENT_PATIENCE_MIN;
use crate::timers::Timers;
use crate::{Action, Actions, Event, Now, StepNumber};
use additions::{Identity, Instructions};
pub(crate) use coordination::{Coordination, LocalState};
use forward::{Forwarding, Stall};
use kind::{FirstRead, Kind};
pub use locality::Locality;
use steps::{Step, Steps, Task};

/// A write from a client or from another node.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The key to write.
    pub key: Key,
    /// The new value, or a delete.
    pub change: Change,
    /// The N with which the bucket began. The topology has it once it was resized.
    pub n: ReplicationFactor,
    /// W of the request.
    pub w: ConsistencyLevel,
    /// The nodes that count towards W.
    pub quorum: QuorumKind,
    /// The time by which the client is answered.
    pub deadline: Now,
    /// The sender of the request.
    pub origin: Origin,
    /// What a local quorum depends on.
    pub locality: Locality,
}

impl WriteRequest {
    /// Adapts the request to the N that its bucket has now. An empty bucket can get another one at any time.
    pub fn follow_n(&mut self, n: ReplicationFactor) {
        if n != self.n {
            (self.n, self.w) = (n, self.w.for_any_n(self.n));
        }
    }
}

impl ForwardedWrite {
    /// Turns a forwarded write into the request that this node coordinates. `age` is the time since the write was sent,
    /// as far as this node knows. The deadline is a little before the client's, so that this node's report of a failure
    /// arrives in time.
    ///
    /// # Errors
    /// [`Refusal::Expired`] if it is too late to begin. Nothing was done.
    pub fn into_request(self, age: Now, now: Now) -> Result<WriteRequest, Refusal> {
        const MARGIN_MAX: Now = Now::from_millis(20);
        let within = |ms: u32| Now::from_millis(ms.into()).checked_sub(age).filter(|left| !left.is_zero());
        let (Some(left), Some(alone)) = (within(self.remaining_ms), within(self.start_within_ms)) else {
            return Err(Refusal::Expired);
        };
        let Self { key, change, n, w, quorum, is_first, .. } = self;
        let begin_until = now + alone;
        let origin = Origin::Peer { exclusive_until: if is_first { begin_until } else { Now::ZERO }, begin_until };
        let deadline = now + left - (left / 10).min(MARGIN_MAX);
        Ok(WriteRequest { key, change, n, w, quorum, deadline, origin, locality: Locality::default() })
    }
}

/// The state machine of one write. Feed it events until it [is finished](Self::is_finished).
#[derive(Debug)]
pub struct Write {
    pub(crate) request: WriteRequest,
    kind: Kind,
    identity: Identity,
    instructions: Instructions,
    pub(crate) plan: Plan,
    pub(crate) timers: Timers,
    pub(crate) role: Role,
    /// Fallbacks for owners that miss the write. Empty in a strict quorum.
    pub(crate) fallbacks: Fallbacks,
    /// Until this time the client waits for this node, and no other node carries out the same request.
    pub(crate) exclusive_until: Now,
    /// When the write reached this node.
    pub(crate) began: Now,
    steps: Steps,
    has_probed: bool,
    pub(crate) answered: bool,
}

/// What this node does for the write.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most writes need the large variant")]
pub(crate) enum Role {
    Coordinating(Coordination),
    /// Boxed to keep the state machine small: most writes arrive at an owner and are not forwarded.
    Forwarding(Box<Forwarding>),
}

impl Write {
    /// Starts a write. If too many owners are known to be down for W, it fails at once and nothing is written anywhere.
    pub fn start(request: WriteRequest, view: &Arc<View>, options: &CoordinatorOptions, now: Now) -> (Self, Actions) {
        let n = view.replication(request.key.bucket(), request.n);
        let plan =
            Plan::for_client_of(request.locality.entry(view), view, request.key.token(), n, Purpose::Write(request.w));
        let fallbacks = Fallbacks::new(view, request.key.token(), n, request.quorum);
        let role = Role::Coordinating(Coordination::new(LocalState::Updating));
        let exclusive_until = match request.origin {
            Origin::Peer { exclusive_until, .. } => exclusive_until,
            Origin::Client { .. } => now + CLIENT_PATIENCE_MIN,
        };
        let timers = Timers::new(options, plan.reach());
        let mut identity = Identity::of(&request.change);
        let kind = Kind::of(&request, &identity, &plan);
        if !kind.needs_majority {
            identity.leave_series(request.origin);
        }
        let mut write = Self {
            request,
            kind,
            identity,
            instructions: Instructions::new(&kind, &plan),
            plan,
            timers,
            role,
            fallbacks,
            exclusive_until,
            began: now,
            steps: Steps::default(),
            has_probed: false,
            answered: false,
        };
        let mut actions = Actions::new();
        if write.kind.is_conditional() && !view.distances().is_empty() {
            // A judge may have to read farther than W reaches.
            write.timers = write.timers.reaching(write.plan.anew(write.votes_to_read()).reach());
        }
        write.begin(now, &mut actions);
        (write, actions)
    }

    /// Decides the kind again, after a forward or a move.
    fn decide_kind(&mut self) {
        self.kind = Kind::of(&self.request, &self.identity, &self.plan);
    }

    /// Coordinates the write, or hands it to a node that may.
    pub(crate) fn begin(&mut self, now: Now, actions: &mut Actions) {
        if self.plan.owns() && !self.is_judged_elsewhere() {
            self.coordinate(now, actions);
        } else if self.is_sent_to_fallback() {
            self.coordinate_as_fallback(now, actions);
        } else {
            self.forward(self.coordinators(), Stall::None, now, actions);
        }
    }

    /// Coordinates the write as an owner. Each owner that is down gets a hint: on a fallback, or else here in the batch
    /// of this node's own write.
    pub(crate) fn coordinate(&mut self, now: Now, actions: &mut Actions) {
        for owner in self.plan.down_in_write_set() {
            self.plan.quorum.fail(owner);
            self.fallbacks.assign(owner, &mut self.plan.quorum);
        }
        if self.plan.quorum.decision() == Decision::Impossible {
            self.coordination().local = LocalState::NotStored;
            return self.decide(now, actions);
        }
        self.wake_at_deadline(actions);
        self.settle_mark(now);
        match self.kind.first_read {
            FirstRead::ForCondition => self.catch_up(now, actions),
            FirstRead::Quorum => self.ask_owners(None, now, actions),
            FirstRead::None => self.update(actions),
        }
    }

    /// Writes to this node's store. The batch contains a hint for each owner that is down, unless a fallback keeps it.
    pub(crate) fn update(&mut self, actions: &mut Actions) {
        self.coordination().local = LocalState::Updating;
        self.plan.quorum.ask(self.plan.this);
        let missing = |owner: &&Owner| owner.liveness == Liveness::Down && self.plan.quorum.has_failed(owner.node);
        let hint_for = self.plan.write_set().filter(missing).map(|owner| owner.node).collect();
        let begin_until = self.begin_until();
        let Role::Coordinating(Coordination { overwriting, .. }) = &self.role else { return };
        let rewrite = overwriting.as_ref().and_then(|overwriting| overwriting.rewrite.as_ref());
        let (key, change) = (self.request.key.clone(), self.change_for_store(rewrite));
        tracing::trace!(target: "rondo::step", "update {key:?} here");
        let step = self.steps.open(self.plan.this, Task::Update);
        actions.push(Action::UpdateHere { step, key, change, n: self.request.n, hint_for, begin_until });
    }

    /// Returns the latest time at which this node may begin to write.
    pub(crate) fn begin_until(&self) -> Now {
        match self.request.origin {
            Origin::Client { .. } => Now::MAX,
            Origin::Peer { .. } if self.kind.may_begin_late => self.request.deadline,
            Origin::Peer { begin_until, .. } => begin_until,
        }
    }

    /// Handles an event that answers the action with this number, and returns the actions that follow. [`Event::Wake`] answers
    /// none, so any number will do.
    pub fn on_event(&mut self, number: StepNumber, event: Event, now: Now) -> Actions {
        let mut actions = Actions::new();
        if matches!(event, Event::Wake) {
            self.on_wake(now, &mut actions);
        } else if let Some(step) = self.steps.close(number) {
            self.on_result(step, event, now, &mut actions);
        }
        actions
    }

    fn on_wake(&mut self, now: Now, actions: &mut Actions) {
        if now >= self.request.deadline {
            self.time_out(actions);
            self.give_up_retries(now, actions);
        } else if matches!(self.role, Role::Forwarding(_)) {
            self.on_forward_wake(now, actions);
        } else {
            self.replace_silent_owners(now, actions);
            self.retry(now, actions);
        }
    }

    fn on_result(&mut self, step: Step, event: Event, now: Now, actions: &mut Actions) {
        let is_here = step.node == self.plan.this;
        match (step.task, event) {
            (Task::Probe, _) => {}
            (Task::Forward, Event::Reply { from, result }) if matches!(self.role, Role::Forwarding(_)) => {
                self.on_forward_reply(from, result, now, actions);
            }
            (Task::Forward, _) => {}
            (Task::Update | Task::Merge, event) if is_here && step.is_outdated => {
                if let Some(overwriting) = &mut self.coordination().overwriting {
                    overwriting.is_first_durable |= matches!(event, Event::Durable(Ok(())) | Event::MergedHere(Ok(())));
                }
            }
            (_, Event::Updated(Ok(updated))) => {
                self.steps.keep_open(step);
                self.on_updated(updated, now, actions);
            }
            (_, Event::Updated(Err(StoreError::Behind(missing)))) => self.ask_owners(Some(missing), now, actions),
            (_, Event::Updated(Err(refused))) => self.on_store_error(refused, now, actions),
            (_, Event::Durable(result)) => self.on_committed(result.is_ok(), now, actions),
            (_, Event::Reply { result, .. }) => self.on_reply(step, &result, now, actions),
            (_, Event::Hinted(result)) => {
                self.coordination().hinted += u8::from(result.is_ok());
                self.decide(now, actions);
            }
            (_, Event::CaughtUp(read)) => self.on_caught_up(*read, now, actions),
            (Task::MergeRead, Event::MergedHere(result)) => self.on_catch_up_merged(result, now, actions),
            (_, Event::MergedHere(result)) => self.on_committed(result.is_ok(), now, actions),
            (_, Event::Moved(owners)) => self.on_moved_here(step, &owners, now, actions),
            (_, Event::OtherN(n)) => self.on_other_n(n, now, actions),
            // These are events of a read.
            (_, Event::ReadHere(_) | Event::NotReadHere | Event::MayHedge(_) | Event::Wake) => {}
        }
    }

    /// Sends the queued write to all reachable owners at once, not only to W of them. A suspect owner gets it too: if
    /// it is only slow, it needs no repair later.
    fn on_updated(&mut self, updated: Updated, now: Now, actions: &mut Actions) {
        self.send_to_others(&updated.object, now, actions);
        let coordination = self.coordination();
        // The next write of the key builds on this one, and takes it to the other owners even if it fails here.
        coordination.may_be_elsewhere = true;
        coordination.local = LocalState::Committing;
        coordination.updated = Some(updated);
        if self.request.quorum == QuorumKind::Sloppy {
            self.send_to_fallbacks(now, actions);
        }
    }

    pub(crate) fn send_to_others(&mut self, object: &Bytes, now: Now, actions: &mut Actions) {
        let others = if self.is_fallback() { SmallVec::new() } else { self.plan.reachable_in_write_set() };
        self.send_to(&others, object, now, actions);
    }

    pub(crate) fn send_to(&mut self, owners: &[NodeId], object: &Bytes, now: Now, actions: &mut Actions) {
        for &owner in owners {
            self.plan.quorum.ask(owner);
            let step = self.steps.open(owner, Task::Merge);
            self.send_merge(step, owner, object, now, actions);
        }
    }

    pub(crate) fn send_merge(&self, step: StepNumber, to: NodeId, object: &Bytes, now: Now, actions: &mut Actions) {
        let deadline = self.request.deadline.max(now + self.timers.background());
        let (key, object, durability) = (self.request.key.clone(), object.clone(), self.request.change.durability);
        actions.push(Action::Send { step, to, request: ReplicaRequest::Merge { key, object, durability }, deadline });
    }

    /// Records whether the write became durable here.
    pub(crate) fn on_committed(&mut self, is_durable: bool, now: Now, actions: &mut Actions) {
        self.coordination().local = if is_durable { LocalState::Durable } else { self.local_after_failure() };
        vote(&mut self.plan.quorum, self.plan.this, is_durable);
        self.store_hints(actions);
        self.decide(now, actions);
    }

    /// Handles another node's reply, or the error that replaces it.
    fn on_reply(&mut self, step: Step, result: &Result<ReplicaReply, ReplicaError>, now: Now, actions: &mut Actions) {
        let from = step.node;
        let instead_of = self.fallbacks.replaced_owner(from).filter(|_| step.task == Task::Hint);
        if let Ok(ReplicaReply::Moved(owners)) = result
            && self.on_moved(step, owners, now, actions)
        {
            return;
        }
        if self.may_accept_later(result) && instead_of.is_none() && self.is_needed(from) {
            return self.schedule_retry(step, now, actions);
        }
        let merged = matches!(result, Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)));
        self.coordination().hinted += u8::from(merged && instead_of.is_some());
        if step.is_outdated && merged {
            return;
        }
        result.iter().for_each(|reply| self.note_concurrent(reply));
        vote(&mut self.plan.quorum, from, merged);
        if !merged {
            self.on_missed(instead_of.unwrap_or(from), now, actions);
        }
        self.decide(now, actions);
    }

    /// Answers with success at W durable acknowledgements (C2), or with a failure as soon as W is impossible.
    pub(crate) fn decide(&mut self, now: Now, actions: &mut Actions) {
        if self.plan.quorum.decision() == Decision::Satisfied && self.cover_concurrent(now, actions) {
            return;
        }
        let (outcome, unseen) = (self.coordination().outcome(), self.coordination().unseen_siblings);
        match (self.plan.quorum.decision(), &self.coordination().updated) {
            (Decision::Undecided, _) => {}
            (Decision::Satisfied, Some(updated)) => {
                let answer = WriteAnswer {
                    dot: updated.dot,
                    context: updated.context.clone(),
                    siblings: u32::try_from(updated.siblings).unwrap_or(u32::MAX).saturating_add(unseen),
                    modified_us: updated.modified_us,
                    expires_us: updated.expires_us,
                    has_counters: updated.has_counters,
                    citations: updated.citations.clone(),
                    acks: self.plan.quorum.acked(),
                    n: self.plan.quorum.n(),
                    hinted: self.coordination().hint_count(),
                    sloppy: self.plan.quorum.counts_fallbacks()
                        || self.request.quorum == QuorumKind::Sloppy && self.coordination().is_incomplete,
                    sum: self.sum(),
                };
                self.answer(Ok(answer), actions);
            }
            (Decision::Satisfied | Decision::Impossible, _) => {
                self.answer(Err(self.plan.quorum.unavailable(outcome)), actions);
            }
        }
    }

    /// Answers the client, exactly once (C6).
    pub(crate) fn answer(&mut self, result: Result<WriteAnswer, Failure>, actions: &mut Actions) {
        if !std::mem::replace(&mut self.answered, true) {
            actions.push(Action::AnswerWrite(result));
        }
    }

    /// Handles a refusal of this node's store. Nothing was begun, so another owner may coordinate without a second dot
    /// (C1). A full disk and too many requests in flight are reported to the client, because they concern the node that
    /// it asked.
    pub(crate) fn on_store_error(&mut self, refused: StoreError, now: Now, actions: &mut Actions) {
        self.coordination().local = self.local_after_failure();
        self.plan.quorum.fail(self.plan.this);
        self.store_hints(actions);
        let failure = match refused {
            StoreError::TooManySiblings { count, max, context, citations } => {
                Failure::TooManySiblings { count: u32::try_from(count).unwrap_or(u32::MAX), max, context, citations }
            }
            StoreError::ConditionFailed { etag, context, citations } => {
                Failure::ConditionFailed { etag, context, citations }
            }
            StoreError::IdempotencyKeyReused => Failure::IdempotencyKeyReused,
            StoreError::OutcomeForgotten => Failure::OutcomeForgotten,
            StoreError::Document(error) => Failure::Document(error),
            StoreError::LowDisk | StoreError::HintsFull | StoreError::Engine(EngineError::DiskFull) => Failure::LowDisk,
            StoreError::Engine(EngineError::Busy) => Failure::Busy,
            // The copy is damaged, this node is not trusted to judge a condition, or the disk failed. After any error
            // of `update` nothing was begun.
            _ => {
                let not_applied = self.coordination().outcome() == Outcome::NotApplied;
                let is_from_client = matches!(self.request.origin, Origin::Client { .. });
                // The fence of a bucket is lifted in a moment, and a node that is behind soon has the new generation.
                let will_pass = matches!(refused, StoreError::GivenUp | StoreError::OtherGeneration);
                if !self.answered && is_from_client && not_applied && (will_pass || !self.is_fallback()) {
                    // A fallback coordinates only after all owners were asked.
                    let others = if self.is_fallback() { SmallVec::new() } else { self.other_coordinators() };
                    return self.forward(others, if will_pass { Stall::Seen } else { Stall::None }, now, actions);
                }
                // The sender learns that it may ask again.
                if will_pass && !is_from_client {
                    self.plan.quorum.timed_out(Outcome::NotApplied)
                } else {
                    self.plan.quorum.unavailable(Outcome::NotApplied)
                }
            }
        };
        // A node that was asked before this one may have carried out the write.
        let outcome = self.coordination().outcome();
        let failure = if outcome == Outcome::Unknown { self.plan.quorum.unavailable(outcome) } else { failure };
        self.answer(Err(failure), actions);
    }

    fn time_out(&mut self, actions: &mut Actions) {
        let outcome = match &mut self.role {
            Role::Coordinating(c) => c.outcome(),
            Role::Forwarding(f) => match f.take_written() {
                Some(answer) => return self.answer(Ok(answer), actions),
                None => f.outcome(),
            },
        };
        self.answer(Err(self.plan.quorum.timed_out(outcome)), actions);
    }

    pub(crate) fn wake_at_deadline(&self, actions: &mut Actions) {
        if !self.answered {
            actions.push(Action::WakeAt(self.request.deadline));
        }
    }

    /// Records that the client has closed its connection. What the client writes from now on must not be replaced by
    /// this write.
    pub fn abandon(&mut self) {
        self.exclusive_until = Now::ZERO;
    }

    /// Returns true once the write is answered and nothing is outstanding that could change a replica.
    pub fn is_finished(&self) -> bool {
        self.answered && !self.steps.has_work_left()
    }

    pub(crate) fn coordination(&mut self) -> &mut Coordination {
        match &mut self.role {
            Role::Coordinating(coordination) => coordination,
            Role::Forwarding(_) => unreachable!("only called while this node coordinates the write"),
        }
    }
}

pub(crate) fn vote(quorum: &mut Quorum, node: NodeId, acknowledged: bool) {
    if acknowledged { quorum.ack(node) } else { quorum.fail(node) }
}
