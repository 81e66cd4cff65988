//! Looks up the N, R and W that are in force for a bucket, and its replicas.
//!
//! Each bucket can have its own N, R and W. During a *resize*, which moves its data after `n` has changed, those in
//! force differ from its properties. So code that evaluates buckets, such as the health checks and the rule for
//! stopping a node, asks here. It must not assume the cluster's defaults, or that every member is a replica.

use std::collections::BTreeMap;

use rondo_coordinator::{Bucket, ConsistencyLevel, QuorumKind};
use rondo_ring::{PartitionId, Placement, Replication, View};
use rondo_simulation::mutant;

use crate::catalogue::buckets::Buckets;

/// The N, R and W that a bucket has in force in one `View`, which is this node's picture of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Quorums {
    /// The N in force. During a resize it holds both the old and the new N.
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

    /// The regions with replicas that serve reads, in the order of their replica slots. Empty without regions.
    pub fn regions(self, view: &View) -> Vec<&str> {
        let replicas = || view.partitions().all().flat_map(|partition| self.placement(view, partition).read_set());
        let mut regions = view.topology().regions();
        regions.retain(|region| replicas().any(|replica| view.region(*replica) == Some(region)));
        regions
    }
}

impl Buckets {
    /// Whether a bucket refuses requests, because a recovery has given up most copies of some of its registers. In a
    /// recovery, an operator lets the cluster go on without its lost members. The bucket stays closed until an operator
    /// accepts the loss.
    pub(crate) fn is_lost_in(&self, view: &View, bucket: &str) -> bool {
        // Most clusters have never had a loss, and this spares their requests the lookup of the bucket.
        let topology = view.topology();
        if topology.losses().is_empty() {
            return false;
        }

        if mutant("serves lost registers") {
            return false;
        }
        self.get(bucket).is_blocked_by_loss(topology)
    }

    /// The name that stands for all buckets without an entry in the catalogue. No bucket has it.
    pub const OTHERS: &str = "";

    /// The replicas and quorums of a bucket.
    pub fn quorums(&self, view: &View, name: &str) -> Quorums {
        let bucket = self.get(name);
        Quorums {
            // The view turns the N with which the bucket began into the N in force.
            n: view.replication(name, bucket.first_n()),
            r: level_in_force(view, name, &bucket, bucket.r),
            w: level_in_force(view, name, &bucket, bucket.w),
            is_sloppy: bucket.quorum == QuorumKind::Sloppy,
            is_linearizable: bucket.is_linearizable(),
        }
    }

    /// Groups the buckets that have an entry by their replicas and quorums. The names in each group are sorted, and one
    /// group includes [`OTHERS`](Self::OTHERS).
    pub fn by_quorums(&self, view: &View) -> BTreeMap<Quorums, Vec<String>> {
        let mut groups = BTreeMap::new();
        groups.insert(self.quorums(view, Self::OTHERS), vec![Self::OTHERS.to_owned()]);

        for name in self.names() {
            groups.entry(self.quorums(view, &name)).or_default().push(name);
        }
        groups
    }
}

/// The R or W to use in place of `level`.
///
/// A numeric level is meant for the bucket's property `n`. While a resize has yet to reach that N, the number is
/// replaced by the named level that means the same for any N, such as `quorum`.
pub(crate) fn level_in_force(view: &View, name: &str, bucket: &Bucket, level: ConsistencyLevel) -> ConsistencyLevel {
    let awaits_resize = view.replication(name, bucket.first_n()) != bucket.n.into();
    if awaits_resize { level.for_any_n(bucket.n) } else { level }
}
