//! Which replicas and quorums a bucket has. Whatever judges buckets asks here, and not the cluster's defaults or all members.

use std::collections::BTreeMap;

use rondo_coordinator::{Bucket, ConsistencyLevel, QuorumKind};
use rondo_ring::{PartitionId, Placement, Replication, View};
use rondo_simulation::mutant;

use crate::catalogue::buckets::Buckets;

/// The replicas of a bucket's keys in one view, and what its requests need from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quorums {
    /// The N in force. It follows the property `n` by a resize.
    pub n: Replication,
    /// R of a read that does not set it.
    pub r: ConsistencyLevel,
    /// W of a write that does not set it.
    pub w: ConsistencyLevel,
    /// Whether fallbacks count in place of replicas.
    pub is_sloppy: bool,
    /// Whether the keys are registers.
    pub is_linearizable: bool,
}

impl Quorums {
    /// The replicas of a partition.
    pub fn placement(self, view: &View, partition: PartitionId) -> Placement<'_> {
        view.placement_of(partition, self.n)
    }

    /// The regions in which reads ask replicas, in the order of their places. Empty in a cluster without regions.
    pub fn regions(self, view: &View) -> Vec<&str> {
        let replicas = || view.partitions().all().flat_map(|partition| self.placement(view, partition).read_set());
        let mut regions = view.topology().regions();
        regions.retain(|region| replicas().any(|replica| view.region(*replica) == Some(region)));
        regions
    }
}

impl Buckets {
    /// See [`Bucket::is_lost`].
    pub(crate) fn is_lost_in(&self, view: &View, bucket: &str) -> bool {
        // The first test spares most requests the look-up of their bucket.
        let topology = view.topology();
        !topology.losses().is_empty() && self.get(bucket).is_lost(topology) && !mutant("serves lost registers")
    }

    /// The name that stands for all buckets without an entry in the catalogue. No bucket has it.
    pub const OTHERS: &str = "";

    /// The replicas and quorums of a bucket.
    pub fn quorums(&self, view: &View, name: &str) -> Quorums {
        let bucket = self.get(name);
        Quorums {
            n: view.replication(name, bucket.first_n()),
            r: level_in_force(view, name, &bucket, bucket.r),
            w: level_in_force(view, name, &bucket, bucket.w),
            is_sloppy: bucket.quorum == QuorumKind::Sloppy,
            is_linearizable: bucket.is_linearizable(),
        }
    }

    /// The sorted names of the buckets that have an entry, by their replicas and quorums. [`OTHERS`](Self::OTHERS) is among them.
    pub fn by_quorums(&self, view: &View) -> BTreeMap<Quorums, Vec<String>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for name in [Self::OTHERS.into()].into_iter().chain(self.names()) {
            groups.entry(self.quorums(view, &name)).or_default().push(name);
        }
        groups
    }
}

/// A number is meant for the property `n`, so it becomes a word until a resize has reached that.
pub(crate) fn level_in_force(view: &View, name: &str, bucket: &Bucket, level: ConsistencyLevel) -> ConsistencyLevel {
    let is_behind = view.replication(name, bucket.first_n()) != bucket.n.into();
    if is_behind { level.for_any_n(bucket.n) } else { level }
}
