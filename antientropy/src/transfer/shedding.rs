//! A node sheds the buckets that it owns no longer, in partitions of which it remains an owner: after it has got a later place
//! in the order, and after a resize. It also sheds rows that arrive late, or that it has copied for a move that was given up.
//!
//! After a restart it repeats this until the voters have ended the resize. But it forgets its earlier places. Those rows stay
//! until it sheds the partition again, at the latest before it owns their bucket again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, ReplicationFactor, Topology};
use rondo_storage::store::Store;

use super::{PartitionProgress, partitions};

/// Rows that arrive for another bucket stay at least this long. This node may not know yet that the bucket has a larger N.
const ARRIVED_STAY: Duration = Duration::from_secs(10);

/// What is left to shed.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    /// The resize whose partitions have all moved.
    resize: Option<Epoch>,
    /// The last place of this node among the owners of each partition.
    places: BTreeMap<PartitionId, Option<u8>>,
    /// The partitions in which rows of other buckets have arrived: in the present period, and in the one before.
    arrived: [BTreeSet<PartitionId>; 2],
    period_ends: Duration,
    /// The partitions that may have rows of other buckets.
    due: BTreeSet<PartitionId>,
    /// Those of them that rest, with their buckets.
    left: BTreeMap<PartitionId, ForeignBuckets>,
    running: Option<PartitionId>,
}

impl Shedding {
    /// Takes the installed topology.
    pub(super) fn follow(&mut self, store: &Store, topology: &Topology, this: NodeId, n_min: ReplicationFactor) {
        let is_new_resize =
            std::mem::replace(&mut self.resize, topology.shedding()) != self.resize && self.resize.is_some();
        self.left.clear();
        for partition in partitions(topology) {
            let place = topology.place_of(partition, this);
            let has_fallen = self.places.insert(partition, place).flatten().is_some_and(|before| Some(before) < place);
            self.arrived[0].extend(store.stability().take_foreign_merge(partition).then_some(partition));
            if has_fallen || is_new_resize {
                self.due.insert(partition);
            }
            let rests = matches!(topology.placement(partition, topology.n()).phase, Phase::Old | Phase::New);
            if rests && self.due.contains(&partition) {
                match topology.foreign_buckets(partition, this, n_min) {
                    Some(buckets) => drop(self.left.insert(partition, buckets)),
                    None => drop(self.due.remove(&partition)),
                }
            }
        }
    }

    pub(super) fn next(&mut self, now: Duration) -> Option<(PartitionId, ForeignBuckets)> {
        if now >= self.period_ends {
            self.due.append(&mut self.arrived[1]);
            self.arrived.swap(0, 1);
            self.period_ends = now + ARRIVED_STAY;
        }
        let (partition, buckets) = self.left.pop_first()?;
        self.due.remove(&partition);
        self.running = Some(partition);
        Some((partition, buckets))
    }

    /// Returns whether the removal that has ended was one of these.
    pub(super) fn on_removed(&mut self, partition: PartitionId) -> bool {
        self.running.take_if(|running| *running == partition).is_some()
    }

    /// The resize, once nothing is left.
    pub(super) fn done(&self) -> Option<Epoch> {
        self.resize.filter(|_| self.due.is_empty() && self.running.is_none())
    }

    pub(super) fn progress(&self) -> impl Iterator<Item = PartitionProgress> {
        let waiting = |&partition| PartitionProgress { partition, peer: None, bytes: 0, share: 0.0, obstacle: None };
        self.running.iter().chain(self.left.keys()).map(waiting)
    }
}
