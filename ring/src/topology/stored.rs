//! The serialised form of a topology, for files and messages, and the checks that run when one is read.
//!
//! Serde converts every [`Topology`] to and from a [`StoredTopology`]. Other code indexes a topology's lists without
//! checking them, so an invalid topology is refused here.
//!
//! Earlier releases must still be able to read the binary form. The newer fields therefore appear [only in
//! JSON](only_in_json). A binary message carries them at its end, and its decoder sets them afterwards.
//!
//! While partitions move, a topology has two layouts, `current` and `next`. Each partition then has a *phase*: `Old`
//! (not begun), `Filling` (the new replicas copy the data), `Filled` (reads use them, while writes still go to both
//! sets) or `New` (done).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Compatibility, FormerMembers, Losses, Phase, Resizes, Role, Topology, TopologyMember};
use crate::cluster_version::{ClusterVersion, only_in_json};
use crate::ids::{Epoch, NodeId, PartitionId, ReplicationFactor};
use crate::layout::{Layout, LayoutError, check_members};
use crate::regions::ReplicaSlots;

/// Why a topology was refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum TopologyError {
    /// The members or one of the layouts are invalid.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// A name is empty, too long, or used twice.
    #[error("the name {0:?} is empty, longer than 255 bytes, or used twice")]
    Name(String),
    /// An epoch has the version 0, or a partition's fence is later than the topology's epoch.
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
    /// A partition is waiting for a change of N, but the partition does not exist or there is no next layout.
    #[error("partition {0} waits for a resize, but there is no such move")]
    Resize(u16),
    /// The regions of the members do not fit each other, or the replica slots.
    #[error("all members need a region, or none, and a region with places needs a member")]
    Regions,
    /// An initial member has a region, but another one may run a release without regions.
    #[error("regions need cluster version 8")]
    Version,
    /// N is above seven, but an initial member may run a release that allows only seven.
    #[error("more than 7 owners need cluster version 9")]
    Replicas,
}

/// The fields of a [`Topology`], of which `phases` and `ahead` are stored together, as `phases`.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Topology")]
pub(super) struct StoredTopology {
    /// The number of the last recovery from a loss of the voters, and a *version*, which counts decisions from 1.
    epoch: Epoch,
    recovery_id: u64,
    voters: Vec<NodeId>,
    members: Vec<TopologyMember>,
    n: ReplicationFactor,
    current: Layout,
    next: Option<Layout>,
    /// Empty if there is no next layout.
    phases: Vec<StoredPhase>,
    /// For each partition, its *fence*: the epoch that last changed who serves it.
    since: Vec<Epoch>,
    #[serde(default)]
    requested_by: String,
    /// The buckets whose N was changed, and the partitions for which such a change is still `pending`.
    #[serde(default)]
    resizes: Resizes,
    #[serde(default, skip_serializing_if = "ClusterVersion::is_first", with = "only_in_json")]
    version: ClusterVersion,
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "only_in_json")]
    former: FormerMembers,
    /// The replica slots of each region.
    #[serde(default, skip_serializing_if = "ReplicaSlots::is_empty", with = "only_in_json")]
    places: ReplicaSlots,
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
    ///
    /// A partition stays `Filled` while one of its regions is unreachable. Buckets with a small N have no replica
    /// there, and go ahead without it. In memory, this is the phase `Filled`, with the N in the map `Topology::ahead`.
    NewUpTo(ReplicationFactor),
}

impl StoredPhase {
    fn new(phase: Phase, ahead: Option<&ReplicationFactor>) -> Self {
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

    /// The greatest N for which a partition in `Filled` is already `New`, if there is one.
    fn ahead(self) -> Option<ReplicationFactor> {
        if let Self::NewUpTo(n) = self { Some(n) } else { None }
    }
}

impl From<Topology> for StoredTopology {
    fn from(topology: Topology) -> Self {
        let partitions_with_phases = topology.partitions().zip(&topology.phases);
        let phases = partitions_with_phases
            .map(|(partition, phase)| StoredPhase::new(*phase, topology.ahead.get(&partition)))
            .collect();

        Self {
            epoch: topology.epoch,
            recovery_id: topology.recovery_id,
            voters: topology.voters,
            members: topology.members,
            n: topology.n,
            current: Arc::unwrap_or_clone(topology.current),
            next: topology.next.map(Arc::unwrap_or_clone),
            phases,
            since: topology.since,
            requested_by: topology.requested_by,
            resizes: topology.resizes,
            version: topology.version,
            former: topology.former,
            places: topology.places,
            losses: topology.losses,
            compatibility: topology.compatibility,
        }
    }
}

impl TryFrom<StoredTopology> for Topology {
    type Error = TopologyError;

    fn try_from(stored: StoredTopology) -> Result<Self, TopologyError> {
        let mut ahead = BTreeMap::new();
        for (partition, phase) in stored.current.partitions().all().zip(&stored.phases) {
            if let Some(n) = phase.ahead() {
                ahead.insert(partition, n);
            }
        }

        let topology = Self {
            epoch: stored.epoch,
            recovery_id: stored.recovery_id,
            voters: stored.voters,
            members: stored.members,
            n: stored.n,
            current: Arc::new(stored.current),
            next: stored.next.map(Arc::new),
            phases: stored.phases.into_iter().map(StoredPhase::phase).collect(),
            ahead,
            since: stored.since,
            requested_by: stored.requested_by,
            resizes: stored.resizes,
            version: stored.version,
            former: stored.former,
            places: stored.places,
            losses: stored.losses,
            compatibility: stored.compatibility,
        };
        topology.checked()
    }
}

impl Topology {
    /// Returns this topology if it is valid.
    pub(super) fn checked(self) -> Result<Self, TopologyError> {
        check_members(&self.all_layout_members())?;
        self.check_names()?;

        // A binary message has the replica slots at its end, so they are still empty here. `set_places` checks them.
        if !self.places.is_empty() {
            self.check_places()?;
        }
        self.check_voters()?;

        self.check_partition_counts()?;
        self.check_epochs()?;
        self.check_resize()?;
        for partition in self.partitions() {
            self.check_partition(partition)?;
        }

        Ok(self)
    }

    fn check_names(&self) -> Result<(), TopologyError> {
        // A lost member may have the same name as the node that replaces it.
        let not_lost = self.members.iter().filter(|member| member.role != Role::Lost);
        let mut names: Vec<&str> = not_lost.map(|member| member.name.as_str()).collect();
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(TopologyError::Name(pair[0].into()));
        }

        for member in &self.members {
            if !(1..=TopologyMember::NAME_BYTES_MAX).contains(&member.name.len()) {
                return Err(TopologyError::Name(member.name.clone()));
            }
        }
        Ok(())
    }

    fn check_voters(&self) -> Result<(), TopologyError> {
        let is_count_valid = matches!(self.voters.len(), 1 | 3 | 5);
        let are_ascending = self.voters.windows(2).all(|pair| pair[0] < pair[1]);
        let are_normal = self.voters.iter().all(|voter| self.has_role(*voter, Role::Normal));

        if is_count_valid && are_ascending && are_normal { Ok(()) } else { Err(TopologyError::Voters) }
    }

    /// Checks that both layouts, the phases and the fences have the same number of partitions.
    fn check_partition_counts(&self) -> Result<(), TopologyError> {
        let partitions = self.current.partitions();
        let count = usize::from(partitions.get());
        let phase_count = if self.next.is_some() { count } else { 0 };

        // `goal` is `next` if there is one, and otherwise `current`.
        if self.goal().partitions() != partitions || self.phases.len() != phase_count || self.since.len() != count {
            return Err(TopologyError::PartitionCount);
        }
        Ok(())
    }

    /// Checks the fence of each partition, and the topology's own epoch.
    fn check_epochs(&self) -> Result<(), TopologyError> {
        for &epoch in self.since.iter().chain([&self.epoch]) {
            if epoch.version() == 0 || epoch > self.epoch {
                return Err(TopologyError::Epoch(epoch.0));
            }
        }
        Ok(())
    }

    /// Checks that the partitions which wait for a change of N exist, and that there is a move to carry it out.
    fn check_resize(&self) -> Result<(), TopologyError> {
        let Some(highest) = self.resizes.pending.last() else { return Ok(()) };

        let exists = highest.0 < self.current.partitions().get();
        if !exists || self.next.is_none() {
            return Err(TopologyError::Resize(highest.0));
        }
        Ok(())
    }

    fn check_partition(&self, partition: PartitionId) -> Result<(), TopologyError> {
        if self.phase(partition) != Phase::Old && !self.needs_move(partition) {
            return Err(TopologyError::Phase(partition.0));
        }

        // The replicas that requests use in the present phase: the old ones, the new ones, or both.
        for replica in self.replicas_in_force(partition) {
            if self.member(replica).is_none() {
                return Err(TopologyError::Replica { partition: partition.0, replica });
            }
        }
        Ok(())
    }
}
