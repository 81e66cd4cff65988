//! Finds the buckets that a node must not keep, although the layout lists the node as a replica of the partition.
//!
//! A bucket uses only the first N replica slots of a partition. The third replica, for example, stores the buckets with
//! N = 3, but not those with N = 1 or 2. Those are *foreign* to it.
//!
//! A bucket becomes foreign when the node gets a later slot, or when a *resize* lowers the bucket's N. The node's rows
//! of that bucket miss deletes from then on, so they must be gone before the node is a replica of the bucket again. The
//! partition transfers in `antientropy` use this file to find the rows to remove.
//!
//! A resize moves each partition from its old replicas to its new ones. In the phase `Filling`, the new replicas take
//! writes and copy the data, while reads still ask the old ones (the *read set*). A `Replication` holds a bucket's N
//! before and after the resize.

use std::collections::BTreeMap;

use super::{FirstN, Phase, Replication, Topology};
use crate::ids::{NodeId, PartitionId, ReplicationFactor};

/// The buckets that are foreign to one node in one partition: reads of them do not ask the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignBuckets {
    /// The node's replica slot, counted from 0. A bucket is foreign if its N is at most this number.
    slot: u8,
    /// For each bucket that was ever resized, the N that reads use in this partition.
    resized: BTreeMap<String, ReplicationFactor>,
}

impl ForeignBuckets {
    /// Whether a bucket is foreign. `first` is the N with which the bucket was created.
    pub fn contains(&self, bucket: &str, first: impl Into<FirstN>) -> bool {
        let first = first.into();
        // A bucket that follows the default N, and has no entry of its own, uses the entry of the default.
        let n = first.resize_entry(bucket, &self.resized).unwrap_or(first.n());
        n.get() <= self.slot
    }
}

impl Topology {
    /// The buckets that are foreign to a replica of this partition. `None` if there can be none, or if reads of the
    /// partition do not ask the node at all. `n_min` is the smallest N of the buckets that were never resized.
    pub fn foreign_buckets(
        &self,
        partition: PartitionId,
        node: NodeId,
        n_min: ReplicationFactor,
    ) -> Option<ForeignBuckets> {
        let slot = self.place_of(partition, node)?;
        let is_foreign = |n: ReplicationFactor| n.get() <= slot;

        let has_foreign_resized = self.resized_buckets().any(|(_, n)| is_foreign(self.n_of_reads(partition, n)));
        if !has_foreign_resized && !is_foreign(n_min) {
            return None;
        }

        let resized = self.resized_buckets().map(|(name, n)| (name.into(), self.n_of_reads(partition, n))).collect();
        Some(ForeignBuckets { slot, resized })
    }

    /// The N that reads of a resized bucket use in this partition: the old or the new one.
    fn n_of_reads(&self, partition: PartitionId, n: Replication) -> ReplicationFactor {
        let n_in_partition = self.placement(partition, n).n;
        let (n_of_reads, _) = n_in_partition.in_phase(self.phase(partition));
        n_of_reads
    }

    /// Whether the node is copying buckets of this partition of which it is not a replica yet.
    pub fn gains_buckets(&self, partition: PartitionId, node: NodeId) -> bool {
        if self.phase(partition) != Phase::Filling {
            return false;
        }

        // Tries each N that a bucket can have, and each change of N that is under way in this partition.
        self.possible_replications(partition).any(|n| {
            let placement = self.placement(partition, n);
            placement.takes_writes(node) && !placement.read_set().contains(&node)
        })
    }

    /// The node's slot, counted from 0, among the replicas that reads of a partition ask. `None` if it is not among
    /// them.
    pub fn place_of(&self, partition: PartitionId, node: NodeId) -> Option<u8> {
        let replicas = self.placement(partition, self.n).read_set();
        let slot = replicas.iter().position(|replica| *replica == node)?;
        Some(slot as u8)
    }
}
