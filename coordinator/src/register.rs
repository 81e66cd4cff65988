//! Requests on linearizable buckets. Each key is a register, which one leader writes at a time.
//!
//! The protocol is Multi-Paxos without a log (Lamport, "The Part-Time Parliament", 1998; Liskov and Cowling,
//! "Viewstamped Replication Revisited", 2012): a promise covers a whole partition, and the state belongs to the key. The
//! store has the acceptor's part (S8). [`Register`] is one request, from the client's question to the answer:
//!
//! 1. A read asks a majority for its copies (`agreement.rs`). If all are the same version, that is the answer.
//! 2. Everything else goes to the leader (`forwarding.rs`). That is the first replica which seems to be up, by convention
//!    and not by election: any replica may lead, and each takes over by itself when it is asked to.
//! 3. The leader decides on its own copy, and answers when a majority has accepted the result (`leading.rs`). If it does
//!    not lead yet, it first asks a majority to promise it a new round (`election.rs`). With a lease, it answers reads from
//!    its own copy (`lease.rs`).
//!
//! - **L1** An answer depends only on versions that a majority of the replicas has on disk. While a partition changes hands,
//!   that means a majority of its old and one of its new replicas.
//! - **L2** A leader judges its first request on a key only after it has asked a majority that has promised its round.
//!   Unless all copies are the same, it writes the greatest version again as its own.
//! - **L3** A request is carried out at most once, although several nodes may be asked to do so.
//! - **L4** `not-applied` is reported only if no replica can have the write.
//! - **L5** While a partition is copied, the leader also asks a majority of its new replicas. A receiver counts only together
//!   with its sources. Otherwise copies could give a majority, and so readers, a version that the leader has passed over.
//! - **L6** A replica gives a rival that has asked for promises the time to finish a request. Otherwise replicas that are far
//!   apart depose each other for ever, because an election is quicker than a request.
//! - **L7** A replica follows one leader in each round. Replicas with old disks can elect a second one, whose versions may be lower
//!   than those of the first. A replica that served both would acknowledge such a version, and not keep it.
//! - **L8** A leader is replaced if it is silent or far slower than the other replicas, and not if all are slow ([`pace`](crate::pace)) or
//!   if the majority needs it (C22).
//! - **L9** Full disks refuse new values, but a write that has begun can be completed, so its key stays readable (`full_disks.rs`).

mod agreement;
mod conclusion;
mod election;
mod forwarding;
mod full_disks;
mod leading;
mod lease;
mod witnesses;

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::view::NodeList;
use rondo_ring::{Epoch, Liveness, NodeId, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::store::{Consulted, Operation, Proposal, Proposed, StoreError, Stored};
use rondo_storage::versions::{Dot, Round};
use smallvec::SmallVec;

use crate::answer::{Failure, Outcome};
use crate::consistency_level::ConsistencyLevel;
use crate::fitness::Fitness;
use crate::forwarder::Forwarder;
use crate::message::{Origin, Refusal, ReplicaError, ReplicaReply, ReplicaRequest};
use crate::options::CoordinatorOptions;
use crate::plan::{Plan, Purpose, Votes};
use crate::quorum::Quorum;
use crate::timers::Timers;
use crate::{Now, StepNumber};
use agreement::Agreement;
use forwarding::Forwarding;
use leading::Leading;

pub use crate::message::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
pub use election::{Election, ElectionAction, ElectionActions, ElectionEvent};
pub use lease::{LeaseVotes, is_first};
pub use witnesses::can_have_leader;

/// The pause before a request is planned anew.
const PAUSE: Now = Now::from_millis(10);
/// How long a request waits for a topology that other replicas have, before it goes to them.
const BEHIND_AFTER: Now = Now::from_millis(100);
/// How often a request begins again although no replica could carry it out.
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
    /// A counter that the key had reached when the request began. 0 if that is not known.
    pub reached: u64,
    /// True if an earlier leader may have carried out the request.
    pub was_attempted: bool,
    /// True for a read if this node leads the key and can have a lease. Then it makes sure that its version is the latest, so
    /// that it can answer the next read by itself.
    pub is_leased: bool,
    /// The time by which the client is answered.
    pub deadline: Now,
    /// The sender of the request.
    pub origin: Origin,
}

impl ForwardedProposal {
    /// Returns the request for the node that received this after `age`, or the refusal if it is too late to begin.
    pub fn into_request(self, age: Now, now: Now) -> Result<RegisterRequest, Refusal> {
        let Self { key, n, operation, reached, was_attempted, remaining_ms, start_within_ms } = self;
        let left = |ms: u32| Now::from_millis(ms.into()).checked_sub(age).filter(|left| !left.is_zero());
        let (Some(to_begin), Some(remaining)) = (left(start_within_ms), left(remaining_ms)) else {
            return Err(Refusal::Expired);
        };
        let origin = Origin::Peer { exclusive_until: now + to_begin, begin_until: now + to_begin };
        let deadline = now + remaining;
        Ok(RegisterRequest { key, n, operation, reached, was_attempted, is_leased: false, deadline, origin })
    }
}

/// A task for the driver. It answers each `ReadHere`, `ProposeHere`, `Elect` and `Send` with one event of its kind and with
/// the number of the step.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each request on a register an allocation")]
pub enum RegisterAction {
    /// Read the key from this node's store.
    ReadHere(StepNumber),
    /// Carry out the request as the leader ([`Registers::propose`](rondo_storage::store::Registers::propose)). Answered with
    /// `Proposed`, and if that is `Ok` also with `Durable`.
    ProposeHere {
        /// The step that needs it.
        step: StepNumber,
        /// The request.
        proposal: Box<Proposal>,
        /// What a majority holds of the key.
        consulted: Option<Consulted>,
        /// The latest time to begin. After it the request is refused as [`StoreError::GivenUp`].
        begin_until: Now,
    },
    /// Make this node the leader of the key's group in a round above this one, by an [`Election`], unless it is already.
    /// Requests that need the same election share it.
    Elect {
        /// The step that needs it.
        step: StepNumber,
        /// The highest round in which the request cannot succeed.
        above: Round,
        /// The highest round in which this node has tried the request. If it leads the round `above` and that is a later one, the
        /// request was only outvoted by an election for another request. A further election would outvote that one in turn.
        failed_in: Round,
    },
    /// Note that a majority has this version, or a later one ([`Registers::note_version`](rondo_storage::store::Registers::note_version)). No event
    /// follows.
    NoteVersion {
        /// The version.
        dot: Dot,
        /// The leader's round, if a majority that follows it has this version, and there is no later one. Otherwise 0.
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
    ReadHere(Option<Stored>),
    /// The store has decided on the request, or refused it.
    Proposed(Result<Proposed, StoreError>),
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

/// The state machine of one request.
#[derive(Debug)]
pub struct Register {
    request: RegisterRequest,
    plan: Plan,
    timers: Timers,
    step: Step,
    number: StepNumber,
    /// A counter that the key had reached before an attempt. `None` if there was none.
    attempted_after: Option<u64>,
    /// Whether any replica may have taken the write.
    outcome: Outcome,
    /// The highest round that a replica has promised to another leader.
    outvoted_by: Round,
    /// The highest round in which this node has tried the request.
    tried_in: Round,
    /// The last round of another leader for which this node has waited.
    yielded_to: Round,
    /// Whether this node has won an election for the request.
    has_taken_over: bool,
    /// Whether this node's store cannot lead at the moment.
    cannot_lead: bool,
    /// Whether a replica has refused because the partition has other replicas by now.
    has_moved: bool,
    /// When that first happened with the present plan.
    moved_at: Option<Now>,
    /// Whether this node has written a version for the request.
    has_proposed: bool,
    /// The replicas that have refused the present version for lack of disk space.
    full_replicas: NodeList,
    /// How often the request has begun again.
    retries: u32,
    /// The nodes that were asked to lead. One of them may still begin when the request has gone on to other steps.
    leaders: Forwarder,
}

/// What the request waits for.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there is one per request")]
enum Step {
    Agreeing(Agreement),
    Forwarding(Forwarding),
    Leading(Leading),
    /// The partition has other replicas by now, which this node may not know yet, or another leader.
    Pausing,
    Answered,
}

impl Register {
    /// Starts a request.
    pub fn start(
        request: RegisterRequest,
        view: &Arc<View>,
        options: &CoordinatorOptions,
        now: Now,
    ) -> (Self, RegisterActions) {
        let (attempted_after, outcome) = match request.was_attempted {
            true => (Some(request.reached), Outcome::Unknown),
            false => (None, Outcome::NotApplied),
        };
        let plan = plan(&request, view);
        let timers = Timers::new(options, plan.reach());
        let mut register = Self {
            request,
            plan,
            timers,
            step: Step::Pausing,
            number: StepNumber::default(),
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
            leaders: Forwarder::default(),
        };
        register.leaders.may_be_brief = true;
        let mut actions = RegisterActions::new();
        match (&register.request.operation, register.request.origin) {
            (Operation::Read, Origin::Client { .. }) if !register.request.is_leased => {
                register.begin_agreement(now, &mut actions);
            }
            _ => register.find_leader(now, &mut actions),
        }
        (register, actions)
    }

    /// The epoch that the driver sends with every operation of this request.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Gives the request back, for another try after an intent is resolved.
    pub fn into_request(self) -> RegisterRequest {
        self.request
    }

    /// Handles a wake-up. `view` is the newest view of this node.
    pub fn on_wake(&mut self, view: &Arc<View>, now: Now) -> RegisterActions {
        if matches!(self.step, Step::Forwarding(_)) {
            self.leaders.pass_over_stalled(&self.plan, view, now);
        }
        self.on_event(self.number, RegisterEvent::Wake, view, now)
    }

    /// Handles an event that answers this step. `view` is the newest view of this node.
    pub fn on_event(&mut self, step: StepNumber, event: RegisterEvent, view: &Arc<View>, now: Now) -> RegisterActions {
        let mut actions = RegisterActions::new();
        if step != self.number {
            return actions;
        }
        self.has_moved |= matches!(&event, RegisterEvent::Reply { result: Ok(ReplicaReply::Moved(_)), .. });
        match (&mut self.step, event) {
            (Step::Answered, _) => {}
            (_, RegisterEvent::Wake) if now >= self.request.deadline => self.time_out(&mut actions),
            (Step::Pausing, RegisterEvent::Wake) => {
                let before = std::mem::replace(&mut self.plan, plan(&self.request, view));
                self.moved_at.take_if(|_| before.epoch != self.plan.epoch);
                self.find_leader(now, &mut actions);
            }
            (Step::Pausing, _) => {}
            (Step::Agreeing(_), event) => self.on_agreement_event(event, now, &mut actions),
            (Step::Forwarding(_), event) => self.on_forwarding_event(event, view, now, &mut actions),
            (Step::Leading(_), event) => self.on_leading_event(event, view, now, &mut actions),
        }
        actions
    }

    /// Goes on to another step. What the ones before have asked for does not count any more.
    fn enter(&mut self, step: Step) {
        (self.step, self.number) = (step, self.number.next());
    }

    /// Leads here, or hands the request to the leader.
    fn find_leader(&mut self, now: Now, actions: &mut RegisterActions) {
        let steps_down = self.plan.steps_down(&self.plan.scope.view);
        let may_lead = self.plan.owns() && !self.is_behind(now) && !steps_down;
        match self.request.origin {
            Origin::Client { .. } => self.forward(now, actions),
            Origin::Peer { .. } if may_lead => self.lead(actions),
            Origin::Peer { .. } if self.has_proposed => {
                let (required, acked, n) = self.votes();
                let failure = Failure::Unavailable { required, acked, n, outcome: Outcome::Unknown };
                self.answer(Err(failure), actions);
            }
            Origin::Peer { .. } if steps_down => self.answer(Err(Failure::Busy), actions),
            Origin::Peer { .. } => self.answer(Err(Failure::Moved(Box::new(self.plan.replicas()))), actions),
        }
    }

    /// Whether this node is slow to install a topology that other replicas have. They refuse it as their leader until then.
    fn is_behind(&self, now: Now) -> bool {
        self.moved_at.is_some_and(|at| now >= at + BEHIND_AFTER)
    }

    /// Plans the request anew after a pause: the partition has other replicas than planned, or another leader.
    fn pause(&mut self, now: Now, further: u32, actions: &mut RegisterActions) {
        self.enter(Step::Pausing);
        if std::mem::take(&mut self.has_moved) {
            self.moved_at.get_or_insert(now);
        }
        let until = now + PAUSE * (1 + further);
        actions.push(RegisterAction::WakeAt(until.min(self.request.deadline)));
    }

    /// Whether a request that has failed is worth another attempt: a majority seems to be up, so two leaders may have
    /// outvoted each other. They do so for as long as one cannot reach the other.
    fn may_retry(&self) -> bool {
        matches!(self.request.origin, Origin::Client { .. })
            && self.retries < RETRIES_MAX
            && self.empty_quorum().is_met_by(|replica| self.can_vote(replica))
    }

    /// Whether a replica seems able to vote, however slowly.
    fn can_vote(&self, replica: NodeId) -> bool {
        Fitness::of(replica, &self.plan.scope.view).can_vote()
    }

    /// Begins again, each time after a longer pause.
    fn retry(&mut self, now: Now, actions: &mut RegisterActions) {
        self.retries += 1;
        self.pause(now, self.retries, actions);
    }

    /// Answers that the key may have forgotten an earlier attempt. Every other leader would say the same, so none takes over. A
    /// client that has not repeated its request learns only that the outcome is unknown.
    fn answer_forgotten(&mut self, actions: &mut RegisterActions) {
        let (required, acked, n) = self.votes();
        let failure = match self.request.origin {
            Origin::Client { .. } if !self.request.operation.is_marked() => {
                Failure::Unavailable { required, acked, n, outcome: Outcome::Unknown }
            }
            Origin::Client { .. } | Origin::Peer { .. } => Failure::OutcomeForgotten,
        };
        self.answer(Err(failure), actions);
    }

    fn time_out(&mut self, actions: &mut RegisterActions) {
        let (required, acked, n) = self.votes();
        self.answer(Err(Failure::TimedOut { required, acked, n, outcome: self.outcome() }), actions);
    }

    /// Answers that too few replicas can be reached, unless others own the key by now.
    fn fail(&mut self, now: Now, actions: &mut RegisterActions) {
        if self.has_moved {
            return self.pause(now, 0, actions);
        }
        let (required, acked, n) = self.votes();
        self.answer(Err(Failure::Unavailable { required, acked, n, outcome: self.outcome() }), actions);
    }

    /// Whether any replica may have taken the write (L4). One that was asked and has not replied may do so later.
    fn outcome(&self) -> Outcome {
        let has_written = self.has_proposed && self.request.operation.writes();
        assert!(!has_written || self.outcome == Outcome::Unknown, "invariant: a proposed write may be applied (L4)");
        let is_open = match &self.step {
            Step::Forwarding(_) => !self.leaders.waiting.is_empty(),
            Step::Leading(leading) => matches!(leading, Leading::Proposing { .. } | Leading::Accepting { .. }),
            Step::Agreeing(_) | Step::Pausing | Step::Answered => false,
        };
        if is_open && self.request.operation.writes() { Outcome::Unknown } else { self.outcome }
    }

    /// The votes needed and received, and N.
    fn votes(&self) -> (u8, u8, u8) {
        let quorum = match &self.step {
            Step::Agreeing(agreement) => agreement.best(),
            Step::Leading(leading) => leading.quorum().unwrap_or(&self.plan.quorum).clone(),
            Step::Forwarding(_) | Step::Pausing | Step::Answered => self.plan.quorum.clone(),
        };
        (quorum.required(), quorum.acked(), quorum.n())
    }

    fn answer(&mut self, answer: Result<RegisterAnswer, Failure>, actions: &mut RegisterActions) {
        self.enter(Step::Answered);
        actions.push(RegisterAction::Answer(answer));
    }

    fn send(&self, to: NodeId, message: RegisterMessage, actions: &mut RegisterActions) {
        let request = ReplicaRequest::Register(Box::new(message));
        actions.push(RegisterAction::Send { step: self.number, to, request, deadline: self.request.deadline });
    }

    /// The votes that a write needs, without any.
    fn empty_quorum(&self) -> Quorum {
        self.plan.anew(self.plan.scope.purpose).quorum
    }
}

/// A majority of the replicas, and while the partition moves, of its old and of its new ones.
fn plan(request: &RegisterRequest, view: &Arc<View>) -> Plan {
    Plan::new(view, request.key.token(), request.n, Purpose::Write(ConsistencyLevel::Quorum))
}

/// Whether no replica that has yet to vote seems to be up in the newest view. One that is only slow is worth waiting for: each
/// new round outvotes the requests of a rival.
fn awaits_only_suspects(plan: &Plan, votes: &Quorum, view: &View) -> bool {
    let is_suspect = |node| view.liveness(node) != Liveness::Up || plan.passes_over(node, Votes::Majority, view);
    plan.write_set().all(|replica| !votes.is_asked(replica.node) || is_suspect(replica.node))
}
