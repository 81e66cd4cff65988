//! Changes of the members that operators and nodes request, and when they are refused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{RegionRefused, Role, Topology, TopologyMember};
use crate::ids::{NodeId, ReplicationFactor};
use crate::layout::{LayoutError, check_members};
use crate::regions::{Places, full_zone, zone_within};
use crate::view::NodeList;
use rondo_simulation::mutant;

/// A requested change. A request can be repeated: once it is carried out, it changes nothing more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A new node becomes a member and gets its share.
    Join(TopologyMember),
    /// A member hands over what it owns, and leaves.
    Leave(NodeId),
    /// A member that leaves stays after all.
    Stay(NodeId),
    /// A member that is down is given up with its data. The other members take over its share.
    Remove(NodeId),
    /// A member that is down is given up with its data, and a new node gets its share.
    Replace {
        /// The member that is given up.
        lost: NodeId,
        /// The new node. It may have the same name.
        by: TopologyMember,
    },
    /// A member gets another weight.
    Weight(NodeId, u32),
    /// A member is in another zone of its region.
    Zone(NodeId, String),
    /// The table gets this N. It must be the greatest N of all buckets.
    Replicas(ReplicationFactor),
    /// The regions get these places, from cluster version 8 on. Members without a region get one.
    Regions(Places),
}

impl Change {
    /// The member that changes. `None` if the change is about the whole table.
    pub fn member(&self) -> Option<NodeId> {
        match self {
            Self::Join(new) => Some(new.id),
            Self::Leave(id) | Self::Stay(id) | Self::Remove(id) | Self::Weight(id, _) | Self::Zone(id, _) => Some(*id),
            Self::Replace { lost, .. } => Some(*lost),
            Self::Replicas(_) | Self::Regions(_) => None,
        }
    }

    /// The member that is given up with its data.
    fn lost(&self) -> Option<NodeId> {
        self.member().filter(|_| matches!(self, Self::Remove(_) | Self::Replace { .. }))
    }

    /// Whether this request takes back an earlier one, or repeats it: both are about the same property of a member.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (
                Self::Leave(id) | Self::Stay(id) | Self::Remove(id),
                Self::Leave(of) | Self::Stay(of) | Self::Remove(of),
            )
            | (Self::Weight(id, _), Self::Weight(of, _))
            | (Self::Zone(id, _), Self::Zone(of, _)) => id == of,
            (Self::Replicas(_), Self::Replicas(_)) | (Self::Regions(_), Self::Regions(_)) => true,
            _ => self == earlier,
        }
    }
}

/// Why a change was refused. It has changed nothing.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ChangeRefused {
    /// The node is unknown.
    #[error("node {0} is not a member: `rondo status` lists the members")]
    NotAMember(NodeId),
    /// A node cannot join twice.
    #[error("node {0} is already a member")]
    Member(NodeId),
    /// The member was declared lost.
    #[error("node {0} was declared lost, along with its data: it can rejoin only as a new member")]
    Lost(NodeId),
    /// Another member has this name.
    #[error("the name {0:?} belongs to a member: choose another one, or replace that member once it is down")]
    NameTaken(String),
    /// The name is empty or too long.
    #[error("a name of {0} bytes: 1 to 255 are allowed")]
    NameLength(usize),
    /// Too few members would hold the data.
    #[error(
        "{remain} {} would remain, but a bucket has {n} replicas: replace the member, or add another one first",
        if *remain == 1 { "member" } else { "members" }
    )]
    TooFewMembers {
        /// The number of members that would own data.
        remain: usize,
        /// N of the table.
        n: u8,
    },
    /// Most replicas of a partition would be lost. They may have writes that no other replica has. If they are only cut off, they
    /// go on with a quorum of their own.
    #[error(
        "buckets with n={n} would lose a majority of the replicas of some partitions ({partitions}): start {name} with \
         its data, or make sure that all lost nodes are stopped and confirm the loss with `rondo recover --lost {name}`"
    )]
    Majority {
        /// The name of the member to give up.
        name: String,
        /// The smallest N that is affected.
        n: u8,
        /// The number of affected partitions.
        partitions: usize,
    },
    /// Too many requests wait.
    #[error("{0} changes are already queued on this node: retry once they have been applied")]
    TooMany(usize),
    /// No survivor of a recovery was named.
    #[error("no survivor would remain: at least one member must have its data")]
    NoSurvivor,
    /// The zone, the weight or the number of members is out of range.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The regions do not allow it.
    #[error(transparent)]
    Regions(#[from] RegionRefused),
}

impl Topology {
    /// Returns whether a change is allowed now. A member can only be removed or replaced while it is down. This is not
    /// checked here: [`advance`](Self::advance) waits for it.
    pub fn check(&self, change: &Change) -> Result<(), ChangeRefused> {
        self.members_after(change).map(drop)
    }

    /// Like [`check`](Self::check), as if the `earlier` requests were carried out already.
    pub fn check_after<'a>(
        &self,
        earlier: impl IntoIterator<Item = &'a Change>,
        change: &Change,
    ) -> Result<(), ChangeRefused> {
        let mut later = self.clone();
        // A refused request changes nothing.
        earlier.into_iter().for_each(|earlier| _ = later.apply(earlier));
        later.check(change)
    }

    /// Refuses to give up a member if most replicas of one of its partitions are lost then, in a bucket with one of these
    /// `factors`. The members that `earlier` requests give up count as lost. The same holds for the replicas in its region,
    /// if there are several: they alone may have the latest `local-quorum` writes.
    pub fn check_majorities<'a>(
        &self,
        earlier: impl IntoIterator<Item = &'a Change>,
        change: &Change,
        factors: &BTreeSet<ReplicationFactor>,
    ) -> Result<(), ChangeRefused> {
        let member = change.lost().and_then(|id| self.member(id)).filter(|member| member.role != Role::Lost);
        let Some(member) = member.filter(|_| !mutant("gives up majorities")) else { return Ok(()) };
        let given_up: BTreeSet<NodeId> = earlier.into_iter().filter_map(Change::lost).chain([member.id]).collect();
        let is_lost = |replica: &&NodeId| given_up.contains(replica) || self.has_role(**replica, Role::Lost);
        let are_most_lost = |replicas: &[NodeId]| replicas.iter().filter(is_lost).count() > replicas.len() / 2;
        let loses = |replicas: &&[NodeId]| {
            let near = NodeList::from_iter(
                replicas.iter().copied().filter(|replica| self.region(*replica) == member.region()),
            );
            replicas.contains(&member.id) && (are_most_lost(replicas) || near.len() > 1 && are_most_lost(&near))
        };
        factors.iter().try_for_each(|&n| {
            match self.partitions().map(|partition| self.placement(partition, n).read_set()).filter(loses).count() {
                0 => Ok(()),
                partitions => Err(ChangeRefused::Majority { name: member.name.clone(), n: n.get(), partitions }),
            }
        })
    }

    /// Returns whether a change is carried out, or has become pointless because its member is gone.
    pub fn shows(&self, change: &Change) -> bool {
        let of = |id: &NodeId, is_done: &dyn Fn(&TopologyMember) -> bool| self.member(*id).is_none_or(is_done);
        match change {
            Change::Join(new) | Change::Replace { by: new, .. } => self.member(new.id).is_some(),
            Change::Leave(id) => of(id, &|member| !member.is_normal()),
            Change::Stay(id) => of(id, &|member| member.role != Role::Leaving),
            Change::Remove(id) => of(id, &|member| member.role == Role::Lost),
            Change::Weight(id, weight) => of(id, &|member| member.weight == *weight),
            Change::Zone(id, zone) => of(id, &|member| zone_within(&member.zone) == zone_within(zone)),
            Change::Regions(places) => self.places == *places,
            Change::Replicas(n) => self.n == self.table_n(*n),
        }
    }

    /// Returns the change with which a new node becomes a member. If a member with its name is down, the node takes its
    /// place. It is refused if they are in different regions.
    pub fn admission(&self, new: TopologyMember, is_down: impl Fn(NodeId) -> bool) -> Result<Change, ChangeRefused> {
        let namesake = self.members.iter().find(|m| m.role != Role::Lost && m.name == new.name && m.id != new.id);
        let new = self.located(new, namesake);
        self.check_meant(&new, namesake)?;
        let change = match namesake {
            Some(lost) if is_down(lost.id) && lost.region() == new.region() => {
                Change::Replace { lost: lost.id, by: new }
            }
            _ => Change::Join(new),
        };
        self.check(&change).map(|()| change)
    }

    /// Carries out a change of the members, of N or of the places. It does not compute what moves.
    pub(super) fn apply(&mut self, change: &Change) -> Result<(), ChangeRefused> {
        self.members = self.members_after(change)?;
        match change {
            Change::Replicas(n) => self.n = self.table_n(*n),
            Change::Regions(places) => self.places = places.clone(),
            _ => {}
        }
        Ok(())
    }

    fn members_after(&self, change: &Change) -> Result<Vec<TopologyMember>, ChangeRefused> {
        let mut members = self.members.clone();
        match change {
            Change::Join(_) | Change::Replicas(_) => {}
            Change::Leave(id) => present(&mut members, *id)?.role = Role::Leaving,
            Change::Stay(id) => present(&mut members, *id)?.role = Role::Normal,
            Change::Remove(id) | Change::Replace { lost: id, .. } => {
                let member = members.iter_mut().find(|member| member.id == *id);
                member.ok_or(ChangeRefused::NotAMember(*id))?.role = Role::Lost;
            }
            Change::Weight(id, weight) => present(&mut members, *id)?.weight = *weight,
            Change::Zone(id, zone) => {
                let member = present(&mut members, *id)?;
                member.zone = full_zone(member.region(), zone_within(zone));
                self.check_region(member)?;
            }
            Change::Regions(places) => self.name_regions(&mut members, places)?,
        }
        if let Change::Join(new) | Change::Replace { by: new, .. } = change {
            self.check_region(new)?;
            admit(&mut members, new)?;
        }
        match change {
            Change::Regions(places) => self.check_filled(&members, places)?,
            _ if !self.places.is_empty() => self.check_filled(&members, &self.places)?,
            Change::Remove(_) => self.check_count(&members, self.n_after_resize())?,
            _ => self.check_count(&members, self.n)?,
        }
        check_members(&members.iter().map(TopologyMember::in_layout).collect::<Vec<_>>())?;
        Ok(members)
    }

    /// Refuses a change that leaves fewer than N members with data. A cluster that is smaller than N can only grow.
    fn check_count(&self, members: &[TopologyMember], n: ReplicationFactor) -> Result<(), ChangeRefused> {
        let normal = |members: &[TopologyMember]| members.iter().filter(|m| m.is_normal()).count();
        let (remain, n) = (normal(members), n.get());
        let refused = remain < normal(&self.members) && remain < n.into();
        if refused { Err(ChangeRefused::TooFewMembers { remain, n }) } else { Ok(()) }
    }
}

/// Finds a member that was not declared lost.
pub(super) fn present(members: &mut [TopologyMember], id: NodeId) -> Result<&mut TopologyMember, ChangeRefused> {
    match members.iter_mut().find(|m| m.id == id) {
        None => Err(ChangeRefused::NotAMember(id)),
        Some(member) if member.role == Role::Lost => Err(ChangeRefused::Lost(id)),
        Some(member) => Ok(member),
    }
}

/// Adds a new member in its place in the order of ids.
fn admit(members: &mut Vec<TopologyMember>, new: &TopologyMember) -> Result<(), ChangeRefused> {
    match present(members, new.id) {
        Err(ChangeRefused::NotAMember(_)) => {}
        Err(lost) => return Err(lost),
        Ok(_) => return Err(ChangeRefused::Member(new.id)),
    }
    if !(1..=TopologyMember::NAME_BYTES_MAX).contains(&new.name.len()) {
        return Err(ChangeRefused::NameLength(new.name.len()));
    }
    if members.iter().any(|m| m.role != Role::Lost && m.name == new.name) {
        return Err(ChangeRefused::NameTaken(new.name.clone()));
    }
    let at = members.partition_point(|m| m.id < new.id);
    members.insert(at, TopologyMember { role: Role::Normal, ..new.clone() });
    Ok(())
}
