//! The decided value of the catalogue. It has only the recent changes, so a decision costs the same with few entries and
//! with many. The other entries are in a base, which many editions share.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};
use serde::{Deserialize, Serialize};

use super::Page;
use crate::consensus::decisions::{Decided, Position, RecoveryId};

/// Recent changes go into a new base when they have this many bytes for each entry of the old one.
const RECENT_BYTES_PER_ENTRY: usize = 16;
/// The limits of that size.
const RECENT_BYTES: (usize, usize) = (1 << 10, 32 << 10);
/// An edition of this size takes no further edit.
const EDITION_BYTES_MAX: usize = 64 << 10;
/// The number of decisions whose proposals an edition remembers.
const PROPOSALS_KEPT: usize = 32;

/// Names with their new values. `None` removes the entry.
pub type Writes = Vec<(String, Option<String>)>;

/// Named values: the catalogue, or the registry before it.
pub trait Entries {
    /// The value of a name.
    fn value(&self, name: &str) -> Option<&str>;

    /// All names that have a value, with their values.
    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_>;

    /// The [`values`](Self::values) whose names begin like this.
    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        Box::new(self.values().filter(move |(name, _)| name.starts_with(prefix)))
    }

    /// The number of names that have a value.
    fn count(&self) -> usize {
        self.values().count()
    }

    /// Whether the voters decide on these entries.
    fn are_decided(&self) -> bool;
}

/// One decision about the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edition {
    pub(super) epoch: Epoch,
    pub(super) recovery_id: u64,
    voters: Vec<NodeId>,
    /// The topology from which the voters were taken.
    pub(super) topology: Epoch,
    pub(super) is_complete: bool,
    /// The earlier edition whose entries are the base.
    pub(super) base: Position,
    /// The changes since that edition.
    recent: BTreeMap<String, Option<String>>,
    /// The random ids of the last proposals that were chosen, newest first.
    proposals: Vec<u64>,
}

/// All entries of one edition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub(super) of: Position,
    pub(super) entries: BTreeMap<String, String>,
}

/// The entries of an edition.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a> {
    edition: &'a Edition,
    base: &'a Base,
}

impl Edition {
    /// The first edition, which every member derives from the founding. It rests on the default base.
    pub fn first(bootstrapped: &Topology) -> Self {
        Self {
            epoch: Epoch(1),
            recovery_id: 0,
            voters: bootstrapped.voters().to_vec(),
            topology: bootstrapped.epoch(),
            is_complete: bootstrapped.cluster_version() >= ClusterVersion::CATALOGUE,
            base: Position::NONE,
            recent: BTreeMap::new(),
            proposals: Vec::new(),
        }
    }

    /// Whether the registries of the members were taken over (G24). Until then they stay in force.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether this is the base of the edition.
    pub fn rests_on(&self, base: &Base) -> bool {
        self.base == base.of
    }

    /// The entries. The edition must [rest on](Self::rests_on) the base.
    pub fn table<'a>(&'a self, base: &'a Base) -> Table<'a> {
        Table { edition: self, base }
    }

    /// Whether this edition is the earlier one, or is known to descend from it. Positions do not show that: voters with old
    /// disks can decide a second time (G25).
    pub fn follows(&self, earlier: &Self) -> bool {
        earlier.proposals.first().is_none_or(|last| self.proposals.contains(last))
    }

    /// Whether the proposer of this edition knew a later topology.
    pub fn is_ahead_of(&self, topology: &Topology) -> bool {
        self.topology > topology.epoch()
    }

    /// Whether its proposer knew this topology, or a later one.
    pub fn has_followed(&self, topology: &Topology) -> bool {
        self.topology >= topology.epoch()
    }

    /// The names whose values may differ from those of an earlier edition. `None` if this one does not reach back so far.
    pub fn changed_since(&self, earlier: &Self) -> Option<Vec<&str>> {
        let reaches_back =
            earlier.recovery_id() == self.recovery_id() && (self.base.epoch..=self.epoch).contains(&earlier.epoch);
        (reaches_back && self.follows(earlier)).then(|| self.recent.keys().map(String::as_str).collect())
    }

    /// Whether the proposal with this id became the successor of the edition `after`. `None` if that is too long ago.
    pub(super) fn has_chosen(&self, proposal: u64, after: Epoch) -> Option<bool> {
        let is_chosen = self.proposals.contains(&proposal);
        (is_chosen || self.epoch.version() <= after.version() + PROPOSALS_KEPT as u64).then_some(is_chosen)
    }

    /// Whether the voters of this topology are to take over.
    pub(super) fn lags_behind(&self, topology: &Topology) -> bool {
        topology.epoch() > self.topology && topology.voters() != self.voters
    }
}

impl Decided for Edition {
    const YIELD: Duration = Duration::from_secs(1);

    fn epoch(&self) -> Epoch {
        self.epoch
    }

    fn recovery_id(&self) -> RecoveryId {
        RecoveryId { count: self.epoch.recovery().into(), random: self.recovery_id }
    }

    fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().copied()
    }
}

impl Default for Base {
    fn default() -> Self {
        Self { of: Position::NONE, entries: BTreeMap::new() }
    }
}

impl Base {
    pub(super) fn page(&self, after: &str) -> Page<(String, String)> {
        let rest = self.entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        Page::of(rest.map(|(name, value)| (name.clone(), value.clone())), |(name, value)| name.len() + value.len())
    }
}

impl Table<'_> {
    pub(super) fn to_base(self) -> Base {
        let entries = self.values().map(|(name, value)| (name.into(), value.into())).collect();
        Base { of: self.edition.position(), entries }
    }
}

impl Entries for Table<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        self.edition.recent.get(name).map_or_else(|| self.base.entries.get(name).map(String::as_str), Option::as_deref)
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        changed(self.base.entries.iter().map(|(name, value)| (name.as_str(), value.as_str())), &self.edition.recent)
    }

    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        let rest = self.base.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let base = rest.map(|(name, value)| (name.as_str(), value.as_str()));
        let has_prefix = move |(name, _): &(&str, &str)| name.starts_with(prefix);
        Box::new(changed(base.take_while(has_prefix), &self.edition.recent).filter(has_prefix))
    }

    fn count(&self) -> usize {
        let (base, recent) = (&self.base.entries, &self.edition.recent);
        base.len() + recent.values().flatten().count() - recent.keys().filter(|name| base.contains_key(*name)).count()
    }

    fn are_decided(&self) -> bool {
        true
    }
}

/// Entries with changes that are not decided. `None` removes an entry.
#[derive(Clone, Copy, Debug)]
pub struct Amended<'a>(pub Table<'a>, pub &'a BTreeMap<String, Option<String>>);

impl Entries for Amended<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        self.1.get(name).map_or_else(|| self.0.value(name), Option::as_deref)
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        changed(self.0.values(), self.1)
    }

    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        Box::new(changed(self.0.starting_with(prefix), self.1).filter(move |(name, _)| name.starts_with(prefix)))
    }

    fn are_decided(&self) -> bool {
        true
    }
}

/// The successor of an edition, while edits are applied to it.
pub(super) struct Draft<'a> {
    before: Table<'a>,
    pub(super) edition: Edition,
    bytes: usize,
    count: usize,
}

impl<'a> Draft<'a> {
    /// Begins with the same entries, and with the voters of the topology if that is a later one.
    pub(super) fn new(before: Table<'a>, topology: &Topology, proposal: u64) -> Self {
        let mut edition = before.edition.clone();
        edition.epoch = edition.epoch.next_version().unwrap_or(edition.epoch);
        edition.proposals.insert(0, proposal);
        edition.proposals.truncate(PROPOSALS_KEPT);
        if topology.epoch() > edition.topology {
            (edition.topology, edition.voters) = (topology.epoch(), topology.voters().to_vec());
        }
        let mut bytes = edition.recent.iter().map(|(name, value)| size_of_write(name, value.as_deref())).sum();
        if bytes > (before.base.entries.len() * RECENT_BYTES_PER_ENTRY).clamp(RECENT_BYTES.0, RECENT_BYTES.1) {
            (edition.base, edition.recent, bytes) = (before.edition.position(), BTreeMap::new(), 0);
        }
        Self { before, edition, bytes, count: before.count() }
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < EDITION_BYTES_MAX
    }

    pub(super) fn write(&mut self, (name, value): (String, Option<String>)) {
        self.bytes += size_of_write(&name, value.as_deref());
        self.count = self.count + usize::from(value.is_some()) - usize::from(self.value(&name).is_some());
        self.edition.recent.insert(name, value);
    }
}

impl Entries for Draft<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        self.edition.recent.get(name).map_or_else(|| self.before.value(name), Option::as_deref)
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        changed(self.before.values(), &self.edition.recent)
    }

    fn count(&self) -> usize {
        self.count
    }

    fn are_decided(&self) -> bool {
        true
    }
}

fn changed<'a>(
    before: impl Iterator<Item = (&'a str, &'a str)> + 'a,
    changes: &'a BTreeMap<String, Option<String>>,
) -> Box<dyn Iterator<Item = (&'a str, &'a str)> + 'a> {
    let new = changes.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)));
    Box::new(before.filter(|(name, _)| !changes.contains_key(*name)).chain(new))
}

fn size_of_write(name: &str, value: Option<&str>) -> usize {
    size_of::<(String, String)>() + name.len() + value.map_or(0, str::len)
}
