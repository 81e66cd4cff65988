//! Carries out `rondo recover`, which continues a cluster that has permanently lost a majority of its voters.
//!
//! 1. This node proposes a topology without the lost members. No majority of the voters is left to decide it, so all
//!    remaining members must agree instead (G16).
//! 2. The proposal ends, and this node waits until the decided topology is on its disk.
//! 3. The catalogue is decided separately, and has its own list of voters. This node waits until the catalogue has
//!    taken its voters from the new topology (G23).
//!
//! The operator gets a response only after step 3, because all remaining members have to stay up until then.
//!
//! These are methods of `Member`, the membership task's state. `chain.decisions` is this node's Paxos state machine for
//! the topology. The operator's request waits in `chain.proposed_recovery` after step 1, and in
//! `chain.decided_recovery` after step 2.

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
    /// The proposed topology without the lost members.
    recovery: Recovery,
    reply: RecoveryReply,
}

impl Member {
    /// Step 1: proposes to continue without the `lost` members. `by` names the operator.
    pub(in crate::membership) fn recover(&mut self, lost: &BTreeSet<NodeId>, by: &str, reply: RecoveryReply) {
        let now = self.now();
        let down = self.down_members(self.topology());

        // This is refused at once if a member that should remain is down. The random number identifies the recovery.
        match self.chain.decisions.recover_without(lost, &down, random_id() as u64, by, now) {
            Ok(recovery) => self.chain.proposed_recovery = Some(PendingRecovery { recovery, reply }),
            Err(refused) => drop(reply.send(Err(refused))),
        }
        // This sends the proposal. The same method also runs later, and calls `on_recovery_outcome` when the proposal
        // has ended.
        self.send_decision_requests();
    }

    /// Step 2: waits until the topology and the votes are durable. Then passes a successful recovery on to step 3, or
    /// reports a failed one to the operator.
    pub(super) fn on_recovery_outcome(&mut self, pending: PendingRecovery, outcome: Outcome<Topology>) {
        let PendingRecovery { recovery, reply } = pending;

        self.once_durable::<TopologyVotes>(|member, written| {
            // Dropping `reply` tells the operator that the recovery was interrupted.
            if written.is_err() {
                return;
            }

            // This fails if a member has not agreed, or if another topology was decided instead.
            match outcome.of_recovery(recovery) {
                Ok(recovery) => member.chain.decided_recovery = Some(PendingRecovery { recovery, reply }),
                Err(refused) => drop(reply.send(Err(refused))),
            }
        });
    }

    /// Step 3: responds to the operator once the catalogue has recovered too, or at once if this node has no catalogue.
    /// The membership task polls this at every tick.
    pub(super) fn report_recovery(&mut self) {
        let finished = self.chain.decided_recovery.take_if(|pending| {
            self.catalogue.as_ref().is_none_or(|catalogue| catalogue.has_followed(&pending.recovery.topology))
        });

        if let Some(PendingRecovery { recovery, reply }) = finished {
            let _ = reply.send(Ok(recovery));
        }
    }
}
