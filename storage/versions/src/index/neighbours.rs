//! Lets a search skip the further index entries of a key without reading its row (X6). Bytes:
//! `docs/internals/formats.md`.
//!
//! An array gives a key one index entry for each item, but a search must return the key only once: at the first of its
//! entries in the searched range. Say the key k has the tags `["peach","pear","plum"]`:
//!
//! ```text
//! entry      previous entry begins with    a search from "pe"    a search from "pear"
//! peach k    (none)                        returns k             not in the range
//! pear k     "peac"                        skips the entry       returns k
//! plum k     "pe"                          skips the entry       reads the row to find out
//! ```
//!
//! If a search read the row for every entry, its cost would grow with the square of the array's length.
//!
//! So each entry stores where its *neighbours* are: the previous and the next entry of the same version of the key. An
//! ascending search skips an entry if the previous one is certainly in its range too. A descending search tests the
//! next entry instead.
//!
//! To save space, an entry stores only the beginning of each neighbour, up to the first byte that differs from its own.
//! The example is simplified: an entry really consists of one *term*, an encoded value, for each indexed field,
//! followed by the key.

use std::cmp::{Reverse, min_by_key};

use rondo_storage_engine::Order;

use super::search::ABOVE_ALL;

/// The beginning of a neighbour: the first `shared` bytes of the entry itself, and then the first byte that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NeighbourPrefix {
    shared: u16,
    next: u8,
}

impl NeighbourPrefix {
    const ENCODED_BYTES: usize = 3;

    /// Every term ends with a zero, so no entry is a prefix of another, and there is always a byte that differs.
    fn of(other: &str, own: &str) -> Self {
        let shared = other.bytes().zip(own.bytes()).take_while(|(one, other)| one == other).count();
        let next = other.as_bytes()[shared];
        Self { shared: u16::try_from(shared).expect("invariant: terms have a limit"), next }
    }

    fn encode(self) -> [u8; Self::ENCODED_BYTES] {
        let [low, high] = self.shared.to_le_bytes();
        [low, high, self.next]
    }

    fn decode([low, high, next]: [u8; Self::ENCODED_BYTES]) -> Self {
        Self { shared: u16::from_le_bytes([low, high]), next }
    }
}

/// Where the entries before and after an entry are, among those of the same version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbours {
    before: NeighbourPrefix,
    after: NeighbourPrefix,
}

impl Neighbours {
    /// The entry has no neighbours, or they are not known. The two prefixes, the bytes 0 and `ABOVE_ALL` (0xff), sort
    /// before and after all entries, so no search skips the entry.
    pub const NONE: Self =
        Self { before: NeighbourPrefix { shared: 0, next: 0 }, after: NeighbourPrefix { shared: 0, next: ABOVE_ALL } };

    /// The neighbours of `entries[index]`, among the sorted entries of one version.
    pub(super) fn at(entries: &[String], index: usize) -> Self {
        let own = &entries[index];
        let mut neighbours = Self::NONE;

        if index > 0 {
            neighbours.before = NeighbourPrefix::of(&entries[index - 1], own);
        }
        if let Some(next) = entries.get(index + 1) {
            neighbours.after = NeighbourPrefix::of(next, own);
        }
        neighbours
    }

    /// The neighbours of an entry that two siblings of a key both have. A search may skip the entry only if both have
    /// an earlier one in its range, so the farther neighbour on each side counts.
    pub(super) fn farthest(self, other: Self) -> Self {
        // A neighbour is farther away if it shares fewer bytes, or else if its next byte is farther from the entry's.
        let before = min_by_key(self.before, other.before, |prefix| (prefix.shared, prefix.next));
        let after = min_by_key(self.after, other.after, |prefix| (prefix.shared, Reverse(prefix.next)));
        Self { before, after }
    }

    /// Whether a search can skip this entry, because it is sure to meet another entry of the same key first.
    ///
    /// `name` is the entry's key in the storage engine. Its first `terms_at` bytes are the same for all entries of the
    /// index, and are not counted in `shared`. The search covers the engine keys in `from..to`, which include `name`.
    pub fn has_earlier_in_range(self, (name, terms_at): (&[u8], usize), [from, to]: [&[u8]; 2], order: Order) -> bool {
        if self == Self::NONE {
            return false;
        }

        let name_prefix = |neighbour: NeighbourPrefix| {
            let shared = name.iter().copied().take(terms_at + usize::from(neighbour.shared));
            shared.chain([neighbour.next])
        };

        // Only a prefix of the neighbour is known, so the test must hold for every name that begins with it. The lowest
        // such name is the prefix itself, and all of them are below the prefix followed by `ABOVE_ALL`.
        match order {
            Order::Ascending => name_prefix(self.before).ge(from.iter().copied()),
            Order::Descending => name_prefix(self.after).chain([ABOVE_ALL]).lt(to.iter().copied()),
        }
    }

    /// Encodes the neighbours as the value of the entry's row.
    pub fn encode(self) -> Vec<u8> {
        if self == Self::NONE {
            return Vec::new();
        }
        [self.before.encode(), self.after.encode()].concat()
    }

    /// Decodes the value of an entry's row.
    pub fn decode(value: &[u8]) -> Self {
        let ([before, after], []) = value.as_chunks() else { return Self::NONE };
        Self { before: NeighbourPrefix::decode(*before), after: NeighbourPrefix::decode(*after) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pairs of versions with some of these entries, in every range between two of the edges.
    #[test]
    fn no_position_is_ruled_out_and_with_a_prefix_all_other_entries_are() {
        let all = ["t\0", "ta\0", "taa\0", "tab\0", "tb\0"].map(String::from);
        let edges: [&[u8]; 9] = [b"\"", b"t", b"ta", b"ta\0", b"ta\x01", b"tab\0", b"ta\xff", b"t\xff", b"\xff"];
        let version =
            |set: usize| Vec::from_iter((0..all.len()).filter(|it| set & (1 << *it) != 0).map(|it| all[it].clone()));
        let ranges = edges.iter().flat_map(|from| edges.map(|to| [*from, to]));
        for (range, order) in ranges.flat_map(|range| [(range, Order::Ascending), (range, Order::Descending)]) {
            let is_inside = |entry: &&String| (range[0]..range[1]).contains(&entry.as_bytes());
            let first =
                |entries: &[String]| entries.iter().filter(is_inside).min_by(|a, b| order.compare(a, b)).cloned();
            for versions in (0..1_usize << 10).step_by(7).map(|sets| [version(sets >> 5), version(sets & 31)]) {
                for entry in all.iter().filter(is_inside) {
                    let own = versions.iter().filter_map(|it| Some(Neighbours::at(it, it.binary_search(entry).ok()?)));
                    let Some(stored) = own.reduce(Neighbours::farthest).map(Neighbours::encode) else { continue };
                    let is_ruled_out =
                        Neighbours::decode(&stored).has_earlier_in_range((entry.as_bytes(), 0), range, order);
                    let is_position = versions.iter().any(|it| first(it).as_ref() == Some(entry));
                    let is_prefix = range[1].strip_suffix(&[ABOVE_ALL]) == Some(range[0]);
                    assert!(!(is_position && is_ruled_out), "{versions:?} {entry:?} {range:?} {order:?}");
                    assert!(is_position || is_ruled_out || !is_prefix, "{versions:?} {entry:?} {range:?} {order:?}");
                }
            }
        }
    }
}
