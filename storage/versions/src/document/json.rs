//! Reads JSON one level at a time, each within the limits. Numbers stay text, so that no digit changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::ClusterVersion;
use rondo_text::Container;
use serde_json::value::RawValue;

use super::entries::{Entries, Entry, Kind};
use super::sight::{self, Room};
use super::{DEPTH_MAX, DocumentError, FIELDS_MAX, path};
use crate::{ActorId, CausalContext, Dot, Metadata};

type Result<T> = std::result::Result<T, DocumentError>;

/// A document or a patch as a client has sent it: its objects and values, sorted by path.
#[derive(Clone, Debug)]
pub struct Fields(pub(super) Arc<Entries>);

/// The dot of a field that is not written yet.
const UNWRITTEN: Dot = Dot { actor: ActorId(0), counter: 0 };

impl Fields {
    /// Reads a whole document. Of members with the same name, the last one counts.
    pub fn of_document(text: &[u8]) -> Result<Self> {
        Self::read(text, Kind::Value)
    }

    /// Reads a JSON Merge Patch (RFC 7396).
    pub fn of_patch(text: &[u8]) -> Result<Self> {
        Self::read(text, Kind::Removal)
    }

    /// See [`Object::sight`](crate::Object::sight).
    pub fn sight(&self) -> Vec<u8> {
        self.sight_at(ClusterVersion::HIGHEST, &CausalContext::default(), &Metadata::default())
    }

    /// The sight for a response that also has this context and this metadata, in a cluster of this version.
    pub fn sight_at(&self, version: ClusterVersion, seen: &CausalContext, metadata: &Metadata) -> Vec<u8> {
        sight::of_fields(&self.0.to_vec(), Room::beside(version, seen, metadata))
    }

    /// `null`: what a member with that value is.
    fn read(text: &[u8], null: Kind) -> Result<Self> {
        let mut flat = Flattening { entries: Entries::default(), path: Vec::new(), null };
        flat.add(parse(text)?, 0)?;
        debug_assert!(flat.entries.iter().is_sorted_by(|one, next| one.path < next.path), "a path has one field");
        Ok(Self(Arc::new(flat.entries)))
    }
}

struct Flattening {
    entries: Entries,
    path: Vec<u8>,
    null: Kind,
}

impl Flattening {
    fn add(&mut self, value: &RawValue, depth: usize) -> Result<()> {
        if self.entries.len() > FIELDS_MAX {
            return Err(DocumentError::TooManyFields);
        }
        if !value.get().starts_with('{') {
            let mut data = Vec::new();
            canonical(value, depth, &mut data)?;
            let kind = if depth > 0 && data == b"null" { self.null } else { Kind::Value };
            self.entries.push(Entry { path: &self.path, kind, dot: UNWRITTEN, data: &data });
            return Ok(());
        }
        self.entries.push(Entry { path: &self.path, kind: Kind::Object, dot: UNWRITTEN, data: &[] });
        let (length, depth) = (self.path.len(), deeper(depth)?);
        for (name, member) in members(value)? {
            path::push(&mut self.path, &name)?;
            self.add(member, depth)?;
            self.path.truncate(length);
        }
        Ok(())
    }
}

fn deeper(depth: usize) -> Result<usize> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(DocumentError::TooDeep) }
}

/// Writes a value without white space, with sorted members and the fewest escapes. So a client that reads a value and
/// sends it back has not changed it.
pub(super) fn canonical(value: &RawValue, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let text = value.get();
    let (start, mut separator) = (out.len(), text.as_bytes()[0]);
    let mut begin_part = |out: &mut Vec<u8>| out.push(std::mem::replace(&mut separator, b','));
    match text.as_bytes()[0] {
        b'{' => {
            let depth = deeper(depth)?;
            for (name, member) in members(value)? {
                begin_part(out);
                put_text(&name, out);
                out.push(b':');
                canonical(member, depth, out)?;
            }
            out.extend_from_slice(if out.len() == start { b"{}" } else { b"}" });
        }
        b'[' => {
            let depth = deeper(depth)?;
            each(value, |_, item| {
                begin_part(out);
                canonical(item, depth, out)
            })?;
            out.extend_from_slice(if out.len() == start { b"[]" } else { b"]" });
        }
        // Half of a surrogate pair has no other form.
        _ => match text.contains('\\').then(|| serde_json::from_str::<String>(text)) {
            Some(Ok(unescaped)) => put_text(&unescaped, out),
            _ => out.extend_from_slice(text.as_bytes()),
        },
    }
    Ok(())
}

pub(super) fn put_text(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("writing to a vector cannot fail");
}

/// Returns the part of a JSON text that the names of a pointer lead to (RFC 6901, section 4), if there is one.
pub fn select<'a>(text: &'a [u8], names: &[String]) -> Result<Option<&'a [u8]>> {
    if names.len() > DEPTH_MAX {
        return Err(DocumentError::TooDeep);
    }
    let mut value = parse(text).map_err(|_| DocumentError::StoredNotJson)?;
    for wanted in names {
        let place = place(wanted);
        let (mut found, mut places) = (None, 0..);
        let searched = each(value, |name, part| {
            let is_wanted = name.map_or_else(|| places.next() == place, |name| name == *wanted);
            found = is_wanted.then_some(part).or(found);
            Ok(())
        });
        searched.map_err(|_| DocumentError::StoredNotJson)?;
        let Some(part) = found else { return Ok(None) };
        value = part;
    }
    Ok(Some(value.get().as_bytes()))
}

/// The index in an array that a name in a pointer stands for. It has neither a sign nor leading zeros.
pub(super) fn place(name: &str) -> Option<usize> {
    name.parse::<usize>().ok().filter(|place| place.to_string() == name)
}

/// Checks the syntax of a whole text. Editors may have put a byte order mark before it (RFC 8259, section 8.1).
pub(super) fn parse(text: &[u8]) -> Result<&RawValue> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    serde_json::from_slice(text).map_err(|error| DocumentError::BadJson(error.to_string()))
}

fn members(object: &RawValue) -> Result<BTreeMap<String, &RawValue>> {
    let mut members = BTreeMap::new();
    each(object, |name, member| {
        members.insert(name.unwrap_or_default(), member);
        if members.len() > FIELDS_MAX { Err(DocumentError::TooManyFields) } else { Ok(()) }
    })?;
    Ok(members)
}

/// Visits the members of an object with their names, or the items of an array. Other values have no parts.
pub(super) fn each<'a>(
    value: &'a RawValue,
    visit: impl FnMut(Option<String>, &'a RawValue) -> Result<()>,
) -> Result<()> {
    if !value.get().starts_with(['{', '[']) {
        return Ok(());
    }
    let container = if value.get().starts_with('{') { Container::Object } else { Container::Array };
    let invalid = |_| DocumentError::BadJson("a name has half of a surrogate pair".into());
    container.each(&mut serde_json::Deserializer::from_str(value.get()), visit, invalid)
}
