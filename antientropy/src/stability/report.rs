//! Computes the report that each member gives before deleted objects can be reaped.
//!
//! Before the replicas of a partition may reap deleted objects, its first replica asks every member which writes it has
//! made, which it has seen, and whether any are still waiting to be delivered. The server computes that report, the
//! member's *standing*, with [`member_report`].

use rondo_ring::{ClusterVersion, NodeId, PartitionId};
use rondo_storage::store::PartitionSyncStatus;
use rondo_storage::versions::ActorId;
use serde::{Deserialize, Serialize};

use crate::compare::{Configuration, ReplicaPair};

/// What a member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The epoch of the member's topology, and a number that changes with the N of any bucket.
    pub configuration: Configuration,
    /// The storage instances under which the member writes: as a replica, and as a fallback.
    pub instances: [ActorId; 2],
    /// A counter that no dot of these instances had exceeded when the question arrived.
    pub used: u64,
    /// The member's wall clock in µs since 1970.
    pub clock_us: u64,
    /// The requested partitions for which the member keeps a hint, or whose rows a slow repair may be moving.
    pub hinted: Vec<PartitionId>,
    /// For each requested partition whose data is complete on the member: the highest counter of each storage instance
    /// in it.
    pub seen: Vec<(PartitionId, Vec<(ActorId, u64)>)>,
}

impl MemberReport {
    /// The highest counter of each storage instance that the member has seen in a partition.
    pub(super) fn counters_seen_in(&self, partition: PartitionId) -> impl Iterator<Item = &(ActorId, u64)> {
        self.seen.iter().filter(move |(seen_in, _)| *seen_in == partition).flat_map(|(_, counters)| counters)
    }
}

/// Computes this member's standing for some partitions.
///
/// `pair` has this node's store and view. `counters` becomes the fields `instances` and `used`. The caller must get it
/// from [`Stability::counters_used`](rondo_storage::store::Stability::counters_used), and then wait until all earlier
/// writes are done. `slow_repairs` are the nodes with which this member has been exchanging one page of an anti-entropy
/// repair for a long time.
pub fn member_report(
    pair: &ReplicaPair<'_>,
    partitions: &[PartitionId],
    counters: ([ActorId; 2], u64),
    clock_us: u64,
    slow_repairs: &[NodeId],
) -> MemberReport {
    let has_hint = |partition| pair.store.hints().oldest(Some(partition)).is_some();
    // Before reaping, every two replicas run an anti-entropy round, which would send the same rows as the slow repair.
    // So a partition is held up if the other node of such a repair is among its replicas.
    let is_in_slow_repair = |partition| slow_repairs.iter().any(|node| pair.is_in_table(*node, partition));
    let hinted =
        partitions.iter().copied().filter(|&partition| has_hint(partition) || is_in_slow_repair(partition)).collect();

    let mut seen = Vec::new();
    for &partition in partitions {
        if let Some(counters_seen) = counters_seen(pair, partition) {
            seen.push((partition, counters_seen));
        }
    }

    let (instances, used) = counters;
    MemberReport { configuration: pair.configuration(), instances, used, clock_us, hinted, seen }
}

/// The highest counter of each storage instance in a partition. `None` unless this node is a replica of the partition,
/// and is missing no data there.
fn counters_seen(pair: &ReplicaPair<'_>, partition: PartitionId) -> Option<Vec<(ActorId, u64)>> {
    if !pair.owns(partition) {
        return None;
    }
    let mut counters = pair.store.stability().counters_seen(partition)?;

    // Before registers are reaped, they must be sealed, so that no new version gets a counter that the stable context
    // covers. Sealing begins with the cluster version `UPGRADES` (7). Until then, the counter of the registers, which
    // all write as the actor `REGISTER`, is left out.
    if pair.view.cluster_version() < ClusterVersion::UPGRADES {
        counters.retain(|(actor, _)| *actor != ActorId::REGISTER);
    }

    // Check this last, so that data lost meanwhile is taken into account.
    if pair.store.recovery().sync_status(partition) != PartitionSyncStatus::Complete {
        return None;
    }

    Some(counters)
}
