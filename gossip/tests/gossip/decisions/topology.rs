//! A value for the chain, with a name for each proposal.

use rondo_gossip::decisions::{Decided, RecoveryId};
use rondo_ring::{Epoch, NodeId};
use serde::{Deserialize, Serialize};

/// The ids of all nodes are 1 to this.
pub(crate) const NODES: u128 = 6;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Topology {
    pub(crate) epoch: u64,
    pub(crate) recovery: RecoveryId,
    pub(crate) voters: Vec<NodeId>,
    /// Distinct for every proposal.
    pub(crate) change: u64,
    /// The change that made the predecessor.
    pub(crate) previous: u64,
}

impl Topology {
    pub(crate) fn bootstrapped(voters: Vec<NodeId>) -> Self {
        Self { epoch: 1, recovery: RecoveryId::default(), voters, change: 0, previous: 0 }
    }

    pub(crate) fn successor(&self, voters: Vec<NodeId>, change: u64) -> Self {
        Self { epoch: self.epoch + 1, recovery: self.recovery, voters, change, previous: self.change }
    }

    pub(crate) fn recovered(&self, voters: Vec<NodeId>, recovery: RecoveryId) -> Self {
        Self { recovery, ..self.successor(voters, recovery.random) }
    }
}

impl Decided for Topology {
    fn epoch(&self) -> Epoch {
        Epoch(self.epoch)
    }

    fn recovery_id(&self) -> RecoveryId {
        self.recovery
    }

    fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        all_nodes()
    }
}

pub(crate) fn all_nodes() -> impl Iterator<Item = NodeId> {
    (1..=NODES).map(NodeId)
}
