//! Sends other nodes the writes that they have missed, and for which this node keeps no hint.
//!
//! The usual rounds bring them too, but only the node that begins a round knows what it has covered. Until this node knows that the
//! writes have arrived, the other one counts as behind.

use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::round::PARTITIONS_MAX;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, View};

use super::AntiEntropy;
use crate::base::workers::Worker;

/// How often a node looks for such writes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl AntiEntropy {
    /// Runs for as long as the process lives.
    pub(crate) async fn make_up_for_omissions(self: Arc<Self>, worker: Worker) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;

            // One node after the other: the first one passes the rows on in its region, so that few cross a long link again.
            for (node, omission) in self.store.hints().omissions() {
                let Some(view) = self.view() else { break };

                let is_member = view.topology().member(node).is_some_and(|member| member.role != Role::Lost);
                if is_member && !self.is_ready_for_rest(&view, node) {
                    continue;
                }

                if !is_member || worker.work(self.send_all(&view, node)).await {
                    self.store.hints().make_up_for(node, omission);
                }
            }
        }
    }

    /// Hints and a repair that is under way come first. A further round would send their writes once more.
    fn is_ready_for_rest(&self, view: &View, node: NodeId) -> bool {
        let has_hints = self.store.hints().counts().iter().any(|(target, hints)| *target == node && hints.count > 0);
        let is_repairing = self.large_repairs.is_going_on(node, self.clock.now());

        view.liveness(node) == Liveness::Up && !has_hints && !is_repairing
    }

    /// Returns whether the node now has all that this one had before.
    async fn send_all(&self, view: &Arc<View>, node: NodeId) -> bool {
        let is_shared = |partition: &PartitionId| {
            let holders = view.holders(*partition, self.n_max());
            holders.contains(&node) && holders.contains(&view.this())
        };

        for partitions in Vec::from_iter(view.partitions().all().filter(is_shared)).chunks(PARTITIONS_MAX) {
            if !self.push(view, node, partitions.to_vec()).await {
                return false;
            }
        }

        true
    }
}
