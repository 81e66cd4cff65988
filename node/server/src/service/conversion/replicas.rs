//! Says where a converted bucket has its replicas, for the plan and the status of a conversion.
//!
//! A *conversion* writes every key of a bucket anew, for another mode or N. Its *plan* tells the operator beforehand
//! what it would do.
//!
//! The ring's table lists only as many replicas for each partition as the highest N in the cluster needs. If a
//! conversion gives a bucket a still higher N, the table is widened by ordinary partition transfers. They may end after
//! the conversion does, and until then the bucket has fewer replicas in some partitions.

use rondo_ring::{ReplicationFactor, Topology, View};

use crate::catalogue::quorums::Quorums;

/// The number of replicas that a bucket with this N gets. It is lower than N if the cluster has too few members.
pub(super) fn count(topology: &Topology, n: ReplicationFactor) -> usize {
    topology.replicas_max().min(n.get().into())
}

/// The regions of those replicas. Empty in a cluster without regions.
pub(super) fn regions(topology: &Topology, n: ReplicationFactor) -> Vec<String> {
    // These are the replica slots that a bucket with this N uses, counted by region.
    let places = topology.places().of_bucket(n);
    places.iter().map(|(region, _)| region.to_owned()).collect()
}

/// The number of partitions in which a bucket has fewer replicas than it will get.
pub(super) fn pending_partitions(view: &View, quorums: Quorums, n: ReplicationFactor) -> usize {
    let wanted = count(view.topology(), n);
    // The read set has the replicas that already serve reads, so it leaves out those that are still copying.
    let is_pending = |partition: &_| quorums.placement(view, *partition).read_set().len() < wanted;
    view.partitions().all().filter(is_pending).count()
}
