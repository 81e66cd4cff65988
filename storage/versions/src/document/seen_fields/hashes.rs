//! Tells which values in a PUT its client has changed (D3), from hashes of the values that the client has read.
//!
//! A read puts these hashes into the context token, as part of the [seen fields](super). A `ShownNode` is what readers
//! get at one path of the document. A *leaf* is a node without members: a value or an empty object. Each leaf is hashed
//! together with its path.
//!
//! Suppose that Ann reads `{"jam":1,"tea":1}`, Bob sets `jam` to 2, and Ann sends `{"jam":1,"tea":5}`:
//!
//! - The `tea` that she has read is *intact*: it is still stored. Her 5 is compared with that stored 1, which is safer
//!   than comparing hashes, because those can collide. The result is `Changed`.
//! - The `jam` that she has read is gone, so only its hash can decide. Her token has the hash of `jam` = 1, so the
//!   result is `Unchanged`, and Bob's 2 stays.
//!
//! That is the usual case (`compare_values`). But a token has no room for a hash of each leaf of a large document. The
//! leaves are then divided into *groups* by the hashes of their paths, and only the sum of each group's hashes is kept
//! (`compare_groups`). A sum does not always tell which of its values were changed, and the result is then `Unknown`.
//!
//! Hashes are *long*: they have 64 bits, and ignore how a value is spelled (`9.9` or `9.90`). All code for *short* and
//! *literal* hashes is there for old nodes and old tokens. Before cluster version 9, hashes have 32 bits, and nodes of
//! release 0.2 hash the exact spelling.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::document::shown::{ShownNode, leaves};
use crate::document::spelling;
use crate::wire::{Reader, Sink};

/// The most hashes in a token. If a document has more values, each hash stands for a group of them.
pub(super) const HASHES_MAX: usize = 256;
/// The least number of groups for long hashes, even if they take more than the room that is offered. With fewer and
/// thus larger groups, too many values would stay `Unknown`, and their writes would be refused.
const HASHES_MIN: usize = 32;
/// To find which `Unknown` values of a group are unchanged, every combination of up to this many is tried.
const DOUBTS_MAX: usize = 6;

/// An encoded list of short hashes begins with its length. A list of long hashes begins with one of these markers,
/// which are above every valid length.
const LONG_OF_VALUES: u64 = HASHES_MAX as u64 + 1;
const LONG_OF_GROUPS: u64 = HASHES_MAX as u64 + 2;

/// What the client of a PUT has done to one of the values that it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::document) enum ValueChange {
    Unchanged,
    /// It has set the field to this value, or has added the field.
    Changed,
    /// The hashes do not tell.
    Unknown,
}

impl ValueChange {
    fn unchanged_if(is_unchanged: bool) -> Self {
        if is_unchanged { Self::Unchanged } else { Self::Changed }
    }

    fn of_values(seen: &ShownNode<'_>, sent: &ShownNode<'_>) -> Self {
        Self::unchanged_if(spelling::is_same(seen.value.as_deref(), sent.value.as_deref()))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HashWidth {
    /// 32 bits. Nodes make them only before cluster version 9, but a client can keep its context for longer.
    #[default]
    Short,
    /// 64 bits.
    Long,
}

type HashFunction = fn(&ShownNode<'_>) -> u64;

impl HashWidth {
    fn bytes(self) -> usize {
        match self {
            Self::Short => size_of::<u32>(),
            Self::Long => size_of::<u64>(),
        }
    }

    /// Keeps the low bits of a hash.
    fn cut(self, hash: u64) -> u64 {
        match self {
            Self::Short => hash & u64::from(u32::MAX),
            Self::Long => hash,
        }
    }

    /// The functions that may have made a hash of this width. A short hash does not say whether a node of release 0.2
    /// has made it, so both functions must be tried.
    fn functions(self) -> &'static [HashFunction] {
        match self {
            Self::Short => &[hash, literal_hash],
            Self::Long => &[hash],
        }
    }
}

/// The hash of a path and its value. It is the same for every spelling of the value, such as `9.9` and `9.90`.
fn hash(leaf: &ShownNode<'_>) -> u64 {
    xxh3_64_with_seed(&spelling::normal(leaf.value.as_deref().unwrap_or_default()), xxh3_64(leaf.path))
}

/// The hash that nodes of release 0.2 make and look for. It depends on the spelling.
fn literal_hash(leaf: &ShownNode<'_>) -> u64 {
    xxh3_64_with_seed(leaf.value.as_deref().unwrap_or_default(), xxh3_64(leaf.path))
}

fn group_of(leaf: &ShownNode<'_>, groups: usize) -> usize {
    (xxh3_64(leaf.path) % groups as u64) as usize
}

/// The sum of the hashes in each of this many groups.
fn sums<'a>(leaves: impl Iterator<Item = &'a ShownNode<'a>>, groups: usize, hash: HashFunction) -> Vec<u64> {
    let mut sums = vec![0_u64; groups];
    for leaf in leaves {
        let sum = &mut sums[group_of(leaf, groups)];
        *sum = sum.wrapping_add(hash(leaf));
    }
    sums
}

fn cut_all(width: HashWidth, mut hashes: Vec<u64>) -> Vec<u64> {
    assert!(hashes.len() <= HASHES_MAX, "seen fields with more hashes cannot be read");
    for hash in &mut hashes {
        *hash = width.cut(*hash);
    }
    hashes
}

/// The hashes of the values that a client has seen.
#[derive(Debug, Default)]
pub(super) struct Hashes {
    width: HashWidth,
    is_grouped: bool,
    /// The sum of each group, or else the sorted hashes of the values.
    all: Vec<u64>,
}

impl Hashes {
    /// The hashes for a cluster below version 9.
    pub(super) fn short(nodes: &[ShownNode<'_>]) -> Self {
        let values = leaves(nodes).count();
        if values >= HASHES_MAX {
            return Self::of_groups(HashWidth::Short, nodes, HASHES_MAX);
        }

        // Nodes of release 0.2 look for the literal hashes, so those are added where they differ. A list of short
        // hashes has no flag for groups: exactly `HASHES_MAX` of them are read as sums. So the count stays below that.
        let mut all: Vec<u64> = leaves(nodes).map(hash).collect();
        for (index, leaf) in leaves(nodes).enumerate() {
            let literal = literal_hash(leaf);
            if literal != all[index] && all.len() < HASHES_MAX - 1 {
                all.push(literal);
            }
        }
        Self::of_values(HashWidth::Short, all)
    }

    /// The hashes from cluster version 9 on: one for each leaf if they fit into `room` bytes, and otherwise one sum for
    /// each of as many groups as fit.
    pub(super) fn long(nodes: &[ShownNode<'_>], room: usize) -> Self {
        let count_max = (room / HashWidth::Long.bytes()).clamp(HASHES_MIN, HASHES_MAX);
        if leaves(nodes).count() > count_max {
            Self::of_groups(HashWidth::Long, nodes, count_max)
        } else {
            Self::of_values(HashWidth::Long, leaves(nodes).map(hash).collect())
        }
    }

    fn of_groups(width: HashWidth, nodes: &[ShownNode<'_>], groups: usize) -> Self {
        let all = cut_all(width, sums(leaves(nodes), groups, hash));
        Self { width, is_grouped: true, all }
    }

    fn of_values(width: HashWidth, hashes: Vec<u64>) -> Self {
        let mut all = cut_all(width, hashes);
        all.sort_unstable();
        Self { width, is_grouped: false, all }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        if self.width == HashWidth::Long {
            out.put_varint(if self.is_grouped { LONG_OF_GROUPS } else { LONG_OF_VALUES });
        }

        out.put_varint(self.all.len() as u64);
        for hash in &self.all {
            out.put(&hash.to_le_bytes()[..self.width.bytes()]);
        }
    }

    /// Decodes what [`put`](Self::put) writes.
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (width, is_grouped, count) = match reader.varint().ok()? {
            LONG_OF_VALUES => (HashWidth::Long, false, reader.varint().ok()?),
            LONG_OF_GROUPS => (HashWidth::Long, true, reader.varint().ok()?),
            count => (HashWidth::Short, count == HASHES_MAX as u64, count),
        };

        let count = usize::try_from(count).ok()?;
        if count > HASHES_MAX || (is_grouped && count == 0) {
            return None;
        }

        let little_endian = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let bytes = reader.take(count * width.bytes()).ok()?;
        let all = bytes.chunks(width.bytes()).map(little_endian).collect();
        Some(Self { width, is_grouped, all })
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether each value has a hash of its own.
    pub(super) fn has_each_value(&self) -> bool {
        !self.is_grouped && !self.all.is_empty()
    }

    /// Tells for each leaf of a PUT whether the client has changed it, in the order of `sent`.
    ///
    /// `intact` has the stored nodes that the client's context covers, and that no write has changed since. It is
    /// sorted by path.
    pub(super) fn compare(&self, sent: &[&ShownNode<'_>], intact: &[ShownNode<'_>]) -> Vec<ValueChange> {
        if self.has_each_value() {
            return self.compare_values(sent, intact);
        }

        // The token has only sums, or no hashes at all. So a leaf is first compared with the intact value at its path.
        // If there is none, it stays `Unknown` unless its group's sum decides.
        let compare_with_intact =
            |leaf: &&ShownNode<'_>| match intact.binary_search_by_key(&leaf.path, |node| node.path) {
                Ok(index) => ValueChange::of_values(&intact[index], leaf),
                Err(_) => ValueChange::Unknown,
            };
        let mut changes: Vec<_> = sent.iter().map(compare_with_intact).collect();

        if self.is_grouped {
            self.compare_groups(sent, intact, &mut changes);
        }
        changes
    }

    /// Compares when each value has its own hash.
    ///
    /// An intact value is *confirmed* if the token has its hash. A sent leaf is compared with the confirmed value at
    /// its path. If there is none, it is unchanged exactly if the token has the leaf's own hash.
    ///
    /// The confirmation is needed because an intact value need not be the value that the client was shown:
    ///
    /// 1. Ann reads `"a"`, which hides the concurrent `"b"`.
    /// 2. Bob removes only `"a"`, so `"b"` is the intact value.
    /// 3. If the `"a"` in Ann's PUT were compared with `"b"`, it would count as her change, and come back.
    fn compare_values(&self, sent: &[&ShownNode<'_>], intact: &[ShownNode<'_>]) -> Vec<ValueChange> {
        // A hash does not say which field it belongs to. So the hashes of intact values are removed from the list.
        // Otherwise another field's new value could collide with one, and count as unchanged. The remaining hashes are
        // of values that are gone.
        let mut of_gone_values = self.all.clone();
        let mut confirmed = Vec::new();
        for leaf in leaves(intact) {
            let mut is_confirmed = false;
            for hash in self.possible_hashes(leaf) {
                if let Ok(index) = of_gone_values.binary_search(&hash) {
                    of_gone_values.remove(index);
                    is_confirmed = true;
                }
            }
            if is_confirmed {
                confirmed.push(leaf);
            }
        }

        let compare_leaf = |leaf: &&ShownNode<'_>| match confirmed.binary_search_by_key(&leaf.path, |seen| seen.path) {
            Ok(index) => ValueChange::of_values(confirmed[index], leaf),
            Err(_) => {
                let was_read = self.possible_hashes(leaf).any(|hash| of_gone_values.binary_search(&hash).is_ok());
                ValueChange::unchanged_if(was_read)
            }
        };
        sent.iter().map(compare_leaf).collect()
    }

    /// The one or two different hashes that a token can have for this value.
    fn possible_hashes(&self, leaf: &ShownNode<'_>) -> impl Iterator<Item = u64> + use<> {
        let normal = self.width.cut(hash(leaf));
        let literal = match self.width {
            HashWidth::Short => Some(self.width.cut(literal_hash(leaf))),
            HashWidth::Long => None,
        };
        std::iter::once(normal).chain(literal.filter(|literal| *literal != normal))
    }

    /// Decides on the values that have no intact counterpart, as far as the sums of their groups tell.
    fn compare_groups(&self, sent: &[&ShownNode<'_>], intact: &[ShownNode<'_>], changes: &mut [ValueChange]) {
        let group_count = self.all.len();
        let functions = self.width.functions();
        // `intact_sums[f][g]` is the sum of the intact values in group `g`, by hash function `f`. Long hashes have only
        // one function.
        let intact_sums = Vec::from_iter(functions.iter().map(|hash| sums(leaves(intact), group_count, *hash)));

        // For each group, the indexes of its values in `sent`.
        let mut groups = vec![Vec::new(); group_count];
        for (index, leaf) in sent.iter().enumerate() {
            groups[group_of(leaf, group_count)].push(index);
        }
        let hashes_of =
            |indexes: &[usize], hash: HashFunction| Vec::from_iter(indexes.iter().map(|index| hash(sent[*index])));

        for (group, members) in groups.iter().enumerate() {
            let seen_sum = self.all[group];
            let undecided =
                Vec::from_iter(members.iter().copied().filter(|index| changes[*index] == ValueChange::Unknown));

            // The token's sum, minus the hashes of the intact values, is the sum of the values that other writes have
            // replaced since the read. If some of the undecided values add up to that, the client has only sent those
            // back, and has changed the others.
            //
            // For example, the token has 12 and the intact values make 5, which leaves 7. Of two undecided values with
            // the hashes 7 and 4, the first is unchanged and the second is changed.
            let unchanged = functions.iter().zip(&intact_sums).find_map(|(hash, intact_sums)| {
                let sum_of_replaced = seen_sum.wrapping_sub(intact_sums[group]);
                self.subset_with_sum(&hashes_of(&undecided, *hash), sum_of_replaced)
            });
            if let Some(unchanged) = unchanged {
                for (position, index) in undecided.iter().enumerate() {
                    changes[*index] = ValueChange::unchanged_if(unchanged.has(position));
                }
                continue;
            }

            // No subset fits. The client may have changed a value that another write has replaced too, or an intact
            // value is not the one that it was shown. If all sent values add up to the token's sum, the client has
            // changed nothing in the group. Otherwise the undecided values stay `Unknown`.
            let is_as_seen = functions.iter().any(|hash| self.adds_up(hashes_of(members, *hash).into_iter(), seen_sum));
            if is_as_seen {
                for index in members {
                    changes[*index] = ValueChange::Unchanged;
                }
            }
        }
    }

    /// Finds a subset of the hashes that adds up to `sum`. It tries the empty set, then all hashes, then every
    /// combination of the first `DOUBTS_MAX`.
    fn subset_with_sum(&self, hashes: &[u64], sum: u64) -> Option<Subset> {
        let combinations = 1 << hashes.len().min(DOUBTS_MAX);
        let mut candidates = [Subset::Bits(0), Subset::All].into_iter().chain((1..combinations).map(Subset::Bits));

        candidates.find(|subset| {
            let chosen = hashes.iter().enumerate().filter(|(position, _)| subset.has(*position));
            self.adds_up(chosen.map(|(_, hash)| *hash), sum)
        })
    }

    fn adds_up(&self, hashes: impl Iterator<Item = u64>, sum: u64) -> bool {
        let difference = hashes.fold(sum, u64::wrapping_sub);
        self.width.cut(difference) == 0
    }
}

/// Some of the undecided values of a group.
#[derive(Clone, Copy, Debug)]
enum Subset {
    All,
    /// A bit for each of the first [`DOUBTS_MAX`].
    Bits(u8),
}

impl Subset {
    fn has(self, position: usize) -> bool {
        match self {
            Self::All => true,
            Self::Bits(bits) => position < DOUBTS_MAX && (bits >> position) & 1 == 1,
        }
    }
}
