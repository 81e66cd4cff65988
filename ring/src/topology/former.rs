//! Remembers the members that have gone most recently, so that a node can tell why a topology does not list it.
//!
//! Usually the reason is that the node has left or was removed. But the cluster can also *forget* a member:
//!
//! 1. Node n4 joins, and stores data.
//! 2. The voters restart from old disks, which have only the topologies from before the join.
//! 3. They continue from there, and decide on new topologies without n4.
//!
//! A node that was removed is among the former members. A forgotten one is not.
//!
//! Former members are recorded from cluster version 8 on, which the code calls `FORMER_MEMBERS`.

use super::Topology;
use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId};

/// The number of former members that a topology remembers.
const FORMER_MAX: usize = 64;

/// Former members, each with the epoch of the last topology that listed it. The oldest comes first.
pub type FormerMembers = Vec<(NodeId, Epoch)>;

impl Topology {
    /// The members that have gone most recently, from cluster version 8 on.
    pub fn former_members(&self) -> &FormerMembers {
        &self.former
    }

    /// Sets the former members of a topology that is being decoded.
    pub fn set_former_members(&mut self, former: FormerMembers) {
        self.former = former;
    }

    /// Whether the node is neither a member nor a recent former member. Always false below cluster version 8, where
    /// former members are not recorded.
    pub fn is_stranger(&self, node: NodeId) -> bool {
        let is_former_member = self.former.iter().any(|(former, _)| *former == node);
        self.version >= ClusterVersion::FORMER_MEMBERS && self.member(node).is_none() && !is_former_member
    }

    /// Whether a member of the `earlier` topology is missing here, although no decision has let it go.
    pub fn has_forgotten(&self, node: NodeId, earlier: &Self) -> bool {
        // The node may have gone before former members were recorded.
        if earlier.version < ClusterVersion::FORMER_MEMBERS {
            return false;
        }

        // If the list is full and does not reach back to `earlier`, the node's entry may have been dropped.
        if self.former.len() >= FORMER_MAX {
            let (_, oldest_epoch) = self.former[0];
            if oldest_epoch >= earlier.epoch {
                return false;
            }
        }

        earlier.member(node).is_some() && self.is_stranger(node)
    }

    /// Adds members that have just gone, and drops the oldest entries beyond the limit.
    pub(super) fn record_former_members(&mut self, gone: impl Iterator<Item = NodeId>) {
        if self.version < ClusterVersion::FORMER_MEMBERS {
            return;
        }

        self.former.extend(gone.map(|node| (node, self.epoch)));
        let excess = self.former.len().saturating_sub(FORMER_MAX);
        self.former.drain(..excess);
    }
}
