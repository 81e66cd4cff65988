//! Documents: JSON that merges by itself (docs/documents.md, docs/decisions/0070-documents.md).
//!
//! A document is an [`Object`] whose versions are entries: a dot, a path and a value. They merge by the rule of siblings,
//! which makes them an observed-remove map (Shapiro et al., "A comprehensive study of CRDTs", 2011).
//!
//! - **D1** A write replaces only entries that its client has seen: at its paths, below them, and plain values above them.
//! - **D2** Every increment counts once, until a write that has seen it sets or removes the counter.
//! - **D3** A PUT with a context does not write what its client has left unchanged.
//! - **D4** A document has one lifetime. What has expired does not come back with a later write.
//!
//! Other code sees a document as an object with one sibling, which follows from the entries. Its value is empty until
//! [`Object::render`] is called.

mod counter;
mod draft;
mod edit;
mod entries;
mod json;
mod life;
mod path;
mod shown;
mod sight;

use bytes::Bytes;
use rondo_simulation::mutant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use draft::Author;
pub use edit::{Action, Edit};
pub use json::{Fields, select};
pub use path::Path;
pub use shown::Conflicts;

use super::wire::{Length, Reader, Sink};
use super::{ActorId, CausalContext, Dot, EnvelopeError, Metadata, Object, Sibling, envelope};
use entries::{Entries, Entry, Kind};
use life::{Head, Life};

/// The maximum number of objects and arrays that enclose a value.
pub const DEPTH_MAX: usize = 32;
/// The maximum number of members in all objects together. An array counts as one value.
pub const FIELDS_MAX: usize = 10_000;
/// The maximum length of the names on the way to a value, in bytes, with one more for each name.
pub const PATH_BYTES_MAX: usize = 1_024;

const JSON_TYPE: Bytes = Bytes::from_static(b"application/json");

/// Why an edit was refused. Nothing was written.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DocumentError {
    #[error("the body is not JSON: {0}")]
    BadJson(String),
    #[error("the stored value is not JSON")]
    StoredNotJson,
    #[error("objects and arrays are nested more than {DEPTH_MAX} deep")]
    TooDeep,
    #[error("the document would have more than {FIELDS_MAX} fields")]
    TooManyFields,
    #[error("the path to a field is longer than {PATH_BYTES_MAX} bytes")]
    PathTooLong,
    #[error("the document would have more bytes than a value may have")]
    TooLarge,
    #[error("the value is not a whole number, or the sum would be out of range")]
    NotANumber,
    #[error("the key has no value")]
    Missing,
    #[error("an earlier increment has this Idempotency-Key, and another field or number")]
    KeyReused,
}

/// What a replica holds of a document, without the context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Document {
    entries: Entries,
    /// Set in a summary, which has only the heads: the length of the JSON, or 0 if there is none.
    summarized: Option<u32>,
}

impl Document {
    pub(super) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.entries.iter().map(|entry| entry.dot)
    }

    /// An entry stays if both have it, or if the context of the one that lacks it does not cover it.
    fn merge(&self, context: &CausalContext, other: &Self, other_context: &CausalContext) -> Self {
        let pairs = self.entries.beside(&other.entries);
        let kept = pairs.filter_map(|pair| match pair {
            (Some(own), None) => (!other_context.contains(own.dot) || mutant("unites documents")).then_some(own),
            (None, Some(theirs)) => (!context.contains(theirs.dot)).then_some(theirs),
            (both, _) => both,
        });
        // The length after concurrent writes is not known without their entries.
        let summarized = match (context.covers(other_context), other_context.covers(context)) {
            (true, false) => self.summarized.or(other.summarized),
            (false, true) => other.summarized.or(self.summarized),
            _ => self.summarized.max(other.summarized),
        };
        Self { entries: kept.collect(), summarized }
    }

    /// The entries here that `other` lacks although `known` covers them.
    fn replaced<'a>(&'a self, known: &'a CausalContext, other: &'a Self) -> impl Iterator<Item = Entry<'a>> {
        let only_here =
            self.entries.beside(&other.entries).filter_map(|(own, theirs)| own.filter(|_| theirs.is_none()));
        only_here.filter(|entry| known.contains(entry.dot) && (entry.kind.is_head() || other.summarized.is_none()))
    }

    /// Keeps what listings and watches need: the heads, and the length of the JSON.
    pub(super) fn summary(&self) -> Self {
        let length = || {
            let mut length = Length::default();
            shown::render(&shown::nodes(&self.entries.to_vec()), &mut length);
            u32::try_from(length.0).unwrap_or(u32::MAX)
        };
        Self { entries: self.heads().collect(), summarized: Some(self.summarized.unwrap_or_else(length)) }
    }

    fn heads(&self) -> impl Iterator<Item = Entry<'_>> + Clone {
        self.entries.iter().take_while(|entry| entry.kind.is_head())
    }

    /// The one version that stands for the document. It has a value if the document has any field, expired or not.
    fn version(&self) -> Option<Sibling> {
        let last = self.heads().max_by_key(Entry::rank).or_else(|| self.entries.iter().next())?;
        let life = Life::of(self.heads());
        let value = match self.summarized {
            Some(length) => (length > 0).then(|| Bytes::copy_from_slice(&length.to_le_bytes())),
            None => self.entries.iter().any(|entry| life.shows(&entry)).then(Bytes::new),
        };
        let Head { modified_us, write_id, .. } = self.heads().max_by_key(Entry::rank).map(Head::of).unwrap_or_default();
        let mut metadata = Metadata { modified_us, write_id, ..Metadata::default() };
        if value.is_some() {
            let at_root = self.entries.iter().take_while(|entry| entry.path.is_empty());
            let user = at_root.filter(|entry| entry.kind == Kind::Meta && life.has(entry)).max_by_key(Entry::rank);
            metadata.user = user.and_then(|entry| envelope::decode_user(entry.data).ok()).unwrap_or_default();
            (metadata.content_type, metadata.expires_us) = (JSON_TYPE, life.expires_us);
        }
        // The heads determine the state, so their names make its ETag.
        let others = self.heads().filter(|head| *head != last).flat_map(|head| [head.dot.actor.0, head.dot.counter]);
        let actor = others.fold(last.dot.actor.0, |hash, part| xxh3_64_with_seed(&part.to_le_bytes(), hash));
        Some(Sibling { dot: Dot { actor: ActorId(actor), ..last.dot }, value, metadata })
    }

    /// About the length of its encoding.
    pub(super) fn bytes_expected(&self) -> usize {
        self.entries.bytes() + 12 * self.entries.len() + 32
    }

    pub(super) fn put(&self, sink: &mut impl Sink, context: &CausalContext) {
        sink.put_varint(self.summarized.map_or(0, |length| u64::from(length) + 1));
        self.entries.put(sink, context);
    }

    pub(super) fn read(reader: &mut Reader<'_>, context: &CausalContext) -> Result<Self, EnvelopeError> {
        let summarized = reader.varint()?.checked_sub(1).map(u32::try_from).transpose();
        let summarized = summarized.map_err(|_| EnvelopeError::Content("a length out of range"))?;
        Ok(Self { entries: Entries::read(reader, context)?, summarized })
    }
}

impl Object {
    /// Whether the object is a document.
    pub fn is_document(&self) -> bool {
        self.document.is_some()
    }

    /// Gives the version of a document its JSON. Any other object stays as it is.
    pub fn render(&mut self) {
        let Some(document) = self.document.as_ref().filter(|document| document.summarized.is_none()) else { return };
        if let Some(value) = self.siblings.first_mut().and_then(|version| version.value.as_mut()) {
            let mut json = Vec::with_capacity(document.entries.bytes());
            shown::render(&shown::nodes(&document.entries.to_vec()), &mut json);
            *value = json.into();
        }
    }

    /// The values of a document that concurrent writes have left, and that it does not show.
    pub fn conflicts(&self) -> Conflicts {
        Conflicts::of(&shown::nodes(&self.entries()))
    }

    /// What a client that reads the document must send back beside its context (D3).
    pub fn sight(&self) -> Vec<u8> {
        sight::of_entries(&self.entries())
    }

    /// The whole number that a document shows at this path, if any.
    pub fn number_at(&self, path: &Path) -> Option<i128> {
        shown::number_at(&self.entries(), path).ok().flatten()
    }

    /// Makes the object this document. Without entries it is an empty object.
    pub(super) fn set_document(&mut self, document: Document) {
        self.set_only_version(document.version());
        self.document = (!document.entries.is_empty()).then(|| Box::new(document));
    }

    /// [`merge`](Self::merge) within one generation, if one of the two is a document.
    pub(super) fn merge_document(&mut self, other: &Self) {
        let merged = self.as_document().merge(&self.context, other.as_document(), &other.context);
        self.context.join(&other.context);
        self.set_document(merged);
    }

    /// Whether `other`, which has seen all that `known` covers, has replaced an entry of this document.
    pub(super) fn has_replaced_entries(&self, known: &CausalContext, other: &Self) -> bool {
        self.as_document().replaced(known, other.as_document()).next().is_some()
    }

    /// [`drop_replaced`](Self::drop_replaced) for a document.
    pub(super) fn drop_replaced_entries(&mut self, known: &CausalContext, held: &Self) -> bool {
        let document = self.as_document();
        let replaced: Vec<_> = document.replaced(known, held.as_document()).collect();
        if replaced.is_empty() {
            return false;
        }
        let entries = document.entries.iter().filter(|entry| replaced.binary_search(entry).is_err()).collect();
        self.set_document(Document { entries, summarized: document.summarized });
        true
    }

    fn as_document(&self) -> &Document {
        static EMPTY: Document = Document { entries: Entries::EMPTY, summarized: None };
        self.document.as_deref().unwrap_or(&EMPTY)
    }

    fn entries(&self) -> Vec<Entry<'_>> {
        self.as_document().entries.to_vec()
    }
}
