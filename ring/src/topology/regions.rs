//! The regions of a topology, and the rules for changing them (T10).

use std::collections::BTreeSet;

use super::{Change, ChangeRefused, Role, Topology, TopologyError, TopologyMember};
use crate::ClusterVersion;
use crate::ids::{NodeId, PartitionId};
use crate::regions::{FAULT_TOLERANT, Places, full_zone};

/// Why the regions do not allow a change.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RegionRefused {
    /// A member may not know of regions.
    #[error("regions need cluster version 8: finish the upgrade first (see `rondo upgrade`)")]
    Version,
    /// A member may not know of so many replicas.
    #[error("more than 7 replica slots need cluster version 9: finish the upgrade first (see `rondo upgrade`)")]
    TooManyPlaces,
    /// A new node has the name of a member in another region.
    #[error(
        "the node is in region {set}, but the member {name} is in region {region}: to replace it, start the node with \
         `--region {region}`. Otherwise give the node another name"
    )]
    Elsewhere {
        /// The name of both.
        name: String,
        /// The region of the member.
        region: String,
        /// The region of the new node.
        set: String,
    },
    /// The region of a new node differs from one of the cluster only in capital letters.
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
    /// Several regions were named at first, and they are not the zones of the members.
    #[error(
        "the members have no region yet: name one region for all of them, or make each of their zones ({0}) a region"
    )]
    Zones(String),
    /// Members get their first region only at rest, because it decides who copies from whom.
    #[error("the members can be given a region only while no data is moving: wait with `rondo transfers --wait`")]
    Moving,
    /// A region would lack members for its places.
    #[error(
        "region {region} would have fewer members ({members}) than replica slots ({places}): start nodes with \
         `--region {region}` first, or give it fewer slots with `rondo regions`"
    )]
    TooFewMembers {
        /// The region.
        region: String,
        /// The number of its members that would own data.
        members: usize,
        /// The number of its places.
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
    /// The places of the regions. Partitions may still be moving to them.
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// Sets those of a topology that is being decoded. Fails unless they fit the members.
    pub fn set_places(&mut self, places: Places) -> Result<(), TopologyError> {
        self.places = places;
        self.check_places()
    }

    /// The region of a member. `None` in a cluster without regions.
    pub fn region(&self, node: NodeId) -> Option<&str> {
        if self.places.is_empty() { None } else { self.member(node)?.region() }
    }

    /// The regions of the members: those with places in their order, then the others by name.
    pub fn regions(&self) -> Vec<&str> {
        let names = self.members.iter().filter(|m| m.role != Role::Lost).filter_map(TopologyMember::region);
        let mut regions = Vec::from_iter(BTreeSet::from_iter(names));
        regions.sort_by_key(|region| self.places.position(region).unwrap_or(usize::MAX));
        regions
    }

    /// The members of a region, without those that were declared lost.
    pub fn members_in<'a>(&'a self, region: &'a str) -> impl Iterator<Item = &'a TopologyMember> {
        self.members.iter().filter(move |m| m.role != Role::Lost && m.region() == Some(region))
    }

    /// The number of members below which the region of this node cannot shrink, or the cluster if it has no regions.
    pub fn members_needed(&self, node: NodeId) -> usize {
        self.region(node).map_or(self.n.get(), |region| self.places.of(region)).into()
    }

    /// How many replicas a bucket with this N has in a region, or in a cluster without regions. `None` if it has none there.
    pub fn replicas_in(&self, region: Option<&str>, n: crate::ReplicationFactor) -> Option<usize> {
        let replicas = region.map_or(n.get(), |region| self.places.of_bucket(n).of(region));
        (replicas > 0).then_some(replicas.into())
    }

    /// The most replicas that a key can have, whatever the N of its bucket.
    pub fn replicas_max(&self) -> usize {
        match self.places.is_empty() {
            true => self.members.iter().filter(|m| m.role != Role::Lost).count(),
            false => self.places.iter().map(|(region, count)| self.members_in(region).count().min(count.into())).sum(),
        }
    }

    /// The places with which every region has a copy of each key: three if it has the members, so that a local quorum
    /// outlives the failure of a node. If they do not all fit, the first regions come first. No region loses a place.
    pub fn places_everywhere(&self) -> Places {
        let size = |region| self.normal_in(Some(region)).count();
        let regions = self.regions().into_iter().filter(|region| size(region) > 0);
        let mut places = Vec::from_iter(regions.map(|region| (region, usize::from(self.places.of(region)))));
        let mut free = usize::from(self.version.replicas_max()).saturating_sub(self.places.total());
        for least in [1, FAULT_TOLERANT] {
            for (region, count) in &mut places {
                let more = least.min(size(region)).saturating_sub(*count);
                if more <= free {
                    (*count, free) = (*count + more, free - more);
                }
            }
        }
        let places = places.into_iter().filter(|(_, count)| *count > 0);
        let places = Vec::from_iter(places.map(|(region, count)| (region.to_owned(), count as u8)));
        places.try_into().unwrap_or_else(|_| self.places.clone())
    }

    /// Refuses new places while a region is away that has or gets some, or most of the voters that they bring. The moves
    /// could not end, or nothing could be decided any more.
    pub fn check_reach(&self, places: &Places, down: &BTreeSet<NodeId>) -> Result<(), ChangeRefused> {
        let mut after = self.clone();
        after.apply(&Change::Regions(places.clone()))?;
        let is_away = |(region, _): (&str, u8)| after.members_in(region).all(|m| down.contains(&m.id));
        if after.are_final_voters_up(down) && !self.places.iter().chain(places.iter()).any(is_away) {
            return Ok(());
        }
        let away = self.members.iter().filter(|m| m.role != Role::Lost && down.contains(&m.id));
        let names = BTreeSet::from_iter(away.map(|m| m.name.as_str()));
        Err(RegionRefused::Away(Vec::from_iter(names).join(",")).into())
    }

    /// Whether a place of the partition is in another region after the move, or comes or goes.
    pub(super) fn changes_regions(&self, partition: PartitionId) -> bool {
        let ((old, new), region) = (self.replicas(partition), |replica: &NodeId| self.region(*replica));
        !old.iter().map(region).eq(new.iter().map(region))
    }

    pub(super) fn normal_in<'a>(&'a self, region: Option<&'a str>) -> impl Iterator<Item = &'a TopologyMember> {
        self.members.iter().filter(move |m| m.is_normal() && m.region() == region)
    }

    pub(super) fn check_places(&self) -> Result<(), TopologyError> {
        let are_named = self.members.iter().all(|m| m.region().is_none() == self.places.is_empty());
        let are_filled = self.places.iter().all(|(region, _)| self.normal_in(Some(region)).next().is_some());
        if are_named && are_filled { Ok(()) } else { Err(TopologyError::Regions) }
    }

    /// Gives a new node without a region that of the member which it replaces, or the only one. Such a node has the
    /// settings with which the cluster ran before its region was named.
    pub(super) fn located(&self, new: TopologyMember, replaced: Option<&TopologyMember>) -> TopologyMember {
        let regions = self.regions();
        let only = regions.first().copied().filter(|_| regions.len() == 1);
        let implied = replaced.and_then(TopologyMember::region).or(only).filter(|_| new.region().is_none());
        TopologyMember { zone: full_zone(implied, &new.zone), ..new }
    }

    /// Refuses a new node whose region is probably a mistake. A member keeps its region for good.
    pub(super) fn check_meant(
        &self,
        new: &TopologyMember,
        namesake: Option<&TopologyMember>,
    ) -> Result<(), RegionRefused> {
        let (Some(set), regions) = (new.region(), self.regions()) else { return Ok(()) };
        if let Some(region) = namesake.and_then(TopologyMember::region).filter(|region| *region != set) {
            return Err(RegionRefused::Elsewhere { name: new.name.clone(), region: region.into(), set: set.into() });
        }
        match regions.iter().find(|region| region.eq_ignore_ascii_case(set)).filter(|_| !regions.contains(&set)) {
            Some(&region) => Err(RegionRefused::Spelling { region: region.into(), set: set.into() }),
            None => Ok(()),
        }
    }

    /// Refuses a member with a region if the others have none, and the reverse.
    pub(super) fn check_region(&self, member: &TopologyMember) -> Result<(), RegionRefused> {
        match (member.region(), self.places.is_empty()) {
            (Some(_), true) if self.version < ClusterVersion::REGIONS => Err(RegionRefused::Version),
            (Some(region), true) => Err(RegionRefused::Unnamed(region.into())),
            (None, false) => Err(RegionRefused::Missing(self.regions().join(", "))),
            _ => Ok(()),
        }
    }

    /// Puts members without a region into the only one of `places`, or into that with the name of their zone.
    pub(super) fn name_regions(&self, members: &mut [TopologyMember], places: &Places) -> Result<(), RegionRefused> {
        let first = places.first().ok_or(RegionRefused::NoPlaces)?;
        let only = (places.iter().len() == 1).then_some(first);
        if places.total() > self.version.replicas_max().into() {
            return Err(RegionRefused::TooManyPlaces);
        }
        if !self.places.is_empty() {
            return Ok(());
        }
        if self.version < ClusterVersion::REGIONS {
            return Err(RegionRefused::Version);
        }
        if self.is_changing() {
            return Err(RegionRefused::Moving);
        }
        let zones = BTreeSet::from_iter(self.members.iter().map(|m| m.zone.as_str()));
        if only.is_none() && zones != places.iter().map(|(region, _)| region).collect() {
            return Err(RegionRefused::Zones(Vec::from_iter(zones).join(", ")));
        }
        members.iter_mut().for_each(|m| m.zone = full_zone(only.or(Some(&m.zone)), &m.zone));
        Ok(())
    }

    /// Refuses a change after which a region has more places without a member than now.
    pub(super) fn check_filled(&self, members: &[TopologyMember], places: &Places) -> Result<(), RegionRefused> {
        places.iter().try_for_each(|(region, places)| {
            let members = members.iter().filter(|m| m.is_normal() && m.region() == Some(region)).count();
            let unfilled = usize::from(self.places.of(region)).saturating_sub(self.normal_in(Some(region)).count());
            let is_allowed = members + unfilled >= places.into();
            is_allowed.then_some(()).ok_or_else(|| RegionRefused::TooFewMembers {
                region: region.into(),
                members,
                places,
            })
        })
    }

    /// Takes the places from regions without a survivor. If none is left, the survivors get places like founders.
    pub(super) fn drop_lost_regions(&mut self) {
        self.places = self.places.only(|region| self.normal_in(Some(region)).next().is_some());
        if self.places.is_empty() {
            self.places = Places::dealt(&self.normal_in_layout(), self.n);
        }
    }
}
