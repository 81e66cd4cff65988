//! Reads JSON within the limits, in a number of passes that does not depend on its depth. Numbers stay text, so that no digit
//! changes.

mod cursor;
mod select;

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::ClusterVersion;

pub(crate) use cursor::{Cursor, Name};
pub(super) use select::place;
pub use select::{Selected, select, select_each};

use super::entries::{Entries, Entry, Kind};
use super::seen_fields::{self, Room};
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

    /// The size of all names and values.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// See [`Object::seen_fields`](crate::Object::seen_fields).
    pub fn seen_fields(&self) -> Vec<u8> {
        self.seen_fields_at(ClusterVersion::HIGHEST, &CausalContext::default(), &Metadata::default())
    }

    /// The sight for a response that also has this context and this metadata, in a cluster of this version.
    pub fn seen_fields_at(&self, version: ClusterVersion, seen: &CausalContext, metadata: &Metadata) -> Vec<u8> {
        seen_fields::of_fields(&self.0.to_vec(), Room::beside(version, seen, metadata))
    }

    /// `null`: what a member with that value is.
    fn read(text: &[u8], null: Kind) -> Result<Self> {
        let mut flat = Flattening { entries: Entries::default(), path: Vec::new(), null };
        flat.add(&mut Cursor::of_valid(&canonical(&mut Cursor::checked(text)?)?))?;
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
    /// The JSON is [canonical], so its members are sorted and its depth is within the limit.
    fn add(&mut self, json: &mut Cursor<'_>) -> Result<()> {
        if self.entries.len() > FIELDS_MAX {
            return Err(DocumentError::TooManyFields);
        }
        if json.peek() != b'{' {
            let data = json.value();
            let kind = if !self.path.is_empty() && data == b"null" { self.null } else { Kind::Value };
            self.entries.push(Entry { path: &self.path, kind, dot: UNWRITTEN, data });
            return Ok(());
        }
        self.entries.push(Entry { path: &self.path, kind: Kind::Object, dot: UNWRITTEN, data: &[] });
        let length = self.path.len();
        json.each(|json, name| {
            path::push(&mut self.path, &name.map(Name::text).transpose()?.unwrap_or_default())?;
            self.add(json)?;
            self.path.truncate(length);
            Ok(())
        })
    }
}

/// Passes the next value, and returns it without white space, with sorted members and the fewest escapes. So a client that reads
/// a value and sends it back has not changed it.
pub(super) fn canonical(json: &mut Cursor<'_>) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    put_value(json, 0, &mut out).map(|()| out)
}

/// `depth`: the number of objects and arrays around the value.
fn put_value(json: &mut Cursor<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match json.peek() {
        b'{' | b'[' if depth == DEPTH_MAX => return Err(DocumentError::TooDeep),
        b'{' => put_object(json, depth + 1, out)?,
        b'[' => {
            out.push(b'[');
            json.each(|json, _| put_value(json, depth + 1, out).map(|()| out.push(b',')))?;
            close(b']', out);
        }
        b'"' => {
            let text = json.value();
            // Half of a surrogate pair has no other form.
            match text.contains(&b'\\').then(|| serde_json::from_slice::<String>(text)) {
                Some(Ok(unescaped)) => put_text(&unescaped, out),
                _ => out.extend_from_slice(text),
            }
        }
        _ => out.extend_from_slice(json.value()),
    }
    Ok(())
}

/// Writes the members as they come, and then moves them into their order. Of those with the same name, the last one counts.
fn put_object(json: &mut Cursor<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    out.push(b'{');
    let (start, mut members, mut is_sorted) = (out.len(), BTreeMap::new(), true);
    json.each(|json, name| {
        let (name, from) = (name.map(Name::text).transpose()?.unwrap_or_default(), out.len() - start);
        put_text(&name, out);
        out.push(b':');
        put_value(json, depth, out)?;
        out.push(b',');
        is_sorted &= members.last_key_value().is_none_or(|(last, _)| *last < name);
        members.insert(name, from..out.len() - start);
        if members.len() > FIELDS_MAX { Err(DocumentError::TooManyFields) } else { Ok(()) }
    })?;
    if !is_sorted {
        let written = out.split_off(start);
        members.into_values().for_each(|member| out.extend_from_slice(&written[member]));
    }
    close(b'}', out);
    Ok(())
}

/// The bracket takes the place of the comma after the last part.
fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

pub(super) fn put_text(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("writing to a vector cannot fail");
}
