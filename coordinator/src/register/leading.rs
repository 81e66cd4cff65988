//! Carries out a request on a register when this node acts as the leader.
//!
//! The methods belong to `Register`, the state machine of one request. They do no I/O: they push actions, whose results
//! come back as events. `enter` changes the phase and advances `self.step`, the number that actions carry, so that the
//! results of earlier ones are ignored. A *round* is a leader's term, a Paxos ballot.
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
//! The request comes either from a client, or from a peer that has *forwarded* it to this node. Only a client's request
//! can be forwarded to another leader if this node cannot lead.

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
        /// The store reports twice on a proposal, in either order: its result (`Proposed`), and whether the new version
        /// has reached the disk (`Durable`). If `Durable` comes first, it is kept here, and later counts as this node's
        /// vote.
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
        /// Whether replicas that refuse because their disks are full can still be asked again, this time to use their
        /// reserved space (L9).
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
            // Set if another attempt may have carried out the request already. It is a version counter that the key had
            // reached before that attempt, so the store looks for the attempt's write among later versions.
            attempted_after: self.attempted_after,
        });
        // The store does not evaluate the request after this time. Only a forwarded write has such a limit.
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

        // Rare: the leader is *overtaken* if a replica has refused it, because of a higher round or a newer topology.
        //
        // 1. n1 leads round 4, and n2 refuses because it has promised round 5.
        // 2. If n3 accepts, n1 still has a majority, so it keeps waiting.
        // 3. But if all replicas that have yet to vote (n3) are *suspects*, which seem down or stalled, n1 is *stuck*.
        //    It then starts the request again, because in round 6 it can have the vote of n2.
        let is_stuck = self.votes_if_overtaken().is_some_and(|votes| awaits_only_suspects(&self.plan, votes, view));
        let RegisterPhase::Leading(leading) = &mut self.phase else { return };

        match (leading, event) {
            (_, Wake) if is_stuck => self.on_stuck(now, actions),

            (LeaderPhase::Proposing { durable }, Durable(is_durable)) => *durable = Some(is_durable),
            (LeaderPhase::Proposing { .. }, RegisterEvent::Proposed(result)) => match result {
                Ok(proposed) => self.on_proposed(proposed, now, actions),
                Err(error) => self.on_refused(error, now, actions),
            },

            (LeaderPhase::Electing, Wake) => self.on_slow_election(view, now, actions),
            (LeaderPhase::Electing, Elected(result)) => self.on_elected(result, view, now, actions),

            (LeaderPhase::Consulting(_), Wake) => self.on_late_consultation(now, actions),
            (LeaderPhase::Consulting(_), Reply { from, result }) => self.on_consult_reply(from, result, now, actions),

            // Rare: some replicas have refused the version because their disks are full (`full_replicas`), and the
            // others are late. The full ones may now be asked to use their reserved space.
            (LeaderPhase::Accepting { may_use_reserve: true, .. }, Wake) if !self.full_replicas.is_empty() => {
                self.on_late_votes(now, actions);
            }
            (LeaderPhase::Accepting { .. }, Durable(is_durable)) => self.on_own_vote(is_durable, now, actions),
            (LeaderPhase::Accepting { .. }, Reply { from, result }) => {
                self.on_accept_reply(from, &result, now, actions)
            }

            // Other events mean nothing in their phase.
            _ => {}
        }

        // An overtaken leader sets a timer, so that it checks `is_stuck` again even if no reply comes.
        if self.votes_if_overtaken().is_some() {
            self.wake_when_late(now, actions);
        }
    }

    /// The current vote count, if the leader is overtaken.
    fn votes_if_overtaken(&self) -> Option<&Quorum> {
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

        Some(votes)
    }

    /// Stops waiting for votes that are unlikely to come. The request starts again here if there is still time.
    ///
    /// Otherwise it fails, so that the sender starts it again. The sender would not do so by itself, because it keeps
    /// waiting for a leader that seems as healthy as the other replicas.
    fn on_stuck(&mut self, now: Now, actions: &mut RegisterActions) {
        // Is there still time? Only a write that a peer has forwarded has a limit: it may be proposed only until
        // `begin_until`, so starting again is normally useless after that.
        //
        // But the limit can be very short, say 20 ms, if the cluster has a *failover delay* after which senders leave a
        // silent node. The sender then asks again, and its next attempt profits from a round that this node has won
        // meanwhile. So the limit is extended by `forward_timeout`, the ordinary time that a sender waits for one
        // leader.
        let has_failover_delay = self.timers.failover_delay(&self.plan.scope.view).is_some();
        let extra_time = if has_failover_delay { self.timers.forward_timeout() } else { Now::ZERO };
        let has_time = now < self.begin_until().saturating_add(extra_time);

        if has_time { self.elect_or_pause(now, actions) } else { self.fail(now, actions) }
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
        // Nothing was written, so leave `Proposing`, in which a failure would be reported with an unknown outcome.
        // `Pausing` is only a neutral phase here: no timer is set, and each arm below chooses what comes next.
        self.enter(RegisterPhase::Pausing);

        match error {
            // Step 1 at the top: this node does not lead, and needs a round above `by`, the highest that its store has
            // promised. The election uses two bounds: the round must be at least `outvoted_by`, and above `tried_in`,
            // which is normally the last round in which this node has tried the request. Both are raised, to rule out
            // `by` itself.
            //
            // `elect_or_pause` pauses instead of electing if the partition has moved, or to give a rival time to
            // finish.
            StoreError::NotLeader(by) | StoreError::Outvoted(by) => {
                self.outvoted_by = self.outvoted_by.max(by);
                self.tried_in = self.tried_in.max(by);
                self.elect_or_pause(now, actions);
            }
            // Step 2: this is the first request on the key in this round. `digest` is the checksum of this node's own
            // copy, for comparison with those of the other replicas.
            StoreError::FirstTouch { round, digest } => self.consult(round, digest, now, actions),
            // The remaining cases are rare. Here, the partition has other replicas, so the request is planned again
            // after the shortest pause.
            StoreError::Moved => self.pause(now, 0, actions),
            StoreError::IdempotencyKeyReused => self.answer(Err(Failure::IdempotencyKeyReused), actions),
            // The key may have discarded the receipt of an earlier attempt, so it is unknown whether the write was
            // applied. Older releases cannot decode this failure, so the guard checks that the request has something
            // which only newer ones send. If not, the last two arms apply.
            StoreError::OutcomeForgotten if self.request.operation.needs_version_8() || self.has_start_time() => {
                self.answer_forgotten(actions);
            }
            // A full disk ends the request only if no attempt can have written, and this node cannot pass the request
            // to another leader.
            StoreError::LowDisk if self.reports_full_disk() => self.answer(Err(Failure::LowDisk), actions),
            // For any other refusal, a client's request is forwarded once. `cannot_lead` makes `forward` ask only the
            // other replicas.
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
