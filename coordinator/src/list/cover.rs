//! The owners that a listing asks. Every partition belongs to one group, and a group's owners vote on all of its keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::{
    Epoch, Liveness, NodeId, PartitionCount, PartitionId, PartitionSet, Replication, TopologyMember, View,
};
use smallvec::SmallVec;

use crate::consistency_level::ConsistencyLevel;
use crate::plan::{Plan, Purpose};
use crate::quorum::{Decision, Quorum};

/// The index of a group in its cover.
pub(super) type GroupId = usize;

/// The nodes to ask, each with the groups whose keys it is asked for.
pub(super) type NodeGroups = BTreeMap<NodeId, Vec<GroupId>>;

/// Partitions with the same owners and the same state in this listing.
#[derive(Clone, Debug)]
struct Group {
    partitions: PartitionSet,
    /// The owners, nearest first.
    owners: SmallVec<[NodeId; 7]>,
    /// The owners that were asked or failed. Votes are counted in a copy, because they change from key to key.
    quorum: Quorum,
}

/// All partitions, in groups.
#[derive(Debug)]
pub(super) struct Cover {
    of: PartitionCount,
    /// The epoch of the topology that names the owners.
    epoch: Epoch,
    /// Sorted by id.
    down: Vec<NodeId>,
    groups: Vec<Group>,
}

impl Cover {
    /// Groups the partitions of one view, so a listing never mixes two layouts. A small cluster has few groups.
    pub(super) fn new(view: &Arc<View>, n: Replication, r: ConsistencyLevel) -> Self {
        let of = view.partitions();
        let mut by_owners: BTreeMap<&[NodeId], GroupId> = BTreeMap::new();
        let mut groups: Vec<Group> = Vec::new();
        for partition in (0..of.get()).map(PartitionId) {
            let token = of.tokens(partition).0;
            let group = *by_owners.entry(view.owners(token, n)).or_insert_with(|| {
                let Plan { read_set, quorum, .. } = Plan::new(view, token, n, Purpose::Read(r));
                let owners = read_set.into_iter().map(|owner| owner.node).collect();
                groups.push(Group { partitions: PartitionSet::empty(of), owners, quorum });
                groups.len() - 1
            });
            groups[group].partitions.insert(partition);
        }
        let topology = view.topology();
        let is_down = |member: &&TopologyMember| view.liveness(member.id) == Liveness::Down;
        let down = topology.members().iter().filter(is_down).map(|member| member.id).collect();
        Self { of, epoch: topology.epoch(), down, groups }
    }

    /// Returns the epoch of the topology that names the owners.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns Q.
    pub(super) fn of(&self) -> PartitionCount {
        self.of
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.down.binary_search(&node).is_ok()
    }

    /// Returns the number of groups. Groups are never removed.
    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }

    /// Returns the partitions of these groups.
    pub(super) fn partitions(&self, groups: &[GroupId]) -> PartitionSet {
        let mut all = PartitionSet::empty(self.of);
        for &group in groups {
            self.groups[group].partitions.iter().for_each(|partition| all.insert(partition));
        }
        all
    }

    /// Selects the nearest owners of every group until enough are asked, and records them as asked.
    pub(super) fn ask_as_needed(&mut self) -> NodeGroups {
        let mut asked = NodeGroups::new();
        for (id, group) in self.groups.iter_mut().enumerate() {
            for &node in &group.owners {
                if group.quorum.wants(node) {
                    group.quorum.ask(node);
                    asked.entry(node).or_default().push(id);
                }
            }
        }
        asked
    }

    /// Selects one more owner for each of these groups, because an owner that was asked is slow.
    pub(super) fn ask_one_more(&mut self, groups: &[GroupId]) -> NodeGroups {
        let mut asked = NodeGroups::new();
        for &id in groups {
            let Group { owners, quorum, .. } = &mut self.groups[id];
            if let Some(&node) = owners.iter().find(|&&node| quorum.could_use(node)) {
                quorum.ask(node);
                asked.entry(node).or_default().push(id);
            }
        }
        asked
    }

    /// Records that the node does not vote on these groups.
    pub(super) fn fail(&mut self, node: NodeId, groups: &[GroupId]) {
        groups.iter().for_each(|&group| self.groups[group].quorum.fail(node));
    }

    /// Moves the partitions of the group on which the node does not vote to a new group. Returns the id of that group,
    /// or `None` if there are no such partitions.
    pub(super) fn split(&mut self, group: GroupId, node: NodeId, lost: &PartitionSet) -> Option<GroupId> {
        let whole = &mut self.groups[group];
        let mut part = whole.clone();
        part.partitions = PartitionSet::empty(self.of);
        lost.iter().filter(|&partition| whole.partitions.contains(partition)).for_each(|p| part.partitions.insert(p));
        part.partitions.iter().for_each(|partition| whole.partitions.remove(partition));
        part.quorum.fail(node);
        (!part.partitions.is_empty()).then(|| {
            self.groups.push(part);
            self.groups.len() - 1
        })
    }

    /// Returns a group whose quorum can no longer be met.
    pub(super) fn lost(&self) -> Option<GroupId> {
        let impossible = |group: &Group| group.quorum.decision() == Decision::Impossible;
        self.groups.iter().position(|group| !group.partitions.is_empty() && impossible(group))
    }

    /// Returns the tally of a group.
    pub(super) fn quorum(&self, group: GroupId) -> &Quorum {
        &self.groups[group].quorum
    }

    /// Returns a copy of the group's tally to count votes in, or `None` for a group without partitions, which needs
    /// none.
    pub(super) fn tally(&self, group: GroupId) -> Option<Quorum> {
        let Group { partitions, quorum, .. } = &self.groups[group];
        (!partitions.is_empty()).then(|| quorum.clone())
    }
}
