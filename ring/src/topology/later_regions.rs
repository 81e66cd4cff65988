//! A node takes the place of a lost member while a later region is away (T11).
//!
//! The receiver needs the rows of all other replicas, because any of them may have the last copy of a write. But a bucket that ends
//! within the receiver's region has no replica in a later one, so it must not wait for those. With `eu=3 us=3`, and `us` cut off:
//!
//! 1. The receiver copies from `eu`, and marks the partition as one that may lack writes. Its reads count for buckets with an N of
//!    up to 3. For the others they count after a refill from `us`, as those of an old disk do.
//! 2. The partition is `Filled` for all buckets.
//! 3. Once `eu` has installed that, it is `New` for the small buckets. The others stay `Filled` until `us` has installed it too.
//!    Otherwise `us` and the lost member, if that still runs, could answer a read that misses a write to the new replicas.

use std::collections::BTreeSet;

use super::{Handover, Topology};
use crate::ClusterVersion;
use crate::ids::{NodeId, PartitionId, ReplicationFactor};
use crate::view::NodeList;

/// The sources of a handover that are in later regions than its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaterSources {
    /// These sources. The handover has others too.
    pub nodes: NodeList,
    /// The greatest N of the buckets that need none of them.
    pub n_without: ReplicationFactor,
}

impl Topology {
    /// The sources without which a receiver can begin to serve. `None` if it needs all.
    pub fn later_sources(&self, partition: PartitionId, handover: &Handover) -> Option<LaterSources> {
        if self.version < ClusterVersion::ABSENT_REGIONS || self.is_resizing() || self.changes_regions(partition) {
            return None;
        }
        let ((old, _), region) = (self.replicas(partition), self.region(handover.receiver)?);
        let end = old.iter().rposition(|replica| self.region(*replica) == Some(region))? + 1;
        let nodes = NodeList::from_iter(handover.sources.iter().copied().filter(|source| old[end..].contains(source)));
        let n_without = ReplicationFactor::new(end as u8).ok()?;
        (1..handover.sources.len()).contains(&nodes.len()).then_some(LaterSources { nodes, n_without })
    }

    /// The handovers of a partition, each with only the sources that its receiver cannot do without.
    pub(super) fn least_handovers(&self, partition: PartitionId) -> Vec<Handover> {
        let mut handovers = self.handovers(partition);
        for handover in &mut handovers {
            if let Some(later) = self.later_sources(partition, handover) {
                handover.sources.retain(|source| !later.nodes.contains(source));
            }
        }
        handovers
    }

    /// The greatest N for which a partition has no later sources, if one of those is down.
    pub(super) fn n_without_absent(
        &self,
        partition: PartitionId,
        down: &BTreeSet<NodeId>,
    ) -> Option<ReplicationFactor> {
        let later = Vec::from_iter(self.handovers(partition).iter().filter_map(|it| self.later_sources(partition, it)));
        let is_one_down = later.iter().flat_map(|later| &later.nodes).any(|source| down.contains(source));
        later.iter().map(|later| later.n_without).min().filter(|_| is_one_down)
    }
}
