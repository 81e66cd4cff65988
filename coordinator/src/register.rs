//! Requests on linearizable buckets. Each key is a register, which one leader writes at a time.
//!
//! The protocol is Multi-Paxos without a log (Lamport, "The Part-Time Parliament", 1998; Liskov and Cowling,
//! "Viewstamped Replication Revisited", 2012). A leader holds a numbered *round* (a Paxos ballot): a majority of the
//! replicas has *promised* to reject versions from lower rounds. A replica that has promised a higher round *outvotes*
//! the leader. A promise covers a whole partition, while each key has its own versions, ordered by a *counter*. The
//! store plays the part of the Paxos acceptor (S8).
//!
//! [`Register`] is the state machine of one request. The driver in `node/server` starts it, carries out its
//! [actions](RegisterAction), and feeds the results back as [events](RegisterEvent).
//!
//! 1. A read asks a majority for its copies (`agreement.rs`). If all have the same version, the read returns it.
//! 2. Every other request goes to the leader (`forwarding.rs`). By convention, the leader is the first replica that
//!    seems to be up. But any replica may lead, and takes over when it receives a request.
//! 3. The leader evaluates the request against its own copy (`leading.rs`), and responds when a majority has accepted
//!    the result (`accepting.rs`). If it does not lead yet, it first asks a majority to promise it a new round
//!    (`takeover.rs`, `election.rs`), and then reads the key from a majority (`consulting.rs`). With a *lease*, a
//!    majority's promise to elect no other leader for a while, it answers reads from its own copy (`lease.rs`).
//!
//! This file has what those phases share: dispatching events, and three ways to go on when a phase does not succeed.
//!
//! - `pause` waits about 10 ms, and then plans the request again with the newest view.
//! - `retry` is a longer pause after no replica could carry out the request, at most `RETRIES_MAX` times.
//! - `fail` answers that too few replicas can be reached, unless the partition has moved.
//!
//! A move is rare. Suppose that this node plans with epoch 7, and a replica at epoch 8 refuses with `Moved`:
//!
//! 1. The request sets `has_moved`. If it then misses its majority, it pauses instead of failing.
//! 2. After the pause it is planned again. Usually this node has epoch 8 by then, and the request succeeds.
//! 3. If this node still has epoch 7 after 100 ms, it `is_behind`, and leaves the lead to the other replicas.
//!
//! # Invariants
//!
//! - **L1** A response depends only on versions that a majority of the replicas has on disk. While a partition moves,
//!   that means a majority of its old replicas and a majority of its new replicas.
//! - **L2** A leader evaluates its first request on a key only after it has read the key from a majority that has
//!   promised its round. Unless all copies are the same, it writes the greatest version again in its own round.
//! - **L3** A request is carried out at most once, although several nodes may be asked to do so.
//! - **L4** `not-applied` is reported only if no replica can have the write.
//! - **L5** While a partition is copied, the leader also reads from a majority of its new replicas. A node that
//!   receives a copy counts only together with the nodes that it copies from. Otherwise copying could spread a version
//!   that the leader has not seen to a majority, and readers would get it.
//! - **L6** A replica gives a competitor that has asked for promises the time to finish a request. Otherwise replicas
//!   that are far apart depose each other for ever, because an election is quicker than a request.
//! - **L7** A replica follows one leader in each round. Replicas that were restored from old disks have forgotten their
//!   promises, and can elect a second leader in the same round. Its versions may be lower than those of the first. A
//!   replica that served both would acknowledge such a version and not keep it.
//! - **L8** A leader is replaced if it is silent or far slower than the other replicas. It is not replaced if all are
//!   slow ([`pace`](crate::pace)), or if a majority needs its vote (C22).
//! - **L9** Full disks refuse new values, but a write that has begun can be completed, so its key stays readable
//!   (`full_disks.rs`).

mod accepting;
mod action;
mod agreement;
mod conclusion;
mod consulting;
mod election;
mod forwarding;
mod full_disks;
mod leading;
mod lease;
mod takeover;
mod witnesses;

use std::sync::Arc;

use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, Liveness, NodeId, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::Round;

use crate::answer::{Failure, Outcome};
use crate::consistency_level::ConsistencyLevel;
use crate::fitness::VoterFitness;
use crate::forwarder::Forwarder;
use crate::message::{Origin, Refusal, ReplicaReply, ReplicaRequest};
use crate::options::CoordinatorOptions;
use crate::plan::{Plan, QuorumPurpose, VotesToLead};
use crate::quorum::Quorum;
use crate::timers::Timers;
use crate::{Now, StepNumber};
use agreement::Agreement;
use forwarding::Forwarding;
use leading::LeaderPhase;

pub use crate::message::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
pub use action::{RegisterAction, RegisterActions, RegisterEvent};
pub use election::{Election, ElectionAction, ElectionActions, ElectionEvent};
pub use lease::{LeaseVotes, is_first};
pub use witnesses::can_have_leader;

/// The shortest pause before a request is planned again.
const PAUSE: Now = Now::from_millis(10);
/// How long a request waits for this node to get a topology that other replicas have. Then it goes to those replicas.
const BEHIND_AFTER: Now = Now::from_millis(100);
/// How often a request starts again after no replica could carry it out.
const RETRIES_MAX: u32 = 6;

/// A client's request on a register.
#[derive(Clone, Debug)]
pub struct RegisterRequest {
    /// The key.
    pub key: Key,
    /// N of the bucket.
    pub n: ReplicationFactor,
    /// What to do.
    pub operation: Operation,
    /// A version counter that the key had reached when the request began, or 0 if none is known. Any version that an
    /// attempt of this request has written has a higher counter.
    pub reached: u64,
    /// True if an earlier leader may have carried out the request.
    pub was_attempted: bool,
    /// Whether a read may use a lease. It then goes through the leader, which can answer from its own copy, instead of
    /// asking a majority.
    pub is_leased: bool,
    /// The time by which the client is answered.
    pub deadline: Now,
    /// The sender of the request.
    pub origin: Origin,
}

impl ForwardedProposal {
    /// Turns a message that was sent `age` ago into a request for this node. Refuses it if it is too late to begin.
    pub fn into_request(self, age: Now, now: Now) -> Result<RegisterRequest, Refusal> {
        let Self { key, n, operation, reached, was_attempted, remaining_ms, start_within_ms } = self;

        let time_to_begin = Now::from_millis(start_within_ms.into()).saturating_sub(age);
        let time_to_finish = Now::from_millis(remaining_ms.into()).saturating_sub(age);
        if time_to_begin.is_zero() || time_to_finish.is_zero() {
            return Err(Refusal::Expired);
        }

        let begin_until = now + time_to_begin;
        // The sender asks no other node before `begin_until`, so this node has the request to itself until then.
        let origin = Origin::Peer { exclusive_until: begin_until, begin_until };
        let deadline = now + time_to_finish;
        Ok(RegisterRequest { key, n, operation, reached, was_attempted, is_leased: false, deadline, origin })
    }
}

/// The state machine of one request.
#[derive(Debug)]
pub struct Register {
    request: RegisterRequest,
    /// The replicas of the key, and the votes that a majority needs.
    plan: Plan,
    timers: Timers,
    phase: RegisterPhase,
    /// The number that actions carry and events return. It rises with each phase, so that late events can be ignored.
    step: StepNumber,
    /// Set once some replica may have carried out the write. It is not a time, but a version counter that the key had
    /// reached before. The next leader looks for this request among the writes with higher counters (L3).
    attempted_after: Option<u64>,
    /// `Unknown` once some replica may have taken the write, and `NotApplied` until then. The method `outcome` also
    /// counts the messages that are still unanswered.
    outcome: Outcome,
    /// The highest round that a replica has promised to another leader, or in which this node has missed its majority.
    /// An election for this request seeks a higher one.
    outvoted_by: Round,
    /// The highest round in which this node has tried the request. If it tries again, it needs a higher one.
    tried_in: Round,
    /// The last round of a rival leader for which this node has paused instead of starting an election (L6).
    yielded_to: Round,
    /// Whether this node has won an election for the request.
    has_taken_over: bool,
    /// Whether this node's store has refused to carry out the request, so that only other replicas are asked to lead.
    cannot_lead: bool,
    /// Whether a replica has refused since the last pause, because the partition now has other replicas.
    has_moved: bool,
    /// When the request first paused for such a refusal under the current topology.
    moved_at: Option<Now>,
    /// Whether this node, as the leader, has written a version for the request. A read does so too if it writes the
    /// present version again (L2).
    has_proposed: bool,
    /// The replicas that have refused the current version for lack of disk space.
    full_replicas: NodeList,
    /// How often the request has started again.
    retries: u32,
    /// Tracks the nodes that were asked to lead. It outlives the phase `Forwarding`, because one of them may still
    /// begin after that phase has ended.
    forwarder: Forwarder,
}

/// What the request is waiting for.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there is one per request")]
enum RegisterPhase {
    /// A read waits for a majority of the replicas to report the same version.
    Agreeing(Agreement),
    /// Another node was asked to carry out the request as the leader.
    Forwarding(Forwarding),
    /// This node carries out the request as the leader.
    Leading(LeaderPhase),
    /// The request will be planned again: the partition has another leader, or replicas that this node may not know
    /// yet.
    Pausing,
    Answered,
}

/// The votes that a failure reports to the client.
struct VoteCount {
    required: u8,
    acked: u8,
    n: u8,
}

impl Register {
    /// Starts a request.
    pub fn start(
        request: RegisterRequest,
        view: &Arc<View>,
        options: &CoordinatorOptions,
        now: Now,
    ) -> (Self, RegisterActions) {
        // An earlier attempt at another node may have applied the write already.
        let attempted_after = if request.was_attempted { Some(request.reached) } else { None };
        let outcome = if request.was_attempted { Outcome::Unknown } else { Outcome::NotApplied };
        let plan = majority_plan(&request, view);
        let timers = Timers::new(options, plan.reach());

        let mut register = Self {
            request,
            plan,
            timers,
            phase: RegisterPhase::Pausing,
            step: StepNumber::default(),
            attempted_after,
            outcome,
            outvoted_by: Round(0),
            tried_in: Round(0),
            yielded_to: Round(0),
            has_taken_over: false,
            cannot_lead: false,
            has_moved: false,
            moved_at: None,
            has_proposed: false,
            full_replicas: NodeList::new(),
            retries: 0,
            forwarder: Forwarder::default(),
        };
        // The first node that is asked to lead gets only a short time to begin, so that a stalled one is left early.
        register.forwarder.may_be_brief = true;

        let mut actions = RegisterActions::new();
        let is_read = matches!(register.request.operation, Operation::Read);
        if is_read && register.is_from_client() && !register.request.is_leased {
            register.begin_agreement(now, &mut actions);
        } else {
            register.find_leader(now, &mut actions);
        }
        (register, actions)
    }

    /// The epoch that the driver sends with every operation of this request.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Gives the request back, so that the driver can try it again after resolving a transaction's intent on the key.
    pub fn into_request(self) -> RegisterRequest {
        self.request
    }

    /// Handles a wake-up. `view` is the newest view of this node.
    pub fn on_wake(&mut self, view: &Arc<View>, now: Now) -> RegisterActions {
        if matches!(self.phase, RegisterPhase::Forwarding(_)) {
            // Stop waiting for a leader that has stalled and whose time to begin is over, so that the next one is
            // asked.
            self.forwarder.pass_over_stalled(&self.plan, view, now);
        }
        self.on_event(self.step, RegisterEvent::Wake, view, now)
    }

    /// Handles the result of an action with this step number. `view` is the newest view of this node.
    pub fn on_event(&mut self, step: StepNumber, event: RegisterEvent, view: &Arc<View>, now: Now) -> RegisterActions {
        let mut actions = RegisterActions::new();
        if step != self.step {
            return actions;
        }

        if matches!(&event, RegisterEvent::Reply { result: Ok(ReplicaReply::Moved(_)), .. }) {
            self.has_moved = true;
        }

        match (&self.phase, event) {
            (RegisterPhase::Answered, _) => {}
            (_, RegisterEvent::Wake) if now >= self.request.deadline => self.time_out(&mut actions),
            (RegisterPhase::Pausing, RegisterEvent::Wake) => self.resume(view, now, &mut actions),
            (RegisterPhase::Pausing, _) => {}
            (RegisterPhase::Agreeing(_), event) => self.on_agreement_event(event, now, &mut actions),
            (RegisterPhase::Forwarding(_), event) => self.on_forwarding_event(event, view, now, &mut actions),
            (RegisterPhase::Leading(_), event) => self.on_leading_event(event, view, now, &mut actions),
        }
        actions
    }

    /// Enters another phase. The results of all earlier actions are ignored from now on.
    fn enter(&mut self, phase: RegisterPhase) {
        self.phase = phase;
        self.step = self.step.next();
    }

    /// Whether the client has sent the request to this node. Otherwise a peer has forwarded it.
    fn is_from_client(&self) -> bool {
        matches!(self.request.origin, Origin::Client { .. })
    }

    /// Hands a client's request to the leader. A request that a peer has forwarded is led here, or declined.
    fn find_leader(&mut self, now: Now, actions: &mut RegisterActions) {
        // These two matter only for a forwarded request. A node steps down if its disk is slow or full, and a fitter
        // replica can lead without its vote.
        let steps_down = self.plan.steps_down(&self.plan.scope.view);
        // `owns` is true if this node is one of the replicas that serve reads.
        let may_lead = self.plan.owns() && !self.is_behind(now) && !steps_down;

        if self.is_from_client() {
            // `forward` chooses the leader, which may be this node.
            return self.forward(now, actions);
        }
        if may_lead {
            return self.lead(actions);
        }

        // This node declines the forwarded request. If it has already written a version, the sender must learn that the
        // write may count (L4). Otherwise `Busy` sends it to the next replica, and `Moved` tells it which replicas this
        // node knows.
        let failure = if self.has_proposed {
            self.unavailable(Outcome::Unknown)
        } else if steps_down {
            Failure::Busy
        } else {
            Failure::Moved(Box::new(self.plan.replicas()))
        };
        self.answer(Err(failure), actions);
    }

    /// Whether this node is slow to install a topology that other replicas have. Until it does, they refuse this node
    /// as their leader.
    fn is_behind(&self, now: Now) -> bool {
        self.moved_at.is_some_and(|moved_at| now >= moved_at + BEHIND_AFTER)
    }

    /// Waits before the request is planned again, because the partition has another leader or other replicas than
    /// planned. The wait lasts one [`PAUSE`], and `extra_pauses` more.
    fn pause(&mut self, now: Now, extra_pauses: u32, actions: &mut RegisterActions) {
        self.enter(RegisterPhase::Pausing);

        if self.has_moved {
            self.has_moved = false;
            self.moved_at.get_or_insert(now);
        }

        self.wake_at(now + PAUSE * (1 + extra_pauses), actions);
    }

    /// Plans the request again after a pause.
    fn resume(&mut self, view: &Arc<View>, now: Now, actions: &mut RegisterActions) {
        let old_epoch = self.plan.epoch;
        self.plan = majority_plan(&self.request, view);
        if self.plan.epoch != old_epoch {
            self.moved_at = None;
        }

        self.find_leader(now, actions);
    }

    /// Whether a failed request is worth another attempt. If a majority seems to be up, the cause may be two leaders
    /// that have outvoted each other. They do so for as long as one cannot reach the other.
    fn may_retry(&self) -> bool {
        if !self.is_from_client() || self.retries >= RETRIES_MAX {
            return false;
        }
        self.empty_quorum().is_met_by(|replica| self.can_vote(replica))
    }

    /// Whether a replica seems able to vote, however slowly.
    fn can_vote(&self, replica: NodeId) -> bool {
        VoterFitness::of(replica, &self.plan.scope.view).can_vote()
    }

    /// Starts the request again, each time after a longer pause.
    fn retry(&mut self, now: Now, actions: &mut RegisterActions) {
        self.retries += 1;
        self.pause(now, self.retries, actions);
    }

    /// Fails a request whose earlier attempt may have been applied, when the key no longer has the receipts that would
    /// tell. Every other leader would say the same, so none is asked.
    fn answer_forgotten(&mut self, actions: &mut RegisterActions) {
        // `OutcomeForgotten` is meant for a client that retries. If only this node has repeated the request, the client
        // just learns that the outcome is unknown.
        //
        // Despite its name, `needs_version_8` serves here as "the client may have retried". It is true for a marked
        // retry, for a request with a series or a fingerprint (by which retries are recognised), and in a transaction.
        let is_clients_first_attempt = self.is_from_client() && !self.request.operation.needs_version_8();
        let failure =
            if is_clients_first_attempt { self.unavailable(Outcome::Unknown) } else { Failure::OutcomeForgotten };
        self.answer(Err(failure), actions);
    }

    fn time_out(&mut self, actions: &mut RegisterActions) {
        let VoteCount { required, acked, n } = self.vote_count();
        self.answer(Err(Failure::TimedOut { required, acked, n, outcome: self.outcome() }), actions);
    }

    /// Reports that too few replicas can be reached. If the partition has moved, the request is planned again instead.
    fn fail(&mut self, now: Now, actions: &mut RegisterActions) {
        if self.has_moved {
            return self.pause(now, 0, actions);
        }

        let failure = self.unavailable(self.outcome());
        self.answer(Err(failure), actions);
    }

    /// The failure for too few votes in the current phase.
    fn unavailable(&self, outcome: Outcome) -> Failure {
        let VoteCount { required, acked, n } = self.vote_count();
        Failure::Unavailable { required, acked, n, outcome }
    }

    /// The outcome to report if the request fails now: whether any replica may have taken the write (L4).
    fn outcome(&self) -> Outcome {
        // A leader that proposes a version for a write sets `has_proposed`, and sets `self.outcome` to `Unknown` in the
        // same step. Nothing resets either.
        let has_written = self.has_proposed && self.request.operation.writes();
        assert!(!has_written || self.outcome == Outcome::Unknown, "invariant: a proposed write may be applied (L4)");

        // A replica that was asked and has not replied may still take the write later.
        let is_in_flight = match &self.phase {
            RegisterPhase::Forwarding(_) => !self.forwarder.waiting.is_empty(),
            RegisterPhase::Leading(leading) => {
                matches!(leading, LeaderPhase::Proposing { .. } | LeaderPhase::Accepting { .. })
            }
            RegisterPhase::Agreeing(_) | RegisterPhase::Pausing | RegisterPhase::Answered => false,
        };
        if is_in_flight && self.request.operation.writes() { Outcome::Unknown } else { self.outcome }
    }

    fn vote_count(&self) -> VoteCount {
        let quorum = match &self.phase {
            RegisterPhase::Agreeing(agreement) => agreement.most_votes(),
            RegisterPhase::Leading(leading) => leading.quorum().unwrap_or(&self.plan.quorum).clone(),
            RegisterPhase::Forwarding(_) | RegisterPhase::Pausing | RegisterPhase::Answered => self.plan.quorum.clone(),
        };
        VoteCount { required: quorum.required(), acked: quorum.acked(), n: quorum.n() }
    }

    fn answer(&mut self, answer: Result<RegisterAnswer, Failure>, actions: &mut RegisterActions) {
        self.enter(RegisterPhase::Answered);
        actions.push(RegisterAction::Answer(answer));
    }

    fn send(&self, to: NodeId, message: RegisterMessage, actions: &mut RegisterActions) {
        let request = ReplicaRequest::Register(Box::new(message));
        actions.push(RegisterAction::Send { step: self.step, to, request, deadline: self.request.deadline });
    }

    /// Asks for a wake-up at this time, or at the deadline if that comes first.
    fn wake_at(&self, time: Now, actions: &mut RegisterActions) {
        actions.push(RegisterAction::WakeAt(time.min(self.request.deadline)));
    }

    /// Asks for a wake-up at the time when the replicas that were just asked count as late.
    fn wake_when_late(&self, now: Now, actions: &mut RegisterActions) {
        self.wake_at(now + self.timers.late_after(&self.plan.scope.view), actions);
    }

    /// A new tally for a write, in which no replica has voted yet.
    fn empty_quorum(&self) -> Quorum {
        self.plan.with_fresh_votes(self.plan.scope.purpose).quorum
    }
}

/// Plans for a majority of the key's replicas. While the partition moves, both its old and its new replicas need one.
fn majority_plan(request: &RegisterRequest, view: &Arc<View>) -> Plan {
    Plan::new(view, request.key.token(), request.n, QuorumPurpose::Write(ConsistencyLevel::Quorum))
}

/// Whether every replica that has yet to vote seems to be down or stalled in the newest view.
///
/// Only then does a leader give up on its round. A replica that is merely slow is worth waiting for, because each new
/// round makes the requests of a competitor fail.
fn awaits_only_suspects(plan: &Plan, votes: &Quorum, view: &View) -> bool {
    // `passes_over` is true for a node that is slow or cannot vote, provided that a majority can do without it.
    let is_suspect = |node| view.liveness(node) != Liveness::Up || plan.passes_over(node, VotesToLead::Majority, view);
    plan.write_set().filter(|replica| votes.is_asked(replica.node)).all(|replica| is_suspect(replica.node))
}
