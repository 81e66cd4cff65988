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
//! The server therefore asks [`Transfers::may_install`] before it installs any topology. If this node is to receive
//! partition 7, that goes as follows:
//!
//! 1. `may_install` puts 7 into `to_remove`, and returns false.
//! 2. `next_preparation` tells the server to remove the rows, and adds 7 to `removing`, the removals that are running.
//! 3. The server reports that it is done (`on_removed`), which takes 7 out of both.
//! 4. `may_install` returns true. This node has now *prepared* for the topology, and `prepared` is its epoch.
//!
//! A node can also have leftovers in a partition of which it is still a replica. A bucket is stored on the first N
//! nodes of the partition's replica list. The third node, for example, does not store a bucket with N=2, which is
//! *foreign* to it. If that N rises to 3, the node first removes (*sheds*) the rows of its foreign buckets, and keeps
//! all others.
//!
//! `Transfers` is the state machine that moves this node's partitions.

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
    /// `n_min` is the smallest N of the buckets whose N was never changed, which the topology does not list. With
    /// `n_min` = 2, for example, some of them are foreign to the third replica and all later ones.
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

    /// Whether this node has ever been ready to install a topology. The server stores `prepared`, so earlier processes
    /// count too.
    pub fn has_prepared(&self) -> bool {
        self.prepared > Epoch(0)
    }

    /// Whether the next topology waits for the removal of this partition's rows. That removal must not be throttled.
    pub fn holds_up_installation(&self, partition: PartitionId) -> bool {
        self.preparation.partitions.contains(&partition)
    }

    /// Plans the removals for a topology.
    fn prepare(&mut self, topology: &Topology, n_min: ReplicationFactor) {
        // A receiver takes writes from the start of its copy, so this includes the partitions that are being received.
        // `topology.n()` selects the full replica list, and not the shorter one of a bucket with a low N.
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
        // A copy spans several topologies, and leftovers are removed only once. `since` is the epoch that last changed
        // who serves the partition, so during a copy it is the epoch in which the copy began. Say that is 10:
        //
        // - With `prepared` = 9, this node has taken no write as a receiver, even if it goes straight to epoch 12.
        // - With `prepared` = 10 or more, it has removed the leftovers, and may have acknowledged writes since then.
        if topology.placement(partition, topology.n()).since <= self.prepared {
            return None;
        }
        // Nothing is removed unless some bucket of the partition is being copied to this node.
        if !topology.gains_buckets(partition, self.this) {
            return None;
        }

        // A node that already serves reads of the partition has a `read_slot_of`, its position in the replica list. It
        // keeps the rows of the buckets that it serves.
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
