//! Stores a hint for each replica that misses a write (C10; Dynamo, SOSP 2007, section 4.6).
//!
//! Say A coordinates a write to A, B and C, and C misses it. Where the hint goes depends on the case:
//!
//! ```text
//! quorum   case                                              the hint is stored
//! strict   C is known to be down                             by A, in the same batch as its own write
//! strict   C is asked, and does not acknowledge              by A, once its own write is durable
//! sloppy   a fallback is left, and the client still waits    by the fallback (sloppy.rs)
//! sloppy   otherwise                                         by A, once its own write is durable
//! ```
//!
//! The first case needs no code here. Only a fallback's hint counts as an acknowledgement. A write that has failed in
//! A's store leaves no hint there (C3).
//!
//! `Write` is the state machine of one write. `plan.quorum` has the state of each replica, and `plan.this` is this
//! node.
//!
//! A *round* is one sending of the new version to the replicas, and most writes have only one. A blind write has a
//! second if the responses to the first reveal versions that it must replace too. It then sends the value again, with a
//! context that covers them.

use rondo_ring::{Liveness, NodeId};
use rondo_storage::store::StoreError;

use super::phase::LocalCommit;
use super::{ReplicaTask, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// Handles a replica that will not take the write, or whose fallback will not. Asks the next fallback to keep the
    /// hint if possible, and otherwise keeps it here.
    pub(super) fn on_missed(&mut self, replica: NodeId, now: Now, actions: &mut Actions) {
        // `has_failed` is false if the replica has acknowledged or may still do so, or if another fallback was asked in
        // its place. No hint is needed then, at least not yet.
        if !self.plan.quorum.has_failed(replica) {
            return;
        }

        // `assign` picks the next fallback, and lets it vote for the replica. In a strict quorum there is none.
        if !self.is_answered
            && let Some(fallback) = self.fallbacks.assign(replica, &mut self.plan.quorum)
        {
            return self.send_hint(fallback, replica, now, actions);
        }

        self.phase.round_mut().missed_replicas.push(replica);
        self.store_hints(actions);
    }

    /// Stores a hint for each of the round's `missed_replicas`, and empties that list. If the write is not durable on
    /// this node yet, the list stays for a later call.
    pub(super) fn store_hints(&mut self, actions: &mut Actions) {
        // `owes_hints` is true if the list has replicas, and there is a durable version to put into their hints.
        if !self.phase.owes_hints() {
            return;
        }

        let targets = std::mem::take(&mut self.phase.round_mut().missed_replicas);
        let object = self.phase.durable_object().expect("C3: only a write that is durable here owes hints");
        let durability = self.request.change.durability;

        for target in targets {
            let key = self.request.key.clone();
            // `step` is the id with which the result of the action comes back to `on_hinted`.
            let step = self.steps.open(self.plan.this, ReplicaTask::HintHere);
            actions.push(Action::HintHere { step, target, key, object: object.clone(), durability });
        }
    }

    /// Counts a hint if this node's store has kept it. The count is only reported to the client, and does not help to
    /// meet W. Then checks whether the client can be answered.
    pub(super) fn on_hinted(&mut self, result: &Result<(), StoreError>, now: Now, actions: &mut Actions) {
        let round = self.phase.round_mut();
        if result.is_ok() {
            round.hinted += 1;
        }
        self.decide(now, actions);
    }

    /// Lists the replicas that need a new hint when the second round begins. `store_hints` stores the hints later. The
    /// hints of the first round are not enough:
    ///
    /// 1. Replica B reports the version `old`, which the first round has not replaced. Replica C has it too, and is
    ///    down.
    /// 2. The second round replaces `old` at B. C's hint is from the first round, and does not cover `old`.
    /// 3. Without a new hint, C would keep `old` beside the new value when it is back.
    pub(super) fn renew_hints(&mut self) {
        let round = self.phase.round_mut();
        // Both counts start again: the hints stored separately, and those in the same batch as the write.
        round.hinted = 0;
        round.version.hinted = 0;
        round.missed_replicas.clear();

        for replica in self.plan.write_set() {
            let has_missed = replica.node != self.plan.this && self.plan.quorum.has_failed(replica.node);

            // `round.here` is the round's state in this node's store. `Rewriting` means that the store is about to
            // write the value again with a later dot. It adds the hints for replicas that are down to that batch by
            // itself.
            let is_hinted_by_store = round.here == LocalCommit::Rewriting && replica.liveness == Liveness::Down;
            if has_missed && !is_hinted_by_store {
                round.missed_replicas.push(replica.node);
            }
        }
    }
}
