//! Records which recoveries may have lost acknowledged writes (invariant T12 in `lib.rs`).
//!
//! A *recovery* (`rondo recover`) declares members lost, along with their data. If they were a majority of a
//! partition's replicas, they may have been the only ones with some write. Without a record, the key would then look as
//! if that write had never happened. Linearizable buckets check the record, and refuse requests until an operator has
//! accepted the loss.
//!
//! Recoveries are numbered from 1. The record has one entry for each N, because the majority depends on a bucket's N.
//!
//! Losses are recorded from cluster version 9 on, which the code calls `LOSSES`.

use super::{Role, Topology};
use crate::ClusterVersion;
use crate::ids::{PartitionId, ReplicationFactor};

/// For N = 1, 2 and so on, the number of the last recovery that gave up a majority of a partition's replicas in buckets
/// with that N, or 0. Trailing zeros are left out. For example, `[2, 0, 1]` means that recovery 2 caused the last loss
/// for N = 1, and recovery 1 for N = 3.
pub type Losses = Vec<u16>;

/// How many of a partition's replicas are members that were declared lost.
struct LostReplicas {
    lost: usize,
    total: usize,
}

impl Topology {
    /// The number of the last recovery that gave up a majority of the replicas of some keys, in buckets with this N. 0
    /// if there was none. Recoveries below cluster version 9 do not count.
    pub fn last_loss(&self, n: ReplicationFactor) -> u16 {
        self.losses.get(usize::from(n.get()) - 1).copied().unwrap_or(0)
    }

    /// The [last loss](Self::last_loss) of each N.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Sets the losses of a topology that is being decoded.
    pub fn set_losses(&mut self, losses: Losses) {
        self.losses = losses;
    }

    /// Whether so many of the partition's replicas are lost that quorum requests in buckets with this N fail until the
    /// partition has moved.
    pub fn lacks_majority(&self, partition: PartitionId, n: ReplicationFactor) -> bool {
        let LostReplicas { lost, total } = self.lost_replicas(partition, n);
        2 * lost >= total
    }

    /// Whether one of the partition's first `n` replicas is lost, and has yet to be replaced.
    pub fn has_lost_replica(&self, partition: PartitionId, n: ReplicationFactor) -> bool {
        self.lost_replicas(partition, n).lost > 0
    }

    /// Whether a write that a majority has acknowledged can be gone. If exactly half of the replicas are lost, a
    /// survivor still has every such write.
    fn may_have_lost_writes(&self, partition: PartitionId, n: ReplicationFactor) -> bool {
        let LostReplicas { lost, total } = self.lost_replicas(partition, n);
        2 * lost > total
    }

    /// Counts among the replicas that reads ask, in a bucket with this N.
    fn lost_replicas(&self, partition: PartitionId, n: ReplicationFactor) -> LostReplicas {
        let replicas = self.placement(partition, n).read_set();
        let lost = replicas.iter().filter(|replica| self.has_role(**replica, Role::Lost)).count();
        LostReplicas { lost, total: replicas.len() }
    }

    /// Records what the recovery with this number gives up. Its lost members must already have the role `Lost`.
    pub(super) fn record_losses(&mut self, recovery: u16) {
        if self.version < ClusterVersion::LOSSES {
            return;
        }

        let mut losses = Losses::new();
        for n in ReplicationFactor::all() {
            let is_loss = self.partitions().any(|partition| self.may_have_lost_writes(partition, n));
            losses.push(if is_loss { recovery } else { self.last_loss(n) });
        }

        while losses.last() == Some(&0) {
            losses.pop();
        }
        self.losses = losses;
    }
}
