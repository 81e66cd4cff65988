//! The data of the catalogue: a map from names to values, which the voters decide one [`Edition`] at a time.
//!
//! An edition contains only the recent changes, so that a decision costs the same with few entries and with many. The
//! other entries are in its *base*: a [`FullEdition`], which is a snapshot of an earlier edition that many editions
//! share. When the recent changes have grown too large, the next edition takes its predecessor as a new base:
//!
//! ```text
//! edition   base         recent changes   entries
//! 7         4: a=1 b=2   b=3              a=1 b=3
//! 8         4: a=1 b=2   b=3, c=4         a=1 b=3 c=4
//! 9         8            a removed        b=3 c=4
//! ```
//!
//! A [`Table`] reads an edition together with its base, and a [`DraftEdition`] builds the next edition.
//!
//! A *recovery* lets the decisions continue after a majority of the voters is lost for good. An edition's *epoch*
//! consists of the number of recoveries so far and a version number. Its `Position` is the epoch together with the
//! random id of the last recovery, which tells competing recoveries apart.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use rondo_ring::{ClusterVersion, Epoch, NodeId, Topology};
use serde::{Deserialize, Serialize};

use super::Page;
use crate::consensus::decisions::{Decided, Position, RecoveryId};

/// The recent changes go into a new base once they exceed this many bytes for each entry of the old base.
const RECENT_BYTES_PER_ENTRY: usize = 16;
/// The lower bound of that threshold, for a small base.
const RECENT_BYTES_MIN: usize = 1 << 10;
/// The upper bound of that threshold, for a large base.
const RECENT_BYTES_MAX: usize = 32 << 10;
/// An edition of this size takes no further edit.
const EDITION_BYTES_MAX: usize = 64 << 10;
/// The number of decisions whose proposals an edition remembers.
const PROPOSALS_KEPT: usize = 32;

/// Names with their new values. `None` removes the entry.
pub type Writes = Vec<(String, Option<String>)>;

/// Read access to named values: the catalogue, or the gossiped registry that a cluster uses until it has a catalogue.
pub trait Entries {
    /// The value of a name.
    fn value(&self, name: &str) -> Option<&str>;

    /// All names that have a value, with their values.
    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_>;

    /// The [`values`](Self::values) whose names begin with `prefix`.
    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        Box::new(self.values().filter(move |(name, _)| name.starts_with(prefix)))
    }

    /// The number of names that have a value.
    fn count(&self) -> usize {
        self.values().count()
    }

    /// Whether the voters decide on these entries. False for the registry.
    fn are_decided(&self) -> bool;
}

/// One decided version of the catalogue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edition {
    pub(super) epoch: Epoch,
    /// The random number of the last recovery; see [`RecoveryId`].
    pub(super) recovery_id: u64,
    /// The nodes that decide the next edition.
    voters: Vec<NodeId>,
    /// The epoch of the topology from which the voters were taken.
    pub(super) topology: Epoch,
    /// See [`Edition::is_complete`].
    pub(super) is_complete: bool,
    /// The position of the earlier edition whose entries are the base.
    pub(super) base: Position,
    /// The changes since the base. `None` removes an entry.
    recent: BTreeMap<String, Option<String>>,
    /// The random ids of the last proposals that were chosen, newest first. They show a proposer whether its proposal
    /// won, and show which editions this one descends from.
    proposals: Vec<u64>,
}

/// All entries of one edition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FullEdition {
    /// The position of that edition.
    pub(super) of: Position,
    pub(super) entries: BTreeMap<String, String>,
}

/// The entries of an edition: its base, overlaid with its recent changes.
#[derive(Clone, Copy, Debug)]
pub struct Table<'a> {
    edition: &'a Edition,
    base: &'a FullEdition,
}

/// What became of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProposalFate {
    Chosen,
    NotChosen,
    /// The decision is not known, or is too long ago for an edition to remember.
    Unknown,
}

impl Edition {
    /// The first edition, which every member derives from the cluster's first topology. It rests on the empty default
    /// base.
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

    /// Whether the catalogue has imported the registries of all members (G24).
    ///
    /// Before a cluster has a catalogue, each member keeps the same data in a gossiped *registry*. The registries stay
    /// in force until the import is complete.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether `base` is this edition's base.
    pub fn rests_on(&self, base: &FullEdition) -> bool {
        self.base == base.of
    }

    /// The entries. The edition must [rest on](Self::rests_on) the base.
    pub fn table<'a>(&'a self, base: &'a FullEdition) -> Table<'a> {
        Table { edition: self, base }
    }

    /// Whether this edition is `earlier` itself, or is known to descend from it. It is not known if `earlier` is
    /// `PROPOSALS_KEPT` or more decisions back.
    ///
    /// Positions cannot show this, because voters that were restored from old disks can decide the same position a
    /// second time (G25). The random id of the proposal differs in that case.
    pub fn descends_from(&self, earlier: &Self) -> bool {
        match earlier.proposals.first() {
            Some(its_proposal) => self.proposals.contains(its_proposal),
            // Only the first edition has no proposal.
            None => true,
        }
    }

    /// Whether the proposer of this edition knew a later topology than `topology`.
    pub fn is_ahead_of(&self, topology: &Topology) -> bool {
        self.topology > topology.epoch()
    }

    /// Whether the proposer of this edition knew this topology, or a later one.
    pub fn knows_topology(&self, topology: &Topology) -> bool {
        self.topology >= topology.epoch()
    }

    /// The names whose values may differ from those of an earlier edition. `None` if this edition's recent changes do
    /// not reach back to it.
    pub fn changed_since(&self, earlier: &Self) -> Option<Vec<&str>> {
        let reaches_back =
            earlier.recovery_id() == self.recovery_id() && (self.base.epoch..=self.epoch).contains(&earlier.epoch);
        if !reaches_back || !self.descends_from(earlier) {
            return None;
        }

        Some(self.recent.keys().map(String::as_str).collect())
    }

    /// Whether the proposal with this id became the successor of the edition `after`.
    pub(super) fn fate_of(&self, proposal: u64, after: Epoch) -> ProposalFate {
        if self.proposals.contains(&proposal) {
            return ProposalFate::Chosen;
        }

        // The id is not listed. That proves a loss only if the list still reaches back to the successor of `after`.
        let remembers_successor = self.epoch.version() <= after.version() + PROPOSALS_KEPT as u64;
        if remembers_successor { ProposalFate::NotChosen } else { ProposalFate::Unknown }
    }

    /// Whether `topology` is newer than the one that this edition took its voters from, and has other voters.
    pub(super) fn lags_behind(&self, topology: &Topology) -> bool {
        topology.epoch() > self.topology && topology.voters() != self.voters
    }
}

impl Decided for Edition {
    /// How long a proposer pauses after another has outbid it, unless it learns the decision earlier.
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

impl Default for FullEdition {
    fn default() -> Self {
        Self { of: Position::NONE, entries: BTreeMap::new() }
    }
}

impl FullEdition {
    /// The page of entries that begins after this name.
    pub(super) fn page(&self, after: &str) -> Page<(String, String)> {
        let rest = self.entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let entries = rest.map(|(name, value)| (name.clone(), value.clone()));
        Page::of(entries, |(name, value)| name.len() + value.len())
    }
}

impl Table<'_> {
    /// Copies the entries into a base for later editions.
    pub(super) fn to_base(self) -> FullEdition {
        let entries = self.values().map(|(name, value)| (name.into(), value.into())).collect();
        FullEdition { of: self.edition.position(), entries }
    }
}

impl Entries for Table<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        match self.edition.recent.get(name) {
            Some(changed) => changed.as_deref(),
            None => self.base.entries.get(name).map(String::as_str),
        }
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        let base = self.base.entries.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        overlay(base, &self.edition.recent)
    }

    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        let has_prefix = move |(name, _): &(&str, &str)| name.starts_with(prefix);

        let rest = self.base.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        let base = rest.map(|(name, value)| (name.as_str(), value.as_str())).take_while(has_prefix);

        // The overlay adds all recent changes, whatever their names.
        Box::new(overlay(base, &self.edition.recent).filter(has_prefix))
    }

    fn count(&self) -> usize {
        let base = &self.base.entries;
        let recent = &self.edition.recent;

        let written = recent.values().filter(|value| value.is_some()).count();
        let replaced_or_removed = recent.keys().filter(|name| base.contains_key(*name)).count();
        base.len() + written - replaced_or_removed
    }

    fn are_decided(&self) -> bool {
        true
    }
}

/// A table, overlaid with *amendments*: changes that are in force on this node although they are not in the decided
/// edition. If voters were restored from old disks, their editions lack changes that this node has already seen, and it
/// keeps those as amendments (G25). `None` removes an entry.
#[derive(Clone, Copy, Debug)]
pub struct AmendedTable<'a>(pub Table<'a>, pub &'a BTreeMap<String, Option<String>>);

impl Entries for AmendedTable<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        let Self(table, amendments) = self;
        match amendments.get(name) {
            Some(amended) => amended.as_deref(),
            None => table.value(name),
        }
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        let Self(table, amendments) = self;
        overlay(table.values(), amendments)
    }

    fn starting_with(&self, prefix: &'static str) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        let Self(table, amendments) = self;
        let entries = overlay(table.starting_with(prefix), amendments);
        Box::new(entries.filter(move |(name, _)| name.starts_with(prefix)))
    }

    fn are_decided(&self) -> bool {
        true
    }
}

/// The successor of an edition, while edits are applied to it.
pub(super) struct DraftEdition<'a> {
    before: Table<'a>,
    pub(super) edition: Edition,
    /// The estimated size of the edition's recent changes.
    bytes: usize,
    /// The number of names that have a value.
    count: usize,
}

impl<'a> DraftEdition<'a> {
    /// Begins a successor with the same entries as `before`. `proposal` is the random id of the proposal.
    pub(super) fn new(before: Table<'a>, topology: &Topology, proposal: u64) -> Self {
        let mut edition = before.edition.clone();
        edition.epoch = edition.epoch.next_version().unwrap_or(edition.epoch);
        edition.proposals.insert(0, proposal);
        edition.proposals.truncate(PROPOSALS_KEPT);

        // The catalogue's voters follow the topology's (G23).
        if topology.epoch() > edition.topology {
            edition.topology = topology.epoch();
            edition.voters = topology.voters().to_vec();
        }

        // If the recent changes have grown too large, the previous edition becomes the new base.
        let mut bytes = edition.recent.iter().map(|(name, value)| size_of_write(name, value.as_deref())).sum();
        let threshold = (before.base.entries.len() * RECENT_BYTES_PER_ENTRY).clamp(RECENT_BYTES_MIN, RECENT_BYTES_MAX);
        if bytes > threshold {
            edition.base = before.edition.position();
            edition.recent.clear();
            bytes = 0;
        }

        Self { before, edition, bytes, count: before.count() }
    }

    /// Whether the draft can take another edit.
    pub(super) fn has_room(&self) -> bool {
        self.bytes < EDITION_BYTES_MAX
    }

    /// Sets an entry, or removes it if `value` is `None`.
    pub(super) fn write(&mut self, name: String, value: Option<String>) {
        self.bytes += size_of_write(&name, value.as_deref());

        // Count the new value, and stop counting the one that it replaces.
        if value.is_some() {
            self.count += 1;
        }
        if self.value(&name).is_some() {
            self.count -= 1;
        }

        self.edition.recent.insert(name, value);
    }
}

impl Entries for DraftEdition<'_> {
    fn value(&self, name: &str) -> Option<&str> {
        match self.edition.recent.get(name) {
            Some(changed) => changed.as_deref(),
            None => self.before.value(name),
        }
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        overlay(self.before.values(), &self.edition.recent)
    }

    fn count(&self) -> usize {
        self.count
    }

    fn are_decided(&self) -> bool {
        true
    }
}

/// The `entries` with `changes` applied. The unchanged entries come first, so the result is not sorted by name.
fn overlay<'a>(
    entries: impl Iterator<Item = (&'a str, &'a str)> + 'a,
    changes: &'a BTreeMap<String, Option<String>>,
) -> Box<dyn Iterator<Item = (&'a str, &'a str)> + 'a> {
    let unchanged = entries.filter(|(name, _)| !changes.contains_key(*name));
    let written = changes.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_deref()?)));
    Box::new(unchanged.chain(written))
}

fn size_of_write(name: &str, value: Option<&str>) -> usize {
    size_of::<(String, String)>() + name.len() + value.map_or(0, str::len)
}
