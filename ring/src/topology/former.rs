//! The last members that have gone. A node that a topology does not name can tell by them whether it was removed, or whether
//! voters with old disks have continued a history in which it never joined.

use super::Topology;
use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId};

/// The number of former members that a topology remembers.
const FORMER_MAX: usize = 64;

/// Former members, each with the last topology that named it. The oldest comes first.
pub type FormerMembers = Vec<(NodeId, Epoch)>;

impl Topology {
    /// The members that have gone last, from cluster version 8 on.
    pub fn former_members(&self) -> &FormerMembers {
        &self.former
    }

    /// Sets those of a topology that is being decoded.
    pub fn set_former_members(&mut self, former: FormerMembers) {
        self.former = former;
    }

    /// Whether the node is neither a member nor one that has gone lately.
    pub fn is_stranger(&self, node: NodeId) -> bool {
        let has_gone = self.former.iter().any(|(former, _)| *former == node);
        self.version >= ClusterVersion::FORMER_MEMBERS && self.member(node).is_none() && !has_gone
    }

    /// Whether a member of the `earlier` topology is missing here although no decision has let it go.
    pub fn has_forgotten(&self, node: NodeId, earlier: &Self) -> bool {
        let reaches_back = self.former.len() < FORMER_MAX || self.former[0].1 < earlier.epoch;
        let would_remember = earlier.version >= ClusterVersion::FORMER_MEMBERS && reaches_back;
        would_remember && earlier.member(node).is_some() && self.is_stranger(node)
    }

    pub(super) fn note_former(&mut self, gone: impl Iterator<Item = NodeId>) {
        if self.version >= ClusterVersion::FORMER_MEMBERS {
            self.former.extend(gone.map(|node| (node, self.epoch)));
            self.former.drain(..self.former.len().saturating_sub(FORMER_MAX));
        }
    }
}
