//! The names of regions, and how the replica slots are divided among them (docs/internals/ring.md#regions).
//!
//! Each position in a partition's list of replicas, a *replica slot*, belongs to a region. [`ReplicaSlots`] says how many
//! slots each region has; "place" is the word that flags and JSON use for a slot.
//!
//! A member has no separate field for its region. Instead, the *full name* of its zone begins with the region, as in
//! `eu/a`. Members, layouts and messages carry the full name, so they have the same form with and without regions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::ReplicationFactor;
use crate::layout::Member;

/// Separates the region from the zone in a full name. No release has allowed this character in the setting `zone`.
const SEPARATOR: char = '/';

/// The maximum length of a region's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The smallest number of replicas, voters or regions that still has a majority after one of them fails.
pub(crate) const FAULT_TOLERANT: usize = 3;

/// The region in the full name of a zone. `None` in a cluster without regions.
pub fn region_of(zone: &str) -> Option<&str> {
    zone.split_once(SEPARATOR).map(|(region, _)| region)
}

/// The name of a zone without its region.
pub fn zone_within(zone: &str) -> &str {
    zone.split_once(SEPARATOR).map_or(zone, |(_, within)| within)
}

/// The full name of a zone in this region.
pub fn full_zone(region: Option<&str>, zone: &str) -> String {
    match region {
        Some(region) => format!("{region}{SEPARATOR}{zone}"),
        None => zone.into(),
    }
}

/// The number of replica slots of each region, in the order of the slots. Empty in a cluster without regions.
///
/// A bucket uses the first N slots. With the text form `eu=3 us=3`, a bucket with N = 4 has three replicas in `eu` and
/// one in `us`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<(String, u8)>")]
pub struct ReplicaSlots(Vec<(String, u8)>);

/// Why a list of replica slots is invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum PlacesError {
    /// An entry lacks a valid region name, or a number in range.
    #[error("{0:?}: expected a region name and 1 to 9 replicas, such as eu=3")]
    Entry(String),
    /// A region is named twice.
    #[error("the region {0} is named twice")]
    Repeated(String),
    /// There are more slots than a key can have replicas.
    #[error("{0} replica slots: a key can have at most 9 replicas")]
    TooMany(usize),
}

impl TryFrom<Vec<(String, u8)>> for ReplicaSlots {
    type Error = PlacesError;

    fn try_from(places: Vec<(String, u8)>) -> Result<Self, PlacesError> {
        let places = Self(places);
        if places.total() > ReplicationFactor::MAX.into() {
            return Err(PlacesError::TooMany(places.total()));
        }

        for (index, (region, count)) in places.iter().enumerate() {
            let is_name_valid = (1..=NAME_BYTES_MAX).contains(&region.len()) && !region.contains(SEPARATOR);
            if count == 0 || !is_name_valid {
                return Err(PlacesError::Entry(format!("{region:.NAME_BYTES_MAX$}={count}")));
            }
            if places.position(region) != Some(index) {
                return Err(PlacesError::Repeated(region.into()));
            }
        }

        Ok(places)
    }
}

impl FromStr for ReplicaSlots {
    type Err = PlacesError;

    fn from_str(text: &str) -> Result<Self, PlacesError> {
        let mut entries = Vec::new();
        for word in text.split_whitespace() {
            let entry = parse_entry(word).ok_or_else(|| PlacesError::Entry(word.into()))?;
            entries.push(entry);
        }
        Self::try_from(entries)
    }
}

/// Parses a word such as `eu=3`.
fn parse_entry(word: &str) -> Option<(String, u8)> {
    let (region, count) = word.split_once('=')?;
    let count = count.parse().ok()?;
    Some((region.into(), count))
}

impl fmt::Display for ReplicaSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = Vec::from_iter(self.iter().map(|(region, count)| format!("{region}={count}")));
        f.write_str(&entries.join(" "))
    }
}

/// A region of a new cluster, while it gets its replica slots.
struct NewRegion<'a> {
    name: &'a str,
    members: usize,
    slots: u8,
}

impl NewRegion<'_> {
    /// Whether a further slot would have no member to fill it.
    fn is_full(&self) -> bool {
        usize::from(self.slots) >= self.members
    }
}

impl ReplicaSlots {
    /// The replica slots of a cluster that is bootstrapped with these members. The largest region comes first, and
    /// regions of equal size are in the order of their names.
    ///
    /// | members | N | slots |
    /// |---|---|---|
    /// | 5 in `eu`, 4 in `us` | 3 | `eu=3 us=3` |
    /// | 5 in `eu`, 2 in `us` | 3 | `eu=3 us=2` |
    /// | 2 each in `ap`, `eu` and `us` | 3 | `ap=1 eu=1 us=1` |
    /// | 2 each in `ap`, `eu` and `us` | 5 | `ap=2 eu=2 us=1` |
    pub(crate) fn initial(members: &[Member], n: ReplicationFactor) -> Self {
        let mut sizes = BTreeMap::<&str, usize>::new();
        for region in members.iter().filter_map(|member| region_of(&member.zone)) {
            *sizes.entry(region).or_default() += 1;
        }

        // With one or two regions, each must survive the failure of a node by itself, so it gets three slots if it has
        // the members. With more regions, each gets one.
        let slots_per_region = if sizes.len() < FAULT_TOLERANT { FAULT_TOLERANT } else { 1 };
        let wanted: usize = sizes.values().map(|&size| size.min(slots_per_region)).sum();

        // The members of a new cluster may run different releases, and must all compute the same slots. Releases before
        // 0.4.0 allow only seven (`EARLIER_MAX`). So there are more than seven only if N requires it.
        let compatible = wanted.min(ReplicationFactor::EARLIER_MAX.into());
        let total = compatible.max(n.get().into());

        let mut regions =
            Vec::from_iter(sizes.into_iter().map(|(name, members)| NewRegion { name, members, slots: 0 }));
        regions.sort_by_key(|region| Reverse(region.members));

        // Each slot goes to the region with the fewest so far, and in a tie to the first. A full region is passed over
        // unless all are full.
        for _ in 0..total {
            if let Some(next) = regions.iter_mut().min_by_key(|region| (region.is_full(), region.slots)) {
                next.slots += 1;
            }
        }

        let with_slots = regions.into_iter().filter(|region| region.slots > 0);
        Self(with_slots.map(|region| (region.name.into(), region.slots)).collect())
    }

    /// Whether the cluster has no regions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The regions in order, each with its number of slots.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, u8)> + Clone {
        self.0.iter().map(|(region, count)| (region.as_str(), *count))
    }

    /// The region with the first slot. It has replicas of every bucket.
    pub fn first(&self) -> Option<&str> {
        self.iter().next().map(|(region, _)| region)
    }

    /// The number of slots of a region. 0 if it has none.
    pub fn of(&self, region: &str) -> u8 {
        self.position(region).map_or(0, |index| self.0[index].1)
    }

    /// The number of all slots, at most 9.
    pub fn total(&self) -> usize {
        self.iter().map(|(_, count)| usize::from(count)).sum()
    }

    /// The first `n` slots: how many replicas a bucket with this N has in each region.
    #[must_use]
    pub fn of_bucket(&self, n: ReplicationFactor) -> Self {
        let mut used = Vec::new();
        let mut replicas_left = n.get();

        for (region, slots) in self.iter() {
            let replicas = slots.min(replicas_left);
            if replicas > 0 {
                used.push((region.to_owned(), replicas));
                replicas_left -= replicas;
            }
        }
        Self(used)
    }

    /// How many regions come before this one. `None` if it has no slots.
    pub fn position(&self, region: &str) -> Option<usize> {
        self.iter().position(|(name, _)| name == region)
    }

    /// The slots of those regions for which `stays` returns true.
    pub(crate) fn only(&self, stays: impl Fn(&str) -> bool) -> Self {
        Self(self.0.iter().filter(|(region, _)| stays(region)).cloned().collect())
    }
}
