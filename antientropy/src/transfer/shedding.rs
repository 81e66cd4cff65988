//! A node sheds the buckets that it owns no longer, in partitions of which it remains a replica: after it has got a later place
//! in the order, and after a resize. It also sheds rows that arrive late, or that it has copied for a move that was given up.
//!
//! After a restart it repeats this until the voters have ended the resize. It has forgotten its earlier places, and the rows
//! that had arrived. So it also *checks* every partition once. That is shedding too, but it comes last, and nothing waits for it.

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
    /// The last place of this node among the replicas of each partition.
    places: BTreeMap<PartitionId, Option<u8>>,
    /// The partitions in which rows of other buckets have arrived: in the present period, and in the one before.
    arrived: [BTreeSet<PartitionId>; 2],
    period_ends: Duration,
    /// The partitions that may have rows of other buckets.
    due: BTreeSet<PartitionId>,
    /// Those of them that rest, with their buckets.
    left: BTreeMap<PartitionId, ForeignBuckets>,
    /// The partitions that were not shed since this process started.
    unchecked: BTreeSet<PartitionId>,
    /// Those of them that rest, with their buckets.
    to_check: BTreeMap<PartitionId, ForeignBuckets>,
    /// When the checks may begin.
    checks_begin: Option<Duration>,
    running: Option<PartitionId>,
    checking: Option<PartitionId>,
}

impl Shedding {
    /// Takes the installed topology.
    pub(super) fn follow(&mut self, store: &Store, topology: &Topology, this: NodeId, n_min: ReplicationFactor) {
        let is_new_resize =
            std::mem::replace(&mut self.resize, topology.shedding()) != self.resize && self.resize.is_some();
        self.left.clear();
        self.to_check.clear();
        if self.places.is_empty() {
            self.unchecked.extend(partitions(topology));
        }
        for partition in partitions(topology) {
            let place = topology.place_of(partition, this);
            let has_fallen = self.places.insert(partition, place).flatten().is_some_and(|before| Some(before) < place);
            self.arrived[0].extend(store.stability().take_foreign_merge(partition).then_some(partition));
            if has_fallen || is_new_resize {
                self.due.insert(partition);
            }
            let rests = matches!(topology.placement(partition, topology.n()).phase, Phase::Old | Phase::New);
            for (open, resting) in [(&mut self.due, &mut self.left), (&mut self.unchecked, &mut self.to_check)] {
                if rests && open.contains(&partition) {
                    match topology.foreign_buckets(partition, this, n_min) {
                        Some(buckets) => drop(resting.insert(partition, buckets)),
                        None => drop(open.remove(&partition)),
                    }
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
        let Some((partition, buckets)) = self.left.pop_first() else { return self.next_check(now) };
        self.due.remove(&partition);
        self.unchecked.remove(&partition);
        self.to_check.remove(&partition);
        self.running = Some(partition);
        Some((partition, buckets))
    }

    fn next_check(&mut self, now: Duration) -> Option<(PartitionId, ForeignBuckets)> {
        // The rows may have arrived just before the restart.
        if self.to_check.is_empty() || now < *self.checks_begin.get_or_insert(now + ARRIVED_STAY) {
            return None;
        }
        // Those that have arrived since then must stay their time, and then the partition is shed anyway.
        self.to_check.retain(|partition, _| !self.arrived.iter().any(|arrived| arrived.contains(partition)));
        let (partition, buckets) = self.to_check.pop_first()?;
        self.unchecked.remove(&partition);
        self.checking = Some(partition);
        Some((partition, buckets))
    }

    /// Returns whether the removal that has ended was one of these.
    pub(super) fn on_removed(&mut self, partition: PartitionId) -> bool {
        let is_it = |running: &mut PartitionId| *running == partition;
        self.running.take_if(is_it).or_else(|| self.checking.take_if(is_it)).is_some()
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
