//! Carries out a request on a register when this node acts as the leader.
//!
//! The methods belong to `Register`, the state machine of one request. They do no I/O: they push actions, whose results
//! come back as events. A *round* is a leader's term, a Paxos ballot.
//!
//! The leader first *proposes* the request to its own store, which evaluates it against the local copy. The store may
//! demand two preparations, and the request is proposed again after each. So a new leader's first write goes like this:
//!
//! 1. The store refuses with `NotLeader`. This node asks a majority to promise it a new round (`Electing`).
//! 2. The store refuses with `FirstTouch`, because an earlier leader may have written the key without this node. This
//!    node reads the key from a majority (`Consulting`).
//! 3. The store returns a new version. This node sends it to the replicas (`Accepting`), and responds once a majority
//!    has it.
//!
//! Further requests on the key need only step 3. This file makes the proposals, and dispatches the events of all
//! phases.
//!
//! A leader is *overtaken* if a replica refuses it, because that replica has promised a higher round or has a newer
//! topology. The leader need not give up at once. Suppose that n1 leads round 4, and n2 refuses because it has promised
//! round 5. If n3 accepts, n1 still has a majority. But if n3 seems down or stalled, n1 stops waiting and starts again,
//! because in round 6 it can have the vote of n2.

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
        /// Whether this node's commit of the version has succeeded. It is set only if the commit ends before the
        /// store's result arrives, and then serves as this node's vote.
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
            // Set if another attempt may have carried out the request: a version counter that the key had reached
            // before. The store uses it to recognise that attempt's write.
            attempted_after: self.attempted_after,
        });
        let begin_until = self.begin_until();
        actions.push(RegisterAction::ProposeHere { step: self.step, proposal, consulted, begin_until });
    }

    /// Passes an event to the handler of the current phase. `Wake` means that a timer has fired.
    pub(super) fn on_leading_event(
        &mut self,
        event: RegisterEvent,
        view: &Arc<View>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        use RegisterEvent::{Durable, Elected, Reply, Wake};

        // The leader is stuck if it is overtaken, and every replica that has yet to vote seems down or stalled.
        // `elect_or_pause` then starts again, with an election or with a pause and a new plan.
        let is_stuck = self.votes_if_overtaken(now).is_some_and(|votes| awaits_only_suspects(&self.plan, votes, view));
        let RegisterPhase::Leading(leading) = &mut self.phase else { return };

        match (leading, event) {
            (_, Wake) if is_stuck => self.elect_or_pause(now, actions),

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

        // An overtaken leader sets a timer, so that it checks `is_stuck` again even if no reply comes.
        if self.votes_if_overtaken(now).is_some() {
            self.wake_when_late(now, actions);
        }
    }

    /// The current vote count, if the leader is overtaken and still has time to start the request again.
    ///
    /// `None` means that the leader just keeps waiting for the replies.
    fn votes_if_overtaken(&self, now: Now) -> Option<&Quorum> {
        let (round, votes) = match &self.phase {
            RegisterPhase::Leading(LeaderPhase::Consulting(consultation)) => (consultation.round, &consultation.quorum),
            RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, .. }) => (proposed.round, quorum),
            _ => return None,
        };
        // `outvoted_by` is the highest round that a replica has promised to another leader. `has_moved` says that a
        // replica has refused because of a newer topology.
        let is_overtaken = self.outvoted_by > round || self.has_moved;
        if !is_overtaken {
            return None;
        }
        if mutant("awaits silent replicas when outvoted") {
            return None;
        }

        // Starting again is normally useless after `begin_until`, when the sender of a forwarded write turns elsewhere.
        // But if a *failover delay* applies, the sender may have allowed only that very short time, in order to leave a
        // hung node early. It then keeps waiting and asks again, so a new round is useful for up to `forward_timeout`,
        // the ordinary time limit, longer.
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
            // This node needs a round above `by`, the highest that its store has promised. The election is told that
            // round, and `tried_in`, the highest in which this request has failed here.
            StoreError::NotLeader(by) | StoreError::Outvoted(by) => {
                self.outvoted_by = self.outvoted_by.max(by);
                self.tried_in = self.tried_in.max(by);
                self.elect_or_pause(now, actions);
            }
            // This is the first request on the key in this round. `digest` is that of this node's own copy.
            StoreError::FirstTouch { round, digest } => self.consult(round, digest, now, actions),
            // The partition has other replicas. Plan the request again after a short pause.
            StoreError::Moved => self.pause(now, 0, actions),
            StoreError::IdempotencyKeyReused => self.answer(Err(Failure::IdempotencyKeyReused), actions),
            // The key may have discarded the receipt of an earlier attempt, so it is unknown whether the write was
            // applied. Older releases cannot decode this failure. So it is reported only if the request has something
            // that they never send: a start time, or (`needs_version_8`) a retry flag, a series, a fingerprint or a step of a
            // transaction.
            StoreError::OutcomeForgotten if self.request.operation.needs_version_8() || self.has_start_time() => {
                self.answer_forgotten(actions);
            }
            // A full disk ends the request only if no attempt can have written, and this node cannot pass the request
            // to another leader.
            StoreError::LowDisk if self.reports_full_disk() => self.answer(Err(Failure::LowDisk), actions),
            // For any other refusal, a client's request is forwarded once, so that another replica leads instead.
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
