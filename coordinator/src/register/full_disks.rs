//! Registers whose replicas have full disks (L9).
//!
//! Disks can fill in the middle of a write or a transaction. The replicas then differ, or the key keeps an intent. A read must
//! complete that first, which takes a write on a majority. Only for this may the replicas use their reserve, and only if those with
//! room are too few or late. Otherwise a single full node would use up its reserve while the others go on.

use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;

use super::{Leading, Register, RegisterAction, RegisterActions, RegisterMessage, Step};
use crate::Now;
use crate::answer::Outcome;
use crate::message::Origin;
use crate::quorum::Decision;

impl Register {
    /// Whether the request ends because this node's disk is full. A client's request first goes to replicas that could do without it.
    pub(super) fn reports_full_disk(&self) -> bool {
        match self.request.origin {
            _ if self.outcome == Outcome::Unknown => false,
            Origin::Peer { .. } => true,
            Origin::Client { .. } => {
                self.leaders.candidates.is_empty() || !self.plan.others_suffice(&self.plan.scope.view)
            }
        }
    }

    /// Whether the request only completes what an earlier one has begun.
    pub(super) fn may_use_reserve(&self) -> bool {
        let is_understood = self.plan.scope.view.cluster_version() >= ClusterVersion::RESERVE_WRITES;
        let only_completes = matches!(self.request.operation, Operation::Read | Operation::Resolve(_));
        is_understood && only_completes && !mutant("spares the reserve")
    }

    /// Whether the replicas with full disks could complete the majority, and no rival has outvoted this leader.
    pub(super) fn lacks_only_space(&self) -> bool {
        let Step::Leading(Leading::Accepting { proposed, quorum, .. }) = &self.step else { return false };
        let mut votes = quorum.clone();
        self.full_replicas.iter().for_each(|replica| votes.forgive(*replica));
        votes.decision() != Decision::Impossible && self.outvoted_by <= proposed.round
    }

    /// The replicas with room are late, and their disks may hang. So a read does not wait until they have failed.
    pub(super) fn on_late_votes(&mut self, now: Now, actions: &mut RegisterActions) {
        actions.push(RegisterAction::WakeAt(self.request.deadline));

        if self.lacks_only_space() {
            self.on_full_replicas(now, actions);
        }
    }

    /// Asks the full replicas to use their reserve, or fails. A new round would give them no room.
    pub(super) fn on_full_replicas(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Leading(Leading::Accepting { proposed, quorum, may_use_reserve, .. }) = &mut self.step else {
            return;
        };
        if !std::mem::take(may_use_reserve) {
            return self.fail(now, actions);
        }
        reached("versions stored in the reserve");
        let message = RegisterMessage::AcceptIntoReserve {
            key: self.request.key.clone(),
            n: self.request.n,
            round: proposed.round,
            object: proposed.object.clone().unwrap_or_default(),
        };
        let replicas = std::mem::take(&mut self.full_replicas);
        for &replica in &replicas {
            quorum.forgive(replica);
            quorum.ask(replica);
        }
        replicas.into_iter().for_each(|replica| self.send(replica, message.clone(), actions));
    }
}
