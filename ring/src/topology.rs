//! The topology: the members, the voters, and the replicas of each partition.
//!
//! The voters decide each new topology by consensus, and every member then *installs* it. This file has the type and
//! its accessors. Start with `topology/advance.rs` to see how the next topology is computed, or with
//! `topology/placement.rs` to see how a request uses one.
//!
//! A *layout* lists the replicas of every partition. After a change of members, a topology has two, `current` and
//! `next`. Each partition whose replicas differ between them moves on its own, through the four [phases](Phase). A new
//! replica, the *receiver*, copies the data from old replicas, its *sources*. If d replaces c:
//!
//! ```text
//! phase     reads ask   writes need a quorum of
//! Old       a b c       a b c
//! Filling   a b c       a b c, and of a b d      d copies the data
//! Filled    a b d       a b c, and of a b d      the sources install this topology
//! New       a b d       a b d
//! ```
//!
//! Each step is a new topology, and members install it at different times. Because writes go to both sets in the middle
//! phases, a read finds every acknowledged write even if its coordinator is one step behind.
//!
//! A *resize* changes the N of a bucket through the same phases. A `Replication` holds a bucket's N `before` and
//! `after` it. A *recovery* is an operator's command that makes a new topology without the voters, after they or their
//! votes were lost.

mod advance;
mod changes;
mod compatibility;
mod foreign;
mod former;
mod later_regions;
mod losses;
mod placement;
mod plan;
mod recover;
mod regions;
mod resize;
mod stored;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use advance::{PartitionCopied, TopologyFacts};
pub use changes::{Change, ChangeRefused};
pub use compatibility::Compatibility;
pub use foreign::ForeignBuckets;
pub use former::FormerMembers;
pub use later_regions::LaterSources;
pub use losses::Losses;
pub use placement::{IncomingReplica, Placement};
pub use plan::{NodePlan, Plan};
pub use recover::Recovery;
pub use regions::RegionRefused;
pub use resize::{FirstN, Replication};
pub use stored::TopologyError;

use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId, PartitionCount, PartitionId, ReplicationFactor};
use crate::layout::{Layout, Member};
use crate::regions::{ReplicaSlots, region_of};
use resize::Resizes;

/// Whether a member stays in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The member stores its share of the partitions.
    Normal,
    /// The member passes its partitions to others, and then leaves the cluster.
    Leaving,
    /// The member was declared lost, with its data. It may not serve any more. Its node can join again under a new id.
    Lost,
}

/// A node as the topology sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopologyMember {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, 1 to 255 bytes. No other member has it, except lost ones.
    pub name: String,
    /// The node's zone, prefixed with its [region](crate::regions) if it has one, 1 to 255 bytes.
    pub zone: String,
    /// Relative share of the data, 1 to 1,000.
    pub weight: u32,
    /// Whether the member stays in the cluster.
    pub role: Role,
}

impl TopologyMember {
    /// The maximum length of a name, in bytes.
    pub const NAME_BYTES_MAX: usize = 255;

    /// The member's region. `None` in a cluster without regions.
    pub fn region(&self) -> Option<&str> {
        region_of(&self.zone)
    }

    fn to_layout_member(&self) -> Member {
        Member { id: self.id, zone: self.zone.clone(), weight: self.weight }
    }

    fn is_normal(&self) -> bool {
        self.role == Role::Normal
    }
}

/// How far a partition has moved from its old replicas, in the current layout, to its new replicas, in the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The old replicas serve the partition.
    Old,
    /// Writes go to both sets, and reads to the old replicas. The receivers copy the data.
    Filling,
    /// Writes go to both sets, and reads to the new replicas. The sources learn that they are no longer replicas.
    Filled,
    /// The new replicas serve the partition.
    New,
}

/// One decision of a cluster about itself: its members, and the replicas of each partition. The voters of a topology
/// decide on the next one, which [`advance`](Self::advance) computes. `docs/internals/ring.md` explains how
/// partitions move.
///
/// A topology is immutable. Its serialised form is checked when it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "stored::StoredTopology", into = "stored::StoredTopology")]
pub struct Topology {
    epoch: Epoch,
    /// The random id of the last recovery from the loss of the voters, or 0.
    recovery_id: u64,
    /// Sorted by id.
    voters: Vec<NodeId>,
    /// Sorted by id.
    members: Vec<TopologyMember>,
    /// The N that the layout is to have: the greatest N of all buckets. `current` can have another while partitions
    /// move.
    n: ReplicationFactor,
    /// The layout that partitions move away from, or the only one.
    current: Arc<Layout>,
    /// The layout that partitions move to.
    next: Option<Arc<Layout>>,
    /// The phase of each partition. Empty while nothing moves.
    phases: Vec<Phase>,
    /// Partitions that are stuck in `Filled` because a region is unreachable, each with the greatest N that does not
    /// need that region (invariant T11 in `lib.rs`).
    ///
    /// A bucket uses the first N replicas of a partition. Suppose that there are three in `eu` and then three in `us`,
    /// one in `eu` is being replaced, and `us` is cut off. The partition cannot become `New` before the sources in `us`
    /// have installed `Filled`. But buckets with an N of up to 3 do not use `us`, so the entry 3 makes it `New` for
    /// them.
    ahead: BTreeMap<PartitionId, ReplicationFactor>,
    /// For each partition, the epoch that last changed which replicas serve it. It acts as a fence: a replica refuses a
    /// request that was planned with an earlier topology, because its coordinator may be asking the wrong replicas.
    since: Vec<Epoch>,
    /// Who requested the membership change that this decision made. Empty if it made none.
    requested_by: String,
    /// The buckets whose N has been changed, or is changing.
    resizes: Resizes,
    version: ClusterVersion,
    /// The members that have most recently left the cluster or been removed from it.
    former: FormerMembers,
    /// The replica slots of each region.
    places: ReplicaSlots,
    /// The recoveries that may have lost acknowledged writes.
    losses: Losses,
    /// Whether the cluster keeps the API behaviour of release 0.4.0.
    compatibility: Compatibility,
}

impl Topology {
    /// Creates the first topology of a cluster, with epoch 1. The order of `members` does not matter, and all of them
    /// get the role [`Role::Normal`].
    pub fn bootstrap(
        members: Vec<TopologyMember>,
        partitions: PartitionCount,
        n: ReplicationFactor,
    ) -> Result<Self, TopologyError> {
        let layout_members = members.iter().map(TopologyMember::to_layout_member).collect();
        let layout = Layout::bootstrap(layout_members, partitions, n)?;
        Self::bootstrap_with(members, Arc::new(layout))
    }

    /// Like [`bootstrap`](Self::bootstrap), for a cluster that has its layout already.
    pub fn bootstrap_with(mut members: Vec<TopologyMember>, layout: Arc<Layout>) -> Result<Self, TopologyError> {
        members.sort_by_key(|member| member.id);
        for member in &mut members {
            member.role = Role::Normal;
        }

        let topology = Self::initial(members, layout);
        topology.check_places()?;
        topology.checked()
    }

    /// Creates a topology whose members never change, with this layout. The members are named after their ids.
    pub fn fixed(layout: Arc<Layout>) -> Self {
        let members = layout.members().iter().map(|member| TopologyMember {
            id: member.id,
            name: member.id.to_string(),
            zone: member.zone.clone(),
            weight: member.weight,
            role: Role::Normal,
        });
        Self::initial(members.collect(), layout)
    }

    /// Creates the topology with epoch 1, without checking it.
    fn initial(members: Vec<TopologyMember>, layout: Arc<Layout>) -> Self {
        let mut topology = Self {
            epoch: Epoch(1),
            recovery_id: 0,
            voters: Vec::new(),
            places: ReplicaSlots::initial(layout.members(), layout.n()),
            members,
            n: layout.n(),
            next: None,
            phases: Vec::new(),
            ahead: BTreeMap::new(),
            since: vec![Epoch(1); layout.partitions().get().into()],
            current: layout,
            requested_by: String::new(),
            resizes: Resizes::default(),
            version: ClusterVersion::FIRST,
            former: FormerMembers::new(),
            losses: Losses::new(),
            compatibility: Compatibility::Current,
        };

        // The argument is the set of members that are down.
        topology.choose_voters(&BTreeSet::new());
        topology
    }

    /// Returns the same topology with the next epoch. `None` if there is no higher epoch.
    ///
    /// This gives the voters something to decide when nothing has to change. For example, a member whose disk may have
    /// lost its votes on the next epoch must not vote on that epoch again, or it could contradict itself. It proposes
    /// this topology, and can vote again once the others have decided that epoch.
    pub fn renewed(&self) -> Option<Self> {
        let epoch = self.epoch.next_version()?;
        Some(Self { epoch, requested_by: String::new(), ..self.clone() })
    }

    /// The formats and features that the members may use.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.version
    }

    /// Sets the cluster version of a topology that is being bootstrapped or decoded.
    pub fn set_cluster_version(&mut self, version: ClusterVersion) {
        self.version = version;
    }

    /// The epoch. Of two topologies, the one with the higher epoch replaces the other.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The random id of the last recovery, 0 if there was none.
    pub fn recovery_id(&self) -> u64 {
        self.recovery_id
    }

    /// Who requested the membership change that this decision made, for display. Empty if it made none.
    pub fn requested_by(&self) -> &str {
        &self.requested_by
    }

    /// Whether operators recovered the cluster twice, on two sides of a network partition. Neither topology may then
    /// replace the other, because each side has acknowledged writes that the other lacks.
    pub fn contradicts(&self, other: &Self) -> bool {
        // Recoveries are numbered, and an epoch includes the number of the last one. The same number with different ids
        // means two recoveries that did not know of each other.
        self.epoch.recovery() == other.epoch.recovery() && self.recovery_id != other.recovery_id
    }

    /// The members that decide on the next topology, sorted by id: 1, 3 or 5.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// All members, sorted by id. Members that leave or were lost are included at least while they are replicas.
    pub fn members(&self) -> &[TopologyMember] {
        &self.members
    }

    /// For each partition, the node's replica slot: its position in the list of replicas that reads ask. `None` where
    /// it is not in that list.
    pub fn places_of(&self, node: NodeId) -> impl Iterator<Item = (PartitionId, Option<u8>)> + '_ {
        self.partitions().map(move |partition| (partition, self.read_slot_of(partition, node)))
    }

    /// The member with this id.
    pub fn member(&self, id: NodeId) -> Option<&TopologyMember> {
        let index = self.members.binary_search_by_key(&id, |member| member.id).ok()?;
        Some(&self.members[index])
    }

    /// The N of the layout, which is the greatest N that a bucket can have.
    pub fn n(&self) -> ReplicationFactor {
        self.n
    }

    /// The layout that partitions move away from, or the only one.
    pub fn current(&self) -> &Arc<Layout> {
        &self.current
    }

    /// The layout that partitions move to. `None` while nothing moves.
    pub fn next(&self) -> Option<&Arc<Layout>> {
        self.next.as_ref()
    }

    /// The layout in force after all moves.
    pub fn goal(&self) -> &Arc<Layout> {
        self.next.as_ref().unwrap_or(&self.current)
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        self.current.partitions().all()
    }

    fn phase(&self, partition: PartitionId) -> Phase {
        self.phases.get(usize::from(partition.0)).copied().unwrap_or(Phase::Old)
    }

    /// The phase of a partition for the buckets with this N. It differs from `phase` only for a partition in `ahead`.
    fn phase_for(&self, partition: PartitionId, n: Replication) -> Phase {
        let phase = self.phase(partition);
        if phase == Phase::Filled
            && let Some(&ahead_up_to) = self.ahead.get(&partition)
            && n.before.max(n.after) <= ahead_up_to
        {
            return Phase::New;
        }

        phase
    }

    fn set_phase(&mut self, partition: PartitionId, phase: Phase) {
        self.phases[usize::from(partition.0)] = phase;
    }

    /// The replicas before and after the move, in the order of the layouts. Both are equal if the partition stays.
    fn old_and_new_replicas(&self, partition: PartitionId) -> (&[NodeId], &[NodeId]) {
        (self.current.replicas(partition), self.goal().replicas(partition))
    }

    fn has_role(&self, id: NodeId, role: Role) -> bool {
        self.member(id).is_some_and(|member| member.role == role)
    }

    /// The replicas that serve a partition in its present phase.
    fn serving_replicas(&self, partition: PartitionId) -> ServingReplicas<'_> {
        let (old, new) = self.old_and_new_replicas(partition);
        match self.phase(partition) {
            Phase::Old => ServingReplicas { read: old, write_only: &[] },
            Phase::Filling => ServingReplicas { read: old, write_only: new },
            Phase::Filled => ServingReplicas { read: new, write_only: old },
            Phase::New => ServingReplicas { read: new, write_only: &[] },
        }
    }

    /// The replicas that requests use at present: the old ones, the new ones, or both. A node can appear twice.
    fn replicas_in_force(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let ServingReplicas { read, write_only } = self.serving_replicas(partition);
        read.iter().chain(write_only).copied()
    }
}

/// The sets of replicas that serve a partition in one phase.
#[derive(PartialEq, Eq)]
struct ServingReplicas<'a> {
    /// The set that reads ask. Writes need it too.
    read: &'a [NodeId],
    /// The second set that writes need during a move. Empty at other times.
    write_only: &'a [NodeId],
}
