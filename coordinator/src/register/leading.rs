//! The leader's part of a request: decide, and have a majority accept the result.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Consulted, Operation, Proposal, Proposed, RegisterOutcome, StoreError};
use rondo_storage::versions::intent::IntentAnswer;
use rondo_storage::versions::{Object, Round};

use super::witnesses::Witnesses;
use super::{
    Register, RegisterAction, RegisterActions, RegisterEvent, RegisterMessage, RegisterReply, Step,
    awaits_only_suspects, plan,
};
use crate::Now;
use crate::answer::Failure;
use crate::message::{Origin, Refusal, ReplicaError, ReplicaReply, ReplicaValue};
use crate::quorum::{Decision, Quorum};

/// Further pauses before a source that has failed is consulted again.
const PAUSES_FOR_A_SOURCE: u32 = 9;

/// How far the leader has come.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there is one per request")]
pub(super) enum Leading {
    /// The store decides on the request.
    Proposing {
        /// Set if the version became durable before the store's answer was delivered.
        durable: Option<bool>,
    },
    /// A majority is asked to promise a new round.
    Electing,
    /// A majority is asked what it holds of the key.
    Consulting(Consultation),
    /// A majority is asked to accept the version.
    Accepting {
        proposed: Box<Proposed>,
        quorum: Quorum,
        /// The replicas that were only asked to confirm that they have it.
        confirming: NodeList,
        /// Whether replicas with full disks can still be asked to use their reserve (L9).
        may_use_reserve: bool,
    },
}

/// What the replicas hold of a key that the leader touches for the first time in its round.
#[derive(Debug)]
pub(super) struct Consultation {
    witnesses: Box<Witnesses>,
    quorum: Quorum,
    round: Round,
    /// The digest of the leader's own copy.
    digest: Option<u64>,
    greatest: Option<Object>,
    /// Whether all have the same as the leader.
    agree: bool,
    /// Whether it was time enough for every replica to answer.
    is_late: bool,
}

impl Leading {
    /// The votes that the leader waits for.
    pub(super) fn quorum(&self) -> Option<&Quorum> {
        match self {
            Self::Accepting { quorum, .. } | Self::Consulting(Consultation { quorum, .. }) => Some(quorum),
            Self::Proposing { .. } | Self::Electing => None,
        }
    }
}

impl Register {
    /// Carries out the request as the leader.
    pub(super) fn lead(&mut self, actions: &mut RegisterActions) {
        actions.push(RegisterAction::WakeAt(self.request.deadline));
        self.propose(None, actions);
    }

    fn propose(&mut self, consulted: Option<Consulted>, actions: &mut RegisterActions) {
        self.enter(Step::Leading(Leading::Proposing { durable: None }));
        let (attempted_after, operation) = (self.attempted_after, self.request.operation.clone());
        let proposal = Proposal { key: self.request.key.clone(), n: self.request.n, operation, attempted_after };
        let (step, proposal, begin_until) = (self.number, Box::new(proposal), self.begin_until());
        actions.push(RegisterAction::ProposeHere { step, proposal, consulted, begin_until });
    }

    pub(super) fn on_leading_event(
        &mut self,
        event: RegisterEvent,
        view: &Arc<View>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        let is_stuck = self.overtaken_votes(now).is_some_and(|votes| awaits_only_suspects(&self.plan, votes, view));
        let Step::Leading(leading) = &mut self.step else { return };
        match (leading, event) {
            (_, RegisterEvent::Wake) if is_stuck => self.elect(now, actions),
            (Leading::Proposing { durable }, RegisterEvent::Durable(is_durable)) => *durable = Some(is_durable),
            (Leading::Proposing { .. }, RegisterEvent::Proposed(Ok(proposed))) => {
                self.on_proposed(proposed, now, actions)
            }
            (Leading::Proposing { .. }, RegisterEvent::Proposed(Err(refused))) => {
                self.on_refused(refused, now, actions);
            }
            // An election waits for this node's own promise. If its disk hangs, another replica must lead (C21).
            (Leading::Electing, RegisterEvent::Wake) if self.plan.steps_down(view) => self.pause(now, 0, actions),
            (Leading::Electing, RegisterEvent::Wake) => self.watch_own_disk(now, actions),
            (Leading::Electing, RegisterEvent::Elected(Ok(()))) => {
                self.has_taken_over = true;
                self.plan = plan(&self.request, view);
                if self.plan.owns() { self.propose(None, actions) } else { self.pause(now, 0, actions) }
            }
            (Leading::Electing, RegisterEvent::Elected(Err(Failure::Moved(_)))) => {
                self.has_moved = true;
                self.pause(now, 0, actions);
            }
            (Leading::Electing, RegisterEvent::Elected(Err(_))) => {
                self.plan = plan(&self.request, view);
                if self.may_retry() { self.retry(now, actions) } else { self.fail(now, actions) }
            }
            (Leading::Consulting(consultation), RegisterEvent::Wake) => {
                consultation.is_late = true;
                self.on_consulted(now, actions);
            }
            (Leading::Consulting(_), RegisterEvent::Reply { from, result }) => self.on_copy(from, result, now, actions),
            (Leading::Accepting { may_use_reserve: true, .. }, RegisterEvent::Wake)
                if !self.full_replicas.is_empty() =>
            {
                self.on_late_votes(now, actions);
            }
            (Leading::Accepting { quorum, .. }, RegisterEvent::Durable(is_durable)) => {
                let this = self.plan.this;
                if is_durable {
                    quorum.ack(this)
                } else {
                    quorum.fail(this)
                }
                self.count_votes(now, actions);
            }
            (
                Leading::Accepting { proposed, confirming, .. },
                RegisterEvent::Reply { from, result: Ok(ReplicaReply::Value(ReplicaValue::Missing)) },
            ) if confirming.contains(&from) => {
                confirming.retain(|replica| *replica != from);
                let (object, round) = (proposed.object.clone().unwrap_or_default(), proposed.round);
                self.send(from, self.accept(&object, round), actions);
            }
            (Leading::Accepting { quorum, may_use_reserve, .. }, RegisterEvent::Reply { from, result }) => {
                match &result {
                    Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => quorum.ack(from),
                    _ => quorum.fail(from),
                }
                if matches!(result, Ok(ReplicaReply::Refused(Refusal::LowDisk))) {
                    self.full_replicas.push(from);
                    if *may_use_reserve {
                        self.wake_for_late(now, actions);
                    }
                }
                self.note_round(&result);
                self.count_votes(now, actions);
            }
            _ => {}
        }
        if self.overtaken_votes(now).is_some() {
            self.wake_for_late(now, actions);
        }
    }

    /// The votes that the leader waits for, if a replica has refused that would vote in a later round or topology, and the
    /// request may begin again. The other replicas may still make a majority, or be cut off from this node.
    fn overtaken_votes(&self, now: Now) -> Option<&Quorum> {
        let (round, votes) = match &self.step {
            Step::Leading(Leading::Consulting(consultation)) => (consultation.round, &consultation.quorum),
            Step::Leading(Leading::Accepting { proposed, quorum, .. }) => (proposed.round, quorum),
            _ => return None,
        };
        let is_overtaken =
            (self.outvoted_by > round || self.has_moved) && !mutant("awaits silent replicas when outvoted");
        // The sender of a brief attempt waits for longer than its time to begin, and asks again.
        let waits_on = self.timers.failover_delay(&self.plan.scope.view).map(|_| self.timers.forward_patience());
        (is_overtaken && now < self.begin_until().saturating_add(waits_on.unwrap_or_default())).then_some(votes)
    }

    /// The latest time at which this node may decide on the request.
    fn begin_until(&self) -> Now {
        match self.request.origin {
            // By then another replica has been asked. Its answer must not be contradicted.
            Origin::Peer { begin_until, .. } if self.request.operation.writes() => begin_until,
            Origin::Client { .. } | Origin::Peer { .. } => Now::MAX,
        }
    }

    /// Handles a refusal of this node's own store.
    fn on_refused(&mut self, refused: StoreError, now: Now, actions: &mut RegisterActions) {
        // Nothing was written.
        self.enter(Step::Pausing);
        match refused {
            StoreError::NotLeader(by) | StoreError::Outvoted(by) => {
                self.outvoted_by = self.outvoted_by.max(by);
                self.tried_in = self.tried_in.max(by);
                self.elect(now, actions);
            }
            StoreError::FirstTouch { round, digest } => self.consult(round, digest, now, actions),
            StoreError::Moved => self.pause(now, 0, actions),
            StoreError::IdempotencyKeyReused => self.answer(Err(Failure::IdempotencyKeyReused), actions),
            StoreError::OutcomeForgotten if self.request.operation.is_marked() || self.is_dated() => {
                self.answer_forgotten(actions);
            }
            StoreError::LowDisk if self.reports_full_disk() => self.answer(Err(Failure::LowDisk), actions),
            _ => match self.request.origin {
                // Another replica can lead.
                Origin::Client { .. } if !self.cannot_lead => {
                    self.cannot_lead = true;
                    self.forward(now, actions);
                }
                Origin::Client { .. } | Origin::Peer { .. } => self.fail(now, actions),
            },
        }
    }

    /// Whether the request has a time. Then its sender understands that its outcome is forgotten.
    fn is_dated(&self) -> bool {
        self.request.operation.change().is_some_and(|change| change.attempt.asked_us != 0)
    }

    /// Asks the replicas what they have of the key.
    fn consult(&mut self, round: Round, digest: Option<u64>, now: Now, actions: &mut RegisterActions) {
        self.tried_in = self.tried_in.max(round);
        let witnesses = Box::new(Witnesses::of(&self.plan));
        let plan = &witnesses.plan;
        let mut quorum = plan.quorum.clone();
        quorum.ack(self.plan.this);
        self.enter(Step::Pausing);
        for to in plan.reachable_in_write_set() {
            quorum.ask(to);
            let (key, n) = (self.request.key.clone(), self.request.n);
            self.send(to, RegisterMessage::Consult { key, n, round, digest }, actions);
        }
        plan.down_in_write_set().into_iter().for_each(|replica| quorum.fail(replica));
        let consultation =
            Consultation { witnesses, quorum, round, digest, greatest: None, agree: true, is_late: false };
        self.step = Step::Leading(Leading::Consulting(consultation));
        if self.settles() {
            actions.push(RegisterAction::WakeAt((now + self.timers.hedge_after()).min(self.request.deadline)));
        }
        self.on_consulted(now, actions);
    }

    fn settles(&self) -> bool {
        matches!(self.request.operation, Operation::Settle)
    }

    /// Whether a replica has not told yet what it has.
    fn awaits_copies(&self) -> bool {
        let Step::Leading(Leading::Consulting(Consultation { quorum, .. })) = &self.step else { return false };
        self.plan.read_set.iter().any(|replica| quorum.is_asked(replica.node))
    }

    fn on_copy(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        self.note_round(&result);
        let Step::Leading(Leading::Consulting(consultation)) = &mut self.step else { return };
        let copy = match result {
            Ok(ReplicaReply::Value(ReplicaValue::Missing)) => Ok((None, None)),
            Ok(ReplicaReply::Value(ReplicaValue::Digest(digest))) => Ok((Some(digest), None)),
            Ok(ReplicaReply::Value(ReplicaValue::Object(object))) => {
                Object::decode(&object).map(|decoded| (Object::digest(&object), Some(decoded))).map_err(drop)
            }
            _ => Err(()),
        };
        match copy {
            Ok((digest, object)) => {
                consultation.quorum.ack(from);
                consultation.agree &= digest == consultation.digest;
                match (&mut consultation.greatest, object) {
                    (Some(greatest), Some(object)) => greatest.merge(object),
                    (greatest, Some(object)) => *greatest = Some(object),
                    (_, None) => {}
                }
            }
            Err(()) => consultation.quorum.fail(from),
        }
        self.on_consulted(now, actions);
    }

    fn on_consulted(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Leading(Leading::Consulting(consultation)) = &self.step else { return };
        match consultation.witnesses.decision(&consultation.quorum) {
            Decision::Undecided => {}
            // Every replica is to have the same in the end.
            Decision::Satisfied if self.settles() && !consultation.is_late && self.awaits_copies() => {}
            Decision::Satisfied => {
                let consulted = Consulted {
                    round: consultation.round,
                    greatest: consultation.greatest.as_ref().map(Object::encode),
                    agree_with: consultation.agree.then_some(consultation.digest),
                };
                self.propose(Some(consulted), actions);
            }
            // A source has failed. Another round would not help, but the voters soon take the move back.
            Decision::Impossible
                if consultation.quorum.decision() != Decision::Impossible && self.outvoted_by <= consultation.round =>
            {
                self.pause(now, PAUSES_FOR_A_SOURCE, actions);
            }
            Decision::Impossible => {
                self.outvoted_by = self.outvoted_by.max(consultation.round);
                self.elect(now, actions);
            }
        }
    }

    /// The store has decided. Unless a majority has the version already, it is sent to all replicas.
    fn on_proposed(&mut self, proposed: Proposed, now: Now, actions: &mut RegisterActions) {
        let Step::Leading(Leading::Proposing { durable }) = &self.step else { return };
        let durable = *durable;
        self.full_replicas.clear();
        self.tried_in = self.tried_in.max(proposed.round);
        if proposed.is_decided {
            let acks = self.plan.quorum.required();
            return self.conclude(&proposed, acks, now, actions);
        }
        let Some(object) = proposed.object.clone() else { return self.fail(now, actions) };
        let attempted_after = match proposed.outcome {
            RegisterOutcome::Written { dot, .. } | RegisterOutcome::Replayed { dot, .. } => {
                Some(dot.counter.saturating_sub(1))
            }
            RegisterOutcome::Intent(IntentAnswer::Laid(_) | IntentAnswer::LaidInDoubt(_) | IntentAnswer::Removed) => {
                Some(self.request.reached)
            }
            _ => None,
        };
        if let Some(after) = attempted_after {
            self.note_attempt(after);
            self.has_proposed = true;
        }
        let (mut quorum, confirm) = (self.empty_quorum(), self.confirm(&proposed));
        let confirming = if confirm.is_some() { self.plan.reachable_in_write_set() } else { NodeList::new() };
        // The version can become durable here later, which answers the step before. So this is still the same step.
        for to in self.plan.reachable_in_write_set() {
            quorum.ask(to);
            self.send(to, confirm.clone().unwrap_or_else(|| self.accept(&object, proposed.round)), actions);
        }
        self.plan.down_in_write_set().into_iter().for_each(|replica| quorum.fail(replica));
        match durable {
            Some(true) => quorum.ack(self.plan.this),
            Some(false) => quorum.fail(self.plan.this),
            None => quorum.ask(self.plan.this),
        }
        let may_use_reserve = self.may_use_reserve();
        self.step =
            Step::Leading(Leading::Accepting { proposed: Box::new(proposed), quorum, confirming, may_use_reserve });
        self.count_votes(now, actions);
    }

    fn accept(&self, object: &Bytes, round: Round) -> RegisterMessage {
        let (key, n, object) = (self.request.key.clone(), self.request.n, object.clone());
        RegisterMessage::Accept { key, n, round, object, durability: self.durability() }
    }

    /// The message for a request that has changed nothing, such as a refused write. Its answer needs a majority all the same (L1),
    /// but the value need not travel again. Settling is for replicas that lack it.
    fn confirm(&self, proposed: &Proposed) -> Option<RegisterMessage> {
        let is_understood = self.plan.scope.view.cluster_version() >= ClusterVersion::CONFIRMATIONS;
        let dot = proposed.kept.filter(|_| is_understood && !self.settles())?;
        let (key, n) = (self.request.key.clone(), self.request.n);
        Some(RegisterMessage::Confirm { key, n, dot, durability: self.durability() })
    }

    fn durability(&self) -> Durability {
        self.request.operation.change().map_or(Durability::Fsync, |change| change.durability)
    }

    fn count_votes(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Leading(Leading::Accepting { proposed, quorum, .. }) = &self.step else { return };
        match quorum.decision() {
            Decision::Undecided => {}
            Decision::Satisfied => {
                let (proposed, acks) = (proposed.clone(), quorum.acked());
                self.conclude(&proposed, acks, now, actions);
            }
            Decision::Impossible if self.lacks_only_space() => self.on_full_replicas(now, actions),
            // Too many replicas have refused or failed. If another node has taken over, this one may do so again.
            Decision::Impossible => {
                self.outvoted_by = self.outvoted_by.max(proposed.round);
                self.elect(now, actions);
            }
        }
    }

    /// Takes over. If another node leads, the first replica does so at once, and the others only after a while: by then the
    /// request may find the leader.
    fn elect(&mut self, now: Now, actions: &mut RegisterActions) {
        let place = self.plan.leaders().iter().position(|node| *node == self.plan.this).unwrap_or_default();
        let is_patient = self.outvoted_by > self.yielded_to && place > 0;
        if self.has_moved || is_patient {
            self.yielded_to = self.outvoted_by;
            return self.pause(now, place as u32, actions);
        }

        // A later replica takes over only once for a forwarded request. Otherwise one old request would depose the first replica again and
        // again. Its sender can now try that replica anew.
        let is_forwarded = matches!(self.request.origin, Origin::Peer { .. });
        if is_forwarded && place > 0 && self.has_taken_over && !mutant("takes over again and again") {
            return self.fail(now, actions);
        }

        self.enter(Step::Leading(Leading::Electing));
        actions.push(RegisterAction::Elect { step: self.number, above: self.outvoted_by, failed_in: self.tried_in });
        self.watch_own_disk(now, actions);
    }

    fn watch_own_disk(&self, now: Now, actions: &mut RegisterActions) {
        if let Some(delay) = self.plan.scope.view.failover_delay().filter(|_| !mutant("awaits its own promise")) {
            actions.push(RegisterAction::WakeAt((now + delay).min(self.request.deadline)));
        }
    }

    /// Notes the round that a replica has promised to another leader.
    fn note_round(&mut self, result: &Result<ReplicaReply, ReplicaError>) {
        if let Ok(ReplicaReply::Register(RegisterReply::Outvoted(by))) = result {
            self.outvoted_by = self.outvoted_by.max(*by);
        }
    }
}

impl RegisterReply {
    /// The reply to a message that the store has refused.
    pub fn refused(error: &StoreError) -> ReplicaReply {
        match error {
            StoreError::Outvoted(by) => ReplicaReply::Register(Self::Outvoted(*by)),
            StoreError::LowDisk => ReplicaReply::Refused(Refusal::LowDisk),
            StoreError::GivenUp | StoreError::NeedsDisk | StoreError::OtherGeneration => {
                ReplicaReply::Refused(Refusal::Busy)
            }
            _ => ReplicaReply::Refused(Refusal::Storage),
        }
    }
}
