//! What an entry knows of the other entries of its key (X6). Bytes: `docs/internals/formats.md`.
//!
//! An array gives a key many entries, of which only the first one in a range is its position. A search that read the row for each
//! of them would take the square of their number.

use rondo_storage_engine::Order;

use super::search::ABOVE_ALL;

/// The beginning of another entry: so many bytes of this one, and the first byte that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Beginning {
    shared: u16,
    next: u8,
}

impl Beginning {
    /// Every term ends with a zero, so the terms of no entry are the beginning of another one's.
    fn of(other: &str, own: &str) -> Self {
        let shared = other.bytes().zip(own.bytes()).take_while(|(one, other)| one == other).count();
        let next = other.as_bytes()[shared];
        Self { shared: u16::try_from(shared).expect("invariant: terms have a limit"), next }
    }
}

/// Where the entries before and after an entry are, among those of the same version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbours {
    before: Beginning,
    after: Beginning,
}

impl Neighbours {
    /// They are beyond every range, or are not known.
    pub const NONE: Self =
        Self { before: Beginning { shared: 0, next: 0 }, after: Beginning { shared: 0, next: ABOVE_ALL } };

    /// Those of the entry at a place in the sorted entries of a version.
    pub(super) fn at(entries: &[String], place: usize) -> Self {
        let beginning = |other: Option<usize>| Some(Beginning::of(entries.get(other?)?, &entries[place]));
        let before = beginning(place.checked_sub(1)).unwrap_or(Self::NONE.before);
        Self { before, after: beginning(Some(place + 1)).unwrap_or(Self::NONE.after) }
    }

    /// The farther ones, for an entry that two versions share. It is a position if it is that of either.
    pub(super) fn farthest(self, other: Self) -> Self {
        let before = std::cmp::min_by_key(self.before, other.before, |it| (it.shared, it.next));
        Self { before, after: std::cmp::min_by_key(self.after, other.after, |it| (it.shared, !it.next)) }
    }

    /// Whether each version with this entry surely has an earlier one in a range. `name` is the entry's row, whose terms begin
    /// at `terms_at`. The range has the rows from `from` on and before `to`, among them this one.
    pub fn precede(self, (name, terms_at): (&[u8], usize), [from, to]: [&[u8]; 2], order: Order) -> bool {
        let row = |it: Beginning| name.iter().copied().take(terms_at + usize::from(it.shared)).chain([it.next]);
        match order {
            _ if self == Self::NONE => false,
            Order::Ascending => row(self.before).ge(from.iter().copied()),
            Order::Descending => row(self.after).chain([ABOVE_ALL]).lt(to.iter().copied()),
        }
    }

    /// The value of the entry's row.
    pub fn encode(self) -> Vec<u8> {
        let bytes = |it: Beginning| it.shared.to_le_bytes().into_iter().chain([it.next]);
        if self == Self::NONE { Vec::new() } else { bytes(self.before).chain(bytes(self.after)).collect() }
    }

    /// Reads the value of a row.
    pub fn decode(value: &[u8]) -> Self {
        let beginning = |&[low, high, next]: &[u8; 3]| Beginning { shared: u16::from_le_bytes([low, high]), next };
        match value.as_chunks() {
            ([before, after], []) => Self { before: beginning(before), after: beginning(after) },
            _ => Self::NONE,
        }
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
                    let is_ruled_out = Neighbours::decode(&stored).precede((entry.as_bytes(), 0), range, order);
                    let is_position = versions.iter().any(|it| first(it).as_ref() == Some(entry));
                    let is_prefix = range[1].strip_suffix(&[ABOVE_ALL]) == Some(range[0]);
                    assert!(!(is_position && is_ruled_out), "{versions:?} {entry:?} {range:?} {order:?}");
                    assert!(is_position || is_ruled_out || !is_prefix, "{versions:?} {entry:?} {range:?} {order:?}");
                }
            }
        }
    }
}
