//! Replicas that miss a write get a hint (C10; Dynamo, SOSP 2007, section 4.6).
//!
//! In a strict quorum hints are kept on this node and do not count as acknowledgements. If a replica is known to be
//! down, its hint is in the batch of this node's own write. If a replica does not acknowledge, its hint is kept once the
//! own write is durable. So there is never a hint of a write that is stored nowhere (C3).
//!
//! In a sloppy quorum a fallback keeps the hint (`sloppy.rs`). If no fallback is left, or the client has its answer, the hint is kept
//! on this node.

use rondo_ring::{Liveness, NodeId};

use super::phase::Here;
use super::{Task, Write};
use crate::plan::{Plan, PlannedReplica};
use crate::{Action, Actions, Now};

impl Write {
    /// Handles a replica that will not take the write, or whose fallback will not.
    pub(super) fn on_missed(&mut self, replica: NodeId, now: Now, actions: &mut Actions) {
        if !self.plan.quorum.has_failed(replica) {
            // The replica has acknowledged or may still do so, or another fallback was asked for it.
            return;
        }
        if !self.is_answered && self.send_to_fallback(replica, now, actions) {
            return;
        }
        self.phase.round_mut().missed_replicas.push(replica);
        self.store_hints(actions);
    }

    /// Keeps the hints that are due, once the write is durable here. A write that failed here leaves no hints.
    pub(super) fn store_hints(&mut self, actions: &mut Actions) {
        if !self.phase.owes_hints() {
            return;
        }
        let targets = std::mem::take(&mut self.phase.round_mut().missed_replicas);
        let object = self.phase.durable_object().expect("C3: only a write that is durable here owes hints");
        for target in targets {
            let (key, durability) = (self.request.key.clone(), self.request.change.durability);
            let step = self.steps.open(self.plan.this, Task::HintHere);
            actions.push(Action::HintHere { step, target, key, object: object.clone(), durability });
        }
    }

    /// Counts a hint that this node has kept.
    pub(super) fn on_hinted(&mut self, is_kept: bool, now: Now, actions: &mut Actions) {
        self.phase.round_mut().hinted += u8::from(is_kept);
        self.decide(now, actions);
    }

    /// Prepares new hints when the second round begins. Replica C holds a rival, and is down. Its hint of the first round does not cover
    /// the rival, so that would still be there when C is back.
    pub(super) fn renew_hints(&mut self) {
        let (Plan { this, quorum, .. }, round) = (&self.plan, self.phase.round_mut());
        let has_missed = |replica: &&PlannedReplica| replica.node != *this && quorum.has_failed(replica.node);
        // A new version has the hints for replicas that are down in its own batch.
        let is_rewritten = round.here == Here::Rewriting;
        let is_in_batch = |replica: &PlannedReplica| is_rewritten && replica.liveness == Liveness::Down;
        let missed = self.plan.write_set().filter(has_missed).filter(|replica| !is_in_batch(replica));
        round.missed_replicas = missed.map(|replica| replica.node).collect();
        (round.hinted, round.version.hinted) = (0, 0);
    }
}
