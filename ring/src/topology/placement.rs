//! Which nodes serve the keys of one partition, and which nodes copy it.

use std::fmt;

use smallvec::SmallVec;

use super::{Phase, Replication, Role, Topology};
use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId, PartitionId, ReplicationFactor};
use crate::view::NodeList;
use rondo_simulation::mutant;

/// A node that becomes a replica, and the nodes whose data it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    /// The node that becomes a replica. It copies what its sources hold.
    pub receiver: NodeId,
    /// The node whose place the receiver takes. If that is lost, or the number of replicas changes, all other old replicas that
    /// are not lost.
    pub sources: NodeList,
}

/// The replicas of a partition for a bucket with N = n, and what a request needs from them. A lookup does not allocate.
#[derive(Clone, Copy)]
pub struct Placement<'a> {
    /// How far the partition has moved.
    pub phase: Phase,
    /// The epoch that last changed who serves the partition: its fence.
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
    /// Returns what a request needs for a key in this partition, in a bucket with this N. A bucket has as many replicas
    /// as the table at most. If it gets a greater N, [`Change::Replicas`](super::Change::Replicas) widens the table.
    pub fn placement(&self, partition: PartitionId, n: impl Into<Replication>) -> Placement<'_> {
        let (old, new) = self.replicas(partition);
        let n: Replication = n.into();
        let n = if n.changes() && !self.is_resize_pending(partition) { n.after.into() } else { n };
        let first = |replicas: &[NodeId], n: ReplicationFactor| replicas.len().min(n.get().into());
        Placement {
            phase: self.phase_for(partition, n),
            since: self.since.get(usize::from(partition.0)).copied().unwrap_or(self.epoch),
            n,
            topology: self,
            partition,
            old: &old[..first(old, n.before)],
            new: &new[..first(new, n.after)],
        }
    }

    /// Returns who copies a partition from whom, for the buckets of every N together. A receiver can have several
    /// sources here: the table's order matters to buckets with a smaller N. Those of its own region come first, so that
    /// the others have little left to send.
    pub fn handovers(&self, partition: PartitionId) -> Vec<Handover> {
        let mut all: Vec<Handover> = Vec::new();
        for one in self.factors_of(partition).flat_map(|n| self.placement(partition, n).sources_and_receivers()) {
            match all.iter_mut().find(|known| known.receiver == one.receiver) {
                Some(known) => known.sources.extend(one.sources),
                None => all.push(one),
            }
        }
        for Handover { receiver, sources } in &mut all {
            sources.sort_unstable_by_key(|source| (self.region(*source) != self.region(*receiver), *source));
            sources.dedup();
        }
        all
    }
}

impl<'a> Placement<'a> {
    /// The replicas that a read asks, and that a write needs W of. One of them coordinates writes and judges conditions.
    pub fn read_set(&self) -> &'a [NodeId] {
        if self.phase < Phase::Filled { self.old } else { self.new }
    }

    /// The second set of replicas that a write needs W of, while the partition moves. `None` if it has the same nodes.
    pub fn other_set(&self) -> Option<&'a [NodeId]> {
        let (read, other) = (self.read_set(), self.other_replicas());
        let same = other.len() == read.len() && without(other, read).is_empty();
        (!other.is_empty() && !same).then_some(other)
    }

    /// The replicas after the move in `Filling`, and those before it in `Filled`. Empty in the other phases. Only their
    /// order may differ from that of the read set: buckets with a smaller N then have other replicas.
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

    /// Whether a replica that stays may ask for rows in this move: the bucket gets fewer replicas, or another N.
    pub fn may_fill_old_replicas(&self) -> bool {
        self.shrinks() || self.is_resized()
    }

    /// Whether the bucket gets fewer replicas, in all or in one region.
    fn shrinks(&self) -> bool {
        // The look-up of the regions is most of the cost of a handover, which is computed for each N and partition.
        if self.topology.places.is_empty() || self.new.len() < self.old.len() {
            return self.new.len() < self.old.len();
        }
        let regions = |replicas: &[NodeId]| {
            SmallVec::<_, 7>::from_iter(replicas.iter().map(|replica| self.topology.region(*replica)))
        };
        let (old, new) = (regions(self.old), regions(self.new));
        old.iter()
            .any(|region| new.iter().filter(|it| *it == region).count() < old.iter().filter(|it| *it == region).count())
    }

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
    ///
    /// A node that reads do not ask must install a newer topology before it takes writes that were planned with it. It
    /// may become a receiver there, which begins by removing what it holds, and would remove the write as well.
    pub fn accepts_write(&self, node: NodeId, planned: Epoch) -> bool {
        self.since <= planned && (planned <= self.topology.epoch || self.read_set().contains(&node))
    }

    /// Returns who copies the data of this bucket from whom in this move, whatever its phase. Each new replica takes over
    /// from one node of its region that stops being a replica. A replica whose place in the order changes copies nothing.
    ///
    /// If the number of replicas changes, a quorum after the move need not meet one before it. So the receivers copy from all
    /// old replicas (T9). In a larger set they are the new replicas: no more replicas lack a write than before. In a smaller set
    /// they are all replicas. The same holds for the replicas in each region (T10).
    pub fn sources_and_receivers(&self) -> impl Iterator<Item = Handover> + use<'a> {
        let (topology, old) = (self.topology, self.old);
        let shrinks = self.shrinks();
        let takes_over = (old.len() == self.new.len() && !shrinks)
            || (mutant("copies one replica for a wider set") && !self.is_resized());
        // The voters wait for each receiver, so all releases in the cluster must name the same ones.
        let all_receive = match topology.cluster_version() >= ClusterVersion::UPGRADES {
            true => shrinks,
            false => self.is_resized() && old.len() > 1,
        };
        let (mut leave, join) = (without(old, self.new), without(self.new, if all_receive { &[] } else { old }));
        join.into_iter().map(move |receiver| {
            let near = leave.iter().position(|replica| topology.region(*replica) == topology.region(receiver));
            let source = near.map(|index| leave.remove(index)).or(old.first().copied()).filter(|_| takes_over);
            let can_send = |replica: &NodeId| *replica != receiver && !topology.has_role(*replica, Role::Lost);
            let sources = match source.filter(|source| !topology.has_role(*source, Role::Lost)) {
                Some(source) => NodeList::from([source]),
                None => old.iter().copied().filter(can_send).collect(),
            };
            Handover { receiver, sources }
        })
    }
}

/// The nodes that are only in the first list, in its order.
pub(super) fn without(these: &[NodeId], those: &[NodeId]) -> NodeList {
    these.iter().copied().filter(|node| !those.contains(node)).collect()
}
