//! The membership changes that operators and nodes can request, and the rules by which they are refused.
//!
//! A node checks a request when it arrives, so that the caller learns of a refusal at once. The request then waits
//! until [`Topology::advance`] checks it again and applies it. This file only edits the members, N and the regions'
//! replica slots. `plan.rs` works out which partitions move as a result.
//!
//! To *give up* a member is to declare it lost, along with its data. A member that *leaves* passes its data on first.
//!
//! A member that is neither leaving nor lost is *normal*.
//!
//! Each bucket has its own N, but all share one layout. `self.n` is the layout's N, the greatest of all buckets, and a
//! bucket with a smaller N uses the first replicas of each list. `self.places` holds the number of replica slots of
//! each region, such as `eu=3 us=2`, and is empty in a cluster without regions. A member's `zone` includes its region:
//! `zone_within` strips the region, and `full_zone` adds it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{RegionRefused, Role, Topology, TopologyMember};
use crate::ids::{NodeId, ReplicationFactor};
use crate::layout::{LayoutError, check_members};
use crate::regions::{ReplicaSlots, full_zone, zone_within};
use crate::view::NodeList;
use rondo_simulation::mutant;

/// A requested change. A request can be retried: once it is carried out, it changes nothing more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A new node becomes a member and gets its share.
    Join(TopologyMember),
    /// A member passes its partitions to others, and leaves.
    Leave(NodeId),
    /// A member that is leaving stays after all.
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
    /// A member moves to another zone of its region.
    Zone(NodeId, String),
    /// The layout gets this N. It must be the greatest N of all buckets.
    Replicas(ReplicationFactor),
    /// The regions get these replica slots, from cluster version 8 on. Members without a region get one.
    Regions(ReplicaSlots),
}

impl Change {
    /// The member that changes. `None` if the change is about the whole cluster.
    pub fn member(&self) -> Option<NodeId> {
        match self {
            Self::Join(new) => Some(new.id),
            Self::Leave(id) | Self::Stay(id) | Self::Remove(id) | Self::Weight(id, _) | Self::Zone(id, _) => Some(*id),
            Self::Replace { lost, .. } => Some(*lost),
            Self::Replicas(_) | Self::Regions(_) => None,
        }
    }

    /// The member that this change gives up, if any.
    fn given_up_member(&self) -> Option<NodeId> {
        match self {
            Self::Remove(id) | Self::Replace { lost: id, .. } => Some(*id),
            _ => None,
        }
    }

    /// Whether this request overrides or repeats an earlier one, because both set the same property.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            // These three all set a member's role.
            (
                Self::Leave(id) | Self::Stay(id) | Self::Remove(id),
                Self::Leave(earlier_id) | Self::Stay(earlier_id) | Self::Remove(earlier_id),
            ) => id == earlier_id,
            (Self::Weight(id, _), Self::Weight(earlier_id, _)) => id == earlier_id,
            (Self::Zone(id, _), Self::Zone(earlier_id, _)) => id == earlier_id,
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
        /// The number of members that would store data.
        remain: usize,
        /// The N that the remaining members would have to satisfy.
        n: u8,
    },
    /// A majority of a partition's replicas would be lost. They may have writes that no other replica has. And if they
    /// are only cut off, they continue with a quorum of their own.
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
    /// Too many requests are already waiting.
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
        for earlier_change in earlier {
            // A refused request changes nothing.
            _ = later.apply(earlier_change);
        }

        later.check(change)
    }

    /// Refuses to give up a member if one of its partitions would then have lost a majority of its replicas. `factors`
    /// has the N of every bucket. The members that `earlier` requests give up count as lost too.
    ///
    /// For example, take a partition with the replicas A, B and C. If A is already lost, B cannot be given up: a write
    /// that only those two have acknowledged would be gone.
    pub fn check_majorities<'a>(
        &self,
        earlier: impl IntoIterator<Item = &'a Change>,
        change: &Change,
        factors: &BTreeSet<ReplicationFactor>,
    ) -> Result<(), ChangeRefused> {
        let Some(member) = change.given_up_member().and_then(|id| self.member(id)) else { return Ok(()) };
        if member.role == Role::Lost {
            return Ok(());
        }
        if mutant("gives up majorities") {
            return Ok(());
        }

        let mut given_up: BTreeSet<NodeId> = earlier.into_iter().filter_map(Change::given_up_member).collect();
        given_up.insert(member.id);

        for &n in factors {
            // While a partition moves, the replicas that count are those that reads ask.
            let replica_sets = self.partitions().map(|partition| self.placement(partition, n).read_set());
            let partitions = replica_sets.filter(|replicas| self.loses_majority(replicas, member, &given_up)).count();
            if partitions > 0 {
                return Err(ChangeRefused::Majority { name: member.name.clone(), n: n.get(), partitions });
            }
        }
        Ok(())
    }

    /// Whether giving up `member` leaves a majority of these replicas lost. `given_up` includes the member.
    fn loses_majority(&self, replicas: &[NodeId], member: &TopologyMember, given_up: &BTreeSet<NodeId>) -> bool {
        if !replicas.contains(&member.id) {
            return false;
        }

        let is_lost = |node: NodeId| given_up.contains(&node) || self.has_role(node, Role::Lost);
        let is_majority_lost = |nodes: &[NodeId]| nodes.iter().filter(|&&node| is_lost(node)).count() > nodes.len() / 2;
        if is_majority_lost(replicas) {
            return true;
        }

        // If the member's region has several replicas, they alone may have the latest `local-quorum` writes.
        let in_same_region: NodeList =
            replicas.iter().copied().filter(|&replica| self.region(replica) == member.region()).collect();
        in_same_region.len() > 1 && is_majority_lost(&in_same_region)
    }

    /// Returns whether a change has been carried out, or has become pointless because its member is gone.
    pub fn is_carried_out(&self, change: &Change) -> bool {
        match change {
            Change::Join(new) | Change::Replace { by: new, .. } => self.member(new.id).is_some(),
            Change::Leave(id) => self.member(*id).is_none_or(|member| !member.is_normal()),
            Change::Stay(id) => self.member(*id).is_none_or(|member| member.role != Role::Leaving),
            Change::Remove(id) => self.member(*id).is_none_or(|member| member.role == Role::Lost),
            Change::Weight(id, weight) => self.member(*id).is_none_or(|member| member.weight == *weight),
            Change::Zone(id, zone) => {
                self.member(*id).is_none_or(|member| zone_within(&member.zone) == zone_within(zone))
            }
            Change::Regions(places) => self.places == *places,
            // The layout's N cannot fall below that of a bucket which is being resized, or has been. `layout_n_for`
            // raises `n` accordingly.
            Change::Replicas(n) => self.n == self.layout_n_for(*n),
        }
    }

    /// Returns the change with which a new node becomes a member.
    ///
    /// That is `Replace` if a member with the same name is down and in the same region, and otherwise `Join`. A `Join`
    /// is refused as `NameTaken` if the member with the same name is not down.
    pub fn admission(&self, new: TopologyMember, is_down: impl Fn(NodeId) -> bool) -> Result<Change, ChangeRefused> {
        let namesake = self
            .members
            .iter()
            .find(|member| member.role != Role::Lost && member.name == new.name && member.id != new.id);
        // A node without a region gets that of its namesake, or the cluster's only one.
        let new = self.with_implied_region(new, namesake);
        // A region that is probably a mistake is refused: one other than the namesake's, or one that differs from a
        // known region only in case.
        self.check_region_is_intended(&new, namesake)?;

        let change = match namesake {
            Some(lost) if is_down(lost.id) && lost.region() == new.region() => {
                Change::Replace { lost: lost.id, by: new }
            }
            _ => Change::Join(new),
        };

        self.check(&change)?;
        Ok(change)
    }

    /// Carries out a change of the members, of N or of the replica slots. It does not compute what moves.
    pub(super) fn apply(&mut self, change: &Change) -> Result<(), ChangeRefused> {
        self.members = self.members_after(change)?;

        match change {
            Change::Replicas(n) => self.n = self.layout_n_for(*n),
            Change::Regions(places) => self.places = places.clone(),
            _ => {}
        }
        Ok(())
    }

    /// Returns the members as they would be after a change, or the reason why the change is refused.
    fn members_after(&self, change: &Change) -> Result<Vec<TopologyMember>, ChangeRefused> {
        let mut members = self.members.clone();
        self.edit_existing_members(&mut members, change)?;

        if let Change::Join(new) | Change::Replace { by: new, .. } = change {
            // Either all members have a region, or none has.
            self.check_region(new)?;
            admit(&mut members, new)?;
        }

        // Enough members must remain: for the slots of each region if there are regions, and otherwise for N.
        match change {
            Change::Regions(places) => self.check_slots_filled(&members, places)?,
            _ if !self.places.is_empty() => self.check_slots_filled(&members, &self.places)?,
            // If a resize is lowering the greatest N, say from 5 to 3, three members are enough. Otherwise there could
            // be a deadlock: the removal would wait for the resize, which cannot end while a replica is dead.
            Change::Remove(_) => self.check_member_count(&members, self.n_after_resize())?,
            _ => self.check_member_count(&members, self.n)?,
        }

        let layout_members = Vec::from_iter(members.iter().map(TopologyMember::to_layout_member));
        // Checks that the zones, the weights and the number of members are in range.
        check_members(&layout_members)?;
        Ok(members)
    }

    /// Applies the part of a change that concerns nodes which are already members.
    fn edit_existing_members(&self, members: &mut [TopologyMember], change: &Change) -> Result<(), ChangeRefused> {
        match change {
            Change::Join(_) | Change::Replicas(_) => {}
            Change::Leave(id) => find_unless_lost(members, *id)?.role = Role::Leaving,
            Change::Stay(id) => find_unless_lost(members, *id)?.role = Role::Normal,
            Change::Remove(id) | Change::Replace { lost: id, .. } => {
                let member = members.iter_mut().find(|member| member.id == *id);
                let member = member.ok_or(ChangeRefused::NotAMember(*id))?;
                member.role = Role::Lost;
            }
            Change::Weight(id, weight) => find_unless_lost(members, *id)?.weight = *weight,
            Change::Zone(id, zone) => {
                let member = find_unless_lost(members, *id)?;
                member.zone = full_zone(member.region(), zone_within(zone));
                self.check_region(member)?;
            }
            // In a cluster without regions, this gives every member a region.
            Change::Regions(places) => self.assign_regions(members, places)?,
        }
        Ok(())
    }

    /// Refuses a change that reduces the number of normal members to less than N. Other changes are allowed even in a
    /// cluster that is already smaller than N.
    fn check_member_count(&self, members_after: &[TopologyMember], n: ReplicationFactor) -> Result<(), ChangeRefused> {
        let count_normal = |members: &[TopologyMember]| members.iter().filter(|member| member.is_normal()).count();
        let remain = count_normal(members_after);

        let shrinks = remain < count_normal(&self.members);
        if shrinks && remain < n.get().into() {
            return Err(ChangeRefused::TooFewMembers { remain, n: n.get() });
        }
        Ok(())
    }
}

/// Finds a member that was not declared lost.
pub(super) fn find_unless_lost(
    members: &mut [TopologyMember],
    id: NodeId,
) -> Result<&mut TopologyMember, ChangeRefused> {
    match members.iter_mut().find(|member| member.id == id) {
        None => Err(ChangeRefused::NotAMember(id)),
        Some(member) if member.role == Role::Lost => Err(ChangeRefused::Lost(id)),
        Some(member) => Ok(member),
    }
}

/// Inserts a new member, keeping the members sorted by id.
fn admit(members: &mut Vec<TopologyMember>, new: &TopologyMember) -> Result<(), ChangeRefused> {
    match members.iter().find(|member| member.id == new.id) {
        Some(member) if member.role == Role::Lost => return Err(ChangeRefused::Lost(new.id)),
        Some(_) => return Err(ChangeRefused::Member(new.id)),
        None => {}
    }

    if !(1..=TopologyMember::NAME_BYTES_MAX).contains(&new.name.len()) {
        return Err(ChangeRefused::NameLength(new.name.len()));
    }
    if members.iter().any(|member| member.role != Role::Lost && member.name == new.name) {
        return Err(ChangeRefused::NameTaken(new.name.clone()));
    }

    let index = members.partition_point(|member| member.id < new.id);
    members.insert(index, TopologyMember { role: Role::Normal, ..new.clone() });
    Ok(())
}
