//! Works out which partitions have to move after a change of members, of N or of the replica slots.
//!
//! [`Topology::plan_moves`] computes the next layout, and is called whenever the voters carry out such a change.
//! [`Topology::plan`] and [`Topology::goal_after`] do the same on a copy, to preview a change.
//!
//! A partition moves from its replicas in the layout `current` to those in `next`, through four [phases](Phase): `Old`,
//! `Filling` (the new replicas copy the data), `Filled` (reads have switched to them, but writes still need both sets)
//! and `New`. The *goal* is `next` or, if nothing moves, `current`.
//!
//! The hard case is a change that arrives while partitions are still moving. Say a partition is moving from the
//! replicas abc to abd, and the new plan wants abe:
//!
//! ```text
//! its phase        what `plan_moves` does                                   its move afterwards
//! Old, Filling     cancels the move, since reads still go to abc            abc -> abe, in `Old`
//! Filled           lets the move finish first, since reads go to abd        abc -> abd, in `Filled`
//! New              makes abd the partition's replicas in `current`          abd -> abe, in `Old`
//! ```
//!
//! A copy in `Filling` goes on if the new plan still wants abd.
//!
//! A *resize*, which changes the N of a bucket, takes every partition through the phases too. `resizes.pending` has the
//! partitions that have yet to finish it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Change, ChangeRefused, Phase, Topology, TopologyMember};
use crate::ids::{NodeId, PartitionId, ReplicationFactor};
use crate::layout::{Layout, Member, first_n, without};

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
    /// The number of partitions in which the node would become a replica of some buckets.
    pub receives: usize,
    /// The number of partitions in which the node would stop being a replica of some buckets.
    pub gives: usize,
    /// The number of partitions of which the node would be a replica in the end.
    pub owns: usize,
}

impl Topology {
    /// Returns what would move after these changes, including the moves that are already under way. `factors` has the N
    /// of every bucket to consider. Returns an error if a change is refused.
    pub fn plan(&self, changes: &[Change], factors: &BTreeSet<ReplicationFactor>) -> Result<Plan, ChangeRefused> {
        let mut planned = self.clone();
        for change in departures_last(changes) {
            planned.apply(change)?;
        }

        planned.plan_moves();
        Ok(planned.count_moves(factors))
    }

    /// The layout to which the partitions would move after these changes, with an N of at least `n`. Changes that are
    /// refused are left out, as the voters would leave them out.
    pub fn goal_after(&self, changes: &[Change], n: ReplicationFactor) -> Arc<Layout> {
        let mut planned = self.clone();
        for change in departures_last(changes) {
            _ = planned.apply(change);
        }

        planned.n = planned.n.max(n);
        planned.plan_moves();
        planned.goal().clone()
    }

    /// Counts the partitions that each member receives and gives up.
    ///
    /// Each N is looked at separately, because a bucket uses only the first N replicas. So a bucket can move even if
    /// only the order of the partition's replicas changes.
    fn count_moves(&self, factors: &BTreeSet<ReplicationFactor>) -> Plan {
        let mut received = BTreeSet::new();
        let mut given = BTreeSet::new();
        for partition in self.partitions() {
            let (all_old, all_new) = self.old_and_new_replicas(partition);
            for &n in factors {
                let old = first_n(all_old, n);
                let new = first_n(all_new, n);
                // `without(a, b)` is the nodes of `a` that are not in `b`.
                received.extend(without(new, old).into_iter().map(|node| (node, partition)));
                given.extend(without(old, new).into_iter().map(|node| (node, partition)));
            }
        }

        let nodes = self.members.iter().map(|member| NodePlan {
            node: member.id,
            receives: count_partitions(&received, member.id),
            gives: count_partitions(&given, member.id),
            owns: self.goal().owned_partitions(member.id),
        });
        Plan { nodes: nodes.collect() }
    }

    /// Computes `next` for the present members, starting from where the data is.
    ///
    /// Moves that are under way are finished, continued or cancelled, so that every partition still moves from one set
    /// of replicas to one other, and no request needs three.
    pub(super) fn plan_moves(&mut self) {
        let previous_goal = self.goal().clone();

        // Plan from where the data is: on the new replicas for partitions from `Filled` on, and otherwise on the old
        // ones. This must come first, because the next step replaces `current`.
        let data_layout = self.layout_switching_at(Phase::Filled);

        // The moves that have ended become part of `current`.
        self.current = self.layout_switching_at(Phase::New);
        self.resizes.pending.retain(|partition| self.phases.get(usize::from(partition.0)) != Some(&Phase::New));

        let successor = self.successor_of(&data_layout);
        let next = self.pin_filled_partitions(successor, &previous_goal);

        let phase_in_new_plan = |partition| match self.phase(partition) {
            // The partition finishes its move first.
            Phase::Filled => Phase::Filled,
            // The copies in progress are still needed.
            Phase::Filling if next.replicas(partition) == previous_goal.replicas(partition) => Phase::Filling,
            // Cancelling a move in `Filling` is safe, because reads have asked the old replicas all the time.
            _ => Phase::Old,
        };
        self.phases = self.partitions().map(phase_in_new_plan).collect();
        self.next = Some(next);

        self.end_if_nothing_moves();
    }

    /// The layout in which a partition has its replicas from `next` if it has reached `phase`, and otherwise those from
    /// `current`.
    fn layout_switching_at(&self, phase: Phase) -> Arc<Layout> {
        let Some(next) = &self.next else { return self.current.clone() };
        let has_switched = |partition: PartitionId| self.phase(partition) >= phase;

        // If the result equals one of the two layouts, that layout itself is returned.
        if self.partitions().all(|partition| has_switched(partition) || !self.changes_replicas(partition)) {
            return next.clone();
        }
        if !self.partitions().any(has_switched) {
            return self.current.clone();
        }

        Arc::new(self.current.mixed(next, self.all_layout_members(), has_switched))
    }

    /// A balanced layout for the members that stay, which differs as little as possible from `layout`. Returns `layout`
    /// itself if nothing changes.
    fn successor_of(&self, layout: &Arc<Layout>) -> Arc<Layout> {
        // Layouts have epochs of their own, apart from the topology's. The new one must be above all that are in use.
        let latest_epoch = layout.epoch().max(self.goal().epoch()).max(self.current.epoch());
        let members = self.normal_layout_members();
        // `places` assigns the replica slots to regions.
        let successor = layout.successor_with(latest_epoch.next_layout(), members, self.n, &self.places);

        if successor.same_table(layout) { layout.clone() } else { Arc::new(successor) }
    }

    /// Returns `planned`, except that the partitions in `Filled` keep the replicas to which they are already moving.
    fn pin_filled_partitions(&self, planned: Arc<Layout>, previous_goal: &Layout) -> Arc<Layout> {
        let is_filled = |partition: PartitionId| self.phase(partition) == Phase::Filled;
        if !self.partitions().any(is_filled) {
            return planned;
        }

        // `mixed` takes a partition's replicas from `previous_goal` if `is_filled`, and otherwise from `planned`.
        Arc::new(planned.mixed(previous_goal, self.all_layout_members(), is_filled))
    }

    /// The members that are neither leaving nor lost, in the form that a layout needs.
    pub(super) fn normal_layout_members(&self) -> Vec<Member> {
        self.members.iter().filter(|member| member.is_normal()).map(TopologyMember::to_layout_member).collect()
    }

    /// All members, in the form that a layout needs.
    pub(super) fn all_layout_members(&self) -> Vec<Member> {
        self.members.iter().map(TopologyMember::to_layout_member).collect()
    }

    /// Makes `next` the only layout if no partition has to move.
    fn end_if_nothing_moves(&mut self) {
        if !self.partitions().any(|partition| self.needs_move(partition)) {
            self.current = self.goal().clone();
            self.next = None;
            self.phases.clear();
        }
    }

    /// Whether a partition goes through the phases, because its replicas change or a bucket gets another N.
    pub(super) fn needs_move(&self, partition: PartitionId) -> bool {
        self.changes_replicas(partition) || self.is_resize_pending(partition)
    }

    /// Whether the replicas of a partition, or their order, differ between the two layouts.
    fn changes_replicas(&self, partition: PartitionId) -> bool {
        let (old, new) = self.old_and_new_replicas(partition);
        old != new
    }
}

/// The number of partitions that are paired with `node`.
fn count_partitions(pairs: &BTreeSet<(NodeId, PartitionId)>, node: NodeId) -> usize {
    pairs.range((node, PartitionId(0))..=(node, PartitionId(u16::MAX))).count()
}

/// Puts the changes that take members away last, because they may be allowed only after other members have joined.
pub(super) fn departures_last(changes: &[Change]) -> Vec<&Change> {
    let mut changes: Vec<&Change> = changes.iter().collect();
    changes.sort_by_key(|change| matches!(change, Change::Leave(_) | Change::Remove(_)));
    changes
}
