//! What the leader of a register does when replicas have full disks (L9).
//!
//! Disks can fill in the middle of a write or a transaction. The replicas then differ, or the key keeps a transaction's
//! intent. Before the key can be read, the unfinished work must be completed, which takes a write on a majority.
//!
//! A replica whose disk counts as full still has some space left, its *reserve*. The leader lets replicas use their
//! reserve only to complete unfinished work, and only if the replicas with room are too few or late. Otherwise a single
//! full node would use up its reserve while the others carry on.
//!
//! The methods belong to `Register`, the state machine of one request. Its `full_replicas` are the replicas that have
//! refused the request's version for lack of space.

use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;

use super::{LeaderPhase, Register, RegisterAction, RegisterActions, RegisterMessage, RegisterPhase};
use crate::Now;
use crate::answer::Outcome;
use crate::quorum::Decision;

impl Register {
    /// Whether to fail the request with `LowDisk`, after the leader's own store has refused it for lack of space. If
    /// not, a client's request is forwarded to another replica, which leads instead.
    pub(super) fn reports_full_disk(&self) -> bool {
        // The outcome is unknown if an earlier attempt, here or at another leader, may have stored the write. `LowDisk`
        // would wrongly tell the client that nothing was written (L4).
        if self.outcome == Outcome::Unknown {
            return false;
        }

        // Another node has forwarded the request, and it is not forwarded again.
        if !self.is_from_client() {
            return true;
        }

        // A client's request ends here if no replica is left to forward it to, or if the other replicas cannot make a
        // majority without this node.
        self.forwarder.candidates.is_empty() || !self.plan.others_suffice(&self.plan.scope.view)
    }

    /// Whether replicas may store this request's version in their reserve. The request must only complete what an
    /// earlier one has begun.
    pub(super) fn may_use_reserve(&self) -> bool {
        // A read may have to write the latest version again, and `Resolve` decides, applies or removes an intent.
        let only_completes = matches!(self.request.operation, Operation::Read | Operation::Resolve(_));
        if !only_completes {
            return false;
        }
        if mutant("spares the reserve") {
            return false;
        }

        // Replicas older than release 0.5.0 cannot be asked to use their reserve.
        self.plan.scope.view.cluster_version() >= ClusterVersion::RESERVE_WRITES
    }

    /// Whether the replicas with full disks could complete the majority, and no replica has promised a higher round
    /// (term) to another leader.
    pub(super) fn lacks_only_space(&self) -> bool {
        let RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, .. }) = &self.phase else { return false };

        // `forgive` undoes a replica's failure, so that its vote counts as possible again.
        let mut votes = quorum.clone();
        for &replica in &self.full_replicas {
            votes.forgive(replica);
        }

        votes.decision() != Decision::Impossible && self.outvoted_by <= proposed.round
    }

    /// Turns to the full replicas when the replicas with room are late. A late replica's disk may hang, so the request
    /// does not wait for it to fail.
    pub(super) fn on_late_votes(&mut self, now: Now, actions: &mut RegisterActions) {
        actions.push(RegisterAction::WakeAt(self.request.deadline));

        if self.lacks_only_space() {
            self.use_reserve_or_fail(now, actions);
        }
    }

    /// Asks the full replicas to use their reserve. If the request may not use it, or has already asked for this
    /// version, the request fails: a new election would give the replicas no room.
    pub(super) fn use_reserve_or_fail(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Leading(LeaderPhase::Accepting { proposed, quorum, may_use_reserve, .. }) = &mut self.phase
        else {
            return;
        };
        if !*may_use_reserve {
            return self.fail(now, actions);
        }

        *may_use_reserve = false;
        reached("versions stored in the reserve");

        let replicas = std::mem::take(&mut self.full_replicas);
        for &replica in &replicas {
            quorum.forgive(replica);
            quorum.ask(replica);
        }

        let message = RegisterMessage::AcceptIntoReserve {
            key: self.request.key.clone(),
            n: self.request.n,
            round: proposed.round,
            object: proposed.object.clone().unwrap_or_default(),
        };
        for replica in replicas {
            self.send(replica, message.clone(), actions);
        }
    }
}
