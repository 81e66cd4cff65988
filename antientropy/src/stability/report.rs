//! Computes the report that each member gives before deleted objects can be reaped.
//!
//! A tombstone may be reaped only when every replica has seen it, and no older write of its key can still arrive. To
//! establish that, a partition's first replica regularly asks every member for a report, which the server computes with
//! [`member_report`]. For example, n2 may report:
//!
//! ```text
//! instances, used    my writes have dots of the instance A or B, with counters up to 900
//! seen               in partition 7, I hold writes of A up to 850, and of C up to 400
//! hinted             in partition 8, I still have something to deliver, so do not reap there
//! ```
//!
//! The first replica later has all replicas repair each other, so that each has seen what any of them has reported. It
//! then declares those writes *stable*, and tombstones among them can be reaped. For the instance A and partition 7,
//! that is all writes up to 850: the highest `seen` of any replica, but at most the `used` of A's own member. Writes
//! above `used` began after that member's report, and may still be on their way.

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
    /// The member's wall clock in µs since 1970. The slowest clock of all members decides which values have expired.
    pub clock_us: u64,
    /// The requested partitions that must not be reaped yet. Either the member keeps a hint in them, which could bring
    /// an old write back, or (despite the name) it is in a slow repair with one of their replicas.
    pub hinted: Vec<PartitionId>,
    /// For each requested partition of which the member is a replica with complete data: the highest counter of each
    /// storage instance in it. If a replica leaves a partition out, that partition is not reaped this time.
    pub seen: Vec<(PartitionId, Vec<(ActorId, u64)>)>,
}

impl MemberReport {
    /// The highest counter of each storage instance that the member has seen in a partition.
    pub(super) fn counters_seen_in(&self, partition: PartitionId) -> impl Iterator<Item = &(ActorId, u64)> {
        self.seen.iter().filter(move |(seen_in, _)| *seen_in == partition).flat_map(|(_, counters)| counters)
    }
}

/// Computes this member's report on some partitions.
///
/// - `pair` normally stands for this node and a peer. Here it only supplies this node's store and topology.
/// - `counters` becomes the fields `instances` and `used`. The caller must get it from
///   [`Stability::counters_used`](rondo_storage::store::Stability::counters_used), and then wait until all earlier
///   writes are done, so that the report includes their rows and hints.
/// - `slow_repairs` are the peers with which a message of anti-entropy has been in flight for over a second, probably
///   on a slow link.
pub fn member_report(
    pair: &ReplicaPair<'_>,
    partitions: &[PartitionId],
    counters: ([ActorId; 2], u64),
    clock_us: u64,
    slow_repairs: &[NodeId],
) -> MemberReport {
    let has_hint = |partition| pair.store.hints().oldest(Some(partition)).is_some();
    // Before reaping, the replicas repair each other. While a slow repair is still sending rows, that would send them a
    // second time. So a partition waits if the slow peer is one of its replicas, before or after a move
    // (`is_in_table`).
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
    // This node counts as a replica only if reads ask it, and so not while it is still receiving the partition.
    if !pair.reads_from_this(partition) {
        return None;
    }
    let mut counters = pair.store.stability().counters_seen(partition)?;

    // Compatibility: below cluster version 7 (`UPGRADES`), registers are left out, and so are not reaped. Their dots
    // all have the actor `REGISTER`, with counters that each key's leader chooses, so no member's `used` covers them.
    // If the counter 70 were declared stable, and a leader later gave 65 to a new version, that version would count as
    // already deleted. From version 7 on, the replicas first promise to use only higher counters.
    if pair.view.cluster_version() < ClusterVersion::UPGRADES {
        counters.retain(|(actor, _)| *actor != ActorId::REGISTER);
    }

    // This comes after reading the counters, so that they are not reported if data was lost while they were read.
    if pair.store.recovery().sync_status(partition) != PartitionSyncStatus::Complete {
        return None;
    }

    Some(counters)
}
