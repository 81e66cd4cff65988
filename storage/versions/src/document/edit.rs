//! Describes what a client wants to do to a document: a PUT, a patch, an increment, a new TTL or a delete.
//!
//! An [`Edit`] is made from the request, and travels with the write to the replica that carries it out. `write.rs`
//! applies it to the stored entries. This file answers the questions that come up before and after that, such as
//! whether the edit needs the copies of other replicas, and which entries it replaces. It can also apply an edit to
//! plain JSON text.
//!
//! A document is stored as a list of *entries*, sorted by path and then by `Kind`. Each has the dot of the write that
//! made it. A PUT of `{"a":{"b":1}}` leaves:
//!
//! ```text
//! path   kind
//! /      Head     bookkeeping: the document's TTL, and when that was set
//! /      Object   a field
//! /a     Object   a field
//! /a/b   Value    a field, with the data 1
//! ```
//!
//! The *fields* make up the JSON. The type `Fields` is the body of a request in the same form, in which a `null` of a
//! merge patch has the kind `Removal`.

use std::ops::Range;

use bytes::Bytes;
use rondo_simulation::mutant;

use super::entries::{self, Entry, Kind};
use super::seen_fields::SeenFields;
use super::{Author, DocumentError, Fields, JsonPatch, Path, path, shown};
use crate::{ActorId, CausalContext, Dot, Metadata, Object};

/// How far apart two clocks can be if each is accurate to a second.
const CLOCKS_APART_US_MAX: u64 = 2_000_000;

/// What a write does to a document.
#[derive(Clone, Debug)]
pub enum Action {
    /// Replaces the document.
    Replace(Fields),
    /// Applies a JSON Merge Patch (RFC 7396).
    Patch(Fields),
    /// Applies a JSON Patch (RFC 6902). Only a register accepts one, because the patch's tests and array indexes
    /// need a single copy.
    JsonPatch(JsonPatch),
    /// Adds to the whole number at a path. A missing field counts as 0.
    Add(Path, i64),
    /// Changes only the TTL: a renewal.
    Refresh,
    /// Removes the document.
    Delete,
}

/// The parts of a write that only a document needs.
#[derive(Clone, Debug)]
pub struct Edit {
    /// What to do.
    pub action: Action,
    /// Whether an existing document keeps its TTL. The write's own TTL then counts only if it creates the document.
    pub keeps_ttl: bool,
    /// The most bytes to which the document may grow.
    pub bytes_max: u32,
    /// The [seen fields](Object::seen_fields) that came with the client's context: hashes of the values that it has
    /// read, or, after a 404, the time at which the document expired. Empty if there were none.
    pub seen_fields: Bytes,
}

impl Edit {
    /// An edit without a size limit. It sets the TTL only if it is a replacement or a refresh.
    pub fn new(action: Action) -> Self {
        let keeps_ttl = !matches!(action, Action::Replace(_) | Action::Refresh);
        Self { action, keeps_ttl, bytes_max: u32::MAX, seen_fields: Bytes::new() }
    }

    /// Whether the edit is a delete, or a merge patch that removes a member.
    pub fn removes(&self) -> bool {
        match &self.action {
            Action::Delete => true,
            Action::Patch(fields) => fields.0.iter().any(|field| field.kind == Kind::Removal),
            Action::Replace(_) | Action::JsonPatch(_) | Action::Add(..) | Action::Refresh => false,
        }
    }

    /// Whether the edit could do harm, or be refused wrongly, if the other replicas have writes that the local copy
    /// `held` lacks.
    ///
    /// If so, the write is refused until its coordinator has read the other replicas. Most edits merge correctly with
    /// concurrent writes, and need no such read.
    pub(crate) fn needs_other_replicas(&self, held: &Object, now_us: u64) -> bool {
        // A document that has expired here may have been renewed there. The edit would wrongly begin an empty document.
        let is_alive = held.live(now_us).next().is_some();
        if held.has_value() && !is_alive {
            return true;
        }

        match &self.action {
            // There is no document to renew here, but another replica may have one.
            Action::Refresh => !is_alive,
            // The value here is not a number, but another replica may have replaced it with one.
            Action::Add(path, _) => shown::number_at(&held.entries().to_vec(), path).is_err(),
            Action::Replace(_) | Action::Patch(_) | Action::JsonPatch(_) | Action::Delete => false,
        }
    }

    /// The time at which the edit counts as happening. That is usually `now_us`.
    ///
    /// The exception is rare (D4):
    ///
    /// 1. A document expires at 10:00:00. A node with a faster clock tells the client that it has expired, and notes
    ///    that in the client's `seen_fields`.
    /// 2. The client writes a new document through this node, whose clock shows 09:59:59.
    /// 3. At that time the old fields are alive, and would live on beside the new ones. So the edit counts as happening
    ///    at 10:00:00.
    pub(crate) fn time(&self, held: &Object, now_us: u64) -> u64 {
        let expires_us = held.siblings.first().map_or(0, |version| version.metadata.expires_us);
        let expires_soon = (now_us..=now_us.saturating_add(CLOCKS_APART_US_MAX)).contains(&expires_us);
        if expires_soon && SeenFields::read(&self.seen_fields).has_expired(expires_us) {
            return expires_us;
        }
        now_us
    }

    /// Applies the edit to JSON text instead of a document. Returns the new text, and the sum after an increment.
    pub fn applied_to(&self, text: Option<&[u8]>) -> Result<(Bytes, Option<i64>), DocumentError> {
        if let Action::JsonPatch(patch) = &self.action {
            let patched = patch.applied_to(text, self.bytes_max as usize)?;
            return Ok((patched, None));
        }

        // The text is written into a scratch document, which is then edited and rendered as JSON again. An `Author`
        // supplies the dots of a write. Each write takes two: one for its fields, and one for its head.
        let metadata = Metadata::default();
        let stable = CausalContext::default();
        let author_at = |counter| Author::new(Dot { actor: ActorId(1), counter }, &metadata, &stable);

        let mut object = Object::default();
        let mut counter = 1;
        if let Some(text) = text {
            let stored = self.parse_stored(text)?;
            object.edit(&Self::new(Action::Replace(stored)), &author_at(counter))?;
            counter += 2;
        }
        object.edit(self, &author_at(counter))?;

        object.render();
        let edited = object.siblings.first().and_then(|version| version.value.clone()).unwrap_or_default();
        Ok((edited, self.sum_in(&object)))
    }

    /// Parses the stored text to which the edit applies. A syntax error in it is not an error in the client's body.
    fn parse_stored(&self, text: &[u8]) -> Result<Fields, DocumentError> {
        Fields::of_document(text).map_err(|error| match (error, &self.action) {
            (DocumentError::BadJson(_), Action::Add(..)) => DocumentError::NotANumber,
            (DocumentError::BadJson(_), _) => DocumentError::StoredNotJson,
            (error, _) => error,
        })
    }

    /// The number that an increment has changed, as this object shows it. `None` if the edit is not an increment.
    pub fn sum_in(&self, object: &Object) -> Option<i64> {
        let Action::Add(path, _) = &self.action else { return None };
        let sum = object.number_at(path).unwrap_or(0);

        // Concurrent increments can take the sum out of range.
        Some(sum.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }
}

impl Action {
    /// Whether the action leaves no object at this path.
    pub(super) fn removes_object(&self, path: &[u8]) -> bool {
        match self {
            Self::Delete => true,
            Self::Replace(fields) => fields.0.kind_at(path) != Some(Kind::Object),
            Self::Patch(fields) => {
                // A patch removes the object if it has a value or a `null` at the object's path, or above it.
                let mut patched_kinds = path::ancestors_and_self(path).filter_map(|path| fields.0.kind_at(path));
                patched_kinds.any(|kind| kind != Kind::Object)
            }
            Self::JsonPatch(_) | Self::Add(..) | Self::Refresh => false,
        }
    }

    /// The indexes of the entries that the action replaces if its client has seen them (D1).
    ///
    /// An increment and a renewal have no such targets, and a JSON Patch is applied only to plain text.
    pub(super) fn targets(&self, entries: &[Entry<'_>]) -> Vec<Range<usize>> {
        match self {
            Self::Replace(_) | Self::Delete => std::iter::once(0..entries.len()).collect(),
            Self::Patch(fields) => fields.0.iter().map(|field| patch_targets(field, entries)).collect(),
            Self::JsonPatch(_) | Self::Add(..) | Self::Refresh => Vec::new(),
        }
    }
}

/// The indexes of the entries that one field of a merge patch replaces.
///
/// For example, the patch `{"a":{"b":2}}` has an `Object` field at `/a`, and a value at `/a/b`. The first replaces a
/// stored `"a":7`, but leaves a stored `/a/c` alone. The second replaces everything at `/a/b` and below.
fn patch_targets(field: Entry<'_>, entries: &[Entry<'_>]) -> Range<usize> {
    if field.kind == Kind::Object {
        // A deliberate defect, which only the simulator can turn on.
        if mutant("keeps values above a field") {
            return 0..0;
        }

        // An object in a patch replaces the values at its path. An object that is there stays as it is.
        let at_path = entries::range_at(entries, field.path);
        // The entries of a path are sorted by kind, and values come after objects.
        let skipped = entries[at_path.clone()].partition_point(|entry| entry.kind <= Kind::Object);
        return at_path.start + skipped..at_path.end;
    }

    // A value or a `null` replaces everything at its path and below. The exception is the bookkeeping and the user's
    // metadata at the root: the kinds up to `Meta`, which sort first.
    let within = entries::range_within(entries, field.path);
    let skipped = entries[within.clone()].iter().take_while(|entry| entry.kind <= Kind::Meta).count();
    within.start + skipped..within.end
}

impl Entry<'_> {
    /// Whether the entry is a client's data, which a client can replace, rather than bookkeeping.
    pub(super) fn is_replaceable(&self) -> bool {
        self.kind.is_field() || self.kind == Kind::Meta
    }
}
