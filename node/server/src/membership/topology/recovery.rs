//! Carries out `rondo recover`, which continues a cluster that has permanently lost a majority of its voters.
//!
//! 1. This node proposes a topology without the lost members. All other members must agree to it (G16).
//! 2. The outcome of the proposal is stored on this node's disk.
//! 3. The catalogue, which has its own voters, follows the new topology (G23).
//!
//! The operator gets a response only after step 3, because all remaining members have to stay up until then.
//!
//! These are methods of `Member`, the membership task's state. Its `chain` is this node's part in the decisions on the
//! topology. Between the steps, the recovery waits in `chain.proposed_recovery` and then in `chain.decided_recovery`.

use std::collections::BTreeSet;

use rondo_gossip::decisions::{Outcome, RecoverRefused};
use rondo_ring::topology::Recovery;
use rondo_ring::{NodeId, Topology};
use tokio::sync::oneshot;

use super::TopologyVotes;
use crate::membership::durable::HasDurableState;
use crate::membership::member::Member;
use crate::membership::task::random_id;

/// Takes the result of a recovery to the operator. Sending fails if the operator has stopped waiting.
type RecoveryReply = oneshot::Sender<Result<Recovery, RecoverRefused>>;

/// A recovery for which an operator waits.
pub(super) struct PendingRecovery {
    recovery: Recovery,
    reply: RecoveryReply,
}

impl Member {
    /// Step 1: proposes to continue without the `lost` members. `by` names the operator.
    pub(in crate::membership) fn recover(&mut self, lost: &BTreeSet<NodeId>, by: &str, reply: RecoveryReply) {
        let now = self.now();
        let down = self.down_members(self.topology());

        match self.chain.decisions.recover_without(lost, &down, random_id() as u64, by, now) {
            Ok(recovery) => self.chain.proposed_recovery = Some(PendingRecovery { recovery, reply }),
            Err(refused) => drop(reply.send(Err(refused))),
        }
        self.send_decision_requests();
    }

    /// Step 2: takes the outcome of the proposal, once it is durable here.
    pub(super) fn on_recovery_outcome(&mut self, pending: PendingRecovery, outcome: Outcome<Topology>) {
        let PendingRecovery { recovery, reply } = pending;

        self.once_durable::<TopologyVotes>(|member, written| {
            // Dropping `reply` tells the operator that the recovery was interrupted.
            if written.is_err() {
                return;
            }

            match outcome.of_recovery(recovery) {
                Ok(recovery) => member.chain.decided_recovery = Some(PendingRecovery { recovery, reply }),
                Err(refused) => drop(reply.send(Err(refused))),
            }
        });
    }

    /// Step 3: responds to the operator once the catalogue has recovered too. Must be called often.
    pub(super) fn report_recovery(&mut self) {
        let finished = self.chain.decided_recovery.take_if(|pending| {
            self.catalogue.as_ref().is_none_or(|catalogue| catalogue.has_followed(&pending.recovery.topology))
        });

        if let Some(PendingRecovery { recovery, reply }) = finished {
            let _ = reply.send(Ok(recovery));
        }
    }
}
