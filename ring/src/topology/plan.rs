//! What moves after a change of the members.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::placement::without;
use super::{Change, ChangeRefused, Phase, Topology, TopologyMember};
use crate::ids::{NodeId, PartitionId, ReplicationFactor};
use crate::layout::{Layout, Member};

/// What a change would move, for an operator who decides on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Each member, sorted by id.
    pub nodes: Vec<NodePlan>,
}

/// What a change would move to and from one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodePlan {
    /// The node.
    pub node: NodeId,
    /// The number of partitions of which the node would get buckets.
    pub receives: usize,
    /// The number of partitions of which the node would give buckets up.
    pub gives: usize,
    /// The number of partitions that the node would own in the end.
    pub owns: usize,
}

impl Topology {
    /// Returns what these changes would move of buckets with these `factors`, together with what moves already. Returns an error
    /// if one is refused.
    pub fn plan(&self, changes: &[Change], factors: &BTreeSet<ReplicationFactor>) -> Result<Plan, ChangeRefused> {
        let mut planned = self.clone();
        in_order(changes).into_iter().try_for_each(|change| planned.apply(change))?;
        planned.plan_moves();
        Ok(planned.moves_of(factors))
    }

    /// The layout to which the partitions would move with these changes, in a table for at least `n` replicas. Changes that
    /// are refused are left out, as the voters would leave them out.
    pub fn goal_after(&self, changes: &[Change], n: ReplicationFactor) -> Arc<Layout> {
        let mut planned = self.clone();
        for change in in_order(changes) {
            _ = planned.apply(change);
        }

        planned.n = planned.n.max(n);
        planned.plan_moves();
        planned.goal().clone()
    }

    /// A bucket has only the first replicas. So it can move although the same nodes own the partition.
    fn moves_of(&self, factors: &BTreeSet<ReplicationFactor>) -> Plan {
        let (mut received, mut given) = (BTreeSet::new(), BTreeSet::new());
        for (partition, &n) in self.partitions().flat_map(|partition| factors.iter().map(move |n| (partition, n))) {
            let [old, new] = <[_; 2]>::from(self.replicas(partition)).map(|row| &row[..row.len().min(n.get().into())]);
            received.extend(without(new, old).into_iter().map(|node| (node, partition)));
            given.extend(without(old, new).into_iter().map(|node| (node, partition)));
        }
        let count = |of: &BTreeSet<_>, node| of.range((node, PartitionId(0))..=(node, PartitionId(u16::MAX))).count();
        let plan = |m: &TopologyMember| NodePlan {
            node: m.id,
            receives: count(&received, m.id),
            gives: count(&given, m.id),
            owns: self.goal().owned_partitions(m.id),
        };
        Plan { nodes: self.members.iter().map(plan).collect() }
    }

    /// Computes `next` for the present members, from where the data is.
    ///
    /// A partition in `Filled` ends its move first, so `next` keeps its new replicas. A partition in `Filling` goes back
    /// to `Old`, unless its new replicas stay the same: reads asked the old replicas all the time. If some partitions have
    /// moved and others have not, `current` becomes a mix of the two tables. So every partition still moves from one
    /// set of replicas to one other, and no request needs three.
    pub(super) fn plan_moves(&mut self) {
        let (before, held) = (self.goal().clone(), self.table(Phase::Filled));
        self.current = self.table(Phase::New);
        self.resizes.pending.retain(|partition| self.phases.get(usize::from(partition.0)) != Some(&Phase::New));
        let planned = self.pinned(self.table_after(&held), &before);
        let phase = |partition| match self.phase(partition) {
            Phase::Filled => Phase::Filled,
            Phase::Filling if planned.replicas(partition) == before.replicas(partition) => Phase::Filling,
            _ => Phase::Old,
        };
        self.phases = self.partitions().map(phase).collect();
        self.next = Some(planned);
        self.end_if_nothing_moves();
    }

    /// The table in which partitions have the replicas of `next` if they have reached the phase `moved`.
    fn table(&self, moved: Phase) -> Arc<Layout> {
        let of_next = |partition: &PartitionId| self.phase(*partition) >= moved;
        match &self.next {
            Some(next) if self.partitions().all(|p| of_next(&p) || !self.changes_hands(p)) => next.clone(),
            Some(next) if self.partitions().any(|p| of_next(&p)) => {
                Arc::new(self.current.mixed(next, self.members_in_layout(), |p| of_next(&p)))
            }
            _ => self.current.clone(),
        }
    }

    /// The successor of `held` with the present members, or `held` itself if nothing changes.
    fn table_after(&self, held: &Arc<Layout>) -> Arc<Layout> {
        let epoch = held.epoch().max(self.goal().epoch()).max(self.current.epoch());
        let successor = held.replanned(epoch.next_layout(), self.normal_in_layout(), self.n, &self.places);
        if successor.same_table(held) { held.clone() } else { Arc::new(successor) }
    }

    /// Gives the partitions in `Filled` the replicas that they had `before`.
    fn pinned(&self, planned: Arc<Layout>, before: &Layout) -> Arc<Layout> {
        let filled = |partition: PartitionId| self.phase(partition) == Phase::Filled;
        if !self.partitions().any(filled) {
            return planned;
        }
        Arc::new(planned.mixed(before, self.members_in_layout(), filled))
    }

    pub(super) fn normal_in_layout(&self) -> Vec<Member> {
        self.members.iter().filter(|m| m.is_normal()).map(TopologyMember::in_layout).collect()
    }

    fn members_in_layout(&self) -> Vec<Member> {
        self.members.iter().map(TopologyMember::in_layout).collect()
    }

    /// Makes `next` the only layout if each partition has the same replicas in both.
    fn end_if_nothing_moves(&mut self) {
        if !self.partitions().any(|partition| self.moves(partition)) {
            self.current = self.goal().clone();
            self.next = None;
            self.phases.clear();
        }
    }

    /// Whether a partition goes through the phases.
    pub(super) fn moves(&self, partition: PartitionId) -> bool {
        self.changes_hands(partition) || self.is_resize_pending(partition)
    }

    /// Whether the replicas of a partition, or their order, differ between the two layouts.
    fn changes_hands(&self, partition: PartitionId) -> bool {
        let (old, new) = self.replicas(partition);
        old != new
    }
}

/// Puts the changes that add members first, because they allow others to leave.
pub(super) fn in_order(changes: &[Change]) -> Vec<&Change> {
    let mut changes: Vec<&Change> = changes.iter().collect();
    changes.sort_by_key(|change| matches!(change, Change::Leave(_) | Change::Remove(_)));
    changes
}
