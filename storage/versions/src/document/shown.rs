//! What readers get of a document. It depends only on the set of entries.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::counter::Counter;
use super::entries::{self, Entry, Kind};
use super::life::Life;
use super::{DocumentError, Path, json, path};
use crate::wire::Sink;

/// A path that has entries.
#[derive(Debug)]
pub(super) struct Node<'a> {
    pub(super) path: &'a [u8],
    /// JSON text. `None` for an object.
    pub(super) value: Option<Cow<'a, [u8]>>,
    /// The concurrent values that differ from it, the latest first.
    pub(super) others: Vec<Cow<'a, [u8]>>,
}

/// The nodes of a document, sorted by path. An object with members may have no node of its own.
pub(super) fn nodes<'a>(entries: &[Entry<'a>]) -> Vec<Node<'a>> {
    let life = Life::of(entries.iter().copied());
    nodes_where(entries, |entry| life.shows(entry))
}

/// The nodes of a document if only some entries `count`.
pub(super) fn nodes_where<'a>(entries: &[Entry<'a>], counts: impl Fn(&Entry<'_>) -> bool) -> Vec<Node<'a>> {
    let mut nodes = Vec::<Node<'a>>::with_capacity(entries.len());
    for here in entries.chunk_by(|one, other| one.path == other.path).rev() {
        let has_members = nodes.last().is_some_and(|next| next.path.starts_with(here[0].path));
        nodes.extend(node(here, has_members, &counts));
    }
    nodes.reverse();
    nodes
}

/// The values and the empty objects.
pub(super) fn leaves<'a, 'b>(nodes: &'b [Node<'a>]) -> impl Iterator<Item = &'b Node<'a>> {
    let has_members = |at: usize| nodes.get(at + 1).is_some_and(|next| next.path.starts_with(nodes[at].path));
    (0..nodes.len()).filter(move |at| !has_members(*at)).map(|at| &nodes[at])
}

/// Decides among the entries of one path, of which only some `count`. An object wins against values, and the latest value
/// against the others. Increments add to it if it is a whole number.
pub(super) fn node<'a>(here: &[Entry<'a>], has_members: bool, counts: impl Fn(&Entry<'_>) -> bool) -> Option<Node<'a>> {
    let path = here.iter().find(|entry| counts(entry))?.path;
    let has = |kind| here.iter().any(|entry| entry.kind == kind && counts(entry));
    let is_plain = |entry: &&Entry<'_>| entry.kind.is_value() && counts(entry);
    let mut plain: SmallVec<_, 2> = here.iter().filter(is_plain).collect();
    plain.sort_by_key(|entry| (entry.kind, std::cmp::Reverse(entry.rank())));
    let mut values = SmallVec::<Cow<'a, [u8]>, 2>::new();
    for entry in plain {
        let is_overruled = !values.is_empty() && here.iter().any(|mark| mark.overrules(entry));
        if !is_overruled && !values.iter().any(|value| **value == *entry.data) {
            values.push(entry.data.into());
        }
    }
    if has(Kind::Tally) {
        let (sum, text) = (Counter::of(here).sum(&counts), |number: i128| number.to_string().into_bytes().into());
        match values.first().and_then(|value| whole(value)) {
            Some(base) => values[0] = text(base.saturating_add(sum)),
            None => values.push(text(sum)),
        }
    }
    let mut values = values.into_iter();
    let value = if has_members || has(Kind::Object) { None } else { values.next() };
    Some(Node { path, value, others: values.collect() })
}

pub(super) fn whole(text: &[u8]) -> Option<i128> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The whole number at a path. `None` if there is no field, and one could be made without replacing anything.
pub(super) fn number_at(entries: &[Entry<'_>], path: &Path) -> Result<Option<i128>, DocumentError> {
    let life = Life::of(entries.iter().copied());
    let shown_at = |path| {
        let (here, all) = (entries::at(entries, path), entries::within(entries, path));
        let has_members = entries[here.end..all.end].iter().any(|entry| life.shows(entry));
        let value = node(&entries[here], has_members, |entry| life.shows(entry)).map(|node| node.value);
        value.or(has_members.then_some(None))
    };
    if path::ancestors(&path.0).any(|above| matches!(shown_at(above), Some(Some(_)))) {
        return Err(DocumentError::NotANumber);
    }
    shown_at(&path.0).map(|value| value.and_then(|text| whole(&text)).ok_or(DocumentError::NotANumber)).transpose()
}

/// Writes the JSON of a document. Without nodes there is none.
pub(super) fn render(nodes: &[Node<'_>], sink: &mut impl Sink) {
    match nodes {
        [] => return,
        [Node { path: [], value: Some(text), .. }] => return sink.put(text),
        _ => sink.put_u8(b'{'),
    }
    let (mut open, mut is_first) = (Vec::<&[u8]>::new(), true);
    let (mut name, mut quoted) = (Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| !node.path.is_empty()) {
        let shared = open.iter().zip(path::steps(node.path)).take_while(|(one, other)| **one == *other).count();
        for _ in open.drain(shared..) {
            sink.put_u8(b'}');
            is_first = false;
        }
        let mut steps = path::steps(node.path).skip(shared).peekable();
        while let Some(step) = steps.next() {
            name.splice(.., path::name(step));
            quoted.clear();
            json::put_text(&String::from_utf8_lossy(&name), &mut quoted);
            let value = node.value.as_deref().filter(|_| steps.peek().is_none());
            let separator: &[u8] = if is_first { b"" } else { b"," };
            [separator, &quoted, b":", value.unwrap_or(b"{")].into_iter().for_each(|part| sink.put(part));
            is_first = value.is_none();
            open.extend(is_first.then_some(step));
        }
    }
    (0..=open.len()).for_each(|_| sink.put_u8(b'}'));
}

/// The values of concurrent writes that a document does not show: JSON Pointers, each with its values as JSON text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conflicts(pub Vec<(String, Vec<Vec<u8>>)>);

impl Conflicts {
    pub(super) fn of(nodes: &[Node<'_>]) -> Self {
        let others = |node: &Node<'_>| node.others.iter().map(|value| value.to_vec()).collect();
        let conflicting = nodes.iter().filter(|node| !node.others.is_empty());
        Self(conflicting.map(|node| (path::pointer(node.path), others(node))).collect())
    }

    /// The number of values.
    pub fn count(&self) -> usize {
        self.0.iter().map(|(_, values)| values.len()).sum()
    }
}
