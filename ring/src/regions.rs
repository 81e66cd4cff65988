//! Regions: data centres that have fixed places in every partition's list of replicas (docs/decisions/0090-regions.md).
//!
//! A zone lies within a region, and its full name says so: `eu/a`. Members, layouts and messages carry that name, so they
//! have the same form with and without regions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::ReplicationFactor;
use crate::layout::Member;

/// Ends the region in the full name of a zone. No release has allowed it in the setting `zone`.
const SEPARATOR: char = '/';
/// The maximum length of a region's name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The least number of replicas, voters or regions of which a majority outlives one failure.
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
    region.map_or_else(|| zone.into(), |region| format!("{region}{SEPARATOR}{zone}"))
}

/// How many replicas of each partition the regions have, in the order of the replicas. A bucket has the first N places.
/// Empty in a cluster without regions. As text: `eu=3 us=3`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<(String, u8)>")]
pub struct Places(Vec<(String, u8)>);

/// Why a list of places is invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum PlacesError {
    /// A word has no name, or no number in range.
    #[error("{0:?}: expected a region name and 1 to 9 replicas, such as eu=3")]
    Entry(String),
    /// A region is named twice.
    #[error("the region {0} is named twice")]
    Repeated(String),
    /// There are more places than a key can have replicas.
    #[error("{0} replica slots: a key can have at most 9 replicas")]
    TooMany(usize),
}

impl TryFrom<Vec<(String, u8)>> for Places {
    type Error = PlacesError;

    fn try_from(places: Vec<(String, u8)>) -> Result<Self, PlacesError> {
        let places = Self(places);
        if places.total() > ReplicationFactor::MAX.into() {
            return Err(PlacesError::TooMany(places.total()));
        }
        for (index, (region, count)) in places.iter().enumerate() {
            if count == 0 || !(1..=NAME_BYTES_MAX).contains(&region.len()) || region.contains(SEPARATOR) {
                return Err(PlacesError::Entry(format!("{region:.NAME_BYTES_MAX$}={count}")));
            }
            if places.position(region) != Some(index) {
                return Err(PlacesError::Repeated(region.into()));
            }
        }
        Ok(places)
    }
}

impl FromStr for Places {
    type Err = PlacesError;

    fn from_str(text: &str) -> Result<Self, PlacesError> {
        let entry =
            |word: &str| word.split_once('=').and_then(|(name, count)| Some((name.into(), count.parse().ok()?)));
        let entries = text.split_whitespace().map(|word| entry(word).ok_or_else(|| PlacesError::Entry(word.into())));
        entries.collect::<Result<Vec<(String, u8)>, _>>()?.try_into()
    }
}

impl fmt::Display for Places {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.iter().map(|(region, count)| format!("{region}={count}"))).join(" "))
    }
}

impl Places {
    /// The places of a cluster that these members found. The largest region comes first, then the names decide.
    ///
    /// Each of one or two regions must outlive the failure of a node by itself, and gets three places if it has the members.
    /// Of more regions each gets one. Further places, up to N, go to the regions in turn.
    pub(crate) fn dealt(members: &[Member], n: ReplicationFactor) -> Self {
        let mut sizes = BTreeMap::<&str, usize>::new();
        members.iter().filter_map(|m| region_of(&m.zone)).for_each(|region| *sizes.entry(region).or_default() += 1);
        let each = if sizes.len() < FAULT_TOLERANT { FAULT_TOLERANT } else { 1 };
        let wanted: usize = sizes.values().map(|&size| size.min(each)).sum();
        let mut regions = Vec::from_iter(sizes.into_iter().map(|(region, size)| (region, size, 0_u8)));
        regions.sort_by_key(|&(_, size, _)| Reverse(size));
        // Founders of all releases must deal alike, so only N asks for more than seven places.
        for _ in 0..wanted.min(ReplicationFactor::EARLIER_MAX.into()).max(n.get().into()) {
            let next = regions.iter_mut().min_by_key(|(_, size, count)| (usize::from(*count) >= *size, *count));
            next.into_iter().for_each(|(_, _, count)| *count += 1);
        }
        Self(regions.into_iter().filter(|it| it.2 > 0).map(|(region, _, count)| (region.into(), count)).collect())
    }

    /// Whether the cluster has no regions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The regions in order, each with its number of places.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, u8)> + Clone {
        self.0.iter().map(|(region, count)| (region.as_str(), *count))
    }

    /// The region that has every bucket.
    pub fn first(&self) -> Option<&str> {
        self.iter().next().map(|(region, _)| region)
    }

    /// The number of places of a region. 0 if it has none.
    pub fn of(&self, region: &str) -> u8 {
        self.position(region).map_or(0, |index| self.0[index].1)
    }

    /// The number of all places, at most 9.
    pub fn total(&self) -> usize {
        self.iter().map(|(_, count)| usize::from(count)).sum()
    }

    /// The first `n` places: how many copies a bucket with this N has in each region.
    #[must_use]
    pub fn of_bucket(&self, n: ReplicationFactor) -> Self {
        let mut left = n.get();
        let taken = self.iter().map(|(region, count)| {
            let count = count.min(left);
            left -= count;
            (region.to_owned(), count)
        });
        Self(taken.filter(|(_, count)| *count > 0).collect())
    }

    /// How many regions come before this one. `None` if it has no places.
    pub fn position(&self, region: &str) -> Option<usize> {
        self.iter().position(|(name, _)| name == region)
    }

    /// The places of the regions that stay.
    pub(crate) fn only(&self, stays: impl Fn(&str) -> bool) -> Self {
        Self(self.0.iter().filter(|(region, _)| stays(region)).cloned().collect())
    }
}
