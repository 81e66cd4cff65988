//! The entries of a document, and their encoding. Byte table: `docs/internals/formats.md`.
//!
//! A document is stored as a flat list of entries, sorted by path, then by kind, then by dot. A PUT of `{"price":3}`
//! leaves the first three of these. A concurrent write of the price 4 adds the last, and a head of its own:
//!
//! ```text
//! path      kind     data
//! (root)    Head     the TTL
//! (root)    Object
//! price\0   Value    3
//! price\0   Value    4
//! ```
//!
//! This file only stores, searches and encodes entries. The meaning of a kind matters here in just three ways: its
//! place in the order, whether it must be at the root, and the shape of its data.
//!
//! [`Entries`] owns such a list. Most code works on a slice of borrowed [`Entry`] values instead, and searches it with
//! the free functions in this file.
//!
//! A path is encoded with a zero byte after each name, so everything below a path begins with that path. The *root*,
//! which is the whole document, has the empty path.

use std::cmp::Ordering;
use std::ops::Range;

use smallvec::SmallVec;

use super::PATH_BYTES_MAX;
use super::head::Head;
use crate::wire::{Reader, Sink};
use crate::{ActorId, CausalContext, Dot, EnvelopeError, envelope};

/// What an entry says. The entries of one path are sorted in this order, and several methods compare kinds by it.
///
/// - `Head` to `Meta` describe a write or the whole document, and are always at the root.
/// - `Object` to `Tally` are the *fields*, from which the JSON is made.
/// - `Taken` to `Ending` occur only in counters. A counter's value is the sum of its tallies, and these correct it.
/// - `ObjectRemoved` and `Overruled` are marks at the path of a field.
///
/// A removed entry simply disappears. A *mark* is an entry that records what a write has done, so that a concurrent
/// write or a merge can still tell.
///
/// Most entries are of the kinds `Head`, `Object` and `Value`. The others are for counters and for rare races, and
/// nothing in this file depends on what they mean. Several concern *partial* PUTs: if Ann reads `{"count":1,"price":3}`
/// and PUTs it back with the count 2, only the new count is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Each write leaves a head, which holds the TTL ([`head`](super::head)). It stays until a later write has seen it,
    /// so several heads mean concurrent writes.
    Head,
    /// The head of a write that has left no field.
    Deletion,
    /// Marks the write that has set a TTL. The TTL is in force until a later TTL or a delete removes this mark.
    TtlMark,
    /// Marks a partial PUT. If Bob concurrently deletes Ann's document, only her `{"count":2}` would survive. The mark
    /// lets a merge notice that.
    PartialPut,
    /// Marks the last write that has removed any field. Say Ann PUTs a field that the document lacks. If her read has
    /// seen this mark, no field was removed since, so she has added that field, and has not merely sent it back.
    FieldRemoved,
    /// The user's metadata.
    Meta,
    /// An object is here, even if it has no members.
    Object,
    /// Any other JSON value.
    Value,
    /// A value that may be stale, and so loses against any concurrent `Value`. It comes from a conditional restore of a
    /// backup (V17), or from a PUT for which the replica cannot tell whether the client has changed the value or merely
    /// sent it back.
    Doubtful,
    /// The sum of one storage instance's increments of a [counter](super::counter). A storage instance is the id under
    /// which a node numbers its writes.
    Tally,
    /// How much of a tally a write has removed. If a counter is reset at 10 while its tally concurrently grows to 11,
    /// this entry says 10, and only 1 counts.
    Taken,
    /// The id of the request behind an increment, to recognise its retries. Only written before cluster version 8.
    Receipt,
    /// An increment that does not count, because another replica has carried out the same request.
    Void,
    /// The sum of old tallies that were folded into one.
    Carry,
    /// The total of a tally when the TTL was shortened. It counts as `Taken` once the document has expired. Say the
    /// total was 10, and a replica that has missed the shorter TTL raises it to 11. After the expiry only 1 counts.
    Ending,
    /// Marks the removal of a whole object. A concurrent partial PUT that changes one member of the object then writes
    /// the other members too, so that the object is whole again.
    ObjectRemoved,
    /// Marks a conflict as resolved: a client has sent the winning value back in a PUT. The data is the dot of a losing
    /// value, which is not reported as a conflict any more.
    Overruled,
    /// A `null` in a patch. It is never stored.
    Removal,
}

impl Kind {
    /// The index of a kind in this list is its stored byte. This order is unrelated to the order of sorting.
    const STORED: [Self; 17] = [
        Self::Head,
        Self::Deletion,
        Self::Meta,
        Self::Object,
        Self::Value,
        Self::Doubtful,
        Self::Tally,
        Self::Taken,
        Self::Receipt,
        Self::TtlMark,
        Self::PartialPut,
        Self::FieldRemoved,
        Self::Void,
        Self::Carry,
        Self::ObjectRemoved,
        Self::Overruled,
        Self::Ending,
    ];

    pub(super) fn is_head(self) -> bool {
        matches!(self, Self::Head | Self::Deletion)
    }

    /// Whether a summary (a document without its fields, for listings and watches) keeps entries of this kind.
    ///
    /// It keeps heads and TTL marks, which sort before all other entries.
    pub(super) fn is_summarized(self) -> bool {
        self <= Self::TtlMark
    }

    pub(super) fn is_value(self) -> bool {
        matches!(self, Self::Value | Self::Doubtful)
    }

    /// Whether entries of this kind contribute to the JSON: objects, values and tallies.
    pub(super) fn is_field(self) -> bool {
        (Self::Object..=Self::Tally).contains(&self)
    }
}

/// One part of a write, such as the value of one field. Once stored, it can be removed but never changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry<'a> {
    pub(super) path: &'a [u8],
    pub(super) kind: Kind,
    pub(super) dot: Dot,
    /// The JSON text, if the entry is a value. Most other kinds have a fixed number of varints.
    pub(super) data: &'a [u8],
}

impl Entry<'_> {
    /// Orders concurrent entries by time, which a dot's counter follows. The later entry has the higher rank.
    pub(super) fn rank(&self) -> (u64, ActorId) {
        (self.dot.counter, self.dot.actor)
    }

    /// Decodes the first `N` varints of the data.
    pub(super) fn numbers<const N: usize>(&self) -> [u64; N] {
        let mut reader = Reader::new(self.data);
        std::array::from_fn(|_| reader.varint().unwrap_or_default())
    }

    /// Whether this entry is the [`Kind::Overruled`] mark that names `value`.
    pub(super) fn overrules(&self, value: &Entry<'_>) -> bool {
        self.kind == Kind::Overruled && self.numbers() == [value.dot.actor.0, value.dot.counter]
    }

    /// Checks that the path and the data of a decoded entry are valid for its kind.
    fn check(&self) -> Result<(), EnvelopeError> {
        let belongs_at_root = self.kind <= Kind::Meta;
        // The empty path, the root, suits every kind. Any other path must end with the zero byte of its last name.
        let is_valid = match self.path.last() {
            None => true,
            Some(0) => !belongs_at_root && self.path.len() <= PATH_BYTES_MAX,
            // The last name has no end.
            Some(_) => false,
        };
        if !is_valid {
            return Err(EnvelopeError::Content("an entry with an invalid path"));
        }

        // The data must be exactly this many varints. The arms that return are for the kinds with other data.
        let varint_count = match self.kind {
            Kind::Value | Kind::Doubtful | Kind::Removal => return Ok(()),
            Kind::Meta => return envelope::decode_user(self.data).map(drop),
            Kind::Head | Kind::Deletion => return Head::read(*self).map(drop),
            Kind::Object | Kind::TtlMark | Kind::PartialPut | Kind::FieldRemoved | Kind::ObjectRemoved => 0,
            Kind::Tally | Kind::Receipt | Kind::Overruled => 2,
            Kind::Taken | Kind::Void | Kind::Ending => 4,
            Kind::Carry => 5,
        };

        let mut reader = Reader::new(self.data);
        for _ in 0..varint_count {
            reader.varint()?;
        }
        reader.end()
    }
}

/// The indexes of the entries at a path. Like the next functions, it needs sorted entries.
pub(super) fn range_at(entries: &[Entry<'_>], path: &[u8]) -> Range<usize> {
    let start = entries.partition_point(|entry| entry.path < path);
    let end = entries.partition_point(|entry| entry.path <= path);
    start..end
}

/// The indexes of the entries at a path and below it.
pub(super) fn range_within(entries: &[Entry<'_>], path: &[u8]) -> Range<usize> {
    let start = entries.partition_point(|entry| entry.path < path);
    let count = entries[start..].partition_point(|entry| entry.path.starts_with(path));
    start..start + count
}

/// The entries at a path.
pub(super) fn at<'a, 'b>(entries: &'b [Entry<'a>], path: &[u8]) -> &'b [Entry<'a>] {
    &entries[range_at(entries, path)]
}

/// The entries at a path and below it.
pub(super) fn within<'a, 'b>(entries: &'b [Entry<'a>], path: &[u8]) -> &'b [Entry<'a>] {
    &entries[range_within(entries, path)]
}

/// Whether there is a field at a path or below it that the predicate `counts` accepts. Callers use the predicate to
/// ignore expired fields.
pub(super) fn has_field(entries: &[Entry<'_>], path: &[u8], counts: impl Fn(&Entry<'_>) -> bool) -> bool {
    within(entries, path).iter().any(|entry| entry.kind.is_field() && counts(entry))
}

/// Encodes the data of an entry with these [numbers](Entry::numbers).
pub(super) fn varints<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    const VARINT_BYTES_MAX: usize = 10;
    let mut data = Vec::with_capacity(VARINT_BYTES_MAX * N);
    for number in numbers {
        data.put_varint(number);
    }
    data
}

/// A list of entries, packed into two allocations. The entries of a document are sorted.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Entries {
    /// The path and the data of each entry.
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

/// One entry in [`Entries`]. Its path and its data lie next to each other in [`Entries::bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    dot: Dot,
    kind: Kind,
    path_start: usize,
    data_start: usize,
    end: usize,
}

/// The smallest encoded entry has one byte each for the two lengths of its path, its kind, the actor and the counter
/// of its dot, and the length of its data.
const ENTRY_BYTES_MIN: usize = 6;

impl Entries {
    pub(super) const EMPTY: Self = Self { bytes: Vec::new(), slots: Vec::new() };

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The length of all paths and data.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Entry<'_>> + Clone {
        self.slots.iter().map(|slot| self.entry(slot))
    }

    pub(super) fn to_vec(&self) -> Vec<Entry<'_>> {
        self.iter().collect()
    }

    /// The kind of the entry at this path, or of any one of them if there are several. The entries must be sorted.
    pub(super) fn kind_at(&self, path: &[u8]) -> Option<Kind> {
        let index = self.slots.binary_search_by_key(&path, |slot| self.entry(slot).path).ok()?;
        Some(self.slots[index].kind)
    }

    fn entry(&self, slot: &Slot) -> Entry<'_> {
        let path = &self.bytes[slot.path_start..slot.data_start];
        let data = &self.bytes[slot.data_start..slot.end];
        Entry { path, kind: slot.kind, dot: slot.dot, data }
    }

    pub(super) fn push(&mut self, Entry { path, kind, dot, data }: Entry<'_>) {
        let path_start = self.bytes.len();
        let data_start = path_start + path.len();
        self.bytes.extend_from_slice(path);
        self.bytes.extend_from_slice(data);
        self.slots.push(Slot { dot, kind, path_start, data_start, end: self.bytes.len() });
    }

    /// Walks through two sorted lists together, and says of each entry which of the lists have it.
    pub(super) fn compared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Presence<'a>> {
        let mut own = self.iter().peekable();
        let mut theirs = other.iter().peekable();

        std::iter::from_fn(move || {
            let order = match (own.peek(), theirs.peek()) {
                (None, None) => return None,
                (Some(one), Some(another)) => one.cmp(another),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };

            match order {
                Ordering::Less => own.next().map(Presence::OnlyOwn),
                Ordering::Greater => theirs.next().map(Presence::OnlyOther),
                Ordering::Equal => {
                    theirs.next();
                    own.next().map(Presence::Both)
                }
            }
        })
    }

    /// Encodes the entries. Each path is written without the prefix that it shares with the previous path. A dot is
    /// written as the index of its actor in the document's `context`, and its distance from that actor's highest
    /// counter there.
    pub(super) fn put(&self, sink: &mut impl Sink, context: &CausalContext) {
        let actors: SmallVec<_, 4> = context.actors().collect();
        sink.put_varint(self.len() as u64);

        let mut previous_path: &[u8] = &[];
        for Entry { path, kind, dot, data } in self.iter() {
            let shared = previous_path.iter().zip(path).take_while(|(one, other)| one == other).count();
            sink.put_varint(shared as u64);
            sink.put_sized(&path[shared..]);
            previous_path = path;

            let kind_byte = Kind::STORED.iter().position(|stored| *stored == kind).expect("a removal is never stored");
            sink.put_u8(kind_byte as u8);

            let actor_index = actors.binary_search_by_key(&dot.actor, |(actor, _)| *actor);
            let actor_index = actor_index.expect("a document's context covers the dots of its entries");
            let (_, highest_counter) = actors[actor_index];
            sink.put_varint(actor_index as u64);
            sink.put_varint(highest_counter - dot.counter);

            sink.put_sized(data);
        }
    }

    /// Decodes what [`put`](Self::put) writes. It refuses every other encoding of the same entries, because equal
    /// states must have equal bytes (V5).
    pub(super) fn read(reader: &mut Reader<'_>, context: &CausalContext) -> Result<Self, EnvelopeError> {
        let actors: SmallVec<_, 4> = context.actors().collect();
        let count = reader.count(ENTRY_BYTES_MIN)?;
        if count == 0 {
            return Err(EnvelopeError::Content("a document without entries"));
        }

        let mut entries = Self { bytes: Vec::with_capacity(reader.remaining()), slots: Vec::with_capacity(count) };
        for _ in 0..count {
            let slot = entries.read_slot(reader, &actors)?;

            let entry = entries.entry(&slot);
            entry.check()?;
            if !context.contains(entry.dot) {
                return Err(EnvelopeError::Content("an entry that the context does not cover"));
            }
            if entries.slots.last().is_some_and(|previous| entries.entry(previous) >= entry) {
                return Err(EnvelopeError::Content("entries out of order"));
            }

            entries.slots.push(slot);
        }
        Ok(entries)
    }

    /// Decodes one entry and appends its path and data to `bytes`. The caller checks the entry, and adds the slot.
    fn read_slot(&mut self, reader: &mut Reader<'_>, actors: &[(ActorId, u64)]) -> Result<Slot, EnvelopeError> {
        let previous_path = match self.slots.last() {
            Some(previous) => previous.path_start..previous.data_start,
            None => 0..0,
        };
        let shared = usize::try_from(reader.varint()?).unwrap_or(usize::MAX);
        let suffix = reader.sized()?;

        // The shared prefix must fit into the previous path, and must be as long as possible. After `price`, the path
        // `print` must be written as 3 and `nt`. With 2 and `int`, both suffixes would begin with `i`.
        let is_longest_prefix = match self.bytes[previous_path.clone()].get(shared..) {
            Some(previous_suffix) => suffix.is_empty() || previous_suffix.first() != suffix.first(),
            None => false,
        };
        if !is_longest_prefix {
            return Err(EnvelopeError::Content("a path that shares too much or too little"));
        }

        let kind = Kind::STORED.get(usize::from(reader.u8()?)).ok_or(EnvelopeError::Content("an unknown entry"))?;
        let dot = envelope::read_dot(reader, actors)?;

        let path_start = self.bytes.len();
        self.bytes.extend_from_within(previous_path.start..previous_path.start + shared);
        self.bytes.extend_from_slice(suffix);

        let data_start = self.bytes.len();
        self.bytes.extend_from_slice(reader.sized()?);
        Ok(Slot { dot, kind: *kind, path_start, data_start, end: self.bytes.len() })
    }
}

/// Which of two [compared](Entries::compared_with) lists have an entry.
pub(super) enum Presence<'a> {
    OnlyOwn(Entry<'a>),
    OnlyOther(Entry<'a>),
    Both(Entry<'a>),
}

impl<'a> FromIterator<Entry<'a>> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry<'a>>>(iter: I) -> Self {
        let all = Vec::from_iter(iter);
        let total_bytes = all.iter().map(|entry| entry.path.len() + entry.data.len()).sum();

        let mut entries = Self { bytes: Vec::with_capacity(total_bytes), slots: Vec::with_capacity(all.len()) };
        for entry in all {
            entries.push(entry);
        }
        entries
    }
}

impl std::fmt::Debug for Entries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for entry in self.iter() {
            let Entry { path, kind, dot, data } = entry;
            if kind.is_head() {
                write!(f, "{:?}; ", Head::read(entry))?;
            } else {
                write!(f, "{kind:?} /{} {dot:?} {}; ", path.escape_ascii(), data.escape_ascii())?;
            }
        }
        Ok(())
    }
}
