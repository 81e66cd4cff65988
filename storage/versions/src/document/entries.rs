//! The entries of a document, and their encoding. Byte table: `docs/internals/formats.md`.

use std::cmp::Ordering;
use std::ops::Range;

use smallvec::SmallVec;

use super::PATH_BYTES_MAX;
use super::head::Head;
use crate::wire::{Reader, Sink};
use crate::{ActorId, CausalContext, Dot, EnvelopeError, envelope};

/// What an entry says. The entries of a path are in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A write that no other one has seen, with the TTL ([`head`](super::head)).
    Head,
    /// The same for a write that has left no field.
    Deletion,
    /// Keeps a TTL in force. A write that sets another one, or deletes the document, removes it.
    TtlMark,
    /// Marks a PUT that has written only what its client had changed.
    PartialPut,
    /// Marks the last write that has removed a field.
    FieldRemoved,
    /// The user's metadata.
    Meta,
    /// An object is here, even if it has no members.
    Object,
    /// Any other JSON value.
    Value,
    /// A value of a PUT whose client may not have changed it, or of a conditional restore (V17). A concurrent value wins against it.
    Doubtful,
    /// The parts of a [counter](super::counter).
    Tally,
    Taken,
    Receipt,
    Void,
    Carry,
    Ending,
    /// Marks the removal of a whole object.
    ObjectRemoved,
    /// Names a concurrent value that a PUT has decided against. That is no conflict any more.
    Overruled,
    /// A `null` in a patch. It is never stored.
    Removal,
}

impl Kind {
    /// The place of a kind is its stored byte.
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
        self <= Self::Deletion
    }

    /// Whether a summary has it.
    pub(super) fn is_summarized(self) -> bool {
        self <= Self::TtlMark
    }

    pub(super) fn is_value(self) -> bool {
        matches!(self, Self::Value | Self::Doubtful)
    }

    /// Whether readers get something of it.
    pub(super) fn is_field(self) -> bool {
        (Self::Object..=Self::Tally).contains(&self)
    }
}

/// A part of a write. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry<'a> {
    pub(super) path: &'a [u8],
    pub(super) kind: Kind,
    pub(super) dot: Dot,
    /// JSON text, or the numbers of its kind.
    pub(super) data: &'a [u8],
}

impl Entry<'_> {
    /// The order of concurrent entries by time.
    pub(super) fn rank(&self) -> (u64, ActorId) {
        (self.dot.counter, self.dot.actor)
    }

    pub(super) fn numbers<const N: usize>(&self) -> [u64; N] {
        let mut reader = Reader::new(self.data);
        std::array::from_fn(|_| reader.varint().unwrap_or_default())
    }

    pub(super) fn overrules(&self, value: &Entry<'_>) -> bool {
        self.kind == Kind::Overruled && self.numbers() == [value.dot.actor.0, value.dot.counter]
    }

    fn check(&self) -> Result<(), EnvelopeError> {
        let belongs_at_root = self.kind <= Kind::Meta;
        let is_valid = match self.path.last() {
            None => true,
            Some(0) => !belongs_at_root && self.path.len() <= PATH_BYTES_MAX,
            // The last name has no end.
            Some(_) => false,
        };
        if !is_valid {
            return Err(EnvelopeError::Content("an entry with an invalid path"));
        }
        let numbers = match self.kind {
            Kind::Value | Kind::Doubtful | Kind::Removal => return Ok(()),
            Kind::Meta => return envelope::decode_user(self.data).map(drop),
            Kind::Head | Kind::Deletion => return Head::read(*self).map(drop),
            Kind::Object | Kind::TtlMark | Kind::PartialPut | Kind::FieldRemoved | Kind::ObjectRemoved => 0,
            Kind::Tally | Kind::Receipt | Kind::Overruled => 2,
            Kind::Taken | Kind::Void | Kind::Ending => 4,
            Kind::Carry => 5,
        };
        let mut reader = Reader::new(self.data);
        (0..numbers).try_for_each(|_| reader.varint().map(drop))?;
        reader.end()
    }
}

/// The places of the entries at a path, among sorted ones.
pub(super) fn at(entries: &[Entry<'_>], path: &[u8]) -> Range<usize> {
    entries.partition_point(|entry| entry.path < path)..entries.partition_point(|entry| entry.path <= path)
}

/// The places of the entries at a path and below it.
pub(super) fn within(entries: &[Entry<'_>], path: &[u8]) -> Range<usize> {
    let start = entries.partition_point(|entry| entry.path < path);
    start..start + entries[start..].partition_point(|entry| entry.path.starts_with(path))
}

/// The entries at a path.
pub(super) fn here<'a, 'b>(entries: &'b [Entry<'a>], path: &[u8]) -> &'b [Entry<'a>] {
    &entries[at(entries, path)]
}

/// Whether there is a field at a path or below it. `counts` can rule out those of expired lives.
pub(super) fn has_field(entries: &[Entry<'_>], path: &[u8], counts: impl Fn(&Entry<'_>) -> bool) -> bool {
    entries[within(entries, path)].iter().any(|entry| entry.kind.is_field() && counts(entry))
}

/// The data of an entry with these [numbers](Entry::numbers).
pub(super) fn varints<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut data = Vec::with_capacity(10 * N);
    numbers.into_iter().for_each(|number| data.put_varint(number));
    data
}

/// Entries in two allocations. Those of a document are sorted.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Entries {
    /// The path and the data of each entry.
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    dot: Dot,
    kind: Kind,
    /// Where the path begins, where the data begin, and where they end.
    bounds: [usize; 3],
}

/// The smallest entry: two lengths of the path, kind, actor, distance, length of the data.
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

    /// The kind of an entry at this path, among sorted ones.
    pub(super) fn kind_at(&self, path: &[u8]) -> Option<Kind> {
        self.slots.binary_search_by_key(&path, |slot| self.entry(slot).path).ok().map(|place| self.slots[place].kind)
    }

    fn entry(&self, &Slot { dot, kind, bounds: [path, data, end] }: &Slot) -> Entry<'_> {
        Entry { path: &self.bytes[path..data], kind, dot, data: &self.bytes[data..end] }
    }

    pub(super) fn push(&mut self, Entry { path, kind, dot, data }: Entry<'_>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(path);
        self.bytes.extend_from_slice(data);
        self.slots.push(Slot { dot, kind, bounds: [start, start + path.len(), self.bytes.len()] });
    }

    /// Every entry of either list in order, as that of this list and that of the other.
    pub(super) fn beside<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (Option<Entry<'a>>, Option<Entry<'a>>)> {
        let (mut own, mut theirs) = (self.iter().peekable(), other.iter().peekable());
        std::iter::from_fn(move || {
            let order = match (own.peek(), theirs.peek()) {
                (None, None) => return None,
                (Some(one), Some(another)) => one.cmp(another),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            Some(match order {
                Ordering::Less => (own.next(), None),
                Ordering::Equal => (own.next(), theirs.next()),
                Ordering::Greater => (None, theirs.next()),
            })
        })
    }

    /// Writes each path without the beginning that it shares with the one before.
    pub(super) fn put(&self, sink: &mut impl Sink, context: &CausalContext) {
        let actors: SmallVec<_, 4> = context.actors().collect();
        let mut before: &[u8] = &[];
        sink.put_varint(self.len() as u64);
        for Entry { path, kind, dot, data } in self.iter() {
            let shared = before.iter().zip(path).take_while(|(one, other)| one == other).count();
            let place = actors.binary_search_by_key(&dot.actor, |(actor, _)| *actor);
            let place = place.expect("a document's context covers the dots of its entries");
            sink.put_varint(shared as u64);
            sink.put_sized(&path[shared..]);
            sink.put_u8(Kind::STORED.iter().position(|it| *it == kind).expect("a removal is never stored") as u8);
            sink.put_varint(place as u64);
            sink.put_varint(actors[place].1 - dot.counter);
            sink.put_sized(data);
            before = path;
        }
    }

    /// Reads what [`put`](Self::put) writes, and refuses every other encoding of the same entries (V5).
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
            if entries.slots.last().is_some_and(|before| entries.entry(before) >= entry) {
                return Err(EnvelopeError::Content("entries out of order"));
            }
            entries.slots.push(slot);
        }
        Ok(entries)
    }

    fn read_slot(&mut self, reader: &mut Reader<'_>, actors: &[(ActorId, u64)]) -> Result<Slot, EnvelopeError> {
        let [from, to, start] = self.slots.last().map_or([0; 3], |before| before.bounds);
        let (shared, rest) = (usize::try_from(reader.varint()?).unwrap_or(usize::MAX), reader.sized()?);
        let unshared = self.bytes[from..to].get(shared..);
        if unshared.is_none_or(|unshared| !rest.is_empty() && unshared.first() == rest.first()) {
            return Err(EnvelopeError::Content("a path that shares too much or too little"));
        }
        let kind = Kind::STORED.get(usize::from(reader.u8()?)).ok_or(EnvelopeError::Content("an unknown entry"))?;
        let dot = envelope::read_dot(reader, actors)?;
        self.bytes.extend_from_within(from..from + shared);
        self.bytes.extend_from_slice(rest);
        let data = self.bytes.len();
        self.bytes.extend_from_slice(reader.sized()?);
        Ok(Slot { dot, kind: *kind, bounds: [start, data, self.bytes.len()] })
    }
}

impl<'a> FromIterator<Entry<'a>> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry<'a>>>(iter: I) -> Self {
        let all = Vec::from_iter(iter);
        let bytes = Vec::with_capacity(all.iter().map(|entry| entry.path.len() + entry.data.len()).sum());
        let mut entries = Self { bytes, slots: Vec::with_capacity(all.len()) };
        all.into_iter().for_each(|entry| entries.push(entry));
        entries
    }
}

impl std::fmt::Debug for Entries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.iter().try_for_each(|entry| match entry {
            _ if entry.kind.is_head() => write!(f, "{:?}; ", Head::read(entry)),
            Entry { path, kind, dot, data } => {
                write!(f, "{kind:?} /{} {dot:?} {}; ", path.escape_ascii(), data.escape_ascii())
            }
        })
    }
}
