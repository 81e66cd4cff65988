//! The topology: who the members are, who decides on the next topology, and how partitions change hands.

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

pub use advance::{Copied, Facts};
pub use changes::{Change, ChangeRefused};
pub use compatibility::Compatibility;
pub use foreign::ForeignBuckets;
pub use former::FormerMembers;
pub use later_regions::LaterSources;
pub use losses::Losses;
pub use placement::{Handover, Placement};
pub use plan::{NodePlan, Plan};
pub use recover::Recovery;
pub use regions::RegionRefused;
pub use resize::{FirstN, Replication};
pub use stored::TopologyError;

use crate::ClusterVersion;
use crate::ids::{Epoch, NodeId, PartitionCount, PartitionId, ReplicationFactor};
use crate::layout::{Layout, Member};
use crate::regions::{Places, region_of};
use resize::Resizes;

/// What a member may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// The member owns its share.
    Normal,
    /// The member hands over what it owns, and then leaves the cluster.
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
    /// Failure domain with its [region](crate::regions), 1 to 255 bytes.
    pub zone: String,
    /// Relative share of the data, 1 to 1,000.
    pub weight: u32,
    /// What the member may do.
    pub role: Role,
}

impl TopologyMember {
    /// The maximum length of a name, in bytes.
    pub const NAME_BYTES_MAX: usize = 255;

    /// The member's region. `None` in a cluster without regions.
    pub fn region(&self) -> Option<&str> {
        region_of(&self.zone)
    }

    fn in_layout(&self) -> Member {
        Member { id: self.id, zone: self.zone.clone(), weight: self.weight }
    }

    fn is_normal(&self) -> bool {
        self.role == Role::Normal
    }
}

/// How far a partition has moved from the replicas in the current layout (O) to those in the next one (O′).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// O serves the partition.
    Old,
    /// Writes go to O and O′, reads to O. The receivers copy the data.
    Filling,
    /// Writes go to O and O′, reads to O′. The sources learn that they are no replicas any more.
    Filled,
    /// O′ serves the partition.
    New,
}

/// One decision of a cluster about itself: its members, and the replicas of each partition. The voters of a topology
/// decide on the next one, which [`advance`](Self::advance) computes. `docs/internals/ring.md` explains how partitions move.
///
/// A topology is immutable. Its serialised form is checked when it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "stored::StoredTopology", into = "stored::StoredTopology")]
pub struct Topology {
    epoch: Epoch,
    recovery_id: u64,
    /// Sorted by id.
    voters: Vec<NodeId>,
    /// Sorted by id.
    members: Vec<TopologyMember>,
    /// The N that the table is to have. `current` can have another while partitions move.
    n: ReplicationFactor,
    current: Arc<Layout>,
    next: Option<Arc<Layout>>,
    /// The phase of each partition. Empty while nothing moves.
    phases: Vec<Phase>,
    /// Partitions in `Filled` that are `New` for buckets with up to this N (T11).
    ahead: BTreeMap<PartitionId, ReplicationFactor>,
    /// For each partition, the epoch that last changed who serves it.
    since: Vec<Epoch>,
    /// Who requested the change of the members that this decision made. Empty if it made none.
    requested_by: String,
    resizes: Resizes,
    version: ClusterVersion,
    former: FormerMembers,
    places: Places,
    losses: Losses,
    compatibility: Compatibility,
}

impl Topology {
    /// Creates the founding topology, epoch 1. The order of `members` does not matter, and all of them become normal.
    pub fn bootstrap(
        members: Vec<TopologyMember>,
        partitions: PartitionCount,
        n: ReplicationFactor,
    ) -> Result<Self, TopologyError> {
        let layout = Layout::bootstrap(members.iter().map(TopologyMember::in_layout).collect(), partitions, n)?;
        Self::bootstrap_with(members, Arc::new(layout))
    }

    /// Like [`found`](Self::bootstrap), for a cluster that has its layout already.
    pub fn bootstrap_with(mut members: Vec<TopologyMember>, layout: Arc<Layout>) -> Result<Self, TopologyError> {
        members.sort_by_key(|m| m.id);
        members.iter_mut().for_each(|m| m.role = Role::Normal);
        let first = Self::first(members, layout);
        first.check_places()?;
        first.checked()
    }

    /// Creates a topology whose members never change, with this layout. The members are named after their ids.
    pub fn fixed(layout: Arc<Layout>) -> Self {
        let member = |m: &Member| TopologyMember {
            id: m.id,
            name: m.id.to_string(),
            zone: m.zone.clone(),
            weight: m.weight,
            role: Role::Normal,
        };
        Self::first(layout.members().iter().map(member).collect(), layout)
    }

    fn first(members: Vec<TopologyMember>, layout: Arc<Layout>) -> Self {
        let mut first = Self {
            epoch: Epoch(1),
            recovery_id: 0,
            voters: Vec::new(),
            places: Places::dealt(layout.members(), layout.n()),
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
        first.choose_voters(&BTreeSet::new());
        first
    }

    /// Returns the same topology with the next epoch. A node whose disk may lack votes proposes it, because it votes
    /// again once it knows a newer decision. `None` if there is no higher epoch.
    pub fn renewed(&self) -> Option<Self> {
        Some(Self { epoch: self.epoch.next_version()?, requested_by: String::new(), ..self.clone() })
    }

    /// The formats and features that the members may use.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.version
    }

    /// Sets the cluster version of a topology that is being founded or decoded.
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

    /// Who requested the change of the members that this decision made, for people. Empty if it made none.
    pub fn requested_by(&self) -> &str {
        &self.requested_by
    }

    /// Whether operators recovered the cluster twice, on two sides of a network partition. Neither topology may then
    /// replace the other, because each side has acknowledged writes that the other lacks.
    pub fn contradicts(&self, other: &Self) -> bool {
        self.epoch.recovery() == other.epoch.recovery() && self.recovery_id != other.recovery_id
    }

    /// The members that decide on the next topology, sorted by id: 1, 3 or 5.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// All members, sorted by id. Members that leave or were lost are included at least while they own a partition.
    pub fn members(&self) -> &[TopologyMember] {
        &self.members
    }

    /// The place of a node among the replicas that reads of each partition ask. `None` if it is no replica.
    pub fn places_of(&self, node: NodeId) -> impl Iterator<Item = (PartitionId, Option<u8>)> + '_ {
        self.partitions().map(move |partition| (partition, self.place_of(partition, node)))
    }

    /// The member with this id.
    pub fn member(&self, id: NodeId) -> Option<&TopologyMember> {
        self.members.binary_search_by_key(&id, |m| m.id).ok().map(|index| &self.members[index])
    }

    /// The N of the table: the greatest N that a bucket can have.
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

    /// The phase for the buckets with this N.
    fn phase_for(&self, partition: PartitionId, n: Replication) -> Phase {
        let is_ahead = || self.ahead.get(&partition).is_some_and(|most| n.before.max(n.after) <= *most);
        match self.phase(partition) {
            Phase::Filled if is_ahead() => Phase::New,
            phase => phase,
        }
    }

    /// The replicas before and after the move, in the order of the tables. Both are equal if the partition stays.
    fn replicas(&self, partition: PartitionId) -> (&[NodeId], &[NodeId]) {
        (self.current.replicas(partition), self.goal().replicas(partition))
    }

    fn has_role(&self, id: NodeId, role: Role) -> bool {
        self.member(id).is_some_and(|m| m.role == role)
    }

    /// The replicas that a read of the partition asks, and the others that a write needs as well.
    fn rule(&self, partition: PartitionId) -> (&[NodeId], &[NodeId]) {
        let (old, new) = self.replicas(partition);
        match self.phase(partition) {
            Phase::Old => (old, &[]),
            Phase::Filling => (old, new),
            Phase::Filled => (new, old),
            Phase::New => (new, &[]),
        }
    }

    /// The replicas that requests use at present: O, O′ or both.
    fn replicas_in_force(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let (read, other) = self.rule(partition);
        read.iter().chain(other).copied()
    }
}
