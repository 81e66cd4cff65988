//! The next decision: one step of all moves.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::changes::Change;
use super::plan::in_order;
use super::{Handover, Phase, Replication, Role, Topology, TopologyMember};
use crate::ids::{Epoch, NodeId, PartitionId, ReplicationFactor};

/// What the driver knows when it computes the next topology. Outdated facts delay a move, but never break it.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The requested changes, in any order. Those that are refused or carried out already change nothing.
    pub changes: Vec<Change>,
    /// Who requested the changes, for the event history.
    pub requested_by: String,
    /// The members that are down.
    pub down: BTreeSet<NodeId>,
    /// For each member the topology that it has installed: it refuses operations that were planned with older ones, and
    /// has carried out those that it accepted before. A member receives partitions only once it is listed here.
    pub installed: BTreeMap<NodeId, Epoch>,
    /// The leaving members that have hints, or still take some.
    pub with_hints: BTreeSet<NodeId>,
    /// The copies that are complete.
    pub complete: BTreeSet<Copied>,
    /// The buckets that may need a resize: the N with which each began, and the N that it is to have.
    pub factors: BTreeMap<String, Replication>,
    /// Those of them that began with the [default](super::FirstN::Default), if that has ever changed.
    pub began_with_default: BTreeSet<String>,
    /// Every N that a bucket has. No change may give up most of its replicas.
    pub factors_in_force: BTreeSet<ReplicationFactor>,
    /// For each member the [resize](Topology::shedding) whose rows it has removed.
    pub shed: BTreeMap<NodeId, Epoch>,
}

/// A complete copy of a partition: the receiver has merged everything that its sources held after they had installed
/// the topology `since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Copied {
    /// The node that copied the partition.
    pub receiver: NodeId,
    /// The partition.
    pub partition: PartitionId,
    /// The epoch in the partition's [`Placement`](super::Placement) while it was copied. It tells a copy from one for
    /// an earlier move.
    pub since: Epoch,
}

impl Facts {
    /// Whether the nodes that a handover needs are up.
    fn permit(&self, handover: &Handover) -> bool {
        !self.down.contains(&handover.receiver) && handover.sources.iter().all(|source| !self.down.contains(source))
    }

    fn have_installed(&self, nodes: &[NodeId], epoch: Epoch) -> bool {
        nodes.iter().all(|node| self.installed.get(node).is_some_and(|installed| *installed >= epoch))
    }
}

impl Topology {
    /// The usual number of partitions in `Filling` with the same receiver. It copies fewer at a time. The others wait, so
    /// that it has something to do while the voters decide on those that it has copied.
    pub const FILLING_USUAL: usize = 32;
    /// A fast receiver gets four partitions for each of its own in `Filled`, and at most this many. A slow one should not
    /// have so many, because their writes go to one more node.
    pub const FILLING_MAX: usize = 128;

    /// Computes the topology that the voters should decide on next. Returns `None` if these facts change nothing.
    ///
    /// The result depends only on this topology and the facts. Repeated with new facts, it ends in a topology without
    /// moves whose layout has the invariants R1 to R8.
    pub fn advance(&self, facts: &Facts) -> Option<Self> {
        let is_at_rest = !self.is_changing() && !self.is_resize_due(facts) && !self.are_voters_due(&facts.down);
        if facts.changes.is_empty() && is_at_rest {
            return None;
        }
        let mut new = self.clone();
        new.change_members(facts);
        let has_other_members = new.members != self.members || new.places != self.places;
        if has_other_members || new.n != self.n {
            new.plan_moves();
        }
        new.withdraw_resize(facts);
        new.end_phases(facts);
        if new.needs_plan() {
            new.plan_moves();
        }
        new.end_resize(facts);
        if new.is_resize_due(facts) {
            new.begin_resize(facts);
        }
        new.begin_moves(facts);
        if has_other_members || new.are_voters_due(&facts.down) {
            new.choose_voters(&facts.down);
        }
        // A member that leaves must know that it was asked to, and not removed, before it is none any more. It also stays
        // while it has hints or is down, because its hints may be the only copies of writes.
        let may_have_hints = |id: &NodeId| facts.down.contains(id) || facts.with_hints.contains(id);
        let knows = |id: &NodeId| self.has_role(*id, Role::Leaving) && facts.have_installed(&[*id], self.epoch);
        new.release_members(|member| member.role == Role::Lost || !may_have_hints(&member.id) && knows(&member.id));
        if new == *self {
            return None;
        }
        let is_same = new.members == self.members && new.places == self.places;
        new.requested_by = if is_same { String::new() } else { facts.requested_by.clone() };
        Some(new.decided_after(self, self.epoch.next_version()?))
    }

    /// Carries out the requested changes that are allowed.
    fn change_members(&mut self, facts: &Facts) {
        let is_due = |topology: &Self, change: &Change| match change {
            Change::Regions(places) => topology.check_reach(places, &facts.down).is_ok(),
            Change::Remove(id) | Change::Replace { lost: id, .. } => facts.down.contains(id),
            _ => true,
        };
        for change in in_order(&facts.changes) {
            if is_due(self, change) {
                // A refused change changes nothing.
                _ = self.check_majorities([], change, &facts.factors_in_force).and_then(|()| self.apply(change));
            }
        }
    }

    /// Ends each phase whose condition holds. A partition whose source or receiver went down while it was copied goes
    /// back to `Old`: its writes no longer depend on the receiver, and others can be copied in its place.
    fn end_phases(&mut self, facts: &Facts) {
        for partition in self.partitions() {
            let (phase, since) = (self.phase(partition), self.since[usize::from(partition.0)]);
            if !matches!(phase, Phase::Filling | Phase::Filled) {
                continue;
            }
            let handovers = self.least_handovers(partition);
            let copied = |h: &Handover| facts.complete.contains(&Copied { receiver: h.receiver, partition, since });
            let knows = |h: &Handover| facts.have_installed(&h.sources, since);
            let next = match phase {
                Phase::Filling if !handovers.iter().all(|h| facts.permit(h)) => Phase::Old,
                Phase::Filling if handovers.iter().all(copied) => Phase::Filled,
                Phase::Filled if self.handovers(partition).iter().all(knows) => {
                    self.ahead.remove(&partition);
                    Phase::New
                }
                Phase::Filled if handovers.iter().all(knows) && !self.ahead.contains_key(&partition) => {
                    self.ahead.extend(self.n_without_absent(partition, &facts.down).map(|n| (partition, n)));
                    Phase::Filled
                }
                unchanged => unchanged,
            };
            self.phases[usize::from(partition.0)] = next;
        }
    }

    /// Whether all moves have ended, or one has ended at a node that leaves or was lost in the meantime.
    fn needs_plan(&self) -> bool {
        let normal = |replica: &NodeId| self.has_role(*replica, Role::Normal);
        let ended = |partition| self.phase(partition) == Phase::New;
        let misplaced = |partition| ended(partition) && !self.replicas(partition).1.iter().all(normal);
        self.next.is_some()
            && (self.partitions().all(|p| ended(p) || !self.moves(p)) || self.partitions().any(misplaced))
    }

    /// Lets partitions leave `Old`, as many as their receivers may copy at a time.
    fn begin_moves(&mut self, facts: &Facts) {
        let (mut copying, completed) = (self.receivers_in(Phase::Filling), self.receivers_in(Phase::Filled));
        let limit =
            |receiver| (4 * completed.get(&receiver).unwrap_or(&0)).clamp(Self::FILLING_USUAL, Self::FILLING_MAX);
        let waits = |p: &PartitionId| self.phase(*p) == Phase::Old && self.moves(*p);
        for partition in self.partitions().filter(waits).collect::<Vec<_>>() {
            // Handovers take long to compute, and the driver comes here ten times a second for each partition that waits.
            let is_full = |replica: &NodeId| copying.get(replica).is_some_and(|count| *count >= Self::FILLING_MAX);
            if self.replicas(partition).1.iter().all(is_full) {
                continue;
            }
            let handovers = self.least_handovers(partition);
            // Requests that fail until the move has ended lose nothing by a further receiver.
            let is_urgent = facts.factors_in_force.iter().any(|n| self.lacks_majority(partition, *n));
            let room = |receiver| if is_urgent { Self::FILLING_MAX } else { limit(receiver) };
            let has_room = |h: &Handover| copying.get(&h.receiver).is_none_or(|count| *count < room(h.receiver));
            let serves = |h: &Handover| facts.installed.contains_key(&h.receiver);
            if handovers.iter().all(|h| facts.permit(h) && serves(h) && has_room(h)) {
                handovers.iter().for_each(|h| *copying.entry(h.receiver).or_default() += 1);
                self.phases[usize::from(partition.0)] = Phase::Filling;
            }
        }
    }

    /// The number of partitions in this phase, for each receiver.
    fn receivers_in(&self, phase: Phase) -> BTreeMap<NodeId, usize> {
        let mut counts = BTreeMap::new();
        for partition in self.partitions().filter(|p| self.phase(*p) == phase) {
            self.handovers(partition).iter().for_each(|h| *counts.entry(h.receiver).or_default() += 1);
        }
        counts
    }

    /// Whether partitions move, buckets are resized, or members are on their way out.
    pub fn is_changing(&self) -> bool {
        self.next.is_some() || self.is_resizing() || !self.members.iter().all(TopologyMember::is_normal)
    }

    /// Removes members that left or were lost, once they own nothing and may go.
    pub(super) fn release_members(&mut self, may_go: impl Fn(&TopologyMember) -> bool) {
        if self.members.iter().all(|m| m.role == Role::Normal) {
            return;
        }
        let replicas: BTreeSet<NodeId> = self.partitions().flat_map(|p| self.replicas_in_force(p)).collect();
        let goes = |m: &mut TopologyMember| m.role != Role::Normal && !replicas.contains(&m.id) && may_go(m);
        let gone = Vec::from_iter(self.members.extract_if(.., goes));
        self.note_former(gone.iter().map(|member| member.id));
    }

    /// Sets the epoch, and for each partition whether the decision changed who serves it.
    pub(super) fn decided_after(mut self, previous: &Self, epoch: Epoch) -> Self {
        // In a resize, O and O′ can be different parts of the same list.
        let filled = |topology: &Self, p| (topology.phase(p) == Phase::Filled, topology.ahead.contains_key(&p));
        let changed = |&p: &PartitionId| self.rule(p) != previous.rule(p) || filled(&self, p) != filled(previous, p);
        let changed: Vec<PartitionId> = self.partitions().filter(changed).collect();
        changed.into_iter().for_each(|partition| self.since[usize::from(partition.0)] = epoch);
        Self { epoch, ..self }
    }
}
