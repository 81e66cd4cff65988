//! Finds the buckets that a node must not keep, although the layout lists the node as a replica of the partition.
//!
//! A bucket uses only the first N replicas of a partition. To the later replicas, the bucket is *foreign*:
//!
//! ```text
//! replica          a      b         c
//! slot             0      1         2
//! bucket, N = 3    kept   kept      kept
//! bucket, N = 1    kept   foreign   foreign
//! ```
//!
//! A bucket becomes foreign when the node gets a later slot, or when a *resize* lowers the bucket's N. The node's rows
//! of that bucket miss deletes from then on. If it became a replica of the bucket again with those rows, deleted keys
//! would come back. So the partition transfers in `antientropy` use this file to find the rows, and remove them.
//!
//! A resize proceeds partition by partition. While a partition is in the phase `Filling`, its new replicas take writes
//! and copy the data, but reads still ask the old replicas (the *read set*). What is foreign always depends on the N
//! that reads use. If the N = 1 above is being raised to 3, that bucket is foreign to b and c until they are filled.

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
    /// Whether a bucket is foreign.
    ///
    /// `first` is the N with which the bucket was created. It also says whether that is the bucket's own N, or the
    /// cluster's default N, which can be resized too.
    pub fn contains(&self, bucket: &str, first: impl Into<FirstN>) -> bool {
        let first = first.into();
        // The bucket's N is its entry in `resized`, or else the default's entry there if it follows the default.
        // Without either, it still has the N of its creation.
        let n = first.resize_entry(bucket, &self.resized).unwrap_or(first.n());
        n.get() <= self.slot
    }
}

impl Topology {
    /// The buckets that are foreign to a replica of this partition. `n_min` is the smallest N of the buckets that were
    /// never resized.
    ///
    /// Returns `None` in two cases: the node's slot is low enough for every bucket, or reads of the partition do not
    /// ask the node at all. `read_slot_of` tells them apart.
    pub fn foreign_buckets(
        &self,
        partition: PartitionId,
        node: NodeId,
        n_min: ReplicationFactor,
    ) -> Option<ForeignBuckets> {
        let slot = self.read_slot_of(partition, node)?;
        let is_foreign = |n: ReplicationFactor| n.get() <= slot;

        let has_foreign_resized = self.resized_buckets().any(|(_, n)| is_foreign(self.n_of_reads(partition, n)));
        if !has_foreign_resized && !is_foreign(n_min) {
            return None;
        }

        let resized = self.resized_buckets().map(|(name, n)| (name.into(), self.n_of_reads(partition, n))).collect();
        Some(ForeignBuckets { slot, resized })
    }

    /// The N that reads of a resized bucket use in this partition. `n` holds the bucket's N before and after the
    /// resize. Reads use the former until the partition's new replicas are filled, and the latter from then on.
    fn n_of_reads(&self, partition: PartitionId, n: Replication) -> ReplicationFactor {
        // If this partition has finished its part of the resize, `placement` sets both numbers to the new N. Its phase
        // may by then belong to another move.
        let n_in_partition = self.placement(partition, n).n;
        let (n_of_reads, _) = n_in_partition.in_phase(self.phase(partition));
        n_of_reads
    }

    /// Whether the node is copying buckets of this partition of which it is not a replica yet.
    pub fn gains_buckets(&self, partition: PartitionId, node: NodeId) -> bool {
        if self.phase(partition) != Phase::Filling {
            return false;
        }

        // The topology does not list all buckets, so try each N that one can have, and each change of N that is under
        // way in this partition. A node that takes a bucket's writes but serves none of its reads is being filled.
        self.possible_replications(partition).any(|n| {
            let placement = self.placement(partition, n);
            placement.takes_writes(node) && !placement.read_set().contains(&node)
        })
    }

    /// The node's slot, counted from 0, among the replicas that reads of a partition ask. `None` if it is not among
    /// them.
    pub fn read_slot_of(&self, partition: PartitionId, node: NodeId) -> Option<u8> {
        // `self.n` is the greatest N of all buckets, so this list has every slot.
        let replicas = self.placement(partition, self.n).read_set();
        let slot = replicas.iter().position(|replica| *replica == node)?;
        Some(slot as u8)
    }
}
