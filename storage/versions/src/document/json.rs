//! Parses the JSON body of a PUT or a merge patch into [`Fields`]: a flat list with one entry for each object and
//! value.
//!
//! The text is first rewritten as *canonical* JSON, which has no white space, sorted members and the fewest escapes. It
//! is then flattened. An array stays one value. Numbers stay text, so that no digit changes.
//!
//! For example, `{"b": [1, 2], "a": {"x": null}}` becomes `{"a":{"x":null},"b":[1,2]}`, and then:
//!
//! | path | kind | data |
//! |---|---|---|
//! | (empty) | `Object` | |
//! | `/a` | `Object` | |
//! | `/a/x` | `Value` in a document, `Removal` in a merge patch | `null` |
//! | `/b` | `Value` | `[1,2]` |
//!
//! Both steps enforce the limits of a document, and the number of passes over the text does not depend on its depth.
//!
//! Both read the text with a `Cursor`. Its `peek` returns the first byte of the next value, and `value` consumes that
//! value and returns its text. `each_part` calls a closure before each member of an object, with its name, or before
//! each item of an array, with `None`.

mod cursor;
mod select;

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_ring::ClusterVersion;

pub(crate) use cursor::{Cursor, Name};
pub(super) use select::array_index;
pub use select::{Selected, select, select_each};

use super::entries::{Entries, Entry, Kind};
use super::seen_fields::{self, HashBudget};
use super::{DEPTH_MAX, DocumentError, FIELDS_MAX, UNWRITTEN, path};
use crate::{CausalContext, Metadata};

type Result<T> = std::result::Result<T, DocumentError>;

/// A document or a patch as a client has sent it: its objects and values, sorted by path.
#[derive(Clone, Debug)]
pub struct Fields(pub(super) Arc<Entries>);

impl Fields {
    /// Reads a whole document. Of members with the same name, the last one counts.
    pub fn of_document(text: &[u8]) -> Result<Self> {
        Self::read(text, Kind::Value)
    }

    /// Reads a JSON Merge Patch (RFC 7396).
    pub fn of_patch(text: &[u8]) -> Result<Self> {
        Self::read(text, Kind::Removal)
    }

    /// The size of all paths and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// The *seen fields* of a client that has sent this document: hashes of its values. They travel in the client's
    /// context, so that its next PUT writes only what it has changed.
    pub fn seen_fields(&self) -> Vec<u8> {
        self.seen_fields_at(ClusterVersion::HIGHEST, &CausalContext::default(), &Metadata::default())
    }

    /// The seen fields of a client that has sent this document, for a response that also has this context and this
    /// metadata, in a cluster of this version.
    ///
    /// The context and the metadata share the response's headers with the hashes, and so limit their number.
    pub fn seen_fields_at(&self, version: ClusterVersion, seen: &CausalContext, metadata: &Metadata) -> Vec<u8> {
        seen_fields::of_fields(&self.0.to_vec(), HashBudget::for_response(version, seen, metadata))
    }

    /// `null_kind` is the kind of entry that a member with the value `null` becomes.
    fn read(text: &[u8], null_kind: Kind) -> Result<Self> {
        let canonical = canonical(&mut Cursor::checked(text)?)?;

        let mut flattener = Flattener { entries: Entries::default(), path: Vec::new(), null_kind };
        flattener.add(&mut Cursor::of_valid(&canonical))?;

        let entries = flattener.entries;
        debug_assert!(entries.iter().is_sorted_by(|one, next| one.path < next.path), "a path has one field");
        Ok(Self(Arc::new(entries)))
    }
}

/// Walks through a JSON text, and collects an entry for each object and value.
struct Flattener {
    entries: Entries,
    /// The encoded path of the value at the cursor.
    path: Vec<u8>,
    null_kind: Kind,
}

impl Flattener {
    /// Adds the next value, with its members. The JSON is [canonical], so the members are sorted and the depth is
    /// within the limit.
    fn add(&mut self, json: &mut Cursor<'_>) -> Result<()> {
        // The first entry is the whole document, which does not count towards the limit.
        if self.entries.len() > FIELDS_MAX {
            return Err(DocumentError::TooManyFields);
        }

        if json.peek() != b'{' {
            // The entry gets the placeholder dot `UNWRITTEN`, because no write has stored it yet.
            let data = json.value();
            // Only a member can be removed. A text that is just `null` is a value, even in a patch.
            let is_null_member = !self.path.is_empty() && data == b"null";
            let kind = if is_null_member { self.null_kind } else { Kind::Value };
            self.entries.push(Entry { path: &self.path, kind, dot: UNWRITTEN, data });
            return Ok(());
        }

        self.entries.push(Entry { path: &self.path, kind: Kind::Object, dot: UNWRITTEN, data: &[] });

        let object_path_length = self.path.len();
        json.each_part(|json, name| {
            let name = name.map(Name::text).transpose()?.unwrap_or_default();
            path::push(&mut self.path, &name)?;
            self.add(json)?;
            self.path.truncate(object_path_length);
            Ok(())
        })
    }
}

/// Consumes the next value, and returns it without white space, with sorted members and the fewest escapes. So a client
/// that reads a value and sends it back has not changed it.
pub(super) fn canonical(json: &mut Cursor<'_>) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    put_value(json, 0, &mut out)?;
    Ok(out)
}

/// Writes the next value in its canonical form. `depth` is the number of objects and arrays around it.
fn put_value(json: &mut Cursor<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match json.peek() {
        b'{' | b'[' if depth == DEPTH_MAX => return Err(DocumentError::TooDeep),
        b'{' => put_object(json, depth + 1, out)?,
        b'[' => put_array(json, depth + 1, out)?,
        b'"' => put_string(json.value(), out),
        _ => out.extend_from_slice(json.value()),
    }
    Ok(())
}

/// Writes a quoted string with the fewest escapes.
fn put_string(quoted: &[u8], out: &mut Vec<u8>) {
    // A string with half of a surrogate pair cannot be decoded, so it is kept as it was sent.
    if quoted.contains(&b'\\')
        && let Ok(unescaped) = serde_json::from_slice::<String>(quoted)
    {
        put_text(&unescaped, out);
    } else {
        out.extend_from_slice(quoted);
    }
}

fn put_array(json: &mut Cursor<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    out.push(b'[');
    json.each_part::<DocumentError>(|item, _| {
        put_value(item, depth, out)?;
        out.push(b',');
        Ok(())
    })?;

    close(b']', out);
    Ok(())
}

/// Writes an object's members as they come, and then sorts them by name. Of members with the same name, the last one
/// counts: a repeated name makes `is_sorted` false, and replaces the earlier range in `members`.
fn put_object(json: &mut Cursor<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    out.push(b'{');
    let start = out.len();

    // For each name, where its member is in `out`, counted from `start`.
    let mut members = BTreeMap::new();
    let mut is_sorted = true;

    json.each_part(|json, name| {
        let name = name.map(Name::text).transpose()?.unwrap_or_default();
        let member_start = out.len() - start;
        put_text(&name, out);
        out.push(b':');
        put_value(json, depth, out)?;
        out.push(b',');

        is_sorted &= members.last_key_value().is_none_or(|(last, _)| *last < name);
        members.insert(name, member_start..out.len() - start);
        if members.len() > FIELDS_MAX { Err(DocumentError::TooManyFields) } else { Ok(()) }
    })?;

    if !is_sorted {
        let unsorted = out.split_off(start);
        for member in members.into_values() {
            out.extend_from_slice(&unsorted[member]);
        }
    }

    close(b'}', out);
    Ok(())
}

/// Ends an object or an array. The bracket replaces the comma after the last member or item.
fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Writes a text as a JSON string.
pub(super) fn put_text(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("writing to a vector cannot fail");
}
