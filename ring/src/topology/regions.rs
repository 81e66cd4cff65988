//! The regions of a topology: queries about them, and the checks that membership changes must pass (`changes.rs`).
//!
//! Each region has a number of replica slots, which the code also calls `places` ([`ReplicaSlots`]). They are ordered,
//! and the same in every partition. A bucket uses the first N of them. With `eu=3, us=2`:
//!
//! ```text
//! slot             1    2    3    4    5
//! region           eu   eu   eu   us   us
//! bucket, N = 3    x    x    x
//! bucket, N = 4    x    x    x    x
//! ```
//!
//! A member's region is the prefix of its zone, as in `eu/a`. A cluster without regions has empty `places`, and gets
//! its regions through its first [`Change::Regions`]. From then on, no member changes its region.
//!
//! Two rules always hold: either all members have a region or none has, and a region with slots has at least one
//! *normal* member. That is one that is neither leaving nor *lost* (declared gone for good).
//!
//! Regions need cluster version 8 (`ClusterVersion::REGIONS`). The version also limits the total of slots
//! (`version.replicas_max()`): seven, or nine from version 9 on.

use std::collections::BTreeSet;

use super::{Change, ChangeRefused, Role, Topology, TopologyError, TopologyMember};
use crate::ClusterVersion;
use crate::ids::{NodeId, PartitionId};
use crate::regions::{FAULT_TOLERANT, ReplicaSlots, full_zone};

/// Why the regions do not allow a change.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RegionRefused {
    /// The cluster version is too low: a member may run a release without regions.
    #[error("regions need cluster version 8: finish the upgrade first (see `rondo upgrade`)")]
    Version,
    /// The cluster version is too low: a member may run a release that allows only seven replicas.
    #[error("more than 7 replica slots need cluster version 9: finish the upgrade first (see `rondo upgrade`)")]
    TooManyPlaces,
    /// A new node has the name of a member in another region.
    #[error(
        "the node is in region {set}, but the member {name} is in region {region}: to replace it, start the node with \
         `--region {region}`. Otherwise give the node another name"
    )]
    Elsewhere {
        /// The name of both the new node and the member.
        name: String,
        /// The region of the member.
        region: String,
        /// The region of the new node.
        set: String,
    },
    /// The region of a new node differs from an existing region only in letter case.
    #[error(
        "the node is in region {set}, but the cluster calls that region {region}: start it with `--region {region}`"
    )]
    Spelling {
        /// The region of the cluster.
        region: String,
        /// The region of the new node.
        set: String,
    },
    /// No region was named.
    #[error("at least one region must have replica slots")]
    NoPlaces,
    /// A new node has a region, and the members have none.
    #[error(
        "the node is in region {0}, but the members have no region: name their region first, as in `rondo regions \
         NAME=3`"
    )]
    Unnamed(String),
    /// A new node has no region, and the members have several.
    #[error("the cluster has the regions {0}: start the node with --region")]
    Missing(String),
    /// A cluster without regions was given several, and their names are not those of the members' zones.
    #[error(
        "the members have no region yet: name one region for all of them, or make each of their zones ({0}) a region"
    )]
    Zones(String),
    /// Members get their first region only while no data moves, because regions decide who copies from whom.
    #[error("the members can be given a region only while no data is moving: wait with `rondo transfers --wait`")]
    Moving,
    /// A region would lack members for its replica slots.
    #[error(
        "region {region} would have fewer members ({members}) than replica slots ({places}): start nodes with \
         `--region {region}` first, or give it fewer slots with `rondo regions`"
    )]
    TooFewMembers {
        /// The region.
        region: String,
        /// The number of its members that would store data.
        members: usize,
        /// The number of its replica slots.
        places: u8,
    },
    /// Too many members are down for the change to be carried out.
    #[error(
        "{0} cannot be reached: wait until they are back or, if they are permanently lost, use `rondo recover --lost \
         {0}`"
    )]
    Away(String),
}

impl Topology {
    /// The replica slots of the regions. Partitions may still be moving to them.
    pub fn places(&self) -> &ReplicaSlots {
        &self.places
    }

    /// Sets the replica slots of a topology that is being decoded. Fails unless they fit the members.
    pub fn set_places(&mut self, places: ReplicaSlots) -> Result<(), TopologyError> {
        self.places = places;
        self.check_places()
    }

    /// The region of a member. `None` in a cluster without regions.
    pub fn region(&self, node: NodeId) -> Option<&str> {
        if self.places.is_empty() { None } else { self.member(node)?.region() }
    }

    /// The regions of the members. Those with replica slots come first, in slot order, and then the others by name.
    pub fn regions(&self) -> Vec<&str> {
        let names: BTreeSet<&str> = self.members_not_lost().filter_map(TopologyMember::region).collect();

        let mut regions = Vec::from_iter(names);
        regions.sort_by_key(|region| self.places.position(region).unwrap_or(usize::MAX));
        regions
    }

    /// The members of a region, without those that were declared lost.
    pub fn members_in<'a>(&'a self, region: &'a str) -> impl Iterator<Item = &'a TopologyMember> {
        self.members_not_lost().filter(move |member| member.region() == Some(region))
    }

    fn members_not_lost(&self) -> impl Iterator<Item = &TopologyMember> {
        self.members.iter().filter(|member| member.role != Role::Lost)
    }

    /// The fewest members that this node's region must keep: one for each of its slots. Without regions, it is the
    /// fewest that the cluster must keep: the greatest N of any bucket.
    pub fn members_needed(&self, node: NodeId) -> usize {
        match self.region(node) {
            Some(region) => self.places.of(region).into(),
            None => self.n.get().into(),
        }
    }

    /// How many replicas a bucket with this N has in a region, or `None` in place of 0. A cluster without regions
    /// passes `None` as the region, and gets N.
    pub fn replicas_in(&self, region: Option<&str>, n: crate::ReplicationFactor) -> Option<usize> {
        let replicas = match region {
            Some(region) => self.places.of_bucket(n).of(region),
            None => n.get(),
        };
        (replicas > 0).then_some(replicas.into())
    }

    /// The most replicas that a key can have, whatever the N of its bucket.
    pub fn replicas_max(&self) -> usize {
        if self.places.is_empty() {
            return self.members_not_lost().count();
        }

        self.places.iter().map(|(region, slots)| self.members_in(region).count().min(slots.into())).sum()
    }

    /// Proposes replica slots in which every region has a share, so that a bucket that uses all slots has a copy
    /// everywhere. It changes nothing.
    ///
    /// No region loses a slot. If the limit on the total does not allow all new slots, the first regions take
    /// precedence. For example, if eu, us and asia have three members each and the limit is seven, `eu=3` becomes
    /// `eu=3, asia=3, us=1`.
    pub fn propose_slots_everywhere(&self) -> ReplicaSlots {
        let size_of = |region| self.normal_members_in(Some(region)).count();
        let regions = self.regions().into_iter().filter(|region| size_of(region) > 0);
        let mut proposal = Vec::from_iter(regions.map(|region| (region, usize::from(self.places.of(region)))));
        let mut free_slots = usize::from(self.version.replicas_max()).saturating_sub(self.places.total());

        // First every region gets one slot. Then each gets up to three (`FAULT_TOLERANT`), as far as it has members, so
        // that a local quorum survives the failure of a node.
        for target in [1, FAULT_TOLERANT] {
            for (region, slots) in &mut proposal {
                let missing = target.min(size_of(region)).saturating_sub(*slots);
                if missing <= free_slots {
                    *slots += missing;
                    free_slots -= missing;
                }
            }
        }

        let with_slots = proposal.into_iter().filter(|(_, slots)| *slots > 0);
        let entries = Vec::from_iter(with_slots.map(|(region, slots)| (region.to_owned(), slots as u8)));
        ReplicaSlots::try_from(entries).unwrap_or_else(|_| self.places.clone())
    }

    /// Refuses new replica slots while the members that the change depends on are down.
    pub fn check_needed_members_up(&self, places: &ReplicaSlots, down: &BTreeSet<NodeId>) -> Result<(), ChangeRefused> {
        let mut after = self.clone();
        after.apply(&Change::Regions(places.clone()))?;

        // The voters are chosen from the regions with slots, so new slots can call for other voters, the *final* ones.
        // If no majority of those is up, nothing could be decided once they take over.
        let can_decide = after.are_final_voters_up(down);

        // The moves need every region that has slots before or after the change, so none of these may be wholly down.
        let mut regions_with_slots = self.places.iter().chain(places.iter()).map(|(region, _)| region);
        let is_region_down = |region: &str| after.members_in(region).all(|member| down.contains(&member.id));
        if can_decide && !regions_with_slots.any(is_region_down) {
            return Ok(());
        }

        let down_members = self.members_not_lost().filter(|member| down.contains(&member.id));
        let names = BTreeSet::from_iter(down_members.map(|member| member.name.as_str()));
        Err(RegionRefused::Away(Vec::from_iter(names).join(",")).into())
    }

    /// Whether the move of a partition puts one of its slots into another region, or adds or removes a slot.
    pub(super) fn changes_regions(&self, partition: PartitionId) -> bool {
        let (old, new) = self.old_and_new_replicas(partition);
        let old_regions = old.iter().map(|replica| self.region(*replica));
        let new_regions = new.iter().map(|replica| self.region(*replica));
        !old_regions.eq(new_regions)
    }

    /// The members of a region that are neither leaving nor lost. `None` selects those without a region.
    pub(super) fn normal_members_in<'a>(&'a self, region: Option<&'a str>) -> impl Iterator<Item = &'a TopologyMember> {
        self.members.iter().filter(move |member| member.is_normal() && member.region() == region)
    }

    fn has_normal_member_in(&self, region: &str) -> bool {
        self.normal_members_in(Some(region)).next().is_some()
    }

    /// Checks that members have regions exactly if there are replica slots, and that each region with slots has a
    /// normal member.
    pub(super) fn check_places(&self) -> Result<(), TopologyError> {
        let has_regions = !self.places.is_empty();
        let do_members_agree = self.members.iter().all(|member| member.region().is_some() == has_regions);
        let do_regions_have_members = self.places.iter().all(|(region, _)| self.has_normal_member_in(region));

        if do_members_agree && do_regions_have_members { Ok(()) } else { Err(TopologyError::Regions) }
    }

    /// Gives a region to a new node that has none: the region of the member that it replaces, or else the cluster's
    /// only region. Such a node still has the settings with which the cluster ran before it got regions.
    pub(super) fn with_implied_region(&self, new: TopologyMember, replaced: Option<&TopologyMember>) -> TopologyMember {
        if new.region().is_some() {
            return new;
        }

        let only_region = match self.regions()[..] {
            [region] => Some(region),
            _ => None,
        };
        let implied = replaced.and_then(TopologyMember::region).or(only_region);
        TopologyMember { zone: full_zone(implied, &new.zone), ..new }
    }

    /// Refuses a new node whose region is probably a mistake, because a member can never change its region. `namesake`
    /// is the member that has the same name, if there is one.
    pub(super) fn check_region_is_intended(
        &self,
        new: &TopologyMember,
        namesake: Option<&TopologyMember>,
    ) -> Result<(), RegionRefused> {
        let Some(configured) = new.region() else { return Ok(()) };

        if let Some(region) = namesake.and_then(TopologyMember::region)
            && region != configured
        {
            let name = new.name.clone();
            return Err(RegionRefused::Elsewhere { name, region: region.into(), set: configured.into() });
        }

        let regions = self.regions();
        if !regions.contains(&configured)
            && let Some(&region) = regions.iter().find(|region| region.eq_ignore_ascii_case(configured))
        {
            return Err(RegionRefused::Spelling { region: region.into(), set: configured.into() });
        }

        Ok(())
    }

    /// Refuses a member with a region if the others have none, and the reverse.
    pub(super) fn check_region(&self, member: &TopologyMember) -> Result<(), RegionRefused> {
        let has_regions = !self.places.is_empty();
        match member.region() {
            None if has_regions => Err(RegionRefused::Missing(self.regions().join(", "))),
            None => Ok(()),
            Some(_) if has_regions => Ok(()),
            Some(_) if self.version < ClusterVersion::REGIONS => Err(RegionRefused::Version),
            Some(region) => Err(RegionRefused::Unnamed(region.into())),
        }
    }

    /// Checks new replica slots, and gives the members their regions if they have none yet. If `places` names one
    /// region, all members go there. Otherwise each zone becomes the region with the same name.
    pub(super) fn assign_regions(
        &self,
        members: &mut [TopologyMember],
        places: &ReplicaSlots,
    ) -> Result<(), RegionRefused> {
        let first_region = places.first().ok_or(RegionRefused::NoPlaces)?;
        if places.total() > self.version.replicas_max().into() {
            return Err(RegionRefused::TooManyPlaces);
        }

        let has_regions = !self.places.is_empty();
        if has_regions {
            return Ok(());
        }

        if self.version < ClusterVersion::REGIONS {
            return Err(RegionRefused::Version);
        }
        if self.is_changing() {
            return Err(RegionRefused::Moving);
        }

        let is_single_region = places.iter().len() == 1;
        let zones = BTreeSet::from_iter(self.members.iter().map(|member| member.zone.as_str()));
        let regions = BTreeSet::from_iter(places.iter().map(|(region, _)| region));
        if !is_single_region && zones != regions {
            return Err(RegionRefused::Zones(Vec::from_iter(zones).join(", ")));
        }

        for member in members {
            let region = if is_single_region { first_region } else { &member.zone };
            member.zone = full_zone(Some(region), &member.zone);
        }
        Ok(())
    }

    /// Refuses a change after which a region has more replica slots without a member than it has now. A shortage that
    /// already exists does not block a change.
    pub(super) fn check_slots_filled(
        &self,
        members_after: &[TopologyMember],
        places_after: &ReplicaSlots,
    ) -> Result<(), RegionRefused> {
        for (region, slots) in places_after.iter() {
            let members_now = self.normal_members_in(Some(region)).count();
            let unfilled_now = usize::from(self.places.of(region)).saturating_sub(members_now);

            let members =
                members_after.iter().filter(|member| member.is_normal() && member.region() == Some(region)).count();
            let unfilled_after = usize::from(slots).saturating_sub(members);

            if unfilled_after > unfilled_now {
                return Err(RegionRefused::TooFewMembers { region: region.into(), members, places: slots });
            }
        }
        Ok(())
    }

    /// During a recovery (`rondo recover`), takes the replica slots away from regions without a surviving member. If no
    /// slots remain, the survivors get them as in a new cluster.
    pub(super) fn drop_lost_regions(&mut self) {
        self.places = self.places.only(|region| self.has_normal_member_in(region));
        if self.places.is_empty() {
            self.places = ReplicaSlots::initial(&self.normal_layout_members(), self.n);
        }
    }
}
