//! Says which nodes serve the keys of one partition, and which nodes copy it when it moves.
//!
//! Every request looks up a [`Placement`]. The coordinator uses it to choose the replicas, and a replica uses it to
//! refuse a request that was *planned* (had its replicas chosen) with an unsuitable topology.
//!
//! A moving partition has old and new replicas, and its [`Phase`] says which of them requests use:
//!
//! | phase | reads ask | writes need a quorum of |
//! |---|---|---|
//! | `Old` | old | old |
//! | `Filling` | old | old, and new |
//! | `Filled` | new | old, and new |
//! | `New` | new | new |
//!
//! A bucket uses the first N nodes of the partition's list of replicas. A *resize*, which changes a bucket's N, is a
//! move too. So `n` is a `Replication`: the N `before` and `after`, which are equal if there is no resize.
//!
//! The second job of this file is to say who copies from whom in `Filling`. A *receiver* copies from one or more old
//! replicas, its *sources*. A *handover* is one receiver with its sources, an `IncomingReplica`. For example:
//!
//! - `[a, b, c]` becomes `[a, b, d]`. d takes the place of c, and copies from c alone, so every write keeps its number
//!   of copies. If c is lost, d copies from a and b.
//! - `[a, b, c]` grows to `[a, b, c, d]`. d copies from a, b and c, so no more replicas lack a write than before.
//! - `[a, b, c]` shrinks to `[a, b]`. A write may be on b and c only, or with W=1 on c alone. So a and b are both
//!   receivers, and each copies from the two others.

use std::fmt;

use smallvec::SmallVec;

use super::{Phase, Replication, Role, Topology};
use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId, PartitionId};
use crate::layout::{first_n, without};
use crate::view::NodeList;
use rondo_simulation::mutant;

/// A node that becomes a replica, and the nodes whose data it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncomingReplica {
    /// The node that becomes a replica. It copies what its sources hold.
    pub receiver: NodeId,
    /// The node that the receiver replaces. If that node is lost, or the number of replicas changes, the sources are
    /// all other old replicas that are not lost.
    pub sources: NodeList,
}

/// The replicas of a partition for buckets with one N, and what a request needs from them. A lookup does not allocate.
#[derive(Clone, Copy)]
pub struct Placement<'a> {
    /// How far the partition has moved.
    pub phase: Phase,
    /// The epoch of the last topology that changed who serves the partition. A replica refuses requests that were
    /// planned with an earlier one, because they may use the wrong replicas.
    pub since: Epoch,
    /// The N of the bucket before and after the move of this partition.
    pub n: Replication,
    topology: &'a Topology,
    partition: PartitionId,
    old: &'a [NodeId],
    new: &'a [NodeId],
}

impl fmt::Debug for Placement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { phase, since, old, new, .. } = self;
        write!(f, "{phase:?} since {}: {old:?} to {new:?}", since.0)
    }
}

impl Topology {
    /// Returns the replicas of a partition for a bucket with this N. A bucket has at most as many replicas as the
    /// layout. If it gets a greater N, [`Change::Replicas`](super::Change::Replicas) widens the layout.
    pub fn placement(&self, partition: PartitionId, n: impl Into<Replication>) -> Placement<'_> {
        let (old, new) = self.old_and_new_replicas(partition);

        // A partition that has finished its part of a resize uses only the new N.
        let mut n: Replication = n.into();
        if n.changes() && !self.is_resize_pending(partition) {
            n.before = n.after;
        }

        Placement {
            phase: self.phase_for(partition, n),
            since: self.since.get(usize::from(partition.0)).copied().unwrap_or(self.epoch),
            n,
            topology: self,
            partition,
            old: first_n(old, n.before),
            new: first_n(new, n.after),
        }
    }

    /// Returns the handovers of a partition: who copies it from whom, for the buckets of every N together.
    ///
    /// A receiver can have several sources here, because buckets with different N use different parts of the list of
    /// replicas, and the receiver may replace another node in each part.
    pub fn handovers(&self, partition: PartitionId) -> Vec<IncomingReplica> {
        let mut merged: Vec<IncomingReplica> = Vec::new();
        // Each N that a bucket can have, and each change of N that is under way in this partition.
        for n in self.possible_replications(partition) {
            for handover in self.placement(partition, n).sources_and_receivers() {
                match merged.iter_mut().find(|known| known.receiver == handover.receiver) {
                    Some(known) => known.sources.extend(handover.sources),
                    None => merged.push(handover),
                }
            }
        }

        // The sources in the receiver's own region come first, so that the distant ones have little left to send.
        for IncomingReplica { receiver, sources } in &mut merged {
            sources.sort_unstable_by_key(|source| (self.region(*source) != self.region(*receiver), *source));
            sources.dedup();
        }
        merged
    }
}

impl<'a> Placement<'a> {
    /// The replicas that a read asks, and of which a write needs W. One of them coordinates writes and evaluates
    /// conditions.
    pub fn read_set(&self) -> &'a [NodeId] {
        if self.phase < Phase::Filled { self.old } else { self.new }
    }

    /// The second set of replicas of which a write needs W, while the partition moves. `None` if there is no second
    /// set, or if it has the same nodes as the read set.
    pub fn other_set(&self) -> Option<&'a [NodeId]> {
        let other = self.other_replicas();
        if other.is_empty() {
            return None;
        }

        let read_set = self.read_set();
        // `without(a, b)` is the nodes of `a` that are not in `b`.
        let has_same_nodes = other.len() == read_set.len() && without(other, read_set).is_empty();
        if has_same_nodes { None } else { Some(other) }
    }

    /// The new replicas in `Filling`, and the old ones in `Filled`. Empty in the other phases.
    ///
    /// Unlike [`other_set`](Self::other_set), this returns the set even if it differs from the read set only in its
    /// order. Buckets with a smaller N then have different replicas in the two sets.
    pub fn other_replicas(&self) -> &'a [NodeId] {
        match self.phase {
            Phase::Old | Phase::New => &[],
            Phase::Filling => self.new,
            Phase::Filled => self.old,
        }
    }

    /// The nodes that may hold the partition, best first: the replicas that reads ask, then fallbacks.
    pub(crate) fn preference_list(&self) -> &'a [NodeId] {
        let layout = if self.phase < Phase::Filled { self.topology.current() } else { self.topology.goal() };
        layout.preference_list(self.partition)
    }

    /// Whether a node that already is a replica of this bucket may have to copy its rows from the others in this move.
    /// That can happen if the number of replicas shrinks, or if a resize changes it.
    pub fn may_fill_old_replicas(&self) -> bool {
        self.shrinks() || self.is_resized()
    }

    /// Whether the bucket gets fewer replicas, in total or in one region.
    fn shrinks(&self) -> bool {
        if self.new.len() < self.old.len() {
            return true;
        }

        // Looking up the regions is most of the cost of a handover, which is computed for each N and partition. So it
        // is skipped in a cluster without regions, and otherwise done only once for each replica.
        if self.topology.places.is_empty() {
            return false;
        }
        let old_regions = self.regions_of(self.old);
        let new_regions = self.regions_of(self.new);

        old_regions.iter().any(|region| {
            let replicas_before = old_regions.iter().filter(|other| *other == region).count();
            let replicas_after = new_regions.iter().filter(|other| *other == region).count();
            replicas_after < replicas_before
        })
    }

    fn regions_of(&self, replicas: &[NodeId]) -> SmallVec<Option<&'a str>, 7> {
        replicas.iter().map(|replica| self.topology.region(*replica)).collect()
    }

    /// Whether a resize changes the number of replicas in this move.
    fn is_resized(&self) -> bool {
        self.n.changes() && self.old.len() != self.new.len()
    }

    /// Whether writes go to this node, as one of the replicas before or after the move.
    pub fn takes_writes(&self, node: NodeId) -> bool {
        self.read_set().contains(&node) || self.other_set().is_some_and(|other| other.contains(&node))
    }

    /// Whether a node that has installed this topology may answer a read that was planned with the topology `planned`.
    pub fn accepts_read(&self, planned: Epoch) -> bool {
        self.since <= planned
    }

    /// Whether `node`, which has installed this topology, may acknowledge a write that was planned with `planned`.
    pub fn accepts_write(&self, node: NodeId, planned: Epoch) -> bool {
        // The write was planned before the replicas last changed.
        if planned < self.since {
            return false;
        }
        if planned <= self.topology.epoch {
            return true;
        }

        // The write was planned with a topology that the node has not installed yet. Only a node in the read set may
        // accept it. Any other node may turn out to be a receiver in that topology, and a receiver begins by removing
        // its rows of the partition, which would include this write.
        self.read_set().contains(&node)
    }

    /// Returns who copies the data of this bucket from whom in this move, whatever its phase.
    ///
    /// Usually each new replica copies from the one node of its region that stops being a replica. A replica that only
    /// gets another slot copies nothing.
    ///
    /// If the number of replicas changes, in total or in a region, a quorum after the move need not overlap with one
    /// before it. So the receivers copy from all old replicas. If the set grows, the receivers are the added replicas.
    /// If it shrinks, they are all replicas of the new set.
    pub fn sources_and_receivers(&self) -> impl Iterator<Item = IncomingReplica> + use<'a> {
        let placement = *self;
        let shrinks = self.shrinks();

        let mut is_one_for_one = self.old.len() == self.new.len() && !shrinks;
        if mutant("copies one replica for a wider set") {
            is_one_for_one = is_one_for_one || !self.is_resized();
        }

        // Whether the replicas that stay are receivers too. The voters wait for each receiver, so all releases in the
        // cluster must name the same ones. Below the cluster version `UPGRADES`, a member may run release 0.1.0, so the
        // `else` branch has the rule of that release.
        let do_all_receive = if self.topology.cluster_version() >= ClusterVersion::UPGRADES {
            shrinks
        } else {
            self.is_resized() && self.old.len() > 1
        };
        let receivers = if do_all_receive { NodeList::from(self.new) } else { without(self.new, self.old) };

        let mut leaving = without(self.old, self.new);
        receivers.into_iter().map(move |receiver| {
            let replaced = if is_one_for_one { placement.take_replaced(receiver, &mut leaving) } else { None };
            IncomingReplica { receiver, sources: placement.sources_for(receiver, replaced) }
        })
    }

    /// Chooses the node from which `receiver` takes over, and removes it from `leaving`. This is the first leaving
    /// replica in the receiver's region or, if there is none, the first old replica.
    fn take_replaced(&self, receiver: NodeId, leaving: &mut NodeList) -> Option<NodeId> {
        let region = self.topology.region(receiver);
        match leaving.iter().position(|replica| self.topology.region(*replica) == region) {
            Some(index) => Some(leaving.remove(index)),
            None => self.old.first().copied(),
        }
    }

    /// The nodes from which `receiver` copies: the one that it replaces, or else all other old replicas. Lost members
    /// are never sources.
    fn sources_for(&self, receiver: NodeId, replaced: Option<NodeId>) -> NodeList {
        let is_lost = |node: NodeId| self.topology.has_role(node, Role::Lost);
        match replaced {
            Some(source) if !is_lost(source) => NodeList::from([source]),
            _ => self.old.iter().copied().filter(|&replica| replica != receiver && !is_lost(replica)).collect(),
        }
    }
}
