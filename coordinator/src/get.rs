//! The state machine of one read from an eventual bucket, from the client's request to the last repair.
//!
//! The *driver* in `node/server` starts a [`Read`] for each request, carries out the actions that it returns, and feeds
//! the results back as events. Each event updates what the read knows of a replica. Then `advance` answers the client,
//! or asks more replicas (`asking.rs`).
//!
//! The nearest replica returns the object, and as many others as R needs return digests (Dynamo, section 4.5; digests
//! are from Cassandra). With R=2, for example, n1 sends its object, which is one vote. If n2's digest matches, that is
//! the second vote. If it differs, n2 votes only once its object has been fetched and merged with n1's. After the
//! answer, stale replicas are repaired, including those whose replies arrive later (`repair.rs`).
//!
//! So `replicas` records what each replica `holds`, normally as a digest, and `merged` has the merge of the objects. A
//! replica that may have lost writes is *untrusted*. It has no vote, and its copy is set aside until the repair.
//!
//! A replica is *late* once it takes longer than the 95th percentile of its own reads, or of the reads of a replica
//! that could replace it. The read then *hedges*: it asks one more replica, if a budget allows that (C9). A replica
//! that is always slow is asked last.
//!
//! Four further mechanisms appear in this file. Their methods are in the submodules:
//!
//! - In a sloppy quorum, fallbacks are asked for their hints in place of replicas that fail or stay silent
//!   (`sloppy.rs`).
//! - A replica that refuses as *busy*, because its disk is slow, is asked again after a pause if it is needed
//!   (`busy.rs`).
//! - If the partition moves, the read continues with the new replicas (`moves.rs`).
//! - Some writes begin with a read, which repairs nothing. If such a read is *frugal*, it fails as busy rather than
//!   hold a large object (`before_write.rs`).

mod asking;
mod before_write;
mod busy;
mod memory;
mod moves;
mod repair;
mod replica;
mod settled;
mod sloppy;
mod slow;

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::{FirstN, NodeId, View};
use rondo_storage::Key;
use rondo_storage::versions::CausalContext;
use smallvec::SmallVec;

use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::{Refusal, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent};
use crate::options::CoordinatorOptions;
use crate::plan::{Fallbacks, Plan, QuorumPurpose};
use crate::quorum::Decision;
use crate::timers::Timers;
use crate::{Action, Actions, Event, Now};
use asking::FetchMode;
pub(crate) use before_write::ReplicasToAsk;
use repair::{Checksum, HeldCopy, MergedReplies};
use replica::{PendingRequest, ReplicaState};
pub use settled::SettledRead;

/// A client's read.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The key to read.
    pub key: Key,
    /// The N with which the bucket was created. After a resize, the current N is in the topology.
    pub n: FirstN,
    /// R of the request.
    pub r: ConsistencyLevel,
    /// The nodes that count towards R.
    pub quorum: QuorumKind,
    /// A context that the answer must cover, because the client has already seen it. R votes are then not always
    /// enough.
    pub at_least: Option<CausalContext>,
    /// The part of `at_least` that not every replica is known to have seen. Only this part must be found in the
    /// replies, because the other writes may have been deleted and reaped since.
    pub unsettled: Option<Box<CausalContext>>,
    /// The size of siblings for which the caller has reserved memory (`memory.rs`). `None` means that there is no
    /// limit.
    pub siblings_bytes_max: Option<usize>,
    /// The time by which the client is answered.
    pub deadline: Now,
}

/// The state machine of one read. Feed it events until it [is finished](Self::is_finished).
#[derive(Clone, Debug)]
pub struct Read {
    request: ReadRequest,
    /// The key's replicas, this node's id (`plan.this`), and the tally of votes (`plan.quorum`).
    plan: Plan,
    timers: Timers,
    /// The replicas, nearest first, then the fallbacks that were asked.
    replicas: SmallVec<ReplicaState, 3>,
    /// Fallbacks that may be asked for their hints. Empty in a strict quorum.
    fallbacks: Fallbacks,
    /// The merge of all objects received so far, and the digests of the copies that it includes.
    merged: MergedReplies,
    /// When the read stops waiting for replicas that are suspect or down. Set if only they could still have what the
    /// client has seen.
    give_up_at: Option<Now>,
    /// When the busy replicas are asked again, if the read needs them.
    retry_at: Option<Now>,
    /// When a sloppy read next asks other nodes in place of silent ones.
    pass_over_at: Option<Now>,
    /// The time of the wake-up that is currently requested, or `Now::MAX` if there is none.
    wakes_at: Now,
    began: Now,
    /// How long this node's own store took to reply.
    store_took: Option<Duration>,
    is_answered: bool,
    /// Set if the read is the first step of a write. It says whether all replicas are asked at once, or only the
    /// fastest.
    before_write: Option<ReplicasToAsk>,
    /// Whether the read fails rather than hold a large object (`before_write.rs`).
    is_frugal: bool,
    /// Whether the read has ended because it lacks the memory for the key's siblings (`memory.rs`).
    lacks_memory: bool,
    /// Whether the replicas are told that this node is about to evaluate a condition.
    is_for_condition: bool,
}

impl Read {
    /// Starts a read. `read_p95` returns the 95th percentile of a node's read latency, or `None` if that is not known.
    pub fn start(
        request: ReadRequest,
        view: &Arc<View>,
        read_p95: impl Fn(NodeId) -> Option<Duration>,
        options: &CoordinatorOptions,
        now: Now,
    ) -> (Self, Actions) {
        let n = view.replication(request.key.bucket(), request.n);
        let plan = Plan::new(view, request.key.token(), n, QuorumPurpose::Read(request.r));
        let fallbacks = Fallbacks::new(view, request.key.token(), n, request.quorum);

        let mut read = Self::new(request, plan, fallbacks, options, now);
        let actions = read.begin(read_p95, now);
        (read, actions)
    }

    /// Creates a read that has asked no replica yet. [`begin`](Self::begin) starts it.
    pub(crate) fn new(
        request: ReadRequest,
        plan: Plan,
        fallbacks: Fallbacks,
        options: &CoordinatorOptions,
        now: Now,
    ) -> Self {
        let replicas =
            plan.read_set.iter().map(|replica| ReplicaState::new(replica.node, replica.liveness, None)).collect();
        // The timeouts grow with the plan's reach: the round-trip time to the farthest replica that R needs.
        let timers = Timers::new(options, plan.reach());

        let has_fallbacks = !fallbacks.available().is_empty();
        // If a sloppy read lacks votes after half of `forward_timeout`, it asks all other replicas. After all of it, it
        // asks fallbacks. One timer serves both.
        let pass_over_at = if has_fallbacks { Some(now + timers.forward_timeout() / 2) } else { None };

        Self {
            plan,
            replicas,
            pass_over_at,
            fallbacks,
            merged: MergedReplies::default(),
            give_up_at: None,
            retry_at: None,
            wakes_at: Now::MAX,
            timers,
            began: now,
            store_took: None,
            is_answered: false,
            before_write: None,
            is_frugal: false,
            lacks_memory: false,
            is_for_condition: false,
            request,
        }
    }

    /// Changes the first requests of a read to ask for objects instead of digests. While a key is being written, its
    /// replicas usually differ, and a digest would only lead to a second round trip. A read accepts an object wherever
    /// it has asked for a digest.
    pub fn expect_differences(first_actions: &mut Actions) {
        for action in first_actions {
            if let Action::Send { request: ReplicaRequest::Read { want, .. }, .. } = action
                && *want == ReplyContent::Digest
            {
                *want = ReplyContent::Object;
            }
        }
    }

    /// Asks the first replicas. See [`start`](Self::start) for `read_p95`.
    pub fn begin(&mut self, read_p95: impl Fn(NodeId) -> Option<Duration>, now: Now) -> Actions {
        tracing::trace!(target: "rondo::step", "ask the owners of {:?}", self.request.key);

        for replica in &mut self.replicas {
            replica.read_p95 = read_p95(replica.node);
        }
        // A read before a write asks the fastest replicas first. Other reads only move slow replicas to the end, except
        // for a few *probe reads*, which keep the normal order so that a replica that has recovered is noticed.
        if self.before_write.is_some() {
            self.put_fastest_first();
        } else if !slow::is_probe_read(now) {
            slow::move_last(self.plan.this, &mut self.replicas, &self.timers);
        }

        let mut actions = Actions::new();
        self.advance(now, FetchMode::Wait, &mut actions);
        self.schedule_wake(&mut actions);
        actions
    }

    /// Handles an event and returns the actions that follow.
    pub fn on_event(&mut self, event: Event, now: Now) -> Actions {
        let mut actions = Actions::new();
        // For this event's fetches: `Wait` skips an object that another replica is sending anyway, and `Hedge` does
        // not.
        let mut mode = FetchMode::Wait;

        match event {
            Event::Wake => self.on_wake(now, &mut actions),
            // A replica was late, so the read has asked the driver whether the node's budget allows a *hedge*, an extra
            // request.
            Event::MayHedge(true) if !self.is_answered => {
                mode = FetchMode::Hedge;
                self.ask_one_more(now, &mut actions);
            }
            Event::MayHedge(_) => {}
            Event::Reply { from, result } => self.on_reply(from, result, now),

            // Results from this node's store.
            Event::ReadHere(stored) => {
                self.store_took = Some(now.saturating_sub(self.began));
                self.on_value(self.plan.this, ReplicaValue::of(stored, ReplyContent::Object));
            }
            // The disk is too slow to take the read.
            Event::NotReadHere => self.on_busy(self.plan.this),
            Event::MergedHere(Ok(())) => self.on_repaired(self.plan.this),
            Event::MergedHere(Err(_)) => self.on_failed(self.plan.this),
            Event::Moved(replicas) => self.on_moved(self.plan.this, &replicas, now),

            // Only a write gets these events.
            Event::CaughtUp(_)
            | Event::Permission(_)
            | Event::Updated(_)
            | Event::Durable(_)
            | Event::Hinted(_)
            | Event::OtherN(_) => {}
        }

        self.advance(now, mode, &mut actions);
        self.schedule_wake(&mut actions);
        actions
    }

    /// Returns true once the read is answered and no reply or repair is outstanding. A read that lacks memory is
    /// finished at once.
    pub fn is_finished(&self) -> bool {
        if self.lacks_memory {
            return true;
        }
        self.is_answered && !self.replicas.iter().any(ReplicaState::is_waiting)
    }

    fn on_wake(&mut self, now: Now, actions: &mut Actions) {
        self.wakes_at = Now::MAX;
        if self.is_answered {
            return;
        }
        if now >= self.request.deadline {
            return self.time_out(actions);
        }

        // Each of these acts only if its time has come: it retries busy replicas, turns from silent replicas to other
        // nodes, or requests permission to hedge.
        self.forgive_busy(now);
        self.pass_over_silent(now, actions);
        self.check_late_replicas(now, actions);
    }

    fn on_reply(&mut self, from: NodeId, result: Result<ReplicaReply, ReplicaError>, now: Now) {
        match result {
            Ok(ReplicaReply::Value(value)) => self.on_value(from, value),
            Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => self.on_repaired(from),
            Ok(ReplicaReply::Moved(replicas)) => self.on_moved(from, &replicas, now),
            Ok(ReplicaReply::Refused(Refusal::Busy)) => self.on_busy(from),
            Ok(
                ReplicaReply::Refused(_)
                | ReplicaReply::Forwarded(_)
                | ReplicaReply::Listed(_)
                | ReplicaReply::ValueAndEvaluators { .. }
                | ReplicaReply::MayEvaluate(_)
                | ReplicaReply::Register(_),
            )
            | Err(_) => self.on_failed(from),
        }
    }

    /// Returns the node's index in `replicas`, if a request to it is outstanding.
    fn index_of_awaited(&self, node: NodeId) -> Option<usize> {
        self.replicas.iter().position(|replica| replica.node == node && replica.is_waiting())
    }

    /// Records what a replica holds, and merges its object.
    fn on_value(&mut self, from: NodeId, value: ReplicaValue) {
        let Some(index) = self.index_of_awaited(from) else { return };
        // The reply was requested before the bucket's N changed, and may lack a write. The replica is asked again.
        if self.replicas[index].is_outdated && !self.is_answered {
            return self.forget_vote(index);
        }

        let pending = self.replicas[index].pending;
        let holds = match value {
            // The replica was sent a repair. If a value were accepted as the reply, it would be repaired for ever.
            _ if pending == PendingRequest::Repair => HeldCopy::Failed,
            // The replica was asked for the object. If a digest were accepted as the reply, it would be asked for ever.
            ReplicaValue::Digest(_) if pending == PendingRequest::Object => HeldCopy::Failed,

            ReplicaValue::Missing => HeldCopy::Nothing,
            ReplicaValue::Digest(digest) => HeldCopy::Digest(digest),
            ReplicaValue::Object(envelope) => {
                // This node's store has already verified its own copy.
                let checksum = if from == self.plan.this { Checksum::Verified } else { Checksum::Unverified };
                match self.merged.add(envelope, checksum) {
                    Some(digest) => HeldCopy::Digest(digest),
                    // Bytes that are not a valid object are treated like a damaged copy, which does not vote (C4).
                    None => HeldCopy::Untrusted(None),
                }
            }
            // The replica reports its copy as damaged or untrusted, which is no vote. What it could read is set aside.
            ReplicaValue::Unknown(None) => HeldCopy::Untrusted(None),
            ReplicaValue::Unknown(Some(envelope)) => HeldCopy::Untrusted(self.merged.add_untrusted(envelope)),
        };

        let replica = &mut self.replicas[index];
        replica.holds = holds;
        replica.pending = PendingRequest::Nothing;

        // An untrusted copy was set aside. If a trusted replica reports the same digest, `confirm` merges it after all.
        for replica in &self.replicas {
            if let HeldCopy::Digest(digest) = replica.holds {
                self.merged.confirm(digest);
            }
        }
    }

    /// Records that a replica has stored its repair.
    fn on_repaired(&mut self, from: NodeId) {
        let Some(index) = self.index_of_awaited(from) else { return };
        self.replicas[index].pending = PendingRequest::Nothing;
    }

    /// Records that a read or a repair has failed at a replica.
    fn on_failed(&mut self, from: NodeId) {
        let Some(index) = self.index_of_awaited(from) else { return };
        let replica = &mut self.replicas[index];
        replica.pending = PendingRequest::Nothing;
        replica.holds = HeldCopy::Failed;
    }

    /// Takes the next step after an event: towards the answer, and after the answer towards the repairs.
    fn advance(&mut self, now: Now, mode: FetchMode, actions: &mut Actions) {
        // The read fails if the siblings exceed the memory that is reserved for them.
        self.check_memory(self.merged.siblings_bytes(), actions);
        if self.lacks_memory {
            return;
        }
        // A frugal read fails as busy if the object is large.
        if self.holds_too_much() {
            return self.turn_away(actions);
        }

        self.count_votes();
        if !self.is_answered {
            self.answer_or_ask(now, mode, actions);
        }

        // The read before a write repairs nothing, because the write carries the merged object to all replicas.
        if self.is_answered && self.before_write.is_none() {
            // The copies that were set aside as untrusted were no part of the answer, but take part in the repair.
            self.merged.merge_untrusted();
            // `fetch` gets the objects behind digests that are not merged yet. `repair` sends the merge to stale
            // replicas.
            self.fetch(now, FetchMode::Wait, actions);
            self.repair(now, actions);
        }
    }

    /// Answers once there are R votes (C4) that cover what the client has seen, and fails as soon as that is
    /// impossible. Otherwise asks more replicas.
    fn answer_or_ask(&mut self, now: Now, mode: FetchMode, actions: &mut Actions) {
        match self.plan.quorum.decision() {
            // The votes lack a write that the client has seen (`at_least`). `ask_all` asks the remaining nodes for it,
            // and fails the read once none of them can have it.
            Decision::Satisfied if !self.covers_client_context() => self.ask_all(now, actions),
            // Only fallbacks without a hint have voted, which says nothing about what the replicas hold.
            Decision::Satisfied if self.has_only_empty_fallbacks() => self.answer_unavailable(actions),
            Decision::Satisfied => {
                let answer = self.read_answer();
                self.answer(Ok(answer), actions);
            }
            // Too many replicas have failed. The read goes on only if fallbacks or busy replicas can still supply
            // votes.
            Decision::Impossible => {
                let can_continue = self.ask_fallbacks(now, actions) || self.wait_for_busy(now);
                if !can_continue {
                    self.answer_unavailable(actions);
                }
            }
            Decision::Undecided => {
                self.ask_as_needed(now, actions);
                self.fetch(now, mode, actions);
            }
        }
    }

    /// Updates the tally. A replica votes once its copy is part of the merge, or if it holds nothing (`accounts_for`).
    fn count_votes(&mut self) {
        for replica in &self.replicas {
            match replica.holds {
                // A fallback without a hint does not vote while the read has found nothing, and a replica may still
                // reply.
                HeldCopy::Nothing if replica.is_fallback && self.must_wait_for_replicas() => {}
                holds if self.merged.accounts_for(holds) => self.plan.quorum.ack(replica.node),
                HeldCopy::Untrusted(_) | HeldCopy::Failed => self.plan.quorum.fail(replica.node),
                // A digest counts later, once its object has been fetched.
                HeldCopy::NoReply | HeldCopy::Nothing | HeldCopy::Digest(_) => {}
            }
        }
    }

    fn read_answer(&mut self) -> ReadAnswer {
        let mut merged_copies =
            self.replicas.iter().map(|replica| replica.holds).filter(|holds| self.merged.accounts_for(*holds));
        let is_unanimous = match merged_copies.next() {
            Some(first) => merged_copies.all(|other| other == first),
            None => false,
        };

        ReadAnswer {
            object: self.merged.take_object(),
            acks: self.plan.quorum.acked(),
            n: self.plan.quorum.n(),
            sloppy: self.plan.quorum.counts_fallbacks(),
            is_unanimous,
            store: self.store_took,
        }
    }

    /// Answers at the deadline.
    fn time_out(&mut self, actions: &mut Actions) {
        // With R votes, the read can only have been waiting for silent replicas that may have what the client has seen.
        if self.plan.quorum.decision() == Decision::Satisfied {
            return self.answer(Err(Failure::ContextNotReached), actions);
        }

        let failure = self.plan.quorum.timed_out(Outcome::NotApplied);
        self.answer(Err(failure), actions);
    }

    fn answer_unavailable(&mut self, actions: &mut Actions) {
        let failure = self.plan.quorum.unavailable(Outcome::NotApplied);
        self.answer(Err(failure), actions);
    }

    /// Answers the client, unless it is already answered (C6).
    fn answer(&mut self, result: Result<ReadAnswer, Failure>, actions: &mut Actions) {
        if self.is_answered {
            return;
        }
        self.is_answered = true;
        actions.push(Action::AnswerRead(result));
    }

    /// Requests a wake-up for the next time at which a replica is late or is asked again, or the read gives up. An
    /// earlier wake-up that was already requested is kept.
    fn schedule_wake(&mut self, actions: &mut Actions) {
        if self.is_answered {
            return;
        }

        let mut next = self.request.deadline;
        for replica in &self.replicas {
            if replica.is_waiting() {
                next = next.min(replica.late_at);
            }
        }
        for timer in [self.give_up_at, self.retry_at, self.pass_over_at].into_iter().flatten() {
            next = next.min(timer);
        }

        if next < self.wakes_at {
            self.wakes_at = next;
            actions.push(Action::WakeAt(next));
        }
    }
}
