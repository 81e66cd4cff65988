//! Turns the stored entries of a document into the JSON that readers get.
//!
//! That takes two steps. [`nodes`] decides what each path shows: after concurrent writes a path has several entries, of
//! which one wins and the others are conflicts. [`render`] then writes the nodes as JSON. The result depends only on
//! the set of entries, so all replicas with the same entries show the same document.
//!
//! An *entry* is a small part of one write, with a path and a kind. Entries come sorted by path, and the path of a
//! member begins with that of its object. For example, these are shown as `{"likes":15,"price":4}`:
//!
//! ```text
//! path    entries                                  node
//! (root)  Object                                   an object
//! /likes  Value 10, Tally 2, Tally 3               15, because a tally is a sum of increments
//! /price  Value 3, and a later concurrent Value 4  4, with the conflict 3
//! ```
//!
//! A key can expire and be written again, while the expired entries are still stored. `life.shows` picks the entries
//! that make up the JSON of the latest document.
//!
//! The file also reads the number that an increment adds to, and lists the conflicts for a response.

use std::borrow::Cow;
use std::cmp::Reverse;

use smallvec::SmallVec;

use super::counter::Counter;
use super::entries::{self, Entry, Kind};
use super::life::Life;
use super::{DocumentError, Path, json, path};
use crate::wire::Sink;

/// What readers get at one path.
#[derive(Debug)]
pub(super) struct ShownNode<'a> {
    pub(super) path: &'a [u8],
    /// JSON text. `None` for an object.
    pub(super) value: Option<Cow<'a, [u8]>>,
    /// The concurrent values that differ from `value`, the latest first.
    pub(super) conflicts: Vec<Cow<'a, [u8]>>,
}

/// The nodes of a document, sorted by path. An object with members may have no node of its own.
pub(super) fn nodes<'a>(entries: &[Entry<'a>]) -> Vec<ShownNode<'a>> {
    let life = Life::of(entries.iter().copied());
    nodes_where(entries, |entry| life.shows(entry))
}

/// The nodes that a document would have with only the entries for which `counts` holds.
pub(super) fn nodes_where<'a>(entries: &[Entry<'a>], counts: impl Fn(&Entry<'_>) -> bool) -> Vec<ShownNode<'a>> {
    let mut nodes = Vec::<ShownNode<'a>>::with_capacity(entries.len());

    // Members sort directly after their object. Going backwards, a path thus has members if the node that was added
    // last lies below it.
    for at_path in entries.chunk_by(|one, other| one.path == other.path).rev() {
        let has_members = nodes.last().is_some_and(|next| next.path.starts_with(at_path[0].path));
        if let Some(node) = node(at_path, has_members, &counts) {
            nodes.push(node);
        }
    }

    nodes.reverse();
    nodes
}

/// The nodes without members: the values and the empty objects.
pub(super) fn leaves<'a, 'b>(nodes: &'b [ShownNode<'a>]) -> impl Iterator<Item = &'b ShownNode<'a>> {
    let has_members = |index: usize| nodes.get(index + 1).is_some_and(|next| next.path.starts_with(nodes[index].path));
    (0..nodes.len()).filter(move |index| !has_members(*index)).map(|index| &nodes[index])
}

/// Decides what one path shows, using the entries for which `counts` holds. `None` if there are no such entries.
///
/// An object wins against all values, and the latest value against the other values.
pub(super) fn node<'a>(
    at_path: &[Entry<'a>],
    has_members: bool,
    counts: impl Fn(&Entry<'_>) -> bool,
) -> Option<ShownNode<'a>> {
    let path = at_path.iter().find(|entry| counts(entry))?.path;
    let has = |kind| at_path.iter().any(|entry| entry.kind == kind && counts(entry));

    // Sort the winner to the front: every `Kind::Value` before any `Kind::Doubtful`, and then the latest (highest
    // `rank`) first. A doubtful value is one that may be stale and so must not beat a concurrent write, such as a value
    // that was restored from a backup.
    let mut ranked: SmallVec<_, 2> = at_path.iter().filter(|entry| entry.kind.is_value() && counts(entry)).collect();
    ranked.sort_by_key(|entry| (entry.kind, Reverse(entry.rank())));

    let mut values = SmallVec::<Cow<'a, [u8]>, 2>::new();
    for entry in ranked {
        // A client resolves a conflict by sending the winner back in a PUT. That write leaves an entry that `overrules`
        // each losing value. Such a value is not reported as a conflict, but is still shown if it ranks first. Equal
        // values are listed once.
        let is_overruled = !values.is_empty() && at_path.iter().any(|mark| mark.overrules(entry));
        if !is_overruled && !values.iter().any(|value| **value == *entry.data) {
            values.push(entry.data.into());
        }
    }

    // A tally is the sum of one storage instance's increments. Increments add to the winner if that is a whole number.
    // Otherwise their sum is a further value, which ranks last.
    if has(Kind::Tally) {
        let sum = Counter::of(at_path).sum(&counts);
        match values.first().and_then(|value| parse_integer(value)) {
            Some(base) => values[0] = integer_text(base.saturating_add(sum)),
            None => values.push(integer_text(sum)),
        }
    }

    let is_object = has_members || has(Kind::Object);
    let mut values = values.into_iter();
    let value = if is_object { None } else { values.next() };
    Some(ShownNode { path, value, conflicts: values.collect() })
}

/// Reads a JSON value that is a whole number.
pub(super) fn parse_integer(text: &[u8]) -> Option<i128> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn integer_text<'a>(number: i128) -> Cow<'a, [u8]> {
    Cow::Owned(number.to_string().into_bytes())
}

/// What a document shows at a path.
enum ShownField<'a> {
    Missing,
    Object,
    Value(Cow<'a, [u8]>),
}

impl<'a> ShownField<'a> {
    fn at(entries: &[Entry<'a>], life: &Life, path: &[u8]) -> Self {
        let at_path = entries::range_at(entries, path);
        let below = at_path.end..entries::range_within(entries, path).end;
        if entries[below].iter().any(|entry| life.shows(entry)) {
            return Self::Object;
        }

        match node(&entries[at_path], false, |entry| life.shows(entry)) {
            Some(ShownNode { value: Some(text), .. }) => Self::Value(text),
            Some(_) => Self::Object,
            None => Self::Missing,
        }
    }
}

/// The whole number at a path, for an increment. `None` if the field is missing. Fails if the field is anything else,
/// or if an enclosing field is a value and not an object, because the increment would have to replace it.
pub(super) fn number_at(entries: &[Entry<'_>], path: &Path) -> Result<Option<i128>, DocumentError> {
    let life = Life::of(entries.iter().copied());

    for ancestor in path::ancestors(&path.0) {
        if let ShownField::Value(_) = ShownField::at(entries, &life, ancestor) {
            return Err(DocumentError::NotANumber);
        }
    }

    match ShownField::at(entries, &life, &path.0) {
        ShownField::Missing => Ok(None),
        ShownField::Value(text) if let Some(number) = parse_integer(&text) => Ok(Some(number)),
        ShownField::Value(_) | ShownField::Object => Err(DocumentError::NotANumber),
    }
}

/// Writes the JSON of a document. Without nodes, it writes nothing.
pub(super) fn render(nodes: &[ShownNode<'_>], sink: &mut impl Sink) {
    match nodes {
        [] => return,
        [ShownNode { path: [], value: Some(text), .. }] => return sink.put(text),
        _ => sink.put_u8(b'{'),
    }

    // The names of the nested objects that are still open, the outermost first.
    let mut open = Vec::<&[u8]>::new();
    let mut needs_comma = false;
    // These buffers are reused for every name.
    let mut name = Vec::new();
    let mut quoted_name = Vec::new();

    for node in nodes.iter().filter(|node| !node.path.is_empty()) {
        // Close the objects that do not enclose this node.
        let shared = open.iter().zip(path::steps(node.path)).take_while(|(one, other)| **one == *other).count();
        for _ in open.drain(shared..) {
            sink.put_u8(b'}');
            needs_comma = true;
        }

        // Open the objects on the rest of its path, and write its value after the last name.
        let mut steps = path::steps(node.path).skip(shared).peekable();
        while let Some(step) = steps.next() {
            name.clear();
            name.extend(path::name(step));
            quoted_name.clear();
            json::put_text(&String::from_utf8_lossy(&name), &mut quoted_name);

            if needs_comma {
                sink.put(b",");
            }
            sink.put(&quoted_name);
            sink.put(b":");

            let is_last_name = steps.peek().is_none();
            if is_last_name && let Some(value) = &node.value {
                sink.put(value);
                needs_comma = true;
            } else {
                sink.put(b"{");
                open.push(step);
                needs_comma = false;
            }
        }
    }

    for _ in open {
        sink.put_u8(b'}');
    }
    sink.put_u8(b'}');
}

/// The values of concurrent writes that a document does not show: JSON Pointers, each with its values as JSON text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conflicts(pub Vec<(String, Vec<Vec<u8>>)>);

impl Conflicts {
    pub(super) fn of(nodes: &[ShownNode<'_>]) -> Self {
        let values = |node: &ShownNode<'_>| node.conflicts.iter().map(|value| value.to_vec()).collect();
        let conflicting = nodes.iter().filter(|node| !node.conflicts.is_empty());
        Self(conflicting.map(|node| (path::pointer(node.path), values(node))).collect())
    }

    /// The number of values.
    pub fn count(&self) -> usize {
        self.0.iter().map(|(_, values)| values.len()).sum()
    }
}
