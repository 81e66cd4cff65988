//! Reads a linearizable key from a majority, before a leader's first request on that key in its round (term) (L2).
//!
//! An earlier leader may have left a write that this node lacks, or that only a minority has. For example:
//!
//! 1. n1 stores version 8 on itself and n2, and crashes. n3, which has version 7, becomes the leader.
//! 2. n3 *proposes* a request: it passes it to its own store to be evaluated. The store refuses, because this is the
//!    key's first request in the round.
//! 3. n3 *consults* the other replicas, which is what this file does. n2 sends version 8.
//! 4. n3 proposes again, together with version 8 and the fact that the copies differ. Its store builds on version 8.
//!
//! While the partition moves, a new replica copies it from another node, its *source*. After it has replied, it could
//! still copy a version that the leader has not seen. So its reply counts only once its sources have replied too (L5).
//!
//! The methods belong to `Register`, the state machine of one request.

use rondo_ring::NodeId;
use rondo_storage::store::{MajorityRead, Operation};
use rondo_storage::versions::{Object, Round};

use super::witnesses::Witnesses;
use super::{LeaderPhase, Register, RegisterActions, RegisterMessage, RegisterPhase};
use crate::Now;
use crate::message::{ReplicaError, ReplicaReply, ReplicaValue};
use crate::quorum::{Decision, Quorum};

/// How many extra pauses of 10 ms the leader waits before it consults again, if a source has failed to reply.
const PAUSES_FOR_A_SOURCE: u32 = 9;

/// What the replicas have reported of the key so far.
#[derive(Debug)]
pub(super) struct Consultation {
    /// The replicas to ask, and the rule that decides when their replies suffice: a majority, and during a move also
    /// the sources.
    witnesses: Box<Witnesses>,
    /// Which replicas were asked, have replied or have failed. Its own `decision` counts a plain majority, without
    /// regard to sources.
    pub(super) quorum: Quorum,
    /// The leader's round.
    pub(super) round: Round,
    /// The digest of the leader's own copy, if it has one.
    own_digest: Option<u64>,
    /// The latest of the versions that the replicas have sent. A replica whose copy equals the leader's sends only a
    /// digest.
    greatest: Option<Object>,
    /// Whether all replicas that have replied hold the same as the leader.
    all_agree: bool,
    /// Whether every replica has had enough time to reply.
    is_late: bool,
}

impl Consultation {
    fn note_reply(&mut self, from: NodeId, result: Result<ReplicaReply, ReplicaError>) {
        let digest = match result {
            Ok(ReplicaReply::Value(ReplicaValue::Missing)) => None,
            Ok(ReplicaReply::Value(ReplicaValue::Digest(digest))) => Some(digest),
            Ok(ReplicaReply::Value(ReplicaValue::Object(envelope))) => {
                let Ok(object) = Object::decode(&envelope) else { return self.quorum.fail(from) };
                match &mut self.greatest {
                    // Merging two copies of a register keeps the later version.
                    Some(greatest) => greatest.merge(object),
                    None => self.greatest = Some(object),
                }
                Object::digest(&envelope)
            }
            _ => return self.quorum.fail(from),
        };

        self.quorum.ack(from);
        self.all_agree &= digest == self.own_digest;
    }

    /// The result, in the form in which the store takes it.
    fn to_consulted(&self) -> MajorityRead {
        MajorityRead {
            round: self.round,
            greatest: self.greatest.as_ref().map(Object::encode),
            // The outer `Some` says that all agree. The digest inside is `None` if they agree that the key is missing.
            agree_with: if self.all_agree { Some(self.own_digest) } else { None },
        }
    }
}

impl Register {
    /// Asks the other replicas what they hold of the key.
    pub(super) fn consult(&mut self, round: Round, own_digest: Option<u64>, now: Now, actions: &mut RegisterActions) {
        // If the request needs an election later, it must get a higher round than this one.
        self.tried_in = self.tried_in.max(round);

        let witnesses = Box::new(Witnesses::of(&self.plan));
        let mut quorum = witnesses.plan.quorum.clone();
        quorum.ack(self.plan.this);

        // `enter` starts a new step, whose number the messages must carry so that their replies are accepted. `Pausing`
        // is a placeholder until the real phase is set below.
        self.enter(RegisterPhase::Pausing);
        for to in witnesses.plan.reachable_in_write_set() {
            quorum.ask(to);
            let key = self.request.key.clone();
            self.send(to, RegisterMessage::Consult { key, n: self.request.n, round, digest: own_digest }, actions);
        }
        for replica in witnesses.plan.down_in_write_set() {
            quorum.fail(replica);
        }

        let consultation =
            Consultation { witnesses, quorum, round, own_digest, greatest: None, all_agree: true, is_late: false };
        self.phase = RegisterPhase::Leading(LeaderPhase::Consulting(consultation));

        if self.is_settling() {
            // The remaining replicas count as late after the time that a read waits for one replica.
            self.wake_at(now + self.timers.hedge_after(), actions);
        }
        self.check_consultation(now, actions);
    }

    /// Whether the request comes from anti-entropy, which *settles* a key: it gives all replicas the same version, and
    /// not just a majority.
    pub(super) fn is_settling(&self) -> bool {
        matches!(self.request.operation, Operation::Settle)
    }

    pub(super) fn on_consult_reply(
        &mut self,
        from: NodeId,
        result: Result<ReplicaReply, ReplicaError>,
        now: Now,
        actions: &mut RegisterActions,
    ) {
        self.note_higher_round(&result);

        let RegisterPhase::Leading(LeaderPhase::Consulting(consultation)) = &mut self.phase else { return };
        consultation.note_reply(from, result);
        self.check_consultation(now, actions);
    }

    pub(super) fn on_late_consultation(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Leading(LeaderPhase::Consulting(consultation)) = &mut self.phase else { return };
        consultation.is_late = true;
        self.check_consultation(now, actions);
    }

    /// Proposes again if enough replicas have replied, and gives up on the consultation if too many have failed.
    fn check_consultation(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Leading(LeaderPhase::Consulting(consultation)) = &self.phase else { return };

        match consultation.witnesses.decision(&consultation.quorum) {
            Decision::Undecided => {}
            Decision::Satisfied if self.waits_for_all_copies(consultation) => {}
            Decision::Satisfied => self.propose(Some(consultation.to_consulted()), actions),
            Decision::Impossible => {
                // If the replies could still make a plain majority, only a source is missing (L5). A new election would
                // not help. The leader waits instead, because the cluster soon cancels a move whose source is down.
                let lacks_only_a_source = consultation.quorum.decision() != Decision::Impossible;
                // `outvoted_by` is the highest round that a replica has promised to another leader. If it is not above
                // the consultation's round, this node still leads.
                if lacks_only_a_source && self.outvoted_by <= consultation.round {
                    return self.pause(now, PAUSES_FOR_A_SOURCE, actions);
                }

                // This round has failed to get a majority, so it is treated as outvoted, and is not used again.
                self.outvoted_by = self.outvoted_by.max(consultation.round);
                // Seek a higher round, or leave the lead to another replica.
                self.elect_or_pause(now, actions);
            }
        }
    }

    /// Whether to go on waiting although a majority has replied. A request that settles the key is meant for every
    /// replica, so it waits for those that have not replied (`is_asked`) until they are late.
    fn waits_for_all_copies(&self, consultation: &Consultation) -> bool {
        if !self.is_settling() || consultation.is_late {
            return false;
        }
        self.plan.read_set.iter().any(|replica| consultation.quorum.is_asked(replica.node))
    }
}
