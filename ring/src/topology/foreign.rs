//! The rows that a node must not keep, although the table names it as a replica of their partition.
//!
//! A bucket with a small N has only the first replicas. A node loses such a bucket if it gets a later place in the order, or if
//! the bucket is resized. Its rows miss deletes from then on, so they must be gone before the node owns the bucket again.

use std::collections::BTreeMap;

use super::{FirstN, Phase, Topology};
use crate::ids::{NodeId, PartitionId, ReplicationFactor};

/// The buckets of which reads do not ask a node, in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignBuckets {
    place: u8,
    resized: BTreeMap<String, ReplicationFactor>,
}

impl ForeignBuckets {
    /// Whether a bucket that began with the N `first` is one of them.
    pub fn contains(&self, bucket: &str, first: impl Into<FirstN>) -> bool {
        let first = first.into();
        first.find(bucket, &self.resized).unwrap_or(first.n()).get() <= self.place
    }
}

impl Topology {
    /// The buckets of which reads do not ask a node that is in the table. `None` if there can be none. `n_min` is the
    /// smallest N of the buckets that were never resized.
    pub fn foreign_buckets(
        &self,
        partition: PartitionId,
        node: NodeId,
        n_min: ReplicationFactor,
    ) -> Option<ForeignBuckets> {
        let place = self.place_of(partition, node)?;
        let in_force = |n| self.placement(partition, n).n.in_phase(self.phase(partition)).0;
        let resized = || self.resized_buckets().map(|(name, n)| (name, in_force(n)));
        let has_some = resized().map(|(_, n)| n).chain([n_min]).any(|n| n.get() <= place);
        has_some.then(|| ForeignBuckets { place, resized: resized().map(|(name, n)| (name.into(), n)).collect() })
    }

    /// Whether a node that is in the table copies buckets of this partition that it does not own yet.
    pub fn gains_buckets(&self, partition: PartitionId, node: NodeId) -> bool {
        let gains = |n| {
            let placement = self.placement(partition, n);
            placement.takes_writes(node) && !placement.read_set().contains(&node)
        };
        self.phase(partition) == Phase::Filling && self.factors_of(partition).any(gains)
    }

    /// The place of a node among the replicas that reads of a partition ask. `None` if it is no replica.
    pub fn place_of(&self, partition: PartitionId, node: NodeId) -> Option<u8> {
        self.placement(partition, self.n)
            .read_set()
            .iter()
            .position(|replica| *replica == node)
            .map(|place| place as u8)
    }
}
