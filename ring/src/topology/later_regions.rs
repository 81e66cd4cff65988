//! Lets a node replace a lost member while another region is unreachable (invariant T11 in `lib.rs`).
//!
//! The new replica of a partition, the *receiver*, normally copies from all other replicas, its *sources*, because any
//! of them may have the last copy of a write. A *handover* is one receiver with its sources, an `IncomingReplica`.
//!
//! Suppose that a partition has three replicas in `eu` and then three in `us`. A bucket uses the first N of them. e1 is
//! lost, e4 replaces it, and `us` is cut off:
//!
//! ```text
//! old replicas    e1 e2 e3   u1 u2 u3
//! new replicas    e4 e2 e3   u1 u2 u3
//! small buckets   |------|               N up to 3
//! large buckets   |-----------------|    N above 3
//! ```
//!
//! For e4, `us` is a *later* region, because its slots come after those of `eu`. The small buckets have no replicas
//! there, and should not have to wait for it. So the move passes through its [phases](super::Phase) like this:
//!
//! 1. `Filling`: e4 copies only from e2 and e3. That is all that the small buckets need. For the large buckets, its
//!    responses to reads do not count until it has been refilled from `us`.
//! 2. `Filled`: in all buckets, reads ask the new replicas, and writes need a quorum of both the old and the new ones.
//! 3. `New`: once `eu` has installed the topology of step 2, the small buckets *go ahead*, and use only the new
//!    replicas.
//!
//! The large buckets stay `Filled` until `us` has installed that topology too. Otherwise:
//!
//! 1. A write reaches a quorum of the new replicas, with e4's help, but no quorum of the old ones.
//! 2. A node in `us` that has not heard of the move reads from a quorum of the old replicas. That can include e1, which
//!    is only declared lost and may still be running.
//! 3. The read can miss the write.
//!
//! This file finds the later sources (u1 to u3), and the greatest N that does without them (3).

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
    /// The greatest N of the buckets that have no replicas in the later regions: the number of slots before them.
    pub n_without: ReplicationFactor,
}

impl Topology {
    /// The sources in later regions, for which the receiver need not wait. `None` if it must wait for all sources.
    pub fn later_sources(&self, partition: PartitionId, handover: &IncomingReplica) -> Option<LaterSources> {
        // The receiver needs all sources in three cases: the cluster version is below 9 (`ABSENT_REGIONS`), a bucket's
        // N is changing, or the move changes which regions have the partition's slots.
        if self.version < ClusterVersion::ABSENT_REGIONS || self.is_resizing() || self.changes_regions(partition) {
            return None;
        }

        // The old replicas in later regions are those after the last slot of the receiver's region.
        let old_replicas = self.current.replicas(partition);
        let region = self.region(handover.receiver)?;
        let region_end = old_replicas.iter().rposition(|replica| self.region(*replica) == Some(region))? + 1;
        let in_later_regions = &old_replicas[region_end..];

        let nodes: NodeList = handover.sources.iter().copied().filter(|node| in_later_regions.contains(node)).collect();
        // With no later source, there is nothing to skip. With only later ones, the receiver would have no source left.
        let is_every_source_later = nodes.len() == handover.sources.len();
        if nodes.is_empty() || is_every_source_later {
            return None;
        }

        let n_without = ReplicationFactor::new(region_end as u8).ok()?;
        Some(LaterSources { nodes, n_without })
    }

    /// The handovers of a partition, without their sources in later regions. These are all that steps 1 and 2 of the
    /// move wait for.
    pub(super) fn essential_handovers(&self, partition: PartitionId) -> Vec<IncomingReplica> {
        let mut handovers = self.handovers(partition);
        for handover in &mut handovers {
            if let Some(later) = self.later_sources(partition, handover) {
                handover.sources.retain(|source| !later.nodes.contains(source));
            }
        }
        handovers
    }

    /// The greatest N of the buckets that may use only the new replicas while the others still wait for a later region.
    /// `None` if all later sources are up, because all buckets can then end the move together.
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
