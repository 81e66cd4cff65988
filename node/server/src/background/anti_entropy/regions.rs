//! Delays a refill from a node in another region until that node knows that the partitions are moving.
//!
//! A new replica normally copies a partition from each old replica, its *sources*. It first waits until the source has
//! *installed* the topology in which the move began: the source's store then refuses operations that were planned with
//! older topologies, and has finished those that it had accepted.
//!
//! If the sources in another region do not respond, the new replica skips them, and leaves the rest of the copy to a
//! refill (A8).
//!
//! That refill must also wait until the source has installed the move. Otherwise:
//!
//! 1. The refill copies the partition from the source.
//! 2. The source acknowledges a write under the old topology, together with a member that was declared lost.
//! 3. The new replica counts as complete, but lacks that write.

use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse};
use rondo_ring::{NodeId, PartitionId, View};

use super::AntiEntropy;

impl AntiEntropy {
    /// Whether a refill round with this source may run. If that is in doubt, asks the source whether it has installed
    /// the latest move of these partitions.
    pub(super) async fn source_has_installed_moves(
        &self,
        view: &View,
        source: NodeId,
        partitions: &[PartitionId],
    ) -> bool {
        let partitions_are_moving = view.topology().next().is_some();
        let is_in_other_region = view.region(source) != view.region(view.this());
        if !partitions_are_moving || !is_in_other_region {
            return true;
        }

        // `since` is the epoch in which the present phase of a partition's move began. The latest one covers all
        // others.
        let moves = partitions.iter().map(|&partition| (view.placement_of(partition, self.n_max()).since, partition));
        let Some((since, partition)) = moves.max() else { return true };

        // `Rounds` is a request about linearizable buckets, and is sent here only for its precondition: the source
        // responds with `NotInstalled` until it has installed the topology `since`. Both responses below show that it
        // has, whatever they contain.
        let response = self.ask(source, &AntiEntropyRequest::Rounds { partition, since }).await;
        matches!(response, Some((AntiEntropyResponse::Rounds(_) | AntiEntropyResponse::Recovering, _)))
    }
}
