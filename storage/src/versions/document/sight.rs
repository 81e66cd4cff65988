//! What a client has seen of a document, as hashes that travel with its context (D3).
//!
//! A context says which writes the client has seen, but not their values, and the coordinator has lost those that were
//! replaced since. Without the hashes it could not tell a field that the client adds from one that another has removed.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::counter::Tally;
use super::entries::{Entry, Kind};
use super::shown::{self, Node};
use crate::versions::wire::{Reader, Sink, from_zigzag, zigzag};

/// With this many values or more, a hash stands for a group of them.
const GROUPS: usize = 256;
/// The most tallies whose totals a client gets.
const TALLIES_MAX: usize = 32;

/// The hashes of a document's values, and the totals of its tallies.
#[derive(Debug, Default)]
pub(super) struct Sight {
    /// Sorted if there are fewer than [`GROUPS`]. Otherwise the sum for each group.
    hashes: Vec<u32>,
    totals: Vec<(u64, i64)>,
}

/// Encodes the sight of a client that has got these entries.
pub(super) fn of_entries(entries: &[Entry<'_>]) -> Vec<u8> {
    let nodes = shown::nodes(entries);
    let mut hashes: Vec<u32> = leaves(&nodes).map(hash).collect();
    hashes.sort_unstable();
    if hashes.len() >= GROUPS {
        hashes = groups(&nodes);
    }
    let mut out = Vec::new();
    out.put_varint(hashes.len() as u64);
    hashes.iter().for_each(|hash| out.put(&hash.to_le_bytes()));
    for entry in entries.iter().filter(|entry| entry.kind == Kind::Tally).take(TALLIES_MAX) {
        let tally = Tally::of(*entry);
        out.put_u64(tally.run.id());
        out.put_varint(zigzag(tally.total));
    }
    out
}

/// The values and the empty objects.
fn leaves<'a, 'b>(nodes: &'b [Node<'a>]) -> impl Iterator<Item = &'b Node<'a>> {
    let has_members = |at: usize| nodes.get(at + 1).is_some_and(|next| next.path.starts_with(nodes[at].path));
    (0..nodes.len()).filter(move |at| !has_members(*at)).map(|at| &nodes[at])
}

fn hash(leaf: &Node<'_>) -> u32 {
    xxh3_64_with_seed(leaf.value.as_deref().unwrap_or_default(), xxh3_64(leaf.path)) as u32
}

fn group(leaf: &Node<'_>) -> usize {
    xxh3_64(leaf.path) as usize % GROUPS
}

fn groups(nodes: &[Node<'_>]) -> Vec<u32> {
    let mut sums = vec![0_u32; GROUPS];
    leaves(nodes).for_each(|leaf| sums[group(leaf)] = sums[group(leaf)].wrapping_add(hash(leaf)));
    sums
}

impl Sight {
    /// Reads what [`of_entries`] writes. Anything else says nothing.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let read = |mut reader: Reader<'_>| {
            let count = reader.count(4).ok().filter(|count| *count <= GROUPS)?;
            let hashes = reader.take(4 * count).ok()?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
            let total = || Some((reader.u64().ok()?, from_zigzag(reader.varint().ok()?)));
            Some(Self { hashes, totals: std::iter::from_fn(total).take(TALLIES_MAX).collect() })
        };
        read(Reader::new(bytes)).unwrap_or_default()
    }

    /// The total that the client has seen of this tally's run.
    pub(super) fn total_of(&self, tally: &Tally<'_>) -> Option<i64> {
        self.totals.iter().find(|(id, _)| *id == tally.run.id()).map(|(_, total)| *total)
    }

    /// Each value and empty object that the client sends, and whether it has seen the same, if that is known.
    pub(super) fn compare<'a, 'b>(&self, sent: &'b [Node<'a>]) -> Vec<(&'b Node<'a>, Option<bool>)> {
        let sums = if self.hashes.len() == GROUPS { groups(sent) } else { Vec::new() };
        let is_unchanged = |leaf: &Node<'_>| match self.hashes.len() {
            0 => None,
            GROUPS => (sums[group(leaf)] == self.hashes[group(leaf)]).then_some(true),
            _ => Some(self.hashes.binary_search(&hash(leaf)).is_ok()),
        };
        leaves(sent).map(|leaf| (leaf, is_unchanged(leaf))).collect()
    }
}
