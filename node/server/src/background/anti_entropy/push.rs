//! A *push* is a round of anti-entropy that only sends rows, and then confirms that the peer has kept them.
//!
//! A drained node pushes its partitions before it stops (`background/handover.rs`). A node also pushes to a peer that
//! has missed writes for which there is no hint (`omissions.rs`).

use std::sync::Arc;

use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, RepairRound};
use rondo_ring::{NodeId, PartitionId, View};
use rondo_storage::store::PartitionSyncStatus;

use super::AntiEntropy;

impl AntiEntropy {
    /// Sends the peer what it lacks in these partitions. Returns whether it now has everything that this node had
    /// there, among the keys that both store.
    pub(crate) async fn push(&self, view: &Arc<View>, peer: NodeId, partitions: Vec<PartitionId>) -> bool {
        // `replication` is a number that changes whenever the N of any bucket does.
        let own_configuration = (view.topology().epoch(), self.replication());

        let outcome = self.run_round(view, peer, move |pair| RepairRound::push(pair, partitions)).await;
        if !outcome.succeeded {
            return false;
        }

        // A peer that is refilling may refuse rows, because it expects to copy them later.
        if outcome.sync_status != PartitionSyncStatus::Complete {
            return false;
        }

        // A peer ignores the rows that it does not store according to its own topology and its own N of each bucket.
        // So both must be the same as here. `Standing` asks a member to report on itself and on a list of partitions.
        // Its response has both values, even if the list is empty.
        match self.ask(peer, &AntiEntropyRequest::Standing(Vec::new())).await {
            Some((AntiEntropyResponse::Standing(standing), _)) => standing.configuration == own_configuration,
            _ => false,
        }
    }
}
