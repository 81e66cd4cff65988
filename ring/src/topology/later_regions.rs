//! Lets a node replace a lost member while another region is unreachable (invariant T11 in `lib.rs`).
//!
//! The new replica of a partition, the *receiver*, copies from all other replicas, its *sources*, because any of them
//! may have the last copy of a write. Some sources can be in a *later* region: one whose replica slots come after those
//! of the receiver's region. A bucket with a small N has no replicas there, so it must not wait for that region.
//!
//! Take the slots `eu=3 us=3`, with a receiver in `eu`, and `us` cut off. The partition's [phases](super::Phase) are:
//!
//! 1. In `Filling`, the receiver copies from `eu`, and marks the partition as one that may lack writes. Its responses
//!    to reads count for buckets with an N of up to 3. For the other buckets, they count only after a refill from `us`,
//!    as with a node that starts from an old disk.
//! 2. The partition becomes `Filled` for all buckets: reads ask the new replicas, and writes need both sets.
//! 3. Once `eu` has installed that topology, the partition *goes ahead* to `New` for the small buckets. The others stay
//!    `Filled` until `us` has installed it too. Otherwise `us` and the lost member, if it is still running, could
//!    answer a read that misses a write to the new replicas.
//!
//! A *handover* here is one receiver with its sources, an `IncomingReplica`.

use std::collections::BTreeSet;

use super::{IncomingReplica, Topology};
use crate::ClusterVersion;
use crate::ids::{NodeId, PartitionId, ReplicationFactor};
use crate::view::NodeList;

/// The sources of a handover that are in later regions than its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaterSources {
    /// The sources in later regions. The handover has at least one other source.
    pub nodes: NodeList,
    /// The greatest N of the buckets that have no replicas among these nodes.
    pub n_without: ReplicationFactor,
}

impl Topology {
    /// The sources in later regions, for which the receiver need not wait. `None` if it must wait for all sources.
    pub fn later_sources(&self, partition: PartitionId, handover: &IncomingReplica) -> Option<LaterSources> {
        // The receiver needs all sources below cluster version 9 (`ABSENT_REGIONS`), while a bucket's N is changing,
        // and if the move adds or removes a slot or puts one into another region.
        if self.version < ClusterVersion::ABSENT_REGIONS || self.is_resizing() || self.changes_regions(partition) {
            return None;
        }

        // The old replicas in later regions are those after the last slot of the receiver's region.
        let old_replicas = self.current.replicas(partition);
        let region = self.region(handover.receiver)?;
        let region_end = old_replicas.iter().rposition(|replica| self.region(*replica) == Some(region))? + 1;
        let in_later_regions = &old_replicas[region_end..];

        let nodes: NodeList = handover.sources.iter().copied().filter(|node| in_later_regions.contains(node)).collect();
        let is_every_source_later = nodes.len() == handover.sources.len();
        if nodes.is_empty() || is_every_source_later {
            return None;
        }

        let n_without = ReplicationFactor::new(region_end as u8).ok()?;
        Some(LaterSources { nodes, n_without })
    }

    /// The handovers of a partition, without their sources in later regions.
    pub(super) fn essential_handovers(&self, partition: PartitionId) -> Vec<IncomingReplica> {
        let mut handovers = self.handovers(partition);
        for handover in &mut handovers {
            if let Some(later) = self.later_sources(partition, handover) {
                handover.sources.retain(|source| !later.nodes.contains(source));
            }
        }
        handovers
    }

    /// The greatest N of the buckets that need none of the partition's later sources. `None` if all later sources are
    /// up, so that no bucket has to go ahead.
    pub(super) fn n_that_can_go_ahead(
        &self,
        partition: PartitionId,
        down: &BTreeSet<NodeId>,
    ) -> Option<ReplicationFactor> {
        let handovers = self.handovers(partition);
        let later_sources =
            Vec::from_iter(handovers.iter().filter_map(|handover| self.later_sources(partition, handover)));

        let is_any_down = later_sources.iter().flat_map(|later| &later.nodes).any(|source| down.contains(source));
        if !is_any_down {
            return None;
        }

        later_sources.iter().map(|later| later.n_without).min()
    }
}
