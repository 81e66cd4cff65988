//! Sends the version that a register's leader has made to the replicas, and waits until a majority has accepted it
//! (phase 2 of Paxos).
//!
//! Even a request that has changed nothing, such as a write whose condition has failed, needs a majority, because
//! another node may have taken over (L1). But its value need not travel again. The replicas are only asked to *confirm*
//! that they have the version, and a replica that lacks it is sent the value afterwards.
//!
//! With the replicas A, B and C, and A as the leader:
//!
//! 1. A's store evaluates the request. Its `LeaderResponse` has the outcome for the client, the encoded version, and
//!    A's round (`on_proposed`).
//! 2. A sends `Accept` or `Confirm` to B and C, while its own disk may still be storing the version.
//! 3. A counts the replies (`on_accept_reply`) and its own disk's report (`on_own_vote`). With two votes, `conclude`
//!    answers the client.
//! 4. Rarely, two votes become impossible. A then starts an election for a higher round. But if full disks are the only
//!    obstacle, it asks those replicas to use their reserved space, or fails the request.
//!
//! `Register` is the state machine of one request, and `plan.this` is this node. Its `phase` is `Proposing` during step
//! 1, and `Accepting` in steps 2 and 3. Each handler ignores an event that arrives in another phase. The *write set* is
//! the key's replicas, both old and new ones while its partition moves; `reachable_in_write_set` leaves this node out.
//! A `quorum` is the tally of their votes: `ask` marks a replica as asked without sending anything, and `ack` and
//! `fail` record its reply.

use bytes::Bytes;
use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_storage::engine::Durability;
use rondo_storage::store::{LeaderResponse, RegisterOutcome};
use rondo_storage::versions::Round;
use rondo_storage::versions::intent::IntentAnswer;

use super::{LeaderPhase, Register, RegisterActions, RegisterMessage, RegisterPhase};
use crate::Now;
use crate::message::{Refusal, ReplicaError, ReplicaReply, ReplicaValue};
use crate::quorum::Decision;

impl Register {
    /// Handles the store's result. Unless a majority already has the version, it goes to all replicas.
    pub(super) fn on_proposed(&mut self, proposed: LeaderResponse, now: Now, actions: &mut RegisterActions) {
        // `durable` is this node's disk's report on the version, if that has arrived before the store's result.
        let RegisterPhase::Leading(LeaderPhase::Proposing { durable }) = self.phase else { return };
        // The replies to this version will add the replicas that refuse it for lack of disk space.
        self.full_replicas.clear();
        // Should this try fail, the next one must use a higher round than `tried_in`.
        self.tried_in = self.tried_in.max(proposed.round);

        // A majority is already known to have this version.
        if proposed.is_decided {
            let acks = self.plan.quorum.required();
            return self.conclude(&proposed, acks, now, actions);
        }

        // `object` is the encoded version. It is `None` only if the key was never written, which leaves nothing to
        // accept. `self.fail` gives up this try of the request, whereas `quorum.fail` below only records one vote.
        let Some(object) = proposed.object.clone() else { return self.fail(now, actions) };
        self.note_own_attempt(&proposed.outcome);

        let mut quorum = self.empty_quorum();
        let confirmation = self.confirm_message(&proposed);
        // `confirming` lists the replicas that have been sent only a `Confirm`, and may still need the value.
        let confirming = if confirmation.is_some() { self.plan.reachable_in_write_set() } else { NodeList::new() };

        for to in self.plan.reachable_in_write_set() {
            quorum.ask(to);
            let message = match &confirmation {
                Some(confirmation) => confirmation.clone(),
                None => self.accept_message(&object, proposed.round),
            };
            self.send(to, message, actions);
        }
        for replica in self.plan.down_in_write_set() {
            quorum.fail(replica);
        }

        // The leader's own vote. `durable` is `None` if its disk has yet to report.
        match durable {
            Some(true) => quorum.ack(self.plan.this),
            Some(false) => quorum.fail(self.plan.this),
            None => quorum.ask(self.plan.this),
        }

        // A full disk keeps some space, its *reserve*, for requests that only complete an earlier write: a read, which
        // may have to write the latest version again, or the commit or abort of a transaction's intent.
        let may_use_reserve = self.may_use_reserve();
        let accepting = LeaderPhase::Accepting { proposed: Box::new(proposed), quorum, confirming, may_use_reserve };
        // The phase is set directly. `Register::enter` would discard the events that are still outstanding, among them
        // the report of this node's disk.
        self.phase = RegisterPhase::Leading(accepting);
        self.count_votes(now, actions);
    }

    /// If the store has carried out the request, notes that the write may take effect from now on (L4).
    fn note_own_attempt(&mut self, outcome: &RegisterOutcome) {
        // If another leader has to repeat the request, it must not apply it twice (L3). Say this attempt has made
        // version 8 of the key. Then `counter_before` is 7, and the next leader checks whether any version above 7 came
        // from this request. A lower number is safe too.
        //
        // Storing (`Laid`) or removing a transaction's intent reports no dot. There, `request.reached` serves: a
        // counter that the key had when the request began. Any other outcome has written nothing.
        let counter_before = match outcome {
            RegisterOutcome::Written { dot, .. } | RegisterOutcome::Replayed { dot, .. } => {
                dot.counter.saturating_sub(1)
            }
            RegisterOutcome::Intent(IntentAnswer::Laid(_) | IntentAnswer::LaidInDoubt(_) | IntentAnswer::Removed) => {
                self.request.reached
            }
            _ => return,
        };

        // This keeps the counter for the next leader. From now on, a failure of the write is reported as "outcome
        // unknown", and not as "not applied".
        self.note_attempt(counter_before);
        self.has_proposed = true;
    }

    fn accept_message(&self, object: &Bytes, round: Round) -> RegisterMessage {
        RegisterMessage::Accept {
            key: self.request.key.clone(),
            n: self.request.n,
            round,
            object: object.clone(),
            durability: self.durability(),
        }
    }

    /// The message that asks a replica only to confirm the version, or `None` if the value must be sent.
    fn confirm_message(&self, proposed: &LeaderResponse) -> Option<RegisterMessage> {
        // `kept` is the dot of the current version. It is set if the request has changed nothing and that version is
        // from this round, so that the replicas most likely have it.
        let dot = proposed.kept?;
        if self.plan.scope.view.cluster_version() < ClusterVersion::CONFIRMATIONS {
            return None;
        }

        // Anti-entropy *settles* a key to bring all reachable replicas up to date. Some of them lack the version, so
        // the value is sent at once.
        if self.is_settling() {
            return None;
        }

        let key = self.request.key.clone();
        Some(RegisterMessage::Confirm { key, n: self.request.n, dot, durability: self.durability() })
    }

    fn durability(&self) -> Durability {
        match self.request.operation.change() {
            Some(change) => change.durability,
            None => Durability::Fsync,
        }
    }

    /// Counts the leader's own vote, once its disk has stored the version or has failed to.
    pub(super) fn on_own_vote(&mut self, is_durable: bool, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Leading(LeaderPhase::Accepting { quorum, .. }) = &mut self.phase else { return };
        if is_durable {
            quorum.ack(self.plan.this);
        } else {
            quorum.fail(self.plan.this);
        }

        self.count_votes(now, actions);
    }

    pub(super) fn on_accept_reply(
        &mut self,
        from: NodeId,
        result: &Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        let RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, confirming, may_use_reserve }) =
            &mut self.phase
        else {
            return;
        };

        match result {
            // The replica has stored the version, or has confirmed that it has it.
            Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => quorum.ack(from),
            // The replica cannot confirm a version that it lacks, so it is sent the value after all.
            Ok(ReplicaReply::Value(ReplicaValue::Missing)) if confirming.contains(&from) => {
                confirming.retain(|replica| *replica != from);
                let object = proposed.object.clone().unwrap_or_default();
                let round = proposed.round;
                return self.send(from, self.accept_message(&object, round), actions);
            }
            Ok(ReplicaReply::Refused(Refusal::LowDisk)) => {
                quorum.fail(from);
                self.full_replicas.push(from);
                if *may_use_reserve {
                    // Set a timer. If the other replicas have not completed the majority when it fires, this one is
                    // asked to use its reserve.
                    self.wake_when_late(now, actions);
                }
            }
            _ => quorum.fail(from),
        }

        // If the replica has promised a higher round to another leader, this raises `outvoted_by` to that round.
        self.note_higher_round(result);
        self.count_votes(now, actions);
    }

    /// Answers the client once a majority has accepted, or reacts if no majority is possible any more.
    fn count_votes(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, .. }) = &self.phase else { return };

        match quorum.decision() {
            Decision::Undecided => {}
            Decision::Satisfied => {
                let proposed = proposed.clone();
                let acks = quorum.acked();
                self.conclude(&proposed, acks, now, actions);
            }
            // The replicas with full disks would complete the majority, and none has reported a higher round.
            Decision::Impossible if self.lacks_only_space() => self.use_reserve_or_fail(now, actions),
            // Too many replicas have refused or failed, perhaps because another node has taken over. `elect_or_pause`
            // usually starts an election for a round above `outvoted_by`. That is raised to the failed round even if no
            // replica has outvoted it, so that the round is not used again.
            Decision::Impossible => {
                self.outvoted_by = self.outvoted_by.max(proposed.round);
                self.elect_or_pause(now, actions);
            }
        }
    }
}
