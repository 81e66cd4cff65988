//! The serialised form of a topology, for files and messages, and its checks.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Compatibility, FormerMembers, Losses, Phase, Resizes, Role, Topology, TopologyMember};
use crate::cluster_version::{ClusterVersion, only_in_json};
use crate::ids::{Epoch, NodeId, PartitionId, ReplicationFactor};
use crate::layout::{Layout, LayoutError, check_members};
use crate::regions::Places;

/// Why a topology was refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum TopologyError {
    /// The members or one of the layouts are invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A name is empty, too long, or used twice.
    #[error("the name {0:?} is empty, longer than 255 bytes, or used twice")]
    Name(String),
    /// The version is 0, or a partition has changed later than the whole.
    #[error("epoch {0} is not possible here")]
    Epoch(u64),
    /// The voters are not 1, 3 or 5 different members that stay.
    #[error("the voters are not 1, 3 or 5 different members that stay, in order of their ids")]
    Voters,
    /// The two layouts, or the lists of phases and epochs, have different numbers of partitions.
    #[error("the parts of the topology have different numbers of partitions")]
    PartitionCount,
    /// A replica is not a member.
    #[error("node {replica} owns partition {partition}, but is not a member")]
    Replica {
        /// The partition.
        partition: u16,
        /// The unknown replica.
        replica: NodeId,
    },
    /// A partition has left the phase `Old` although its replicas stay the same.
    #[error("partition {0} has begun to move, but its owners stay the same")]
    Phase(u16),
    /// A partition waits for a resize that cannot move it.
    #[error("partition {0} waits for a resize, but there is no such move")]
    Resize(u16),
    /// The regions of the members do not fit each other, or the places.
    #[error("all members need a region, or none, and a region with places needs a member")]
    Regions,
    /// A founder has a region, and another one may not know of regions.
    #[error("regions need cluster version 8")]
    Version,
    /// N is above seven, and a founder may not know of that.
    #[error("more than 7 owners need cluster version 9")]
    Replicas,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Topology")]
pub(super) struct StoredTopology {
    epoch: Epoch,
    recovery_id: u64,
    voters: Vec<NodeId>,
    members: Vec<TopologyMember>,
    n: ReplicationFactor,
    current: Layout,
    next: Option<Layout>,
    /// Empty if there is no next layout.
    phases: Vec<StoredPhase>,
    since: Vec<Epoch>,
    #[serde(default)]
    requested_by: String,
    #[serde(default)]
    resizes: Resizes,
    #[serde(default, skip_serializing_if = "ClusterVersion::is_first", with = "only_in_json")]
    version: ClusterVersion,
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "only_in_json")]
    former: FormerMembers,
    #[serde(default, skip_serializing_if = "Places::is_empty", with = "only_in_json")]
    places: Places,
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "only_in_json")]
    losses: Losses,
    #[serde(default, skip_serializing_if = "Compatibility::is_current", with = "only_in_json")]
    compatibility: Compatibility,
}

/// The phase of a partition for all buckets.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename = "Phase")]
enum StoredPhase {
    Old,
    Filling,
    Filled,
    New,
    /// `New` for buckets with up to this N, and `Filled` for the others. From cluster version 9 on.
    NewUpTo(ReplicationFactor),
}

impl StoredPhase {
    fn of(phase: Phase, ahead: Option<&ReplicationFactor>) -> Self {
        match phase {
            Phase::Old => Self::Old,
            Phase::Filling => Self::Filling,
            Phase::Filled => ahead.map_or(Self::Filled, |n| Self::NewUpTo(*n)),
            Phase::New => Self::New,
        }
    }

    fn phase(self) -> Phase {
        match self {
            Self::Old => Phase::Old,
            Self::Filling => Phase::Filling,
            Self::Filled | Self::NewUpTo(_) => Phase::Filled,
            Self::New => Phase::New,
        }
    }

    fn ahead(self) -> Option<ReplicationFactor> {
        if let Self::NewUpTo(n) = self { Some(n) } else { None }
    }
}

impl From<Topology> for StoredTopology {
    fn from(topology: Topology) -> Self {
        let stored = |(partition, phase): (_, &Phase)| StoredPhase::of(*phase, topology.ahead.get(&partition));
        let phases = topology.partitions().zip(&topology.phases).map(stored).collect();
        let Topology { epoch, recovery_id, voters, members, n, current, next, since, version, .. } = topology;
        let (requested_by, resizes, former) = (topology.requested_by, topology.resizes, topology.former);
        let (current, next) = (Arc::unwrap_or_clone(current), next.map(Arc::unwrap_or_clone));
        Self {
            epoch,
            recovery_id,
            voters,
            members,
            n,
            current,
            next,
            phases,
            since,
            requested_by,
            resizes,
            version,
            former,
            places: topology.places,
            losses: topology.losses,
            compatibility: topology.compatibility,
        }
    }
}

impl TryFrom<StoredTopology> for Topology {
    type Error = TopologyError;

    fn try_from(stored: StoredTopology) -> Result<Self, TopologyError> {
        let StoredTopology { epoch, recovery_id, voters, members, n, current, next, phases, since, version, .. } =
            stored;
        let (requested_by, resizes, former) = (stored.requested_by, stored.resizes, stored.former);
        let ahead = current.partitions().all().zip(&phases).filter_map(|(at, phase)| Some((at, phase.ahead()?)));
        let (ahead, current, next) = (ahead.collect(), Arc::new(current), next.map(Arc::new));
        Self {
            epoch,
            recovery_id,
            voters,
            members,
            n,
            current,
            next,
            phases: phases.into_iter().map(StoredPhase::phase).collect(),
            ahead,
            since,
            requested_by,
            resizes,
            version,
            former,
            places: stored.places,
            losses: stored.losses,
            compatibility: stored.compatibility,
        }
        .checked()
    }
}

impl Topology {
    /// Returns this topology if it is valid.
    pub(super) fn checked(self) -> Result<Self, TopologyError> {
        check_members(&self.members.iter().map(TopologyMember::in_layout).collect::<Vec<_>>())?;
        self.check_names()?;
        // A message has the places at its end. They are checked when they are set.
        if !self.places.is_empty() {
            self.check_places()?;
        }
        self.check_voters()?;
        self.check_partitions()?;
        self.check_resize()?;
        self.partitions().try_for_each(|partition| self.check_partition(partition))?;
        Ok(self)
    }

    fn check_names(&self) -> Result<(), TopologyError> {
        let present = self.members.iter().filter(|m| m.role != Role::Lost);
        let mut names: Vec<&str> = present.map(|m| m.name.as_str()).collect();
        names.sort_unstable();
        let twice = names.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        let valid = |name: &str| (1..=TopologyMember::NAME_BYTES_MAX).contains(&name.len());
        let invalid = self.members.iter().map(|m| m.name.as_str()).find(|name| !valid(name));
        twice.or(invalid).map_or(Ok(()), |name| Err(TopologyError::Name(name.into())))
    }

    fn check_voters(&self) -> Result<(), TopologyError> {
        let ascending = self.voters.windows(2).all(|pair| pair[0] < pair[1]);
        let normal = self.voters.iter().all(|voter| self.has_role(*voter, Role::Normal));
        let valid = matches!(self.voters.len(), 1 | 3 | 5) && ascending && normal;
        if valid { Ok(()) } else { Err(TopologyError::Voters) }
    }

    fn check_partitions(&self) -> Result<(), TopologyError> {
        let partitions = self.current.partitions();
        let count = usize::from(partitions.get());
        let phases = if self.next.is_some() { count } else { 0 };
        if self.goal().partitions() != partitions || self.phases.len() != phases || self.since.len() != count {
            return Err(TopologyError::PartitionCount);
        }
        let possible = |epoch: &Epoch| epoch.version() > 0 && *epoch <= self.epoch;
        let impossible = self.since.iter().chain([&self.epoch]).find(|epoch| !possible(epoch));
        impossible.map_or(Ok(()), |epoch| Err(TopologyError::Epoch(epoch.0)))
    }

    fn check_resize(&self) -> Result<(), TopologyError> {
        let can_move = |last: &&PartitionId| last.0 < self.current.partitions().get() && self.next.is_some();
        let stuck = self.resizes.pending.last().filter(|last| !can_move(last));
        stuck.map_or(Ok(()), |partition| Err(TopologyError::Resize(partition.0)))
    }

    fn check_partition(&self, partition: PartitionId) -> Result<(), TopologyError> {
        if self.phase(partition) != Phase::Old && !self.moves(partition) {
            return Err(TopologyError::Phase(partition.0));
        }
        let stranger = self.replicas_in_force(partition).find(|replica| self.member(*replica).is_none());
        stranger.map_or(Ok(()), |replica| Err(TopologyError::Replica { partition: partition.0, replica }))
    }
}
