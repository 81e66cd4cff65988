//! The replicas that a listing asks. Every partition belongs to one group, and a group's replicas vote on all of its keys.
//!
//! These groups of partitions have nothing to do with the [groups of keys](rondo_ring::KeyGroup).

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::{Epoch, Liveness, NodeId, PartitionCount, PartitionSet, TopologyMember, View};
use rondo_storage::versions::Object;
use smallvec::SmallVec;

use super::ListRequest;
use crate::bucket::QuorumKind;
use crate::plan::{Fallbacks, Plan, Purpose};
use crate::quorum::{Decision, Quorum};

/// The index of a group in its cover.
pub(super) type GroupId = usize;

/// The nodes to ask, each with the groups whose keys it is asked for.
pub(super) type NodeGroups = BTreeMap<NodeId, Vec<GroupId>>;

/// Partitions with the same replicas and the same state in this listing.
#[derive(Clone, Debug)]
struct Group {
    partitions: PartitionSet,
    /// The replicas, nearest first.
    replicas: SmallVec<NodeId, 7>,
    /// The replicas that were asked or failed. Votes are counted in a copy, because they change from key to key.
    quorum: Quorum,
    /// The nodes that do not vote.
    failed: SmallVec<NodeId, 2>,
    fallbacks: Fallbacks,
}

impl Group {
    fn fail(&mut self, node: NodeId) {
        self.quorum.fail(node);
        self.failed.push(node);
    }

    /// Whether a replica can still vote (C8).
    fn has_replica(&self) -> bool {
        self.replicas.iter().any(|replica| self.quorum.counts(*replica) && !self.failed.contains(replica))
    }

    /// A fallback for a replica that has failed, if the quorum cannot be met without one.
    fn next_fallback(&mut self) -> Option<NodeId> {
        let Self { replicas, quorum, .. } = &*self;
        let is_needed = !self.partitions.is_empty() && quorum.decision() == Decision::Impossible && self.has_replica();
        let replica =
            *replicas.iter().find(|&&replica| is_needed && quorum.has_failed(replica) && quorum.counts(replica))?;
        self.fallbacks.assign(replica, &mut self.quorum)
    }
}

/// The partitions that can have keys of the listing, in groups.
#[derive(Debug)]
pub(super) struct Cover {
    of: PartitionCount,
    /// The epoch of the topology that names the replicas.
    epoch: Epoch,
    /// A majority of the replicas of a key. While the bucket gets another N, that of the higher one.
    majority: usize,
    /// Sorted by id.
    down: Vec<NodeId>,
    groups: Vec<Group>,
}

impl Cover {
    /// Groups the partitions of one view, so a listing never mixes two layouts. A small cluster has few groups.
    pub(super) fn new(view: &Arc<View>, request: &ListRequest) -> Self {
        let (of, n, r) = (view.partitions(), view.replication(&request.bucket, request.n), request.r);
        let kind = if request.group().is_some() { request.quorum } else { QuorumKind::Strict };
        let mut by_replicas: BTreeMap<&[NodeId], GroupId> = BTreeMap::new();
        let mut groups: Vec<Group> = Vec::new();
        for partition in PartitionSet::of_group(of, request.group()).iter() {
            let token = of.tokens(partition).0;
            let group = *by_replicas.entry(view.replicas(token, n)).or_insert_with(|| {
                let Plan { read_set, quorum, .. } = Plan::new(view, token, n, Purpose::Read(r));
                let replicas = read_set.into_iter().map(|replica| replica.node).collect();
                let (failed, fallbacks) = (SmallVec::new(), Fallbacks::new(view, token, n, kind));
                groups.push(Group { partitions: PartitionSet::empty(of), replicas, quorum, failed, fallbacks });
                groups.len() - 1
            });
            groups[group].partitions.insert(partition);
        }
        let topology = view.topology();
        let is_down = |member: &&TopologyMember| view.liveness(member.id) == Liveness::Down;
        let down = topology.members().iter().filter(is_down).map(|member| member.id).collect();
        let majority = usize::from(n.before.max(n.after).get()).min(topology.members().len()) / 2 + 1;
        Self { of, epoch: topology.epoch(), majority, down, groups }
    }

    /// Returns the epoch of the topology that names the replicas.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn majority(&self) -> usize {
        self.majority
    }

    /// How many replicas must hold the same row, so that a read of its key could return it.
    pub(super) fn votes_for(&self, row: &Object) -> usize {
        let required = self.groups.iter().map(|group| usize::from(group.quorum.required())).max().unwrap_or(1);
        if row.register().is_some() { required.max(self.majority) } else { required }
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

    /// Selects the nearest replicas of every group until enough are asked, and records them as asked.
    pub(super) fn ask_as_needed(&mut self) -> NodeGroups {
        let mut asked = NodeGroups::new();
        for (id, group) in self.groups.iter_mut().enumerate() {
            for &node in &group.replicas {
                if group.quorum.wants(node) {
                    group.quorum.ask(node);
                    asked.entry(node).or_default().push(id);
                }
            }
        }
        asked
    }

    /// Selects one more replica for each of these groups, because a replica that was asked is slow.
    pub(super) fn ask_one_more(&mut self, groups: &[GroupId]) -> NodeGroups {
        let mut asked = NodeGroups::new();
        for &id in groups {
            let Group { replicas, quorum, .. } = &mut self.groups[id];
            if let Some(&node) = replicas.iter().find(|&&node| quorum.could_use(node)) {
                quorum.ask(node);
                asked.entry(node).or_default().push(id);
            }
        }
        asked
    }

    /// Selects fallbacks in place of failed replicas, until each quorum can be met again.
    pub(super) fn replace_failed(&mut self) -> NodeGroups {
        let mut asked = NodeGroups::new();
        for (id, group) in self.groups.iter_mut().enumerate() {
            while let Some(fallback) = group.next_fallback() {
                asked.entry(fallback).or_default().push(id);
            }
        }
        asked
    }

    /// Selects one more replica, because all that a listing waits for are late. If none is left, selects a fallback for each replica
    /// that has no vote of its own or of a fallback (C18).
    pub(super) fn replace_silent(&mut self, votes: impl Fn(NodeId, GroupId) -> bool) -> NodeGroups {
        let ids = Vec::from_iter((0..self.len()).filter(|&id| !self.groups[id].partitions.is_empty()));
        let mut asked = self.ask_one_more(&ids);
        if !asked.is_empty() {
            return asked;
        }
        for id in ids {
            let Group { replicas, quorum, fallbacks, .. } = &mut self.groups[id];
            let is_replaced = |replica| fallbacks.asked().iter().any(|&(node, of)| of == replica && votes(node, id));
            let silent =
                replicas.iter().copied().filter(|&replica| !votes(replica, id) && !is_replaced(replica)).collect();
            for (fallback, _) in fallbacks.pass_over(silent, quorum) {
                asked.entry(fallback).or_default().push(id);
            }
        }
        asked
    }

    /// Whether the node was asked for its hints.
    pub(super) fn is_fallback(&self, node: NodeId) -> bool {
        self.groups.iter().any(|group| group.fallbacks.replaced_replica(node).is_some())
    }

    /// Records that the node does not vote on these groups.
    pub(super) fn fail(&mut self, node: NodeId, groups: &[GroupId]) {
        groups.iter().for_each(|&group| self.groups[group].fail(node));
    }

    /// Moves the partitions of the group on which the node does not vote to a new group. Returns the id of that group,
    /// or `None` if there are no such partitions.
    pub(super) fn split(&mut self, group: GroupId, node: NodeId, lost: &PartitionSet) -> Option<GroupId> {
        let whole = &mut self.groups[group];
        let mut part = whole.clone();
        part.partitions = PartitionSet::empty(self.of);
        lost.iter().filter(|&partition| whole.partitions.contains(partition)).for_each(|p| part.partitions.insert(p));
        part.partitions.iter().for_each(|partition| whole.partitions.remove(partition));
        part.fail(node);
        (!part.partitions.is_empty()).then(|| {
            self.groups.push(part);
            self.groups.len() - 1
        })
    }

    /// Returns a group whose quorum can no longer be met.
    pub(super) fn lost(&self) -> Option<GroupId> {
        let impossible = |group: &Group| group.quorum.decision() == Decision::Impossible || !group.has_replica();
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
