//! Rounds with the nodes of other regions.

use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::round::PARTITIONS_MAX;
use rondo_antientropy::{Answer, Question};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, View};

use super::AntiEntropy;
use crate::base::workers::Worker;

/// How often a node looks for writes that another region has missed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl AntiEntropy {
    /// Whether a round with this source completes a copy that has skipped it (A8). Until a source of another region has installed the
    /// move, it may acknowledge writes together with the member that was lost.
    pub(super) async fn knows_moves(&self, view: &View, source: NodeId, partitions: &[PartitionId]) -> bool {
        let is_in_doubt = view.topology().next().is_some() && view.region(source) != view.region(view.this());
        let moves = partitions.iter().map(|&partition| (view.placement_of(partition, self.n_max()).since, partition));
        let Some((since, partition)) = moves.max().filter(|_| is_in_doubt) else { return true };
        let answer = self.ask(source, &Question::Rounds { partition, since }).await;
        matches!(answer, Some((Answer::Rounds(_) | Answer::Recovering, _)))
    }

    /// Sends other regions the writes for which this node keeps no hints, for as long as the process lives. They count for the lag
    /// until then. The usual exchanges bring them too, but only the node that begins one knows what it has covered.
    pub(crate) async fn make_up_for_omissions(self: Arc<Self>, worker: Worker) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // One node after the other: the first one passes the rows on in its region, so that few cross the link again.
            for (node, omission) in self.store.hints().omissions() {
                let Some(view) = self.view() else { break };
                if !is_abroad(&view, node)
                    || self.is_ready_for_rest(&view, node) && worker.work(self.send_all(&view, node)).await
                {
                    self.store.hints().make_up_for(node, omission);
                }
            }
        }
    }

    /// Hints come first. A round would send their writes once more.
    fn is_ready_for_rest(&self, view: &View, node: NodeId) -> bool {
        let has_hints = self.store.hints().counts().iter().any(|(target, hints)| *target == node && hints.count > 0);
        view.liveness(node) == Liveness::Up && !has_hints
    }

    /// Returns whether the node now has all that this one had before.
    async fn send_all(&self, view: &View, node: NodeId) -> bool {
        let is_shared = |partition: &PartitionId| {
            let holders = view.holders(*partition, self.n_max());
            holders.contains(&node) && holders.contains(&view.this())
        };
        for partitions in Vec::from_iter(view.partitions().all().filter(is_shared)).chunks(PARTITIONS_MAX) {
            if !self.round_about(node, partitions.to_vec()).await.is_some_and(|round| round.succeeded) {
                return false;
            }
        }
        true
    }
}

fn is_abroad(view: &View, node: NodeId) -> bool {
    view.topology().member(node).is_some_and(|it| it.role != Role::Lost && it.region() != view.region(view.this()))
}
