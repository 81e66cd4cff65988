//! Sends other nodes the writes that they have missed, and for which this node keeps no hint.
//!
//! When the store has no room for a hint, or the hint goes to another replica, the store records an *omission*: a note
//! that the target node lacks some writes. The target counts as behind until the note is cleared.
//!
//! The scheduled rounds deliver those writes too, but only the node that starts a round knows what it has covered. So
//! this node starts a *push*: a round that sends the target all it lacks in the shared partitions, and confirms that it
//! has kept the rows. The note is cleared once the push has succeeded.

use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::round::PARTITIONS_MAX;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, View};

use super::AntiEntropy;
use crate::base::workers::Worker;

/// How often a node looks for omissions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl AntiEntropy {
    /// Clears omissions for as long as the process lives. `worker` shows each push as a job in the admin API.
    pub(crate) async fn make_up_for_omissions(self: Arc<Self>, worker: Worker) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;

            // Push to one node at a time. If several are in a distant region, the first then passes the rows on to its
            // neighbours, so that few rows cross the long link twice.
            for (node, omission) in self.store.hints().omissions() {
                let Some(view) = self.view() else { break };

                // A node that has left or was declared lost no longer needs the writes.
                let is_member = view.topology().member(node).is_some_and(|member| member.role != Role::Lost);
                if !is_member {
                    // `make_up_for` clears the note, except for writes that were omitted since `omissions()` returned
                    // it.
                    self.store.hints().make_up_for(node, omission);
                    continue;
                }

                if !self.is_ready_for_push(&view, node) {
                    continue;
                }

                let has_caught_up = worker.work(self.push_shared_partitions(&view, node)).await;
                if has_caught_up {
                    self.store.hints().make_up_for(node, omission);
                }
            }
        }
    }

    /// Whether the node is up, has received its hints, and is not in the middle of a large repair. Before that, a push
    /// would send the same writes again.
    fn is_ready_for_push(&self, view: &View, node: NodeId) -> bool {
        let has_hints = self.store.hints().counts().iter().any(|(target, hints)| *target == node && hints.count > 0);
        let is_repairing = self.large_repairs.is_going_on(node, self.clock.now());

        view.liveness(node) == Liveness::Up && !has_hints && !is_repairing
    }

    /// Returns whether `node` now has everything that this node had in the partitions that both store.
    async fn push_shared_partitions(&self, view: &Arc<View>, node: NodeId) -> bool {
        let is_shared = |partition: &PartitionId| {
            let holders = view.holders(*partition, self.n_max());
            holders.contains(&node) && holders.contains(&view.this())
        };
        let shared = Vec::from_iter(view.partitions().all().filter(is_shared));

        for partitions in shared.chunks(PARTITIONS_MAX) {
            if !self.push(view, node, partitions.to_vec()).await {
                return false;
            }
        }

        true
    }
}
