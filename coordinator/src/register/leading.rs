//! Carries out a request on a register when this node acts as the leader.
//!
//! The leader always begins by *proposing* the request to its own store, which evaluates it against the local copy. The
//! store's result decides what follows:
//!
//! - The store returns a version. A majority must accept that version before the client gets a response
//!   (`accepting.rs`).
//! - This node holds no valid round (Paxos ballot). It wins an election (`takeover.rs`) and proposes again.
//! - This is the first request on the key in the leader's round. The leader reads the key from a majority
//!   (`consulting.rs`) and proposes again.
//!
//! This file has the proposal, and passes the events of the other steps to their files. Its methods belong to
//! `Register`, the state machine of one request.
//!
//! A leader is *overtaken* if a replica has refused it because it has promised a higher round (`outvoted_by`) or has a
//! newer topology (`has_moved`). If the votes that the leader still lacks are all from replicas that seem down or
//! stalled, it starts again (`take_over`) instead of waiting.

use std::sync::Arc;

use rondo_ring::View;
use rondo_ring::view::NodeList;
use rondo_simulation::mutant;
use rondo_storage::store::{LeaderRequest, LeaderResponse, MajorityRead, StoreError};

use super::consulting::Consultation;
use super::{
    Register, RegisterAction, RegisterActions, RegisterEvent, RegisterPhase, RegisterReply, awaits_only_suspects,
};
use crate::Now;
use crate::answer::Failure;
use crate::message::{Origin, Refusal, ReplicaError, ReplicaReply};
use crate::quorum::Quorum;

/// What the leader is waiting for.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there is one per request")]
pub(super) enum LeaderPhase {
    /// This node's store evaluates the request.
    Proposing {
        /// Whether the version is durable here. Set only if that event has arrived before the store's result.
        durable: Option<bool>,
    },
    /// A majority is asked to promise a new round.
    Electing,
    /// A majority is asked what it holds of the key.
    Consulting(Consultation),
    /// A majority is asked to accept the version.
    Accepting {
        /// The store's result, with the version and the leader's round.
        proposed: Box<LeaderResponse>,
        quorum: Quorum,
        /// The replicas that were not sent the version, but only asked to confirm that they have it.
        confirming: NodeList,
        /// Whether replicas with full disks can still be asked to use their reserved space (L9).
        may_use_reserve: bool,
    },
}

impl LeaderPhase {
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

    /// Asks this node's store to evaluate the request. `consulted` is what a majority holds, if the store has asked for
    /// it.
    pub(super) fn propose(&mut self, consulted: Option<MajorityRead>, actions: &mut RegisterActions) {
        self.enter(RegisterPhase::Leading(LeaderPhase::Proposing { durable: None }));

        let proposal = Box::new(LeaderRequest {
            key: self.request.key.clone(),
            n: self.request.n,
            operation: self.request.operation.clone(),
            attempted_after: self.attempted_after,
        });
        let begin_until = self.begin_until();
        actions.push(RegisterAction::ProposeHere { step: self.step, proposal, consulted, begin_until });
    }

    pub(super) fn on_leading_event(
        &mut self,
        event: RegisterEvent,
        view: &Arc<View>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        use RegisterEvent::{Durable, Elected, Reply, Wake};

        let is_stuck = self.votes_if_overtaken(now).is_some_and(|votes| awaits_only_suspects(&self.plan, votes, view));
        let RegisterPhase::Leading(leading) = &mut self.phase else { return };

        match (leading, event) {
            (_, Wake) if is_stuck => self.take_over(now, actions),

            (LeaderPhase::Proposing { durable }, Durable(is_durable)) => *durable = Some(is_durable),
            (LeaderPhase::Proposing { .. }, RegisterEvent::Proposed(result)) => match result {
                Ok(proposed) => self.on_proposed(proposed, now, actions),
                Err(error) => self.on_refused(error, now, actions),
            },

            (LeaderPhase::Electing, Wake) => self.on_slow_election(view, now, actions),
            (LeaderPhase::Electing, Elected(result)) => self.on_elected(result, view, now, actions),

            (LeaderPhase::Consulting(_), Wake) => self.on_late_consultation(now, actions),
            (LeaderPhase::Consulting(_), Reply { from, result }) => self.on_consult_reply(from, result, now, actions),

            // The replicas with room are late, so those with full disks may be asked to use their reserved space.
            (LeaderPhase::Accepting { may_use_reserve: true, .. }, Wake) if !self.full_replicas.is_empty() => {
                self.on_late_votes(now, actions);
            }
            (LeaderPhase::Accepting { .. }, Durable(is_durable)) => self.on_own_vote(is_durable, now, actions),
            (LeaderPhase::Accepting { .. }, Reply { from, result }) => {
                self.on_accept_reply(from, &result, now, actions)
            }

            _ => {}
        }

        // An overtaken leader keeps checking whether the votes that it lacks can still come.
        if self.votes_if_overtaken(now).is_some() {
            self.wake_when_late(now, actions);
        }
    }

    /// The votes that the leader waits for, if it is *overtaken* and still has time to start the request again.
    ///
    /// The replica that has refused would vote in a later round or topology. The remaining replicas may still make a
    /// majority, but they may also be cut off from this node.
    fn votes_if_overtaken(&self, now: Now) -> Option<&Quorum> {
        let (round, votes) = match &self.phase {
            RegisterPhase::Leading(LeaderPhase::Consulting(consultation)) => (consultation.round, &consultation.quorum),
            RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, .. }) => (proposed.round, quorum),
            _ => return None,
        };
        let is_overtaken = self.outvoted_by > round || self.has_moved;
        if !is_overtaken {
            return None;
        }
        if mutant("awaits silent replicas when outvoted") {
            return None;
        }

        // A forwarded request's first attempt may have only the *failover delay* to begin: a short time, based on
        // measured response times. Its sender waits longer than that and asks again, so starting again is still useful
        // for up to `forward_timeout` more.
        let has_failover_delay = self.timers.failover_delay(&self.plan.scope.view).is_some();
        let extra_time = if has_failover_delay { self.timers.forward_timeout() } else { Now::ZERO };
        if now < self.begin_until().saturating_add(extra_time) { Some(votes) } else { None }
    }

    /// The latest time at which this node may evaluate the request.
    fn begin_until(&self) -> Now {
        match self.request.origin {
            // After this time the sender asks another replica. A write that began here later could contradict that
            // replica's response.
            Origin::Peer { begin_until, .. } if self.request.operation.writes() => begin_until,
            Origin::Client { .. } | Origin::Peer { .. } => Now::MAX,
        }
    }

    /// Handles a proposal that this node's own store has refused.
    fn on_refused(&mut self, error: StoreError, now: Now, actions: &mut RegisterActions) {
        // Leave `Proposing`, in which a failure would be reported with an unknown outcome. Nothing was written.
        self.enter(RegisterPhase::Pausing);

        match error {
            // This node does not lead `by`, the highest round that its store has promised.
            StoreError::NotLeader(by) | StoreError::Outvoted(by) => {
                self.outvoted_by = self.outvoted_by.max(by);
                self.tried_in = self.tried_in.max(by);
                self.take_over(now, actions);
            }
            // This is the first request on the key in this round. `digest` is that of this node's own copy.
            StoreError::FirstTouch { round, digest } => self.consult(round, digest, now, actions),
            // The partition has other replicas. Plan the request again after a short pause.
            StoreError::Moved => self.pause(now, 0, actions),
            StoreError::IdempotencyKeyReused => self.answer(Err(Failure::IdempotencyKeyReused), actions),
            // The key may have discarded the receipt of an earlier attempt. Older releases do not know this failure. It
            // is reported only if the request shows that its sender is recent: it has a start time, or is *marked*,
            // such as a retry or a part of a transaction.
            StoreError::OutcomeForgotten if self.request.operation.is_marked() || self.has_start_time() => {
                self.answer_forgotten(actions);
            }
            StoreError::LowDisk if self.reports_full_disk() => self.answer(Err(Failure::LowDisk), actions),
            // Another replica can lead instead.
            _ if self.is_from_client() && !self.cannot_lead => {
                self.cannot_lead = true;
                self.forward(now, actions);
            }
            _ => self.fail(now, actions),
        }
    }

    /// Whether the request carries the time at which it began. If so, its sender understands `OutcomeForgotten`.
    fn has_start_time(&self) -> bool {
        self.request.operation.change().is_some_and(|change| change.attempt.asked_us != 0)
    }

    /// If a reply says that the replica has promised a round to another leader, notes that round.
    pub(super) fn note_higher_round(&mut self, result: &Result<ReplicaReply, ReplicaError>) {
        if let Ok(ReplicaReply::Register(RegisterReply::Outvoted(by))) = result {
            self.outvoted_by = self.outvoted_by.max(*by);
        }
    }
}

impl RegisterReply {
    /// The reply that a replica sends when its store has refused a leader's message.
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
