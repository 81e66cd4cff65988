//! Removes a node's old rows of a partition before the node begins to receive that partition again (A7).
//!
//! These *leftovers* date from an earlier time as a replica. They have missed deletes, so they could bring deleted
//! values back. They must be gone before the node *installs* (puts into force) the topology that makes it a receiver,
//! because a later removal could lose a write:
//!
//! 1. The receiver installs the topology, and acknowledges a write.
//! 2. It removes its rows of the partition, including that write.
//! 3. It copies the write's key from an old replica that the write has not reached yet, so the write is not restored.
//!
//! The server therefore asks [`Transfers::may_install`] before it installs any topology.
//!
//! A node can also have leftovers in a partition of which it is still a replica. A bucket is stored on the first N
//! nodes of the partition's replica list. The third node, for example, does not store a bucket with N=2, which is
//! *foreign* to it. If that N rises to 3, the node first removes (*sheds*) the rows of its foreign buckets, and keeps
//! all others.
//!
//! To *prepare* for a topology is to remove the leftovers for it. `Transfers` is the state machine that moves this
//! node's partitions. It keeps the last epoch for which it has prepared in `prepared`, and the partitions whose removal
//! is running in `removing`.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, PartitionId, ReplicationFactor, Topology};

use super::{TransferAction, Transfers, partitions};

/// What this node has to do before it may install the next topology.
#[derive(Debug, Default)]
pub(super) struct Preparation {
    /// The next topology; `None` if none is waiting to be installed.
    pub(super) epoch: Option<Epoch>,
    /// The partitions that this node will own or receive. Nothing else may remove their rows.
    pub(super) partitions: BTreeSet<PartitionId>,
    /// The partitions among them that may still have leftovers.
    pub(super) to_remove: BTreeMap<PartitionId, RemovalScope>,
}

/// Which rows of a partition are leftovers.
#[derive(Debug)]
pub(super) enum RemovalScope {
    /// All of them, because this node is not a replica of the partition yet.
    WholePartition,
    /// The rows of the foreign buckets. This node is already a replica for the other buckets.
    Buckets(ForeignBuckets),
}

impl Transfers {
    /// Returns whether this node may install a topology, durably and in memory (A7).
    ///
    /// The first call for a topology plans the removals. While the result is false, [`next`](Self::next) returns what
    /// has to be removed, and the driver asks again afterwards. A true result records the topology as prepared.
    ///
    /// The topology has the N of each bucket whose N was ever changed. `n_min` is the smallest N of all other buckets,
    /// and tells whether any of those is foreign to this node.
    pub fn may_install(&mut self, topology: &Topology, n_min: ReplicationFactor) -> bool {
        if self.preparation.epoch != Some(topology.epoch()) {
            self.prepare(topology, n_min);
        }

        if !self.preparation.to_remove.is_empty() {
            return false;
        }
        // A removal that is still running could remove writes that this node acknowledges under the new topology.
        if !self.removing.is_disjoint(&self.preparation.partitions) {
            return false;
        }

        self.prepared = self.prepared.max(topology.epoch());
        true
    }

    /// Whether this node has ever been ready to install a topology, in this process or an earlier one.
    pub fn has_prepared(&self) -> bool {
        self.prepared > Epoch(0)
    }

    /// Whether the next topology waits for the removal of this partition's rows. That removal must not be throttled.
    pub fn holds_up_installation(&self, partition: PartitionId) -> bool {
        self.preparation.partitions.contains(&partition)
    }

    /// Plans the removals for a topology.
    fn prepare(&mut self, topology: &Topology, n_min: ReplicationFactor) {
        let will_own: BTreeSet<PartitionId> = partitions(topology)
            .filter(|&partition| topology.placement(partition, topology.n()).takes_writes(self.this))
            .collect();

        let mut to_remove = BTreeMap::new();
        for &partition in &will_own {
            if let Some(scope) = self.removal_scope(topology, partition, n_min) {
                to_remove.insert(partition, scope);
            }
        }

        // `leaving` has the partitions that this node has stopped owning and means to remove. Those that it will own
        // again must not be removed that way.
        self.leaving.retain(|partition, _| !will_own.contains(partition));
        self.n_min = Some(n_min);
        self.preparation = Preparation { epoch: Some(topology.epoch()), partitions: will_own, to_remove };
    }

    /// What must be removed before a partition is copied to this node. `None` if there is nothing to remove.
    fn removal_scope(
        &self,
        topology: &Topology,
        partition: PartitionId,
        n_min: ReplicationFactor,
    ) -> Option<RemovalScope> {
        // A move spans several topologies, and leftovers are removed only for the first. `since` is the epoch in which
        // the current phase of the move began. If this node has prepared for that epoch, it may have acknowledged
        // writes in the meantime, so nothing may be removed.
        if topology.placement(partition, topology.n()).since <= self.prepared {
            return None;
        }
        // Nothing is removed unless some bucket of the partition is being copied to this node.
        if !topology.gains_buckets(partition, self.this) {
            return None;
        }

        // `read_slot_of` is this node's position in the list of the replicas that serve reads.
        let is_replica = topology.read_slot_of(partition, self.this).is_some();
        if is_replica {
            topology.foreign_buckets(partition, self.this, n_min).map(RemovalScope::Buckets)
        } else {
            Some(RemovalScope::WholePartition)
        }
    }

    /// Begins the next removal that the next topology is waiting for.
    pub(super) fn next_preparation(&mut self) -> Option<TransferAction> {
        let (&partition, scope) =
            self.preparation.to_remove.iter().find(|(partition, _)| !self.removing.contains(partition))?;
        self.removing.insert(partition);

        match scope {
            RemovalScope::WholePartition => Some(TransferAction::Remove(partition)),
            RemovalScope::Buckets(buckets) => Some(TransferAction::Shed(partition, buckets.clone())),
        }
    }
}
