//! Documents: JSON that merges by itself (docs/start/documents.md, docs/decisions/0070-documents.md).
//!
//! A document is an [`Object`] whose versions are entries: a dot, a path and a value. They merge by the rule of siblings,
//! which makes them an observed-remove map (Shapiro et al., "A comprehensive study of CRDTs", 2011).
//!
//! - **D1** A write replaces only entries that its client has seen: at its paths, below them, and plain values above them.
//! - **D2** Every increment counts once, until a write that has seen it sets or removes the counter.
//! - **D3** A PUT with a context does not write what its client has left unchanged.
//! - **D4** A document has one TTL. Expiry only hides it, and a key that is made anew inherits nothing.
//! - **D5** If a PUT changes an object that another write removes, the object is whole or gone.
//!
//! Other code sees a document as an object with one sibling, which follows from the entries. Its value is empty until
//! [`Object::render`] is called.
//!
//! # Words
//!
//! The code of documents uses these words beside those of `docs/reference/glossary.md`. In its examples, Ann and Bob are clients.
//!
//! | word | meaning | file |
//! |---|---|---|
//! | **entry** | A part of one write: a path, a kind, a dot and data. It never changes. | `entries.rs` |
//! | **field** | An entry of which readers get something: an object, a value or a tally. | `entries.rs` |
//! | **mark** | An entry that only records what a write has done, such as the removal of an object. | `entries.rs` |
//! | **node**, **leaf** | What readers get at one path. A leaf is a value or an empty object. | `shown.rs` |
//! | **rival** | A concurrent value at the same path. Readers get one of them, and the others are conflicts. | `shown.rs` |
//! | **author** | The storage instance that carries out a write. | `author.rs` |
//! | **footing** | What the author can rely on in the other replicas: their cluster version, and what they have seen. | `author.rs` |
//! | **exact** | Written in the form of cluster version 8 or later, in which a write is refused rather than guessed. | `author.rs` |
//! | **draft** | A document while a write changes it. | `draft.rs` |
//! | **behind** | The author lacks writes that the client has seen. | `draft.rs` |
//! | **sight** | What a client has seen beyond its context: hashes of the values, and the totals of the counters. It is part of the token. | `seen_fields.rs` |
//! | **intact** | A stored field that the client has seen, and that no write has changed since. | `draft/save.rs` |
//! | **save** | A PUT with a context. It is **partial** if it leaves some values unchanged, and so writes only the others. | `draft/save.rs` |
//! | **torn** | An object of which a removal would leave only a **fragment**: what a concurrent partial PUT has written. | `merge.rs` |
//! | **head** | The entry that stands for a write and all that it builds on. Concurrent writes leave one head each. | `head.rs` |
//! | **life** | The writes from the creation of a document to its expiry. Readers get only the last life; the others have **ended**. | `life.rs` |
//! | **span** | When a life began and when it expires, according to one head. | `head.rs` |
//! | **lineage** | The part of a head that names the writes of its life. Heads from before cluster version 8 have none. | `head.rs` |
//! | **TTL mark** | The entry that keeps a TTL in force. A write that sets another one, or deletes the document, removes it. | `entries.rs` |
//! | **orphan** | A head whose TTL mark a concurrent write has removed. It counts as having created the document. | `head.rs` |
//! | **trace** | The part of a receipt that says how much its attempt has written. | `duplicates.rs` |
//! | **run** | The increments that one storage instance has added to one tally. | `counter.rs` |
//!
//! The top of `counter.rs` defines the other parts of a counter: *tally*, *taken*, *void* and *carry*.

mod author;
mod counter;
mod draft;
mod duplicates;
mod edit;
mod entries;
mod field_test;
mod head;
mod json;
mod json_patch;
mod life;
mod merge;
mod path;
mod seen_fields;
mod shown;
mod spelling;
mod write;

use std::borrow::Cow;

use bytes::Bytes;
use rondo_ring::ClusterVersion;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use author::{Author, Footing};
pub use edit::{Action, Edit};
pub use field_test::FieldTest;
pub(crate) use json::Cursor;
pub use json::{Fields, Selected, select, select_each};
pub use json_patch::{JsonPatch, Mismatch};
pub use path::Path;
pub use seen_fields::note_counters;
pub use shown::Conflicts;

use super::wire::{Length, Reader, Sink};
use super::{ActorId, CausalContext, Dot, EnvelopeError, Metadata, Object, Sibling, envelope};
use entries::{Entries, Entry, Kind};
use json_patch::{OPERATIONS_MAX, PARTS_MAX};
use life::Life;
use seen_fields::Room;

/// The maximum number of objects and arrays that enclose a value.
pub const DEPTH_MAX: usize = 32;
/// The maximum number of members in all objects together. An array counts as one value.
pub const FIELDS_MAX: usize = 10_000;
/// The maximum length of the names on the way to a value, in bytes, with one more for each name.
pub const PATH_BYTES_MAX: usize = 1_024;
/// Work on more JSON than this can take milliseconds. A thread that serves many clients leaves it to another one.
pub const LARGE_JSON_BYTES: usize = 128 << 10;

const JSON_TYPE: Bytes = Bytes::from_static(b"application/json");

/// Why an edit was refused. Nothing was written.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DocumentError {
    #[error("the body is not JSON: {0}")]
    BadJson(String),
    #[error("the stored value is not JSON")]
    StoredNotJson,
    #[error("the JSON Patch is invalid: {0}")]
    BadPatch(String),
    #[error("the patch failed at the operation with index {0}: {1}; nothing was written")]
    PatchFailed(u16, Mismatch),
    #[error(
        "a JSON Patch is limited to {OPERATIONS_MAX} operations and {PARTS_MAX} members and elements in the objects \
         and arrays that it traverses, and can copy, move or test at most twice the maximum value size"
    )]
    PatchTooLarge,
    #[error("a JSON Patch needs a linearizable bucket; send a merge patch (application/merge-patch+json) instead")]
    NeedsRegister,
    #[error("the sum would be {0}, which is below min or above max; nothing was written")]
    OutOfBounds(i64),
    #[error("the increment would remove the TTL of the key")]
    RemovesTtl,
    #[error("objects and arrays are nested more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("the document would have more than {FIELDS_MAX} fields")]
    TooManyFields,
    #[error("the path to a field is longer than {PATH_BYTES_MAX} bytes")]
    PathTooLong,
    #[error("the document would exceed the maximum value size")]
    TooLarge,
    #[error("the value is not an integer, or the sum would be out of range")]
    NotANumber,
    #[error("the key has no value")]
    Missing,
    #[error("this Idempotency-Key was already used for an increment with a different field or amount")]
    KeyReused,
    #[error(
        "the document has changed, and the context has too little information to merge this write exactly; read the \
         document again and retry with the new context, or send the change as a PATCH or an increment without a \
         context"
    )]
    ContextTooOld,
}

/// What a replica holds of a document, without the context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Document {
    entries: Entries,
    /// Set in a summary, which has only the heads: the length of the JSON, or 0 if there is none.
    summarized: Option<u32>,
}

impl Document {
    pub(crate) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.entries.iter().map(|entry| entry.dot)
    }

    /// The one version that stands for the document. It has a value if the document has any field, expired or not.
    fn version(&self, life: &Life, redundant: &[Dot]) -> Option<Sibling> {
        let mut heads: Vec<_> = life.heads.iter().filter(|head| !redundant.contains(&head.dot)).collect();
        heads.sort_unstable_by_key(|head| (head.is_deletion, head.dot));
        let head = heads.iter().max_by_key(|head| (head.dot.counter, head.dot.actor));
        let last = head.map(|head| head.dot).or_else(|| self.dots().next())?;
        let value = match self.summarized {
            Some(length) => (length > 0).then(|| Bytes::copy_from_slice(&length.to_le_bytes())),
            None => self.entries.iter().any(|entry| life.shows(&entry)).then(Bytes::new),
        };
        let (modified_us, write_id) = head.map_or((0, 0), |head| (head.modified_us, head.write_id));
        let mut metadata = Metadata { modified_us, write_id, ..Metadata::default() };
        if value.is_some() {
            let at_root = self.entries.iter().take_while(|entry| entry.path.is_empty());
            let user = at_root.filter(|entry| entry.kind == Kind::Meta && life.has(entry)).max_by_key(Entry::rank);
            metadata.user = user.and_then(|entry| envelope::decode_user(entry.data).ok()).unwrap_or_default();
            (metadata.content_type, metadata.expires_us) = (JSON_TYPE, life.span.expires_us);
        } else if !life.heads.iter().any(|head| head.is_deletion) {
            // The document has shrunk. Like a plain value that was dropped, it still tells a watch when it has expired.
            metadata.expires_us = life.span.expires_us;
        }
        // The heads determine the state, so their names make its ETag.
        let others = heads.iter().filter(|head| head.dot != last).flat_map(|head| [head.dot.actor.0, head.dot.counter]);
        let actor = others.fold(last.actor.0, |hash, part| xxh3_64_with_seed(&part.to_le_bytes(), hash));
        Some(Sibling { dot: Dot { actor: ActorId(actor), ..last }, value, metadata })
    }

    /// About the length of its encoding.
    pub(crate) fn bytes_expected(&self) -> usize {
        self.entries.bytes() + 12 * self.entries.len() + 32
    }

    pub(crate) fn put(&self, sink: &mut impl Sink, context: &CausalContext) {
        sink.put_varint(self.summarized.map_or(0, |length| u64::from(length) + 1));
        self.entries.put(sink, context);
    }

    pub(crate) fn read(reader: &mut Reader<'_>, context: &CausalContext) -> Result<Self, EnvelopeError> {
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

    /// About the size of the object's encoding if it is a document, or else 0.
    pub fn document_bytes(&self) -> usize {
        self.document.as_deref().map_or(0, Document::bytes_expected)
    }

    /// Gives the version of a document its JSON. Any other object stays as it is.
    pub fn render(&mut self) {
        let Some(document) = self.document.as_ref().filter(|document| document.summarized.is_none()) else { return };
        if self.has_value() {
            let mut json = Vec::with_capacity(document.entries.bytes());
            shown::render(&shown::nodes(&self.entries().to_vec()), &mut json);
            self.siblings[0].value = Some(json.into());
        }
    }

    /// The values of a document that concurrent writes have left, and that it does not show.
    pub fn conflicts(&self) -> Conflicts {
        Conflicts::of(&shown::nodes(&self.entries().to_vec()))
    }

    /// What a client that reads the document must send back beside its context `seen` (D3). Empty for a plain value.
    pub fn seen_fields(&self, seen: &CausalContext) -> Vec<u8> {
        self.seen_fields_at(ClusterVersion::HIGHEST, seen)
    }

    /// The [sight](Self::seen_fields) in the form that all members of a cluster with this version can read.
    pub fn seen_fields_at(&self, version: ClusterVersion, seen: &CausalContext) -> Vec<u8> {
        let Some(shown) = self.siblings.first().filter(|_| self.is_document()) else { return Vec::new() };
        let last_life = self.context_of_last_life().filter(|last| !last.covers(seen));
        seen_fields::of_entries(
            &self.entries().to_vec(),
            last_life.as_ref(),
            Room::beside(version, seen, &shown.metadata),
        )
    }

    /// The [sight](Self::seen_fields) for a client that gets a 404, if the object is a document that has expired.
    pub fn seen_fields_of_expiry(&self, now_us: u64) -> Option<Vec<u8>> {
        let expired = self.siblings.first().filter(|version| self.is_document() && version.has_expired(now_us))?;
        Some(seen_fields::of_expiry(expired.metadata.expires_us))
    }

    /// The whole number that a document shows at this path, if any.
    pub fn number_at(&self, path: &Path) -> Option<i128> {
        shown::number_at(&self.entries().to_vec(), path).ok().flatten()
    }

    /// For each pointer, every value that a document stores at its field, shown or not, and the sum of a counter there.
    ///
    /// `read` decides what a stored value has. It gets the number of a pointer, the part that this leads to, the value, and the
    /// names that lead into it.
    pub(crate) fn stored_at<'a>(
        &'a self,
        pointers: &[&[String]],
        read: impl Fn(usize, Option<&'a [u8]>, &[u8], &[String]) -> Option<Cow<'a, [u8]>>,
    ) -> Vec<Vec<Cow<'a, [u8]>>> {
        let paths = Vec::from_iter(pointers.iter().map(|names| Path::new(names).ok()));
        let meets =
            |number: usize, entry: &Entry<'_>| paths[number].as_ref().is_some_and(|it| it.0.starts_with(entry.path));
        let (entries, mut found) = (&self.as_document().entries, vec![Vec::new(); pointers.len()]);
        for entry in entries.iter().filter(|entry| entry.kind.is_value()) {
            // An array is one value, and the fields may be inside it.
            let numbers = Vec::from_iter((0..pointers.len()).filter(|number| meets(*number, &entry)));
            let inside = Vec::from_iter(numbers.iter().map(|it| &pointers[*it][path::steps(entry.path).count()..]));
            if !inside.is_empty() {
                let parts = select_each(entry.data, &inside).unwrap_or_default();
                for ((number, names), part) in numbers.into_iter().zip(inside).zip(parts) {
                    found[number].extend(part.ok().and_then(|part| read(number, part, entry.data, names)));
                }
            }
        }
        for (number, (values, path)) in found.iter_mut().zip(&paths).enumerate() {
            let has_counter = entries.iter().any(|entry| entry.kind == Kind::Tally && meets(number, &entry));
            let sum = path.as_ref().filter(|_| has_counter).and_then(|path| self.number_at(path));
            values.extend(sum.map(|sum| sum.to_string().into_bytes().into()));
            values.sort_unstable();
            values.dedup();
        }
        found
    }

    /// Makes the object this document. Without entries it is an empty object.
    pub(crate) fn set_document(&mut self, document: Document) {
        debug_assert!(document.entries.iter().is_sorted_by(|one, next| one < next), "equal states have equal bytes");
        let life = Life::of(document.entries.iter());
        self.set_only_version(document.version(&life, &self.redundant_heads(&document, &life)));
        self.document = (!document.entries.is_empty()).then(|| Box::new(document));
    }

    /// Keeps what listings and watches need of a document: its heads and TTL marks, and the length of the JSON.
    pub(crate) fn summarize_document(&mut self) {
        let Some(document) = self.document.as_ref().filter(|document| document.summarized.is_none()) else { return };
        let (mut length, redundant) =
            (Length::default(), self.redundant_heads(document, &Life::of(document.entries.iter())));
        shown::render(&shown::nodes(&self.entries().to_vec()), &mut length);
        let entries = document.entries.iter().take_while(|entry| entry.kind.is_summarized());
        let entries = entries.filter(|entry| !redundant.contains(&entry.dot)).collect();
        self.set_document(Document { entries, summarized: Some(u32::try_from(length.0).unwrap_or(u32::MAX)) });
    }

    /// Leaves of a dead document only a tombstone: its heads and TTL marks. Returns whether it had more.
    pub(crate) fn shrink_document(&mut self) -> bool {
        let (held, has_expired) = (&self.as_document().entries, self.has_value());
        // The head of a concurrent delete would make an expired document look deleted.
        let stays = |entry: &Entry<'_>| entry.kind.is_summarized() && !(has_expired && entry.kind == Kind::Deletion);
        let entries: Entries = held.iter().filter(stays).collect();
        let has_shrunk = entries.len() < held.len();
        if has_shrunk {
            self.set_document(Document { entries, summarized: None });
        }
        has_shrunk
    }

    /// The context of a document without its earlier lives, if it has any. A reader has not seen them, and they may yet turn out
    /// to have been renewed. It does have the removals since then: a PUT would otherwise take them for later than its read.
    pub(crate) fn context_of_last_life(&self) -> Option<CausalContext> {
        let entries = &self.document.as_ref()?.entries;
        let life = Some(Life::of(entries.iter())).filter(|life| !life.ended.is_empty())?;
        let mut context = life.writes_in(&self.context);
        let removals =
            entries.iter().filter(|entry| entry.kind == Kind::ObjectRemoved && !life.has_outlived(entry.dot));
        let dots = life.heads.iter().map(|head| head.dot).chain(removals.map(|mark| mark.dot));
        dots.filter(|dot| self.context.contains(*dot)).for_each(|dot| context.insert(dot));
        Some(context)
    }

    /// Whether a replica has written the document in the form of cluster version 8.
    pub(crate) fn has_lineage(&self) -> bool {
        Life::of(self.as_document().entries.iter()).all_heads().any(|head| head.lineage.is_some())
    }

    fn as_document(&self) -> &Document {
        static EMPTY: Document = Document { entries: Entries::EMPTY, summarized: None };
        self.document.as_deref().unwrap_or(&EMPTY)
    }

    /// The entries for a reader.
    fn entries(&self) -> Cow<'_, Entries> {
        self.counted_entries(Dot { actor: ActorId(0), counter: 0 })
    }

    /// The stored entries, what ended lives have taken, and under this dot the void increments that only the receipts show so far.
    fn counted_entries(&self, dot: Dot) -> Cow<'_, Entries> {
        let stored = &self.as_document().entries;
        let may_imply_more = |entry: Entry<'_>| match entry.kind {
            Kind::Ending => true,
            Kind::Tally => self.has_receipts(),
            _ => false,
        };
        if !stored.iter().any(may_imply_more) {
            return Cow::Borrowed(stored);
        }
        let mut all = stored.to_vec();
        let (ended, voids) = (counter::ended(&all), counter::voids(&all, &self.receipts(), dot));
        if ended.is_empty() && voids.is_empty() {
            return Cow::Borrowed(stored);
        }
        all.extend(voids.iter().chain(ended));
        all.sort();
        all.dedup();
        Cow::Owned(all.into_iter().collect())
    }
}
