//! Computes the next topology: it applies the requested changes, and takes every move one step further.
//!
//! Members report their progress to one voter, the *driver*. The driver collects the reports into [`TopologyFacts`],
//! calls [`Topology::advance`], and proposes the result to the voters. It keeps no state of its own, so any other voter
//! can take over.
//!
//! The partitions move from the layout `current` to the layout `next`, each in four [phases](Phase). Each new replica,
//! a *receiver*, copies the data from old replicas, its *sources*. A *handover* here is one receiver with its sources,
//! an [`IncomingReplica`]. For example, when D takes the place of C:
//!
//! ```text
//! phase     reads   writes            ends when
//! Old       A B C   A B C             the receiver and the sources are up, and D has room for another copy
//! Filling   A B C   A B C and A B D   D has a complete copy
//! Filled    A B D   A B C and A B D   the sources have installed this phase, and so refuse older reads
//! New       A B D   A B D
//! ```
//!
//! A member *installs* a topology when it puts it into force. A partition's *fence*, `since`, is the epoch in which its
//! serving replicas last changed. A replica that has installed that epoch refuses the requests that were planned with
//! an earlier one.
//!
//! A *resize*, which changes the N of a bucket, uses the same phases (`resize.rs`). A leaving or lost member is
//! *released*, which drops it from the topology, once it is no longer a replica. All other members are *normal*.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::changes::Change;
use super::plan::departures_last;
use super::{IncomingReplica, Phase, Replication, Role, Topology, TopologyMember};
use crate::ids::{Epoch, NodeId, PartitionId, ReplicationFactor};

/// What the driver knows when it computes the next topology. Outdated facts delay a move, but never break it.
#[derive(Clone, Debug, Default)]
pub struct TopologyFacts {
    /// The requested changes, in any order. Those that are refused or carried out already change nothing.
    pub changes: Vec<Change>,
    /// Who requested the changes, for the event history.
    pub requested_by: String,
    /// The members that are down.
    pub down: BTreeSet<NodeId>,
    /// For each member, the epoch of the topology that it has installed. The member refuses operations that were
    /// planned with older topologies, and has finished the ones that it accepted before. A member receives partitions
    /// only once it is listed here.
    pub installed: BTreeMap<NodeId, Epoch>,
    /// The leaving members that have hints, or still accept new ones.
    pub with_hints: BTreeSet<NodeId>,
    /// The copies of partitions that receivers have completed.
    pub complete: BTreeSet<PartitionCopied>,
    /// The buckets that may need a resize, by name. A *factor* is a bucket's N. In each `Replication`, `before` is the
    /// N with which the bucket was created, and `after` the requested N.
    pub factors: BTreeMap<String, Replication>,
    /// The buckets in `factors` that were created with the [default N](super::FirstN::Default), and not with one of
    /// their own. Empty unless the default has ever changed.
    pub began_with_default: BTreeSet<String>,
    /// Every N that a bucket has. No change may give up a majority of a key's replicas in any such bucket.
    pub factors_in_force: BTreeSet<ReplicationFactor>,
    /// For each member, the last [resize](Topology::shedding) after which it has removed the rows that it no longer
    /// replicates, because N was lowered. A resize is identified by an epoch.
    pub shed: BTreeMap<NodeId, Epoch>,
}

/// A complete copy of a partition: the receiver has merged everything that its sources held after they had installed
/// the topology `since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionCopied {
    /// The node that copied the partition.
    pub receiver: NodeId,
    /// The partition.
    pub partition: PartitionId,
    /// The epoch in the partition's [`Placement`](super::Placement) while it was copied. It keeps a copy for an earlier
    /// move from counting for this one.
    pub since: Epoch,
}

impl TopologyFacts {
    /// Whether the receiver and all sources of a handover are up.
    fn are_all_up(&self, handover: &IncomingReplica) -> bool {
        !self.down.contains(&handover.receiver) && handover.sources.iter().all(|source| !self.down.contains(source))
    }

    /// Whether all these nodes have installed the topology with this epoch, or a later one.
    fn have_installed(&self, nodes: &[NodeId], epoch: Epoch) -> bool {
        nodes.iter().all(|node| self.installed.get(node).is_some_and(|installed| *installed >= epoch))
    }
}

/// A number of partitions for each receiver.
type CountsByReceiver = BTreeMap<NodeId, usize>;

/// A fast receiver may copy more partitions at a time. Its partitions in `Filled` were copied a moment ago, so their
/// number shows how fast it is. For each of them, it may have this many in `Filling`, within the limits below: 8 in
/// `Filled` allow 32, 20 allow 80, and 32 allow the maximum of 128.
const FILLING_PER_FILLED: usize = 4;

impl Topology {
    /// The usual limit on the partitions in `Filling` with the same receiver. The receiver copies fewer at a time. The
    /// rest are queued, so that it has something to do while the voters decide on the ones that it has copied.
    pub const FILLING_USUAL: usize = 32;

    /// The limit for a fast receiver. A slow one should not have so many partitions in `Filling`, because their writes
    /// go to one more node.
    pub const FILLING_MAX: usize = 128;

    /// Computes the topology that the voters should decide on next. Returns `None` if these facts change nothing.
    ///
    /// The result depends only on this topology and the facts. Repeated with new facts, it ends in a topology without
    /// moves, whose layout is balanced and spread over the zones.
    pub fn advance(&self, facts: &TopologyFacts) -> Option<Self> {
        // There is nothing to do unless a change is requested, a move is under way or due, or the voters must move.
        // They must once the data has moved to other regions, because voters belong where the data is.
        let is_at_rest = !self.is_changing() && !self.is_resize_due(facts) && !self.should_voters_move(&facts.down);
        if facts.changes.is_empty() && is_at_rest {
            return None;
        }

        // Carry out what has been requested.
        let mut new = self.clone();
        new.apply_requested_changes(facts);
        let is_membership_changed = !new.has_same_membership(self);
        // `n` is the length of the layout's replica lists. A bucket with a lower N uses the front of each list.
        if is_membership_changed || new.n != self.n {
            // Computes the layout `next`, to which the partitions move.
            new.plan_moves();
        }
        // Cancels a resize if yet another N has been requested, and no read has asked its new replicas so far.
        new.withdraw_resize(facts);

        // Record the progress of the moves that are under way.
        new.end_phases(facts);
        if new.needs_new_plan() {
            new.plan_moves();
        }
        new.end_resize(facts);

        // Start further moves.
        if new.is_resize_due(facts) {
            new.begin_resize(facts);
        }
        new.begin_moves(facts);

        if is_membership_changed || new.should_voters_move(&facts.down) {
            new.choose_voters(&facts.down);
        }
        // A member is released only once it has installed a topology in which it is leaving. That cannot be `new`, so
        // `may_release` asks the old one, `self`.
        new.release_members(|member| self.may_release(member, facts));

        if new == *self {
            return None;
        }

        new.requested_by = if new.has_same_membership(self) { String::new() } else { facts.requested_by.clone() };
        // `None` only if the epochs are used up.
        let epoch = self.epoch.next_version()?;
        Some(new.with_epoch_and_fences(self, epoch))
    }

    /// Whether both topologies have the same members, and the same replica slots for each region.
    fn has_same_membership(&self, other: &Self) -> bool {
        self.members == other.members && self.places == other.places
    }

    /// Whether the topology after this one may drop a leaving or lost member that is no longer a replica.
    fn may_release(&self, member: &TopologyMember, facts: &TopologyFacts) -> bool {
        if member.role == Role::Lost {
            return true;
        }

        // A leaving member's hints may be the only copies of some writes. One that is down may have hints too.
        if facts.down.contains(&member.id) || facts.with_hints.contains(&member.id) {
            return false;
        }

        // The member must first learn that it was asked to leave. Otherwise it would conclude that it was removed.
        self.has_role(member.id, Role::Leaving) && facts.have_installed(&[member.id], self.epoch)
    }

    /// Carries out the requested changes that are allowed.
    fn apply_requested_changes(&mut self, facts: &TopologyFacts) {
        for change in departures_last(&facts.changes) {
            // Some changes have to wait for the right members to be up or down.
            let is_possible_now = match change {
                // `places` has the new replica slots of each region. Every region with slots, and a majority of the
                // future voters, must be up.
                Change::Regions(places) => self.check_needed_members_up(places, &facts.down).is_ok(),
                // A member can be declared lost only while it is down.
                Change::Remove(id) | Change::Replace { lost: id, .. } => facts.down.contains(id),
                _ => true,
            };

            // No change may declare a majority of a partition's replicas lost. `[]` says that no earlier change is
            // pending: this loop has already applied or refused each of them.
            if is_possible_now && self.check_majorities([], change, &facts.factors_in_force).is_ok() {
                // A refused change changes nothing.
                _ = self.apply(change);
            }
        }
    }

    /// Takes each partition out of `Filling` or `Filled` if the facts allow it.
    fn end_phases(&mut self, facts: &TopologyFacts) {
        for partition in self.partitions() {
            match self.phase(partition) {
                Phase::Filling => self.try_end_filling(partition, facts),
                Phase::Filled => self.try_end_filled(partition, facts),
                Phase::Old | Phase::New => {}
            }
        }
    }

    fn try_end_filling(&mut self, partition: PartitionId, facts: &TopologyFacts) {
        // A handover is one receiver with its sources. With the replica slots `eu=3 us=3`, a bucket with N=3 is stored
        // only in `eu`, so an outage in `us` must not hold up its move. A receiver in `eu` therefore waits only for the
        // sources in `eu`. In general, the *essential* handovers leave out sources in *later* regions, those whose
        // slots come after the receiver's region.
        let handovers = self.essential_handovers(partition);

        // If a source or receiver has gone down, the partition goes back to `Old`. Its writes then no longer depend on
        // the receiver, and other partitions can be copied instead.
        if !handovers.iter().all(|handover| facts.are_all_up(handover)) {
            self.set_phase(partition, Phase::Old);
            return;
        }

        let since = self.since[usize::from(partition.0)];
        // `since` is the epoch in which this `Filling` began, so a copy from an earlier attempt does not count.
        let has_complete_copy = |receiver| facts.complete.contains(&PartitionCopied { receiver, partition, since });
        if handovers.iter().all(|handover| has_complete_copy(handover.receiver)) {
            self.set_phase(partition, Phase::Filled);
        }
    }

    /// Ends `Filled` once the sources have installed the topology in which it began, `since`. Until then they could
    /// still answer reads that were planned for the old replicas, so writes must continue to reach them.
    fn try_end_filled(&mut self, partition: PartitionId, facts: &TopologyFacts) {
        let since = self.since[usize::from(partition.0)];
        let have_sources_installed = |handovers: &[IncomingReplica]| {
            handovers.iter().all(|handover| facts.have_installed(&handover.sources, since))
        };

        if have_sources_installed(&self.handovers(partition)) {
            self.ahead.remove(&partition);
            self.set_phase(partition, Phase::New);
            return;
        }

        // Rare: the sources in the receiver's region have installed it, but one in a later region is down. With
        // `eu=3 us=3` and `us` down, the partition stays `Filled`. But the buckets with an N of up to 3 have no
        // replicas in `us`, so they go *ahead* and treat it as `New`. The map `ahead` records that N (T11).
        if !self.ahead.contains_key(&partition)
            && have_sources_installed(&self.essential_handovers(partition))
            && let Some(n) = self.n_that_can_go_ahead(partition, &facts.down)
        {
            self.ahead.insert(partition, n);
        }
    }

    /// Whether `plan_moves` must run again, which is so in two cases:
    ///
    /// - All moves have ended. `plan_moves` then makes `next` the current layout.
    /// - A partition has moved to a node that has meanwhile begun to leave or was lost. It then has to move on.
    fn needs_new_plan(&self) -> bool {
        let Some(next) = &self.next else { return false };

        let has_moved = |partition| self.phase(partition) == Phase::New;
        if self.partitions().all(|partition| has_moved(partition) || !self.needs_move(partition)) {
            return true;
        }

        let has_departing_replica =
            |partition| next.replicas(partition).iter().any(|replica| !self.has_role(*replica, Role::Normal));
        self.partitions().any(|partition| has_moved(partition) && has_departing_replica(partition))
    }

    /// Takes partitions from `Old` to `Filling`, as many as their receivers may copy at a time.
    fn begin_moves(&mut self, facts: &TopologyFacts) {
        let mut filling = self.count_by_receiver(Phase::Filling);
        let filled = self.count_by_receiver(Phase::Filled);

        for partition in self.partitions() {
            if self.phase(partition) != Phase::Old || !self.needs_move(partition) {
                continue;
            }

            // This is only a shortcut for the check of the limit below. Handovers take long to compute, and this runs
            // ten times a second for each partition that waits. `goal` is the layout in force after all moves.
            let new_replicas = self.goal().replicas(partition);
            if new_replicas.iter().all(|replica| count_of(&filling, *replica) >= Self::FILLING_MAX) {
                continue;
            }

            // The usual limit exists because writes to a partition in `Filling` go to one more node. But if half or
            // more of the replicas are lost, quorum requests fail anyway until the move has ended, so the higher limit
            // applies.
            let is_urgent = facts.factors_in_force.iter().any(|n| self.lacks_majority(partition, *n));

            let handovers = self.essential_handovers(partition);
            let can_begin = handovers.iter().all(|handover| {
                let receiver = handover.receiver;
                let limit = if is_urgent { Self::FILLING_MAX } else { filling_limit(count_of(&filled, receiver)) };
                let has_room = count_of(&filling, receiver) < limit;
                facts.are_all_up(handover) && facts.installed.contains_key(&receiver) && has_room
            });
            if !can_begin {
                continue;
            }

            for handover in &handovers {
                *filling.entry(handover.receiver).or_default() += 1;
            }
            self.set_phase(partition, Phase::Filling);
        }
    }

    /// The number of partitions in this phase, for each receiver.
    fn count_by_receiver(&self, phase: Phase) -> CountsByReceiver {
        let mut counts = BTreeMap::new();
        for partition in self.partitions().filter(|partition| self.phase(*partition) == phase) {
            for handover in self.handovers(partition) {
                *counts.entry(handover.receiver).or_default() += 1;
            }
        }
        counts
    }

    /// Whether partitions move, buckets are resized, or members are on their way out.
    pub fn is_changing(&self) -> bool {
        self.next.is_some() || self.is_resizing() || !self.members.iter().all(TopologyMember::is_normal)
    }

    /// Removes the leaving and lost members that are no longer replicas, and for which `may_go` returns true.
    pub(super) fn release_members(&mut self, may_go: impl Fn(&TopologyMember) -> bool) {
        if self.members.iter().all(TopologyMember::is_normal) {
            return;
        }

        let replicas: BTreeSet<NodeId> =
            self.partitions().flat_map(|partition| self.replicas_in_force(partition)).collect();
        let goes =
            |member: &mut TopologyMember| !member.is_normal() && !replicas.contains(&member.id) && may_go(member);

        let gone = Vec::from_iter(self.members.extract_if(.., goes));
        self.record_former_members(gone.iter().map(|member| member.id));
    }

    /// Sets the epoch, and raises the fence of each partition that is served differently than in `previous`. Replicas
    /// then refuse the requests for those partitions that were planned with an earlier topology.
    fn with_epoch_and_fences(mut self, previous: &Self, epoch: Epoch) -> Self {
        for partition in self.partitions() {
            if self.is_served_differently(previous, partition) {
                self.since[usize::from(partition.0)] = epoch;
            }
        }

        Self { epoch, ..self }
    }

    fn is_served_differently(&self, previous: &Self, partition: PartitionId) -> bool {
        // These are two lists: the replicas that serve reads, and the other set that writes go to during a move.
        if self.serving_replicas(partition) != previous.serving_replicas(partition) {
            return true;
        }

        // Equal lists can still hide a change, in two ways:
        // - In a resize from N = 1 to 3, the list `a b c` stays the same, but at `Filled` reads switch from `a` to all
        //   three.
        // - A partition that enters `ahead` stays `Filled`, but counts as `New` for the buckets with a low N.
        let is_filled = |topology: &Self| topology.phase(partition) == Phase::Filled;
        let is_ahead = |topology: &Self| topology.ahead.contains_key(&partition);
        is_filled(self) != is_filled(previous) || is_ahead(self) != is_ahead(previous)
    }
}

/// How many partitions a receiver may have in `Filling`, if it has this many in `Filled`.
fn filling_limit(filled: usize) -> usize {
    (FILLING_PER_FILLED * filled).clamp(Topology::FILLING_USUAL, Topology::FILLING_MAX)
}

fn count_of(counts: &CountsByReceiver, receiver: NodeId) -> usize {
    counts.get(&receiver).copied().unwrap_or(0)
}
