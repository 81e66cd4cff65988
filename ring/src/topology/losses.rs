//! The recoveries that gave up a majority of a partition's replicas. Only those may have had a write. Without this record, the
//! key would look as if that write had never happened.

use super::{Role, Topology};
use crate::ClusterVersion;
use crate::ids::{PartitionId, ReplicationFactor};

/// For N = 1, 2 and so on, the number of the last recovery that gave up a majority of a partition's replicas in buckets with
/// that N, or 0. The list does not end with a 0.
pub type Losses = Vec<u16>;

impl Topology {
    /// The number of the last recovery that gave up most copies of some keys in the buckets with this N. 0 if there was none.
    /// Recoveries below cluster version 9 do not count.
    pub fn last_loss(&self, n: ReplicationFactor) -> u16 {
        self.losses.get(usize::from(n.get()) - 1).copied().unwrap_or(0)
    }

    /// The [last loss](Self::last_loss) of each N.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Sets those of a topology that is being decoded.
    pub fn set_losses(&mut self, losses: Losses) {
        self.losses = losses;
    }

    /// Whether so many of the partition's replicas are lost that quorum requests in buckets with this N fail until it has moved.
    pub fn lacks_majority(&self, partition: PartitionId, n: ReplicationFactor) -> bool {
        let (lost, replicas) = self.count_lost(partition, n);
        2 * lost >= replicas
    }

    /// Whether one of the partition's first `n` replicas is lost, and has yet to be replaced.
    pub fn has_lost_replica(&self, partition: PartitionId, n: ReplicationFactor) -> bool {
        self.count_lost(partition, n).0 > 0
    }

    /// The number of the partition's replicas that are lost, and that of all its replicas.
    fn count_lost(&self, partition: PartitionId, n: ReplicationFactor) -> (usize, usize) {
        let replicas = self.placement(partition, n).read_set();
        (replicas.iter().filter(|replica| self.has_role(**replica, Role::Lost)).count(), replicas.len())
    }

    /// Notes what the recovery with this number gives up. If exactly half of the replicas are lost, a survivor has each write that
    /// a majority has acknowledged.
    pub(super) fn note_losses(&mut self, recovery: u16) {
        if self.version < ClusterVersion::LOSSES {
            return;
        }
        let has_lost = |n| self.partitions().map(|p| self.count_lost(p, n)).any(|(lost, replicas)| 2 * lost > replicas);
        let last = |n| if has_lost(n) { recovery } else { self.last_loss(n) };
        let mut losses = Losses::from_iter(ReplicationFactor::all().map(last));
        while losses.last() == Some(&0) {
            losses.pop();
        }
        self.losses = losses;
    }
}
