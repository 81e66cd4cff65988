//! A client's change of a document.

use std::ops::Range;

use bytes::Bytes;
use rondo_simulation::mutant;

use super::entries::{self, Entry, Kind};
use super::head::Head;
use super::seen_fields::SeenFields;
use super::{Author, DocumentError, Fields, JsonPatch, Path, path, shown};
use crate::{ActorId, CausalContext, Dot, Metadata, Object};

/// How far apart two clocks can be that are both right to a second.
const CLOCKS_APART_US_MAX: u64 = 2_000_000;

/// What a write does to a document.
#[derive(Clone, Debug)]
pub enum Action {
    /// Replaces it.
    Replace(Fields),
    /// Applies a JSON Merge Patch (RFC 7396).
    Patch(Fields),
    /// Applies a JSON Patch (RFC 6902). Only a register can, because its tests and indexes need a single copy.
    JsonPatch(JsonPatch),
    /// Adds to the whole number at a path. A missing field counts as 0.
    Add(Path, i64),
    /// Changes only its TTL.
    Refresh,
    /// Removes it.
    Delete,
}

/// What a write of a document has beyond that of a plain value.
#[derive(Clone, Debug)]
pub struct Edit {
    /// What to do.
    pub action: Action,
    /// Whether the TTL of the write counts only if it creates the document.
    pub keeps_ttl: bool,
    /// The most bytes to which the document may grow.
    pub bytes_max: u32,
    /// The [sight](Object::seen_fields) that came with the client's context. Empty if there was none.
    pub seen_fields: Bytes,
}

impl Edit {
    /// An edit without a limit, of which only a replacement and a refresh set the TTL.
    pub fn new(action: Action) -> Self {
        let keeps_ttl = !matches!(action, Action::Replace(_) | Action::Refresh);
        Self { action, keeps_ttl, bytes_max: u32::MAX, seen_fields: Bytes::new() }
    }

    /// Whether it takes something away and puts nothing in its place.
    pub fn removes(&self) -> bool {
        match &self.action {
            Action::Delete => true,
            Action::Patch(fields) => fields.0.iter().any(|field| field.kind == Kind::Removal),
            Action::Replace(_) | Action::JsonPatch(_) | Action::Add(..) | Action::Refresh => false,
        }
    }

    /// Whether the edit could do harm, or be refused wrongly, if the other replicas have more than `held`. Expired fields may
    /// have got a longer life there.
    pub(crate) fn needs_other_replicas(&self, held: &Object, now_us: u64) -> bool {
        let is_alive = held.live(now_us).next().is_some();
        match &self.action {
            _ if held.has_value() && !is_alive => true,
            Action::Refresh => !is_alive,
            Action::Add(path, _) => shown::number_at(&held.entries().to_vec(), path).is_err(),
            Action::Replace(_) | Action::Patch(_) | Action::JsonPatch(_) | Action::Delete => false,
        }
    }

    /// The time at which the edit happens. If a node with a faster clock has told its client that the document has expired, it
    /// has expired here too. Otherwise the fields would live on beside those of a client that has begun anew (D4).
    pub(crate) fn time(&self, held: &Object, now_us: u64) -> u64 {
        let expires_us = held.siblings.first().map_or(0, |version| version.metadata.expires_us);
        let is_near = (now_us..=now_us.saturating_add(CLOCKS_APART_US_MAX)).contains(&expires_us);
        if is_near && SeenFields::read(&self.seen_fields).has_expired(expires_us) { expires_us } else { now_us }
    }

    /// Whether a blind write would have replaced something of `other`. `written` is the object with that write.
    pub fn has_missed(&self, written: &Object, other: &Object) -> bool {
        let entries = other.as_document().entries.to_vec();
        let is_unseen = |entry: &Entry<'_>| !written.context.contains(entry.dot);
        let set_at =
            |head: &Entry<'_>| (head.kind == Kind::Head).then(|| Head::read(*head).map_or(0, |it| it.span.set_at));
        let own_set_at = written.entries().iter().find_map(|entry| set_at(&entry));
        let mut targets = self.action.targets(&entries).into_iter().flatten().map(|place| &entries[place]);
        let has_missed_field = targets.any(|entry| entry.is_replaceable() && is_unseen(entry));
        // A node with a faster clock has set a TTL before this write began. That would win against the one of this write.
        let has_missed_ttl = || entries.iter().any(|entry| set_at(entry) > own_set_at && is_unseen(entry));
        has_missed_field || !self.keeps_ttl && has_missed_ttl()
    }

    /// Applies the edit to JSON text instead of a document. Returns the new text, and the sum after an increment.
    pub fn applied_to(&self, text: Option<&[u8]>) -> Result<(Bytes, Option<i64>), DocumentError> {
        if let Action::JsonPatch(patch) = &self.action {
            return Ok((patch.applied_to(text, self.bytes_max as usize)?, None));
        }
        let stored = text.map(Fields::of_document).transpose().map_err(|error| match (error, &self.action) {
            (DocumentError::BadJson(_), Action::Add(..)) => DocumentError::NotANumber,
            (DocumentError::BadJson(_), _) => DocumentError::StoredNotJson,
            (error, _) => error,
        })?;
        let (mut object, metadata, stable) = (Object::default(), Metadata::default(), CausalContext::default());
        let stored = stored.map(|fields| Self::new(Action::Replace(fields)));
        for (edit, counter) in stored.iter().chain([self]).zip([1, 3]) {
            object.edit(edit, &Author::new(Dot { actor: ActorId(1), counter }, &metadata, &stable))?;
        }
        object.render();
        let text = object.siblings.first().and_then(|version| version.value.clone()).unwrap_or_default();
        Ok((text, self.sum_in(&object)))
    }

    /// The number that an increment has changed, as this object shows it. Concurrent increments can take it out of range.
    pub fn sum_in(&self, object: &Object) -> Option<i64> {
        let Action::Add(path, _) = &self.action else { return None };
        Some(object.number_at(path).unwrap_or(0).clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }
}

impl Action {
    /// Whether the action leaves no object at this path.
    pub(super) fn removes_object(&self, path: &[u8]) -> bool {
        match self {
            Self::Delete => true,
            Self::Replace(fields) => fields.0.kind_at(path) != Some(Kind::Object),
            Self::Patch(fields) => {
                let mut around = path::ancestors(path).chain([path]).filter_map(|path| fields.0.kind_at(path));
                around.any(|kind| kind != Kind::Object)
            }
            Self::JsonPatch(_) | Self::Add(..) | Self::Refresh => false,
        }
    }

    /// The places of the entries that the action replaces if its client has seen them (D1).
    pub(super) fn targets(&self, entries: &[Entry<'_>]) -> Vec<Range<usize>> {
        let of_field = |field: Entry<'_>| match field.kind {
            Kind::Object if mutant("keeps values above a field") => 0..0,
            // An object that is there stays as it is.
            Kind::Object => {
                let here = entries::at(entries, field.path);
                here.start + entries[here.clone()].partition_point(|entry| entry.kind <= Kind::Object)..here.end
            }
            _ => {
                let all = entries::within(entries, field.path);
                all.start + entries[all.clone()].iter().take_while(|entry| entry.kind <= Kind::Meta).count()..all.end
            }
        };
        match self {
            Self::Replace(_) | Self::Delete => std::iter::once(0..entries.len()).collect(),
            Self::Patch(fields) => fields.0.iter().map(of_field).collect(),
            Self::JsonPatch(_) | Self::Add(..) | Self::Refresh => Vec::new(),
        }
    }
}

impl Entry<'_> {
    /// Whether a client has written it, and can replace it.
    pub(super) fn is_replaceable(&self) -> bool {
        self.kind.is_field() || self.kind == Kind::Meta
    }
}
