//! The hashes in a [sight](super), and how they tell which values of a PUT its client has changed (D3).
//!
//! Different values can have the same hash. So wherever the value that the client has seen is still stored, the new one is
//! compared with that, and the hash only confirms that it is the right one. A hash decides alone only about a value that
//! another write has replaced or removed.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::document::shown::{Node, leaves};
use crate::document::spelling;
use crate::wire::{Reader, Sink};

/// The most hashes in a sight. If a document has more values, each hash stands for a group of them.
pub(super) const HASHES_MAX: usize = 256;
/// How many long hashes a sight may have even if there is no room for them. Larger groups would refuse too many writes.
const HASHES_MIN: usize = 32;
/// The most values of one group among which the unchanged ones are found by trying.
const DOUBTS_MAX: usize = 6;

/// Short hashes begin with their count. Long ones begin with one of these numbers, which no such count reaches.
const LONG_OF_VALUES: u64 = HASHES_MAX as u64 + 1;
const LONG_OF_GROUPS: u64 = HASHES_MAX as u64 + 2;

/// What the client of a PUT has done to one of the values that it sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::document) enum Verdict {
    Unchanged,
    /// It has set the field to this value, or has added the field.
    Changed,
    /// The sight does not tell.
    Unknown,
}

impl Verdict {
    fn unchanged_if(is_unchanged: bool) -> Self {
        if is_unchanged { Self::Unchanged } else { Self::Changed }
    }

    fn of_values(seen: &Node<'_>, sent: &Node<'_>) -> Self {
        Self::unchanged_if(spelling::is_same(seen.value.as_deref(), sent.value.as_deref()))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Width {
    /// 32 bits. Nodes make them only before cluster version 9, but a client can keep its context for longer.
    #[default]
    Short,
    /// 64 bits.
    Long,
}

type HashFunction = fn(&Node<'_>) -> u64;

impl Width {
    fn bytes(self) -> usize {
        match self {
            Self::Short => size_of::<u32>(),
            Self::Long => size_of::<u64>(),
        }
    }

    fn cut(self, hash: u64) -> u64 {
        hash & u64::MAX >> (u64::BITS as usize - 8 * self.bytes())
    }

    /// The functions that may have made a hash of this width.
    fn functions(self) -> &'static [HashFunction] {
        match self {
            Self::Short => &[hash, literal_hash],
            Self::Long => &[hash],
        }
    }
}

/// The hash of a path and its value, in any spelling.
fn hash(leaf: &Node<'_>) -> u64 {
    xxh3_64_with_seed(&spelling::normal(leaf.value.as_deref().unwrap_or_default()), xxh3_64(leaf.path))
}

/// The hash that nodes of release 0.2 make and look for. It depends on the spelling.
fn literal_hash(leaf: &Node<'_>) -> u64 {
    xxh3_64_with_seed(leaf.value.as_deref().unwrap_or_default(), xxh3_64(leaf.path))
}

fn group_of(leaf: &Node<'_>, groups: usize) -> usize {
    (xxh3_64(leaf.path) % groups as u64) as usize
}

/// The sum of the hashes in each of this many groups.
fn sums<'a>(leaves: impl Iterator<Item = &'a Node<'a>>, groups: usize, hash: HashFunction) -> Vec<u64> {
    let mut sums = vec![0_u64; groups];
    for leaf in leaves {
        let sum = &mut sums[group_of(leaf, groups)];
        *sum = sum.wrapping_add(hash(leaf));
    }
    sums
}

/// The hashes of the values that a client has seen.
#[derive(Debug, Default)]
pub(super) struct Hashes {
    width: Width,
    is_grouped: bool,
    /// The sum of each group, or else the sorted hashes of the values.
    all: Vec<u64>,
}

impl Hashes {
    /// The hashes that nodes of earlier releases can read.
    pub(super) fn short(nodes: &[Node<'_>]) -> Self {
        let values = leaves(nodes).count();
        if values >= HASHES_MAX {
            return Self::new(Width::Short, true, sums(leaves(nodes), HASHES_MAX, hash));
        }
        let mut all: Vec<u64> = leaves(nodes).map(hash).collect();
        let respelled = leaves(nodes).map(literal_hash).zip(all.clone()).filter(|(literal, hash)| literal != hash);
        all.extend(respelled.map(|(literal, _)| literal).take(HASHES_MAX - 1 - values));
        Self::new(Width::Short, false, all)
    }

    /// As many long hashes as fit into this number of bytes.
    pub(super) fn long(nodes: &[Node<'_>], room: usize) -> Self {
        let count_max = (room / Width::Long.bytes()).clamp(HASHES_MIN, HASHES_MAX);
        if leaves(nodes).count() > count_max {
            Self::new(Width::Long, true, sums(leaves(nodes), count_max, hash))
        } else {
            Self::new(Width::Long, false, leaves(nodes).map(hash).collect())
        }
    }

    fn new(width: Width, is_grouped: bool, mut all: Vec<u64>) -> Self {
        assert!(all.len() <= HASHES_MAX, "a sight with more hashes cannot be read");
        all.iter_mut().for_each(|hash| *hash = width.cut(*hash));
        if !is_grouped {
            all.sort_unstable();
        }
        Self { width, is_grouped, all }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        if self.width == Width::Long {
            out.put_varint(if self.is_grouped { LONG_OF_GROUPS } else { LONG_OF_VALUES });
        }
        out.put_varint(self.all.len() as u64);
        self.all.iter().for_each(|hash| out.put(&hash.to_le_bytes()[..self.width.bytes()]));
    }

    /// Reads what [`put`](Self::put) writes.
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (width, is_grouped, count) = match reader.varint().ok()? {
            LONG_OF_VALUES => (Width::Long, false, reader.varint().ok()?),
            LONG_OF_GROUPS => (Width::Long, true, reader.varint().ok().filter(|count| *count > 0)?),
            count => (Width::Short, count == HASHES_MAX as u64, count),
        };
        let count = usize::try_from(count).ok().filter(|count| *count <= HASHES_MAX)?;
        let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let all = reader.take(count * width.bytes()).ok()?.chunks(width.bytes()).map(number).collect();
        Some(Self { width, is_grouped, all })
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether each value has a hash of its own.
    pub(super) fn are_of_values(&self) -> bool {
        !self.is_grouped && !self.all.is_empty()
    }

    /// Judges each value of a PUT. `intact` has the stored nodes that the client has seen, and that no write has changed since.
    pub(super) fn compare(&self, sent: &[&Node<'_>], intact: &[Node<'_>]) -> Vec<Verdict> {
        if self.are_of_values() {
            return self.compare_values(sent, intact);
        }
        let by_value = |leaf: &&Node<'_>| match intact.binary_search_by_key(&leaf.path, |node| node.path) {
            Ok(place) => Verdict::of_values(&intact[place], leaf),
            Err(_) => Verdict::Unknown,
        };
        let mut verdicts: Vec<_> = sent.iter().map(by_value).collect();
        if self.is_grouped {
            self.compare_groups(sent, intact, &mut verdicts);
        }
        verdicts
    }

    /// An intact value need not be the one that the client was shown. Ann reads `"a"`, which hides the concurrent `"b"`, and Bob
    /// removes only `"a"`. If the `"a"` in Ann's PUT were compared with `"b"`, it would count as her change, and come back. So an
    /// intact value counts only if the sight has its hash.
    fn compare_values(&self, sent: &[&Node<'_>], intact: &[Node<'_>]) -> Vec<Verdict> {
        // A hash names no field. One that belongs to a stored value must not vouch for the new value of another field.
        let mut of_gone_values = self.all.clone();
        let mut confirmed = Vec::new();
        for leaf in leaves(intact) {
            let before = of_gone_values.len();
            for hash in self.of_leaf(leaf) {
                if let Ok(place) = of_gone_values.binary_search(&hash) {
                    of_gone_values.remove(place);
                }
            }
            confirmed.extend((of_gone_values.len() < before).then_some(leaf));
        }
        let evaluate = |leaf: &&Node<'_>| match confirmed.binary_search_by_key(&leaf.path, |seen| seen.path) {
            Ok(place) => Verdict::of_values(confirmed[place], leaf),
            Err(_) => Verdict::unchanged_if(self.of_leaf(leaf).any(|hash| of_gone_values.binary_search(&hash).is_ok())),
        };
        sent.iter().map(evaluate).collect()
    }

    /// The different hashes that a sight can have for this value.
    fn of_leaf(&self, leaf: &Node<'_>) -> impl Iterator<Item = u64> + use<> {
        let normal = self.width.cut(hash(leaf));
        let literal = (self.width == Width::Short).then(|| self.width.cut(literal_hash(leaf)));
        std::iter::once(normal).chain(literal.filter(|literal| *literal != normal))
    }

    /// Decides on the values that have no intact counterpart, as far as the sums of their groups tell.
    fn compare_groups(&self, sent: &[&Node<'_>], intact: &[Node<'_>], verdicts: &mut [Verdict]) {
        let (groups, functions) = (self.all.len(), self.width.functions());
        let of_intact = Vec::from_iter(functions.iter().map(|hash| sums(leaves(intact), groups, *hash)));
        let mut members = vec![Vec::new(); groups];
        sent.iter().enumerate().for_each(|(place, leaf)| members[group_of(leaf, groups)].push(place));
        for (group, places) in members.iter().enumerate() {
            let doubts = Vec::from_iter(places.iter().copied().filter(|place| verdicts[*place] == Verdict::Unknown));
            let hashes = |places: &[usize], hash: HashFunction| Vec::from_iter(places.iter().map(|it| hash(sent[*it])));
            // What is left of the sum without the intact values stands for those that were replaced meanwhile. If some of the
            // values in doubt add up to that, they are unchanged, and the others are new.
            let unchanged = functions.iter().zip(&of_intact).find_map(|(hash, of_intact)| {
                self.subset_with_sum(&hashes(&doubts, *hash), self.all[group].wrapping_sub(of_intact[group]))
            });
            let is_as_seen = |hash: &HashFunction| self.adds_up(hashes(places, *hash).into_iter(), self.all[group]);
            if let Some(unchanged) = unchanged {
                for (member, place) in doubts.iter().enumerate() {
                    verdicts[*place] = Verdict::unchanged_if(unchanged.has(member));
                }
            } else if functions.iter().any(is_as_seen) {
                // The intact values are not those that the client was shown, as in `compare_values`. Only the sum is left.
                places.iter().for_each(|place| verdicts[*place] = Verdict::Unchanged);
            }
        }
    }

    fn subset_with_sum(&self, hashes: &[u64], sum: u64) -> Option<Subset> {
        let further = (1..1 << hashes.len().min(DOUBTS_MAX)).map(Subset::Bits);
        [Subset::Bits(0), Subset::All].into_iter().chain(further).find(|subset| {
            let chosen = hashes.iter().enumerate().filter(|(member, _)| subset.has(*member));
            self.adds_up(chosen.map(|(_, hash)| *hash), sum)
        })
    }

    fn adds_up(&self, hashes: impl Iterator<Item = u64>, sum: u64) -> bool {
        self.width.cut(hashes.fold(sum, u64::wrapping_sub)) == 0
    }
}

/// Some of the values in doubt.
#[derive(Clone, Copy, Debug)]
enum Subset {
    All,
    /// A bit for each of the first [`DOUBTS_MAX`].
    Bits(u8),
}

impl Subset {
    fn has(self, member: usize) -> bool {
        match self {
            Self::All => true,
            Self::Bits(bits) => member < DOUBTS_MAX && bits >> member & 1 == 1,
        }
    }
}
