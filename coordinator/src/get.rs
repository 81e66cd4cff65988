//! A read, from the client's request to the last repair.
//!
//! The nearest replica returns the value, and as many others as R needs return digests (Dynamo, section 4.5; digests are
//! from Cassandra). A digest counts as a vote only once the state that it stands for has been merged. Replies that
//! arrive after the answer are used to repair the replicas.
//!
//! A replica is late once it takes longer than the 95th percentile of its own reads, or of those of a replica that could
//! replace it. Then one more replica is asked, within a budget (C9). A replica that is always slow is asked last.

mod before_write;
mod busy;
mod memory;
mod moves;
mod repair;
mod replica;
mod settled;
mod sloppy;
mod slow;

use replica::{Pending, Replica};
use rondo_ring::{FirstN, Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::versions::CausalContext;
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::bucket::QuorumKind;
use crate::consistency_level::ConsistencyLevel;
use crate::message::{Refusal, ReplicaError, ReplicaReply, ReplicaRequest, ReplicaValue, Want};
use crate::options::CoordinatorOptions;
use crate::plan::{Fallbacks, Plan, Purpose};
use crate::quorum::Decision;
use crate::timers::Timers;
use crate::{Action, Actions, Event, Now, StepNumber};
pub(crate) use before_write::Asks;
use repair::{Held, MergedReplies};
pub use settled::SettledRead;

/// A client's read.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The key to read.
    pub key: Key,
    /// The N with which the bucket began. The topology has it once it was resized.
    pub n: FirstN,
    /// R of the request.
    pub r: ConsistencyLevel,
    /// The nodes that count towards R.
    pub quorum: QuorumKind,
    /// A context that the answer must cover.
    pub at_least: Option<CausalContext>,
    /// What is left of that context without the writes that every replica has seen. A replica's reply stands for those, also
    /// if its row is gone.
    pub unsettled: Option<Box<CausalContext>>,
    /// The size of siblings for which the caller has reserved memory (`memory.rs`). `None`: the read holds whatever it finds.
    pub siblings_bytes_max: Option<usize>,
    /// The time by which the client is answered.
    pub deadline: Now,
}

/// The state machine of one read. Feed it events until it [is finished](Self::is_finished).
#[derive(Clone, Debug)]
pub struct Read {
    request: ReadRequest,
    plan: Plan,
    timers: Timers,
    /// The replicas, nearest first, then the fallbacks that were asked.
    replicas: SmallVec<Replica, 3>,
    /// Fallbacks that may be asked for their hints. Empty in a strict quorum.
    fallbacks: Fallbacks,
    merged: MergedReplies,
    /// When the read stops waiting for replicas that are not believed to be up, if only those could still have what the
    /// client has seen.
    give_up_at: Option<Now>,
    /// When the busy replicas are asked again, if the read needs them.
    retry_at: Option<Now>,
    /// When a sloppy read next asks other nodes in place of silent ones.
    pass_over_at: Option<Now>,
    /// The time of the wake-up that was requested last.
    wakes_at: Now,
    began: Now,
    store_took: Option<Duration>,
    answered: bool,
    /// Set if the read is the first step of a write.
    before_write: Option<Asks>,
    /// Whether the read fails rather than hold a large object (`before_write.rs`).
    is_frugal: bool,
    /// Whether the read has ended because it lacks the memory for the key's siblings (`memory.rs`).
    lacks_memory: bool,
    /// Whether the replicas are told that this node is about to evaluate a condition.
    is_for_condition: bool,
}

/// Whether to wait for an object that is on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchMode {
    Wait,
    Hedge,
}

impl Read {
    /// Starts a read. `read_p95` returns a node's latency, as [`Replicas::read_p95`](crate::Replicas::read_p95) does.
    pub fn start(
        request: ReadRequest,
        view: &Arc<View>,
        read_p95: impl Fn(NodeId) -> Option<Duration>,
        options: &CoordinatorOptions,
        now: Now,
    ) -> (Self, Actions) {
        let n = view.replication(request.key.bucket(), request.n);
        let plan = Plan::new(view, request.key.token(), n, Purpose::Read(request.r));
        let fallbacks = Fallbacks::new(view, request.key.token(), n, request.quorum);
        let mut read = Self::new(request, plan, fallbacks, options, now);
        let actions = read.begin(read_p95, now);
        (read, actions)
    }

    pub(crate) fn new(
        request: ReadRequest,
        plan: Plan,
        fallbacks: Fallbacks,
        options: &CoordinatorOptions,
        now: Now,
    ) -> Self {
        let replicas = plan.read_set.iter().map(|replica| Replica::new(replica.node, replica.liveness, None)).collect();
        let timers = Timers::new(options, plan.reach());
        Self {
            plan,
            replicas,
            pass_over_at: (!fallbacks.available().is_empty()).then(|| now + timers.forward_patience() / 2),
            fallbacks,
            merged: MergedReplies::default(),
            give_up_at: None,
            retry_at: None,
            wakes_at: Now::MAX,
            timers,
            began: now,
            store_took: None,
            answered: false,
            before_write: None,
            is_frugal: false,
            lacks_memory: false,
            is_for_condition: false,
            request,
        }
    }

    /// Lets the first requests of a read ask for objects instead of digests. While a key is being written, its replicas mostly
    /// differ, and a digest would only lead to a second round trip. A read takes an object wherever it has asked for a digest.
    pub fn expect_differences(first_actions: &mut Actions) {
        for action in first_actions {
            if let Action::Send { request: ReplicaRequest::Read { want: want @ Want::Digest, .. }, .. } = action {
                *want = Want::Object;
            }
        }
    }

    /// Asks the first replicas. See [`start`](Self::start) for `read_p95`.
    pub fn begin(&mut self, read_p95: impl Fn(NodeId) -> Option<Duration>, now: Now) -> Actions {
        tracing::trace!(target: "rondo::step", "ask the owners of {:?}", self.request.key);
        self.replicas.iter_mut().for_each(|replica| replica.read_p95 = read_p95(replica.node));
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
        let mut mode = FetchMode::Wait;
        if matches!(event, Event::Wake) {
            self.wakes_at = Now::MAX;
        }
        match event {
            Event::Wake if self.answered => {}
            Event::Wake if now >= self.request.deadline => self.time_out(&mut actions),
            Event::Wake => {
                self.forgive_busy(now);
                self.pass_over_silent(now, &mut actions);
                self.check_late_replicas(now, &mut actions);
            }
            Event::MayHedge(true) if !self.answered => {
                mode = FetchMode::Hedge;
                self.ask_one_more(now, &mut actions);
            }
            Event::MayHedge(_) => {}
            Event::ReadHere(stored) => {
                self.store_took = Some(now.saturating_sub(self.began));
                self.on_value(self.plan.this, ReplicaValue::of(stored, Want::Object));
            }
            Event::NotReadHere => self.on_busy(self.plan.this),
            Event::MergedHere(result) => self.on_done(self.plan.this, result.is_ok()),
            Event::Reply { from, result } => self.on_reply(from, result, now),
            Event::Moved(replicas) => self.on_moved(self.plan.this, &replicas, now),
            // These are events of a write.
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

    /// Returns true once the read is answered and no reply or repair is outstanding.
    pub fn is_finished(&self) -> bool {
        self.lacks_memory || self.answered && !self.replicas.iter().any(Replica::is_waiting)
    }

    fn on_reply(&mut self, from: NodeId, result: Result<ReplicaReply, ReplicaError>, now: Now) {
        match result {
            Ok(ReplicaReply::Value(value)) => self.on_value(from, value),
            Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => self.on_done(from, true),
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
            | Err(_) => self.on_done(from, false),
        }
    }

    /// Records what a replica holds. Bytes that are not a valid object count as unknown, like damaged ones (C4).
    fn on_value(&mut self, from: NodeId, value: ReplicaValue) {
        let Some(index) = self.replicas.iter().position(|r| r.node == from && r.is_waiting()) else { return };
        if self.replicas[index].is_outdated && !self.answered {
            return self.forget_vote(index);
        }
        let holds = match value {
            // The replica was sent what it lacks. If a value were accepted here, it would be sent that forever.
            _ if self.replicas[index].pending == Pending::Repair => Held::Failed,
            // The replica was asked for the object. If a digest were accepted here, it would be asked forever.
            ReplicaValue::Digest(_) if self.replicas[index].pending == Pending::Object => Held::Failed,
            ReplicaValue::Missing => Held::Nothing,
            ReplicaValue::Digest(digest) => Held::Digest(digest),
            ReplicaValue::Object(object) => {
                self.merged.add(object, from == self.plan.this).map_or(Held::Untrusted(None), Held::Digest)
            }
            ReplicaValue::Unknown(readable) => {
                Held::Untrusted(readable.and_then(|bytes| self.merged.add_untrusted(bytes)))
            }
        };
        let replica = &mut self.replicas[index];
        (replica.holds, replica.pending) = (holds, Pending::Nothing);
        for replica in &self.replicas {
            if let Held::Digest(digest) = replica.holds {
                self.merged.confirm(digest);
            }
        }
    }

    /// Records the end of a repair, or the failure of any other request.
    fn on_done(&mut self, from: NodeId, done: bool) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.node == from && r.is_waiting()) {
            replica.pending = Pending::Nothing;
            replica.holds = if done { replica.holds } else { Held::Failed };
        }
    }

    /// Takes the next step. Answers once R votes (C4) cover what the client has seen, fails as soon as that is
    /// impossible, and otherwise asks more replicas.
    fn advance(&mut self, now: Now, mode: FetchMode, actions: &mut Actions) {
        self.check_memory(self.merged.siblings_bytes(), actions);
        if self.lacks_memory {
            return;
        }
        if self.holds_too_much() {
            return self.turn_away(actions);
        }
        self.count_votes();
        if !self.answered {
            let reached = self.request.at_least.as_ref().is_none_or(|context| self.has_reached(context));
            match self.plan.quorum.decision() {
                Decision::Satisfied if reached && self.found_nothing() => {
                    self.answer(Err(self.plan.quorum.unavailable(Outcome::NotApplied)), actions);
                }
                Decision::Satisfied if reached => {
                    let answer = self.read_answer();
                    self.answer(Ok(answer), actions);
                }
                Decision::Satisfied => self.ask_all(now, actions),
                Decision::Impossible if self.ask_fallbacks(now, actions) || self.waits_for_busy(now) => {}
                Decision::Impossible => {
                    self.answer(Err(self.plan.quorum.unavailable(Outcome::NotApplied)), actions);
                }
                Decision::Undecided => {
                    self.ask_as_needed(now, actions);
                    self.fetch(now, mode, actions);
                }
            }
        }
        if self.answered && self.before_write.is_none() {
            self.merged.merge_untrusted();
            self.fetch(now, FetchMode::Wait, actions);
            self.repair(now, actions);
        }
    }

    fn count_votes(&mut self) {
        for replica in &self.replicas {
            match replica.holds {
                Held::Nothing if replica.is_fallback && self.needs_replica() => {}
                holds if self.merged.accounts_for(holds) => self.plan.quorum.ack(replica.node),
                Held::Untrusted(_) | Held::Failed => self.plan.quorum.fail(replica.node),
                Held::NoReply | Held::Nothing | Held::Digest(_) => {}
            }
        }
    }

    /// Asks the nearest replicas until enough are asked: the first for the object, the others for digests.
    fn ask_as_needed(&mut self, now: Now, actions: &mut Actions) {
        for index in 0..self.replicas.len() {
            let replica = self.replicas[index];
            if self.is_spare(&replica) || self.plan.quorum.wants(replica.node) || replica.is_refused_fallback() {
                self.ask(index, self.next_want(), now, actions);
            }
        }
    }

    /// Asks for permission to hedge if a replica is late and another one can be asked. The same replica counts as late
    /// again after the failover delay.
    fn check_late_replicas(&mut self, now: Now, actions: &mut Actions) {
        let next = now + self.timers.late_after(&self.plan.scope.view);
        let mut late = None;
        for replica in self.replicas.iter_mut().filter(|r| r.is_waiting() && now >= r.late_at) {
            replica.late_at = next;
            late = late.or(Some(replica.node));
        }
        match late {
            Some(_) if self.before_write == Some(Asks::Fastest) => self.widen(),
            Some(late) if self.can_hedge() => actions.push(Action::MayHedge { late }),
            _ => {}
        }
    }

    /// Returns true if a replica was not asked yet, or if an object that is known by its digest was not fetched yet.
    fn can_hedge(&self) -> bool {
        let unfetched = |r: &Replica| r.pending == Pending::Nothing && self.is_unexplained(r.holds);
        self.replicas.iter().any(|r| self.plan.quorum.could_use(r.node) || unfetched(r))
    }

    fn is_unexplained(&self, holds: Held) -> bool {
        matches!(holds, Held::Digest(_)) && !self.merged.accounts_for(holds)
    }

    /// Asks one more replica, because those that were asked are slow.
    fn ask_one_more(&mut self, now: Now, actions: &mut Actions) {
        if let Some(index) = self.replicas.iter().position(|r| self.plan.quorum.could_use(r.node)) {
            let want = if self.merged.is_empty() && !self.is_frugal { Want::Object } else { Want::Digest };
            self.ask(index, want, now, actions);
        }
    }

    /// Asks all remaining replicas, because R votes do not cover what the client has seen. In a sloppy quorum it also
    /// asks the fallbacks, which may keep it for a replica. The read fails once no reply is outstanding, or if only
    /// replicas that are not believed to be up are outstanding and stay silent.
    fn ask_all(&mut self, now: Now, actions: &mut Actions) {
        let fallbacks: SmallVec<NodeId, 4> = self.fallbacks.available().iter().rev().copied().collect();
        self.fallbacks.exclude(&fallbacks);
        for node in fallbacks {
            self.ask_fallback(node, now, actions);
        }
        for index in 0..self.replicas.len() {
            if self.replicas[index].pending == Pending::Unasked {
                self.ask(index, Want::Object, now, actions);
            }
        }
        self.fetch(now, FetchMode::Hedge, actions);
        let mut waiting = self.replicas.iter().filter(|r| r.is_waiting()).peekable();
        let is_pending = waiting.peek().is_some();
        if waiting.any(|r| r.liveness == Liveness::Up) || self.waits_for_busy(now) {
            self.give_up_at = None;
            return;
        }
        let give_up_at = *self.give_up_at.get_or_insert(now + self.timers.down_patience());
        if !is_pending || now >= give_up_at {
            self.answer(Err(Failure::ContextNotReached), actions);
        }
    }

    fn next_want(&self) -> Want {
        let is_fetching = self.replicas.iter().any(|r| r.pending == Pending::Object);
        if is_fetching || !self.merged.is_empty() || self.is_frugal { Want::Digest } else { Want::Object }
    }

    /// Fetches the object behind each digest whose state is not merged yet. While the first object is on its way it
    /// waits, because that object may be the same.
    fn fetch(&mut self, now: Now, mode: FetchMode, actions: &mut Actions) {
        let coming = self.replicas.iter().any(|r| r.pending == Pending::Object && r.holds == Held::NoReply);
        if coming && !self.answered && mode == FetchMode::Wait {
            return;
        }
        for index in 0..self.replicas.len() {
            let Replica { holds, pending: waiting, .. } = self.replicas[index];
            let fetching = |r: &Replica| r.pending == Pending::Object && r.holds == holds;
            let coming = mode == FetchMode::Wait && self.replicas.iter().any(fetching);
            if self.is_unexplained(holds) && waiting == Pending::Nothing && !coming {
                if self.is_frugal {
                    return self.turn_away(actions);
                }
                self.ask(index, Want::Object, now, actions);
            }
        }
    }

    fn ask(&mut self, index: usize, want: Want, now: Now, actions: &mut Actions) {
        self.plan.quorum.ask(self.replicas[index].node);
        let late_at = now + self.patience_for(index);
        let replica = &mut self.replicas[index];
        let (to, key) = (replica.node, self.request.key.clone());
        replica.late_at = late_at;
        if to == self.plan.this {
            replica.pending = Pending::Object;
            // A read from a healthy disk may well take longer than the peers' reads from memory.
            replica.late_at = self.timers.failover_delay(&self.plan.scope.view).map_or(Now::MAX, |delay| now + delay);
            let action = if replica.is_fallback { Action::ReadHintsHere { key } } else { Action::ReadHere { key } };
            return actions.push(action);
        }
        let want = if replica.is_fallback { Want::Hinted } else { want };
        replica.pending = match want {
            Want::Object | Want::Hinted => Pending::Object,
            Want::Digest => Pending::Digest,
        };
        let deadline = match (replica.liveness, self.answered) {
            (Liveness::Down, _) => self.request.deadline.min(now + self.timers.down_patience()),
            (_, true) => now + self.timers.background(),
            (_, false) => self.request.deadline,
        };
        actions.push(Action::Send {
            step: StepNumber::default(),
            to,
            request: ReplicaRequest::Read { key, want },
            deadline,
        });
    }

    /// Returns how long to wait for the replica: its own limit, or a shorter one of a replica that could replace it.
    fn patience_for(&self, index: usize) -> Duration {
        let spare = self.replicas.iter().filter(|r| self.plan.quorum.could_use(r.node));
        let patience = |r: &Replica| self.timers.patience(r.read_p95);
        spare.map(patience).fold(patience(&self.replicas[index]), Duration::min)
    }

    fn read_answer(&mut self) -> ReadAnswer {
        let (acks, n, sloppy) = (self.plan.quorum.acked(), self.plan.quorum.n(), self.plan.quorum.counts_fallbacks());
        let mut held = self.replicas.iter().map(|r| r.holds).filter(|it| self.merged.accounts_for(*it));
        let is_unanimous = held.next().is_some_and(|first| held.all(|other| other == first));
        ReadAnswer { object: self.merged.take_object(), acks, n, sloppy, is_unanimous, store: self.store_took }
    }

    /// Answers at the deadline. If there are R votes, only silent replicas could have what the client has seen.
    fn time_out(&mut self, actions: &mut Actions) {
        if self.plan.quorum.decision() == Decision::Satisfied {
            return self.answer(Err(Failure::ContextNotReached), actions);
        }
        self.answer(Err(self.plan.quorum.timed_out(Outcome::NotApplied)), actions);
    }

    /// Answers the client, exactly once (C6).
    fn answer(&mut self, result: Result<ReadAnswer, Failure>, actions: &mut Actions) {
        if !std::mem::replace(&mut self.answered, true) {
            actions.push(Action::AnswerRead(result));
        }
    }

    /// Requests a wake-up for the next time at which a replica is late or is asked again, or the read gives up. An earlier
    /// wake-up that was already requested is kept.
    fn schedule_wake(&mut self, actions: &mut Actions) {
        let late = self.replicas.iter().filter(|r| r.is_waiting()).map(|r| r.late_at);
        let next = late
            .chain(self.give_up_at)
            .chain(self.retry_at)
            .chain(self.pass_over_at)
            .fold(self.request.deadline, Now::min);
        if !self.answered && next < self.wakes_at {
            self.wakes_at = next;
            actions.push(Action::WakeAt(next));
        }
    }
}
