//! Runs a *push*: a round of anti-entropy that only sends rows, and then confirms that the peer has kept them.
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
        // `replication_hash` is a number that changes whenever the N of any bucket does.
        let own_configuration = (view.topology().epoch(), self.replication_hash());

        let outcome = self.run_round(view, peer, move |pair| RepairRound::push(pair, partitions)).await;
        if !outcome.succeeded {
            return false;
        }

        // The peer has reported that its own data is incomplete. While it is refilling it may drop rows, because it
        // expects to copy them later.
        if outcome.sync_status != PartitionSyncStatus::Complete {
            return false;
        }

        // A peer ignores the rows that it does not store according to its own topology and its own N of each bucket. So
        // the push counts only if both are the same as here. `Standing` requests the peer's status, which includes
        // them. The list of partitions to report on is empty, because no more is needed.
        match self.ask(peer, &AntiEntropyRequest::Standing(Vec::new())).await {
            Some((AntiEntropyResponse::Standing(standing), _)) => standing.configuration == own_configuration,
            _ => false,
        }
    }
}
