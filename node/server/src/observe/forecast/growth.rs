//! Estimates how much each disk grows in a move of data. This is the arithmetic of the forecast, without I/O.
//!
//! A hash spreads the keys, so all partitions count as equally large. [`PartitionSizes::new`] derives their size from
//! the data on the disks. [`PartitionSizes::growth`] then compares the present replicas of each with its final ones,
//! and adds up what each member receives and gives up.
//!
//! Say one replica of a partition takes 1 GB, and the partition moves from A, B, C to A, B, D. Then D receives 1 GB,
//! and C gives up 1 GB. If D has room for only 0.4 GB and gives up nothing, it lacks 0.6 GB.
//!
//! The forecast calls `growth` twice: with the changes that were already requested, and with the *proposal* on top,
//! which is the change that an operator is asking about.

use std::collections::BTreeMap;

use rondo_api::reports::DiskSpace;
use rondo_ring::topology::Change;
use rondo_ring::{NodeId, Replication, ReplicationFactor, Topology};

/// The buckets that have the same N, and so the same replicas, both now and after the move.
///
/// A *resize* is a change of a bucket's N. Say a resize from 3 to 5 is under way, and an operator proposes 4. Then
/// `held` has 3 `before` and 5 `after`, `requested` is 5, and `proposed` is 4. Usually all of these are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BucketClass {
    /// Their N in the topology, according to which their data is stored now.
    pub(super) held: Replication,
    /// Their N in the catalogue. It differs from `held` until a resize has caught up with it.
    pub(super) requested: ReplicationFactor,
    /// Their N with the proposal.
    pub(super) proposed: ReplicationFactor,
}

impl BucketClass {
    pub(super) fn unchanged(n: ReplicationFactor) -> Self {
        Self { held: n.into(), requested: n, proposed: n }
    }
}

/// What a move does to the disk of one member, in estimated bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// The data that the member receives.
    pub received_bytes: u64,
    /// The data that the member gives up.
    pub given_bytes: u64,
    /// The bytes that moved data may add to its disk before it takes the space that is reserved for clients. `None` if
    /// that is unknown.
    pub room_bytes: Option<u64>,
    /// The room that the member lacks. 0 if the move fits, or if the room is unknown.
    pub missing_bytes: u64,
}

/// The data that moves to and from one member.
#[derive(Default)]
struct MovedBytes {
    received: f64,
    given: f64,
    /// The most that the member receives of any single partition.
    largest_partition: f64,
}

/// The estimated size of a partition, for each class of buckets.
pub(super) struct PartitionSizes<'a> {
    topology: &'a Topology,
    disks: BTreeMap<NodeId, DiskSpace>,
    /// The size of one replica of one partition.
    partition_bytes: BTreeMap<BucketClass, f64>,
}

impl<'a> PartitionSizes<'a> {
    /// Divides the data on the known disks among the partition replicas that they hold. `weights` are the relative
    /// sizes of the classes.
    ///
    /// Because the sizes come from real disks, they include indexes and compression. They also apply to the partitions
    /// of members whose disks are unknown.
    pub(super) fn new(
        topology: &'a Topology,
        disks: BTreeMap<NodeId, DiskSpace>,
        weights: BTreeMap<BucketClass, f64>,
    ) -> Self {
        // Count the replicas on the known disks, each with the weight of its class. A `read_set` has the replicas that
        // reads ask, and so those that have the data now.
        let mut held_weight = 0.0;
        for partition in topology.current().partitions().all() {
            for (class, weight) in &weights {
                let replicas = topology.placement(partition, class.held).read_set();
                let on_known_disks = replicas.iter().filter(|node| disks.contains_key(node)).count();
                held_weight += weight * on_known_disks as f64;
            }
        }

        // `arrived_bytes` belong to partitions that a member is still copying. Those were not counted above, so their
        // data is left out here too.
        let held_bytes: u64 = disks.values().map(|disk| disk.data_bytes.saturating_sub(disk.arrived_bytes)).sum();
        // For example, take a single class of weight 1, and 64 partitions with 3 replicas each on known disks.
        // `held_weight` is then 192, and one replica of one partition gets 1/192 of `held_bytes`.
        let bytes_per_weight = if held_weight > 0.0 { held_bytes as f64 / held_weight } else { 0.0 };

        let partition_bytes = weights.into_iter().map(|(class, weight)| (class, weight * bytes_per_weight)).collect();
        Self { topology, disks, partition_bytes }
    }

    /// The growth of each member until all moves have ended. `changes` are changes of the membership, such as a join.
    /// `n_of` selects the N that each class is to have: its `requested` or its `proposed`.
    pub(super) fn growth(
        &self,
        changes: &[Change],
        n_of: impl Fn(&BucketClass) -> ReplicationFactor,
    ) -> BTreeMap<NodeId, Growth> {
        // `held.changes()` is true while a resize is under way. That resize must finish before the next can lower N
        // again. So on the way from 3 over 5 to 4, the disks need room for N=5.
        let peak_n =
            |class: &BucketClass| if class.held.changes() { n_of(class).max(class.held.after) } else { n_of(class) };
        let n_max = self.partition_bytes.keys().map(peak_n).fold(self.topology.n(), ReplicationFactor::max);
        // The final layout: the replicas of each partition once all moves have ended.
        let goal = self.topology.goal_after(changes, n_max);

        let mut moved = BTreeMap::from_iter(self.disks.keys().map(|node| (*node, MovedBytes::default())));
        for partition in goal.partitions().all() {
            let mut received = BTreeMap::<NodeId, f64>::new();

            for (class, bytes) in &self.partition_bytes {
                let old_replicas = self.topology.placement(partition, class.held).read_set();

                // The layout lists the replicas for the highest N. A class uses as many of them as its own N says.
                let listed = goal.replicas(partition);
                let replica_count = listed.len().min(peak_n(class).get().into());
                let new_replicas = &listed[..replica_count];

                for node in new_replicas.iter().filter(|node| !old_replicas.contains(node)) {
                    *received.entry(*node).or_default() += bytes;
                }
                for node in old_replicas.iter().filter(|node| !new_replicas.contains(node)) {
                    moved.entry(*node).or_default().given += bytes;
                }
            }

            for (node, bytes) in received {
                let of_node = moved.entry(node).or_default();
                of_node.received += bytes;
                of_node.largest_partition = of_node.largest_partition.max(bytes);
            }
        }

        moved.into_iter().map(|(node, moved)| (node, moved.growth_of(self.disks.get(&node)))).collect()
    }
}

impl MovedBytes {
    /// Compares the data that moves with the room on the member's disk, if that is known.
    fn growth_of(&self, disk: Option<&DiskSpace>) -> Growth {
        let received_bytes = self.received.round() as u64;
        let given_bytes = self.given.round() as u64;
        let mut growth = Growth { received_bytes, given_bytes, room_bytes: None, missing_bytes: 0 };

        let Some(disk) = disk else { return growth };
        let Some(room_bytes) = disk.room_bytes else { return growth };
        // The room is negative if the disk is already fuller than moves may make it. That is reported as 0.
        growth.room_bytes = Some(u64::try_from(room_bytes).unwrap_or(0));

        // A full disk does not hold up a move that brings it nothing.
        let still_to_arrive = received_bytes.saturating_sub(disk.arrived_bytes);
        if still_to_arrive == 0 {
            return growth;
        }

        // The data that a member gives up makes room, but only after it was copied elsewhere. Two full members that
        // swap partitions would wait for each other for ever, so each needs room for at least one partition.
        let net_growth = still_to_arrive.saturating_sub(given_bytes);
        let one_partition = still_to_arrive.min(self.largest_partition as u64);
        let needed_bytes = net_growth.max(one_partition);

        // If the room suffices, the difference is negative, and becomes 0.
        growth.missing_bytes = u64::try_from(i128::from(needed_bytes) - i128::from(room_bytes)).unwrap_or(0);
        growth
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::topology::{Role, TopologyFacts};
    use rondo_ring::{PartitionCount, TopologyMember};

    fn n(n: u8) -> ReplicationFactor {
        ReplicationFactor::new(n).unwrap()
    }

    /// Four members and N = 3, so each has 12 of the 16 partitions.
    fn topology() -> Topology {
        let member = |id| TopologyMember {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: "a".into(),
            weight: 1,
            role: Role::Normal,
        };
        Topology::bootstrap((1..=4).map(member).collect(), PartitionCount::new(16).unwrap(), n(3)).unwrap()
    }

    /// The first members, each with 1,200 bytes of data and this room.
    fn disks(rooms: &[i64]) -> BTreeMap<NodeId, DiskSpace> {
        let disk = |room| DiskSpace { data_bytes: 1_200, arrived_bytes: 0, room_bytes: Some(room) };
        (1..).map(NodeId).zip(rooms.iter().copied().map(disk)).collect()
    }

    fn missing(disks: BTreeMap<NodeId, DiskSpace>, classes: &[(BucketClass, f64)], changes: &[Change]) -> Vec<u64> {
        let topology = topology();
        let estimate = PartitionSizes::new(&topology, disks, classes.iter().copied().collect());
        estimate.growth(changes, |class| class.proposed).values().map(|growth| growth.missing_bytes).collect()
    }

    fn all_alike() -> [(BucketClass, f64); 1] {
        [(BucketClass::unchanged(n(3)), 1.0)]
    }

    #[test]
    fn each_member_needs_room_for_its_share_of_one_that_leaves() {
        let leave = [Change::Leave(NodeId(4))];
        assert_eq!(missing(disks(&[400, 399, -50, -50]), &all_alike(), &leave), [0, 1, 450, 0]);
        assert_eq!(missing(disks(&[-50; 4]), &all_alike(), &[]), [0; 4], "nothing moves");
    }

    #[test]
    fn the_data_of_a_dead_member_is_estimated_from_the_others() {
        assert_eq!(missing(disks(&[100; 3]), &all_alike(), &[Change::Remove(NodeId(4))]), [300, 300, 300, 0]);
    }

    #[test]
    fn a_member_whose_disk_is_unknown_lacks_nothing() {
        assert_eq!(missing(disks(&[100; 3]), &all_alike(), &[Change::Leave(NodeId(1))]), [0, 300, 300, 0]);
    }

    #[test]
    fn what_has_arrived_needs_no_more_room() {
        let mut disks = disks(&[0; 4]);
        disks.insert(NodeId(1), DiskSpace { data_bytes: 1_350, arrived_bytes: 150, room_bytes: Some(0) });
        assert_eq!(missing(disks, &all_alike(), &[Change::Leave(NodeId(4))]), [250, 400, 400, 0]);
    }

    #[test]
    fn only_the_bucket_that_gets_a_higher_n_grows() {
        let same = BucketClass::unchanged(n(3));
        let classes = |proposed| [(same, 3.0), (BucketClass { proposed: n(proposed), ..same }, 1.0)];
        assert_eq!(missing(disks(&[40; 4]), &classes(4), &[]), [60; 4]);
        assert_eq!(missing(disks(&[-40; 4]), &classes(1), &[]), [0; 4]);
    }

    #[test]
    fn a_resize_that_is_under_way_needs_room_although_a_lower_n_is_requested() {
        let factors = BTreeMap::from([("b".to_owned(), Replication { before: n(3), after: n(4) })]);
        let topology = topology().advance(&TopologyFacts { factors, ..TopologyFacts::default() }).unwrap();
        let class = BucketClass { held: topology.replication("b", n(3)), ..BucketClass::unchanged(n(3)) };

        let estimate = PartitionSizes::new(&topology, disks(&[100; 4]), BTreeMap::from([(class, 1.0)]));
        assert_eq!(estimate.growth(&[], |class| class.requested)[&NodeId(1)].missing_bytes, 300);
    }
}
