//! How much each disk grows in a move. A hash spreads the keys, so all partitions count as equally large.

use std::collections::BTreeMap;

use rondo_api::reports::DiskSpace;
use rondo_ring::topology::Change;
use rondo_ring::{NodeId, Replication, ReplicationFactor, Topology};

/// Buckets that have the same replicas, now and later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BucketClass {
    /// Their N in the topology.
    pub(super) held: Replication,
    /// Their N in the catalogue, which a resize may have yet to reach.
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
    /// What it gets.
    pub received_bytes: u64,
    /// What it gives up.
    pub given_bytes: u64,
    /// What copies may add to it now. `None` if that is unknown.
    pub room_bytes: Option<u64>,
    /// The room that it lacks. 0 if the move fits, or if the room is unknown.
    pub missing_bytes: u64,
}

#[derive(Default)]
struct Traffic {
    received: f64,
    given: f64,
    /// The largest part of one partition that the member gets.
    largest: f64,
}

/// The sizes of the partitions, as the disks show them.
pub(super) struct Estimate<'a> {
    topology: &'a Topology,
    disks: BTreeMap<NodeId, DiskSpace>,
    /// The size of one replica of a partition.
    partition_bytes: BTreeMap<BucketClass, f64>,
}

impl<'a> Estimate<'a> {
    /// Divides the data on the known disks by what they hold. So the sizes include indexes and compression, and also the
    /// partitions of members whose disks are unknown. `weights` are the relative sizes of the classes.
    pub(super) fn new(
        topology: &'a Topology,
        disks: BTreeMap<NodeId, DiskSpace>,
        mut weights: BTreeMap<BucketClass, f64>,
    ) -> Self {
        let mut held_weight = 0.0;
        for partition in topology.current().partitions().all() {
            for (class, weight) in &weights {
                let replicas = topology.placement(partition, class.held).read_set();
                held_weight += weight * replicas.iter().filter(|node| disks.contains_key(node)).count() as f64;
            }
        }

        let held_bytes: u64 = disks.values().map(|disk| disk.data_bytes.saturating_sub(disk.arrived_bytes)).sum();
        let scale = if held_weight > 0.0 { held_bytes as f64 / held_weight } else { 0.0 };
        weights.values_mut().for_each(|weight| *weight *= scale);
        Self { topology, disks, partition_bytes: weights }
    }

    /// The growth of each member until all moves have ended, with these changes and this N for each class.
    pub(super) fn growth(
        &self,
        changes: &[Change],
        n_of: impl Fn(&BucketClass) -> ReplicationFactor,
    ) -> BTreeMap<NodeId, Growth> {
        // A resize that is under way has to end before the next one can lower N again.
        let n_of =
            |class: &BucketClass| if class.held.changes() { n_of(class).max(class.held.after) } else { n_of(class) };
        let n_max = self.partition_bytes.keys().map(n_of).fold(self.topology.n(), ReplicationFactor::max);
        let goal = self.topology.goal_after(changes, n_max);

        let mut traffic = BTreeMap::from_iter(self.disks.keys().map(|node| (*node, Traffic::default())));
        for partition in goal.partitions().all() {
            let mut received = BTreeMap::<NodeId, f64>::new();
            for (class, bytes) in &self.partition_bytes {
                let before = self.topology.placement(partition, class.held).read_set();
                let after = goal.replicas(partition);
                let after = &after[..after.len().min(n_of(class).get().into())];
                for node in after.iter().filter(|node| !before.contains(node)) {
                    *received.entry(*node).or_default() += bytes;
                }
                for node in before.iter().filter(|node| !after.contains(node)) {
                    traffic.entry(*node).or_default().given += bytes;
                }
            }

            for (node, bytes) in received {
                let traffic = traffic.entry(node).or_default();
                traffic.received += bytes;
                traffic.largest = traffic.largest.max(bytes);
            }
        }

        traffic.into_iter().map(|(node, traffic)| (node, traffic.on(self.disks.get(&node)))).collect()
    }
}

impl Traffic {
    fn on(&self, disk: Option<&DiskSpace>) -> Growth {
        let (received_bytes, given_bytes) = (self.received.round() as u64, self.given.round() as u64);
        let mut growth = Growth { received_bytes, given_bytes, room_bytes: None, missing_bytes: 0 };
        let Some(&DiskSpace { arrived_bytes, room_bytes: Some(room_bytes), .. }) = disk else { return growth };
        growth.room_bytes = Some(u64::try_from(room_bytes).unwrap_or(0));

        // A full disk does not hold up a move that brings it nothing.
        let left = received_bytes.saturating_sub(arrived_bytes);
        if left == 0 {
            return growth;
        }

        // What a member gives up makes room. But two full members could not swap, so one partition must fit in any case.
        let needed = left.saturating_sub(given_bytes).max(left.min(self.largest as u64));
        growth.missing_bytes = u64::try_from(i128::from(needed) - i128::from(room_bytes)).unwrap_or(0);
        growth
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::topology::{Facts, Role};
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
        let estimate = Estimate::new(&topology, disks, classes.iter().copied().collect());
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
        let topology = topology().advance(&Facts { factors, ..Facts::default() }).unwrap();
        let class = BucketClass { held: topology.replication("b", n(3)), ..BucketClass::unchanged(n(3)) };

        let estimate = Estimate::new(&topology, disks(&[100; 4]), BTreeMap::from([(class, 1.0)]));
        assert_eq!(estimate.growth(&[], |class| class.requested)[&NodeId(1)].missing_bytes, 300);
    }
}
