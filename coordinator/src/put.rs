//! The state machine of one write to an eventual bucket, from the client's request to the last replica's reply.
//!
//! The *driver* in `node/server` starts a [`Write`] for each request, carries out the actions that it returns, and
//! feeds the results back as events. The coordinating replica reads, merges and writes in its own store, and sends the
//! result to the other replicas while its own fsync runs (Dynamo, section 4.5). It answers the client at W durable
//! acknowledgements. The other replies arrive later. A *round* is one such sending of the version to the replicas.
//!
//! A plain PUT at replica A, with W=2, takes the short path. Everything else here serves the less common cases.
//!
//! ```text
//! call or event       handled in                  the write returns
//! start               begin, coordinate, update   UpdateHere: A's store gives the write its dot
//! Updated             on_updated                  a Send to B and to C
//! Durable             on_durable_here             nothing: one vote
//! Reply from B        on_reply                    the answer to the client: two votes
//! Reply from C        on_reply                    nothing: the write is finished
//! ```
//!
//! This file has the state, the start, and the dispatch of events. The `on_…` handlers are in the submodules.
//!
//! # Kinds
//!
//! A write decides at its start what kind it is (`kind.rs`). Here, a *concurrent version* is a version that another
//! replica holds and that the coordinator lacks. A write *may have a duplicate* if it has an `Idempotency-Key`, or if
//! another node may have begun it.
//!
//! | the request | its coordinator | reads a quorum first | its concurrent versions |
//! |---|---|---|---|
//! | has a condition | the key's *evaluator*: the first replica that is up | always | stay, or merge with an edit |
//! | edits a document | any replica | unless W is 1 | merge with it |
//! | has a context, or `blind_put` is `sibling` | any replica | if it may have a duplicate, unless W is 1 | stay as siblings |
//! | is blind, or the last writer wins | any replica | if it may have a duplicate, unless W is 1 | are replaced after that read, or else in a second round |
//!
//! A node that may not coordinate the write forwards it. If the chosen coordinator is silent, the next one is asked.
//! The exception is an increment without an `Idempotency-Key`, which would count twice. In a sloppy quorum, a fallback
//! coordinates if no replica can be reached. A replica whose disk is full or slow lets another replica coordinate
//! (`own_disk.rs`). `locality.rs` has the rules of `local-quorum`.
//!
//! # Phases
//!
//! ```text
//! start ──▶ Reading ──▶ Updating ──▶ FirstRound ──▶ SecondRound
//!   │          ▲          │ │
//!   │          └──────────┘ │ the store asks for a read, or refuses
//!   └─────▶ Forwarding ◀────┘
//! ```
//!
//! | phase | the write waits for | file |
//! |---|---|---|
//! | `Forwarding` | another node, which coordinates it. If none does, this node may still read and update. | `forward.rs` |
//! | `Reading` | what a quorum holds and, if it has a condition, for other evaluators. Most writes skip this phase. | `reading.rs`, `evaluation.rs` |
//! | `Updating` | this node's store, which gives the write its dot | this one |
//! | `FirstRound` | W acknowledgements. Most writes end here. | `round.rs` |
//! | `SecondRound` | W acknowledgements of a version that replaces its concurrent versions | `second_round.rs` |
//!
//! A write begins in the further phase `Unwritten`, in which nothing is under way, and returns to it if it must
//! restart.
//!
//! `answer.rs` decides what the client is told. In a round, a replica may be busy (`retries.rs`), miss the write
//! (`hints.rs`), or be replaced by a fallback (`sloppy.rs`). In every phase, the partition may move to other replicas
//! (`moves.rs`).
//!
//! Each action opens a numbered step (`steps.rs`), so that a result is never attributed to the wrong action. The write
//! is finished when the client is answered and no open step can lead to more work.

mod additions;
mod answer;
mod evaluation;
mod forward;
mod hints;
mod kind;
mod locality;
mod moves;
mod own_disk;
mod phase;
mod reading;
mod request;
mod retries;
mod round;
mod second_round;
mod sloppy;
mod steps;

use std::sync::Arc;

use rondo_ring::{Liveness, View};
use rondo_storage::store::StoreError;

use crate::answer::Outcome;
pub use crate::message::Origin;
use crate::options::CoordinatorOptions;
use crate::plan::{Fallbacks, Plan, QuorumPurpose};
use crate::quorum::Decision;
pub use crate::timers::CLIENT_PATIENCE_MIN;
use crate::timers::Timers;
use crate::{Action, Actions, Event, Now, StepNumber};
use additions::{RequestIdentity, StoreInstructions};
use evaluation::OtherEvaluators;
use forward::{EarlierAttempts, Stall};
use kind::{FirstRead, WriteKind};
pub use locality::Locality;
use own_disk::OwnDisk;
use phase::Phase;
pub use request::WriteRequest;
use steps::{OpenStep, OpenSteps, ReplicaTask};

/// The state machine of one write. Feed it events until it [is finished](Self::is_finished).
#[derive(Debug)]
pub struct Write {
    /// The request as it arrived. It changes only if its bucket gets another N.
    request: WriteRequest,
    kind: WriteKind,
    /// How replicas recognise other attempts of the request: its id, whether it is a retry, and its *series*, if the
    /// client numbers its writes.
    identity: RequestIdentity,
    /// What this node's store gets in addition to the client's change: what the write has read, and whether it is a
    /// *plain overwrite*, an unconditional blind PUT to a strict majority.
    instructions: StoreInstructions,
    phase: Phase,
    /// The actions whose results are outstanding, each with its node and its `ReplicaTask`.
    steps: OpenSteps,
    /// The key's replicas, and their votes in `plan.quorum`. `plan.this` is this node. While the partition moves, the
    /// *write set* has the old and the new replicas, and the *read set* has those that reads ask.
    plan: Plan,
    /// Fallbacks for replicas that miss the write. Empty in a strict quorum.
    fallbacks: Fallbacks,
    timers: Timers,
    /// When the write reached this node.
    began: Now,
    /// Until this time the write may replace versions that it learns of. Afterwards the client may have given up,
    /// retried elsewhere and made its next write, which this one must not replace. Zero if the client has gone, or if
    /// the write was forwarded and another replica may have begun it.
    exclusive_until: Now,
    /// The next two fields are for the rare case that this node forwards the write, gets no result, and then
    /// coordinates it itself. This one is `Unknown` if another node may have stored the write, and otherwise
    /// `NotApplied`.
    earlier_outcome: Outcome,
    /// The record of that forwarding, with the replies that have arrived since this node took over.
    earlier_attempts: Option<EarlierAttempts>,
    /// Set once a conditional write has learnt that other nodes evaluate conditions on its key. That happens while the
    /// role of evaluator moves. The write then waits for their permission, so that two conditions cannot both succeed.
    other_evaluators: Option<Box<OtherEvaluators>>,
    /// Whether this node's disk has stalled, and whether the write was already offered to other replicas for that
    /// reason.
    own_disk: OwnDisk,
    /// How often the pause before a retry has doubled. `None` until a node has to be asked again.
    pause_doublings: Option<u8>,
    /// Whether a forwarded sloppy write has already checked which nodes it can reach.
    has_probed: bool,
    /// Whether this node was drained at some time during the write.
    is_drained: bool,
    is_answered: bool,
}

impl Write {
    /// Starts a write. If too many replicas are known to be down for W, it fails at once and nothing is written.
    #[inline]
    pub fn start(request: WriteRequest, view: &Arc<View>, options: &CoordinatorOptions, now: Now) -> (Self, Actions) {
        let token = request.key.token();
        // `request.n` is the N with which the bucket began, and the view knows how it has changed since.
        let n = view.replication(request.key.bucket(), request.n);
        // This is the node that the client has contacted. A local quorum is one of that node's site.
        let entry_node = request.locality.entry_node(view);
        let plan = Plan::for_client_of(entry_node, view, token, n, QuorumPurpose::Write(request.w));

        let mut identity = RequestIdentity::of(&request.change);
        let kind = WriteKind::of(&request, &identity, &plan);
        // A client that numbers its writes (a *series*) never retries write 1 once it has sent write 2. So write 2 lets
        // replicas forget the record by which they recognise duplicates of write 1. That is unsafe if write 2 may reach
        // only a minority, because a duplicate on another replica would then surface as a write of its own. So unless W
        // is a strict majority (`needs_majority`), the write goes without its number.
        if !kind.needs_majority {
            identity.leave_series(request.origin);
        }

        let exclusive_until = match request.origin {
            Origin::Peer { exclusive_until, .. } => exclusive_until,
            Origin::Client { .. } => now + CLIENT_PATIENCE_MIN,
        };
        let mut write = Self {
            kind,
            identity,
            instructions: StoreInstructions::new(&kind, &plan),
            phase: Phase::Unwritten,
            steps: OpenSteps::default(),
            fallbacks: Fallbacks::new(view, token, n, request.quorum),
            // The timeouts grow with the plan's reach: the round-trip time to the farthest replica that W needs.
            timers: Timers::new(options, plan.reach()),
            began: now,
            exclusive_until,
            earlier_outcome: Outcome::NotApplied,
            earlier_attempts: None,
            other_evaluators: None,
            own_disk: OwnDisk::Usable,
            pause_doublings: None,
            has_probed: false,
            is_drained: false,
            is_answered: false,
            plan,
            request,
        };

        // Only in a cluster with distant members (`distances` is empty otherwise): the read for a condition may need
        // farther replicas than W does, so the timeouts must allow for them. `with_fresh_votes` makes a second plan,
        // for the quorum of that read.
        if kind.is_conditional() && !view.distances().is_empty() {
            let read_distance = write.plan.with_fresh_votes(write.votes_to_read()).reach();
            write.timers = write.timers.reaching(read_distance);
        }

        let mut actions = Actions::new();
        write.begin(now, &mut actions);
        (write, actions)
    }

    /// Decides the kind again. It depends on the identity and the plan, which can change when the write is forwarded or
    /// its partition moves.
    fn decide_kind(&mut self) {
        self.kind = WriteKind::of(&self.request, &self.identity, &self.plan);
    }

    /// Coordinates the write, or forwards it to a node that may.
    fn begin(&mut self, now: Now, actions: &mut Actions) {
        if self.avoids_own_disk(&self.plan.scope.view) {
            // Rare: this node's disk is full or slow, so it forwards the write to the other replicas first.
            self.hand_over(now, actions);
        } else if self.plan.owns() && !self.is_evaluated_elsewhere() {
            // This node is a replica that serves reads (`owns`), and is the evaluator if the write has a condition. The
            // call leads to `coordinate`, except that a node which is shutting down forwards a conditional write to the
            // next replica.
            self.coordinate_unless_stopping(now, actions);
        } else if self.is_sent_to_fallback() {
            // The sender has reached no replica, and has chosen this node as a fallback.
            self.coordinate_as_fallback(actions);
        } else {
            // This node is no replica, or another replica evaluates the condition. `coordinators` lists the nodes to
            // try in turn, and `Stall::None` says that none of them has declined as too slow so far.
            self.forward(self.coordinators(), Stall::None, now, actions);
        }
    }

    /// Coordinates the write as a replica. Each replica that is down gets a hint. A fallback keeps the hint if there is
    /// one, and otherwise this node stores it in the same batch as the write.
    fn coordinate(&mut self, now: Now, actions: &mut Actions) {
        assert!(self.plan.owns(), "C14: only a replica that serves reads coordinates a write");

        // A replica that is down casts no vote. In a sloppy quorum, `assign` lets a fallback vote in its place.
        for replica in self.plan.down_in_write_set() {
            self.plan.quorum.fail(replica);
            self.fallbacks.assign(replica, &mut self.plan.quorum);
        }
        if self.plan.quorum.decision() == Decision::Impossible {
            return self.answer_unavailable(actions);
        }

        self.wake_at_deadline(actions);
        // Decides whether the version is marked as a plain overwrite. Of concurrent versions with that mark, readers
        // see only the latest.
        self.decide_overwrite_mark(now);

        // `FirstRead::None` is the usual case. The other two read a quorum, and come to `update` afterwards. The `None`
        // for `read_replicas` says that no particular writes must be found.
        match self.kind.first_read {
            FirstRead::None => self.update(actions),
            FirstRead::Quorum => self.read_replicas(None, now, actions),
            FirstRead::ForCondition => {
                // If this write was forwarded and has come back, the permissions of other evaluators are outdated: they
                // were for its old place in the order of conditional writes. So it must ask them again.
                self.other_evaluators = None;
                self.read_for_condition(now, actions);
            }
        }
    }

    /// Asks this node's store to make a version. The same batch stores a hint for each replica that is down, unless a
    /// fallback keeps that hint.
    fn update(&mut self, actions: &mut Actions) {
        // Enters `Updating`, unless the write already has a version. That is so if a second round calls `update` to get
        // a later dot.
        self.phase.enter_before_version(Phase::Updating);
        // Records that this node's vote is outstanding.
        self.plan.quorum.ask(self.plan.this);

        // The replicas that need a hint here. `has_failed` is false for one that a fallback stands in for, because the
        // fallback keeps its hint.
        let hint_for = self
            .plan
            .write_set()
            .filter(|replica| replica.liveness == Liveness::Down && self.plan.quorum.has_failed(replica.node))
            .map(|replica| replica.node)
            .collect();
        let key = self.request.key.clone();
        let change = self.change_for_store();
        tracing::trace!(target: "rondo::step", "update {key:?} here");

        let step = self.steps.open(self.plan.this, ReplicaTask::Update);
        let begin_until = self.begin_until();
        actions.push(Action::UpdateHere { step, key, change, n: self.request.n, hint_for, begin_until });
    }

    /// Returns the latest time at which this node may begin to write. A forwarded write has a limit, because its sender
    /// turns to another replica after that time.
    fn begin_until(&self) -> Now {
        match self.request.origin {
            Origin::Client { .. } => Now::MAX,
            // A late start is harmless if the write would find the receipt of the other attempt, and do nothing.
            Origin::Peer { .. } if self.kind.may_begin_late => self.request.deadline,
            Origin::Peer { begin_until, .. } => begin_until,
        }
    }

    /// Handles an event that answers the action with this number, and returns the actions that follow.
    /// [`Event::Wake`] answers no action, so its number is ignored.
    pub fn on_event(&mut self, number: StepNumber, event: Event, now: Now) -> Actions {
        let mut actions = Actions::new();
        if matches!(event, Event::Wake) {
            self.on_wake(now, &mut actions);
        } else if let Some(step) = self.steps.close(number) {
            self.on_result(step, event, now, &mut actions);
        }
        actions
    }

    /// A write has only one timer, so the meaning of a wake-up depends on what the write is waiting for.
    fn on_wake(&mut self, now: Now, actions: &mut Actions) {
        if now >= self.request.deadline {
            self.time_out(actions);
            self.give_up_retries(now, actions);
        } else if matches!(self.phase, Phase::Forwarding(_)) {
            self.on_forward_wake(now, actions);
        } else if self.awaits_evaluators() {
            // A conditional write is waiting for the permission of other evaluators.
            self.on_evaluators_wake(now, actions);
        } else if self.awaits_own_sync() {
            // This node's store is syncing what the write has read for its condition, and may have stalled.
            self.check_own_sync(now, actions);
        } else {
            // In a round: ask fallbacks for the replicas that are late, and repeat the requests that were refused as
            // busy.
            self.replace_silent_replicas(now, actions);
            self.retry(now, actions);
        }
    }

    /// Dispatches the result of an action. `step.task` says what the action has asked for.
    ///
    /// `Update` asks this node's store to make the version, and `Merge` asks a replica to store it. That replica is
    /// this node only if the event is `MergedHere`. `Hint` asks a fallback to keep a hint, and `HintHere` asks this
    /// node's store.
    fn on_result(&mut self, step: OpenStep, event: Event, now: Now, actions: &mut Actions) {
        match (step.task, event) {
            // Replies from other nodes.
            (ReplicaTask::Merge | ReplicaTask::Hint, Event::Reply { result, .. }) => {
                self.on_reply(step, &result, now, actions)
            }
            (ReplicaTask::Forward, Event::Reply { from, result }) => self.on_forward_reply(from, result, now, actions),
            // A probe is a read by which a forwarded sloppy write finds out whether it can reach a node.
            (ReplicaTask::Probe, Event::Reply { result: Ok(_), .. }) => {}
            (ReplicaTask::Probe, Event::Reply { from, result: Err(_) }) => self.on_probe_failed(from),

            // The read before the write. `CaughtUp` brings what a quorum holds. A conditional write then has this
            // node's store merge that (`MergeRead`), checks whether another node evaluates conditions on the key
            // (`RequestPermission`), and if so, asks that node (`AskEvaluator`).
            (ReplicaTask::Read, Event::CaughtUp(read)) => self.on_read(*read, now, actions),
            (ReplicaTask::MergeRead, Event::MergedHere(result)) => self.on_read_merged(result, now, actions),
            (ReplicaTask::RequestPermission, Event::Permission(permission)) => {
                self.on_permission(permission, now, actions)
            }
            (ReplicaTask::AskEvaluator, Event::Reply { from, result }) => {
                self.on_evaluator_reply(from, &result, now, actions)
            }

            // Results from this node's store. The first arm is rare: the step is outdated if, for example, the first
            // round becomes durable after the second has begun. That is no vote, but it decides whether hints can be
            // stored.
            (ReplicaTask::Update | ReplicaTask::Merge, event) if step.is_outdated => {
                self.on_first_round_here(&event, actions)
            }
            (ReplicaTask::Update, Event::Updated(Ok(version))) => {
                // The version is only queued. `Event::Durable` follows with the same step number.
                self.steps.keep_open(step);
                self.on_updated(version, now, actions);
            }
            // The store cannot decide without versions that only other replicas have, so the write reads them first.
            (ReplicaTask::Update, Event::Updated(Err(StoreError::Behind(missing)))) => {
                self.read_replicas(Some(missing), now, actions);
            }
            (ReplicaTask::Update, Event::Updated(Err(refused))) => self.on_store_error(refused, now, actions),
            // The bucket has got another N since the write was planned, so the write begins again.
            (ReplicaTask::Update, Event::OtherN(n)) => self.on_other_n(n, now, actions),
            (ReplicaTask::Update, Event::Durable(Ok(()))) | (ReplicaTask::Merge, Event::MergedHere(Ok(()))) => {
                self.on_durable_here(now, actions);
            }
            (ReplicaTask::Update, Event::Durable(Err(_))) | (ReplicaTask::Merge, Event::MergedHere(Err(_))) => {
                self.on_commit_failed(now, actions);
            }
            (ReplicaTask::HintHere, Event::Hinted(result)) => self.on_hinted(&result, now, actions),
            // The store has refused, because the partition has moved to other replicas.
            (ReplicaTask::Update | ReplicaTask::Merge | ReplicaTask::MergeRead, Event::Moved(replicas)) => {
                self.on_moved_here(step, &replicas, now, actions);
            }

            (task, _) => unreachable!("invariant: the driver answers {task:?} with an event of its kind"),
        }
    }

    fn wake_at_deadline(&self, actions: &mut Actions) {
        if !self.is_answered {
            actions.push(Action::WakeAt(self.request.deadline));
        }
    }

    /// Records that the client has closed its connection. This write must not replace anything that the client writes
    /// from now on.
    pub fn abandon(&mut self) {
        self.exclusive_until = Now::ZERO;
    }

    /// Records that this node is drained: it is about to stop, so the write succeeds only once another node has it too
    /// (C30). The driver calls this before each event for as long as the node is drained.
    pub fn notice_drain(&mut self) {
        self.is_drained = true;
    }

    /// Returns true once the write is answered and nothing is outstanding that could change a replica.
    pub fn is_finished(&self) -> bool {
        if !self.is_answered || self.steps.has_work_left() {
            return false;
        }

        // A hint is stored as soon as the write is durable here and a replica has missed it. Both are results of steps,
        // so none can be owed once the steps are done.
        assert!(!self.phase.owes_hints(), "C10: each replica that missed the write has its hint");
        true
    }
}
