//! Documents: JSON values whose concurrent changes merge (docs/app/documents.md, docs/internals/versions.md#documents).
//!
//! A document is an [`Object`] that stores *entries* instead of whole versions. An entry is one small part of a write,
//! such as "the write with this dot sets `/price` to 3". Entries merge by the same rule as siblings: one stays unless
//! the other copy has seen it and no longer has it. That makes a document an observed-remove map (Shapiro et al., "A
//! comprehensive study of CRDTs", 2011).
//!
//! For example, Ann patches `/price` at n1 while Bob patches `/stock` at n2. Each write replaces only the entry that
//! its client has seen at that path, so the merge has both new entries, and readers get both changes.
//!
//! The rest of Rondo sees a document as an object with a single sibling, which this file derives from the entries. That
//! sibling has the ETag and the metadata. Its value is empty until [`Object::render`] is called. In a *summary*, which
//! listings and watches use, the document has no fields, and the value holds only the length of the JSON.
//!
//! To follow a write, start at `document/write.rs`. A read is in `document/shown.rs`, and a merge in
//! `document/merge.rs`. All of them keep these rules:
//!
//! - **D1** A write replaces only entries that its client has seen: at its paths, below them, and plain values above
//!   them.
//! - **D2** Every increment counts once, until a write that has seen it sets or removes the counter.
//! - **D3** A PUT with a context does not write what its client has left unchanged.
//! - **D4** A document has one TTL. Expiry only hides it, and a key that is made anew inherits nothing.
//! - **D5** If a PUT changes an object that another write removes, the object is whole or gone.
//!
//! An entry that contributes to the JSON is a *field*. Two other kinds matter in this file:
//!
//! - A *head* records a write's time and id, and when the document expires. A write replaces the heads that it has
//!   seen, so there is usually one. After the two patches above there are two, Ann's and Bob's.
//! - A *mark* only records what a write has done, such as removing an object. A *TTL mark* keeps a TTL in force, until
//!   a write sets another TTL or deletes the document.
//!
//! A key can expire and be written again. The writes from one creation to the next expiry are a *life*:
//!
//! 1. At 10:00, Ann creates `{"a":1}` with a TTL of a minute.
//! 2. At 10:05, Bob patches in `{"b":2}`. That begins a second life. Readers get only the last life, so they get
//!    `{"b":2}`.
//! 3. Ann's life has *ended*, but its entries stay until all replicas agree on that. If one of them has renewed the TTL
//!    before 10:01, there is one life after all, and readers get `{"a":1,"b":2}`.
//!
//! Lives are not stored. `Life::of` derives the last one from the heads. Most documents have only one.
//!
//! The submodules define their own further terms. In their examples, Ann and Bob are clients.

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
mod stored_values;
mod write;

use std::borrow::Cow;

use bytes::Bytes;
use rondo_ring::ClusterVersion;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use author::{Author, ReplicaAssumptions};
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
use head::Head;
use json_patch::{OPERATIONS_MAX, PARTS_MAX};
use life::Life;
use seen_fields::HashBudget;

/// The maximum number of objects and arrays that enclose a value.
pub const DEPTH_MAX: usize = 32;
/// The maximum number of members in all objects together. An array counts as one value.
pub const FIELDS_MAX: usize = 10_000;
/// The maximum total length of the names on the path to a value, in bytes. Each name counts one extra byte.
pub const PATH_BYTES_MAX: usize = 1_024;
/// Work on more JSON than this can take milliseconds. A thread that serves many clients hands it to another thread.
pub const LARGE_JSON_BYTES: usize = 128 << 10;

const JSON_TYPE: Bytes = Bytes::from_static(b"application/json");
/// The dot of an entry that no write has stored, such as one that is parsed from a request or derived for a reader.
const UNWRITTEN: Dot = Dot { actor: ActorId(0), counter: 0 };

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

/// The entries that a replica holds of a document. Their causal context is in the surrounding [`Object`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Document {
    entries: Entries,
    /// Set only in a summary, which has no fields: the length of the JSON, or 0 if there is none.
    summarized: Option<u32>,
}

impl Document {
    pub(crate) fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.entries.iter().map(|entry| entry.dot)
    }

    /// Derives the one sibling that stands for the document from its last `life`, ignoring the `redundant` heads.
    /// `None` without entries.
    ///
    /// Each concurrent write has left a *head*, an entry with its time and id. `life.heads` are those of the last life,
    /// and `life.span` is when that life began and expires.
    ///
    /// Rarely, a head is *redundant*. Say n1 applies Ann's PUT, and n2 applies her retry and gives her an ETag. When
    /// n1's head arrives, the content stays the same. So that head is left out, and her ETag stays valid.
    fn version(&self, life: &Life, redundant: &[Dot]) -> Option<Sibling> {
        let mut heads: Vec<_> = life.heads.iter().filter(|head| !redundant.contains(&head.dot)).collect();
        // `combined_dot` hashes the heads in this order, which is the same on every replica.
        heads.sort_unstable_by_key(|head| (head.is_deletion, head.dot));

        let mut metadata = Metadata::default();
        let latest_head = heads.iter().max_by_key(|head| (head.dot.counter, head.dot.actor));
        let latest_dot = match latest_head {
            Some(head) => {
                metadata.modified_us = head.modified_us;
                metadata.write_id = head.write_id;
                head.dot
            }
            None => self.dots().next()?,
        };

        let value = self.placeholder_value(life);
        if value.is_some() {
            // The user's metadata is in entries of `Kind::Meta` at the empty path, which sorts first. It comes from the
            // latest write that has any, among those of the last life (`life.has`). `rank` orders entries by time.
            let at_root = self.entries.iter().take_while(|entry| entry.path.is_empty());
            let user = at_root.filter(|entry| entry.kind == Kind::Meta && life.has(entry)).max_by_key(Entry::rank);
            metadata.user = user.and_then(|entry| envelope::decode_user(entry.data).ok()).unwrap_or_default();
            metadata.content_type = JSON_TYPE;
            metadata.expires_us = life.span.expires_us;
        } else if !life.heads.iter().any(|head| head.is_deletion) {
            // There is no field, although no write has deleted the document. So it has expired, and `shrink_document`
            // has dropped its fields. It keeps its expiry time, so that a watch can still tell when it expired.
            metadata.expires_us = life.span.expires_us;
        }

        Some(Sibling { dot: combined_dot(latest_dot, &heads), value, metadata })
    }

    /// The sibling's value before rendering: empty, or the length of the JSON in a summary. It is `None` only if the
    /// last life has no field. `life.shows` is true for such a field, even if that life has expired.
    fn placeholder_value(&self, life: &Life) -> Option<Bytes> {
        match self.summarized {
            Some(0) => None,
            Some(length) => Some(Bytes::copy_from_slice(&length.to_le_bytes())),
            None if self.entries.iter().any(|entry| life.shows(&entry)) => Some(Bytes::new()),
            None => None,
        }
    }

    /// An estimate of the encoded length.
    pub(crate) fn bytes_expected(&self) -> usize {
        const OVERHEAD_PER_ENTRY: usize = 12;
        const FIXED_OVERHEAD: usize = 32;
        self.entries.bytes() + OVERHEAD_PER_ENTRY * self.entries.len() + FIXED_OVERHEAD
    }

    /// Encodes the document. The first number is 0 for a whole document, and the JSON's length plus one for a summary.
    pub(crate) fn put(&self, sink: &mut impl Sink, context: &CausalContext) {
        let summary_tag = match self.summarized {
            Some(length) => u64::from(length) + 1,
            None => 0,
        };
        sink.put_varint(summary_tag);
        self.entries.put(sink, context);
    }

    /// Decodes what [`put`](Self::put) writes.
    pub(crate) fn read(reader: &mut Reader<'_>, context: &CausalContext) -> Result<Self, EnvelopeError> {
        let summarized = match reader.varint()? {
            0 => None,
            tag => Some(u32::try_from(tag - 1).map_err(|_| EnvelopeError::Content("a length out of range"))?),
        };
        let entries = Entries::read(reader, context)?;
        Ok(Self { entries, summarized })
    }
}

/// The dot of a document's sibling, from which its ETag is made. The heads determine the state of the document, so the
/// ETag must depend on all of them. The result is the `latest` dot, with the dots of all other heads hashed into its
/// actor.
fn combined_dot(latest: Dot, heads: &[&Head]) -> Dot {
    let mut hash = latest.actor.0;
    for head in heads.iter().filter(|head| head.dot != latest) {
        hash = xxh3_64_with_seed(&head.dot.actor.0.to_le_bytes(), hash);
        hash = xxh3_64_with_seed(&head.dot.counter.to_le_bytes(), hash);
    }
    Dot { actor: ActorId(hash), ..latest }
}

impl Object {
    /// Whether the object is a document.
    pub fn is_document(&self) -> bool {
        self.document.is_some()
    }

    /// An estimate of the object's encoded size if it is a document, or else 0.
    pub fn document_bytes(&self) -> usize {
        self.document.as_deref().map_or(0, Document::bytes_expected)
    }

    /// Builds the JSON of a document, and stores it as the value of its sibling. Any other object stays as it is.
    pub fn render(&mut self) {
        let Some(document) = &self.document else { return };
        if document.summarized.is_some() || !self.has_value() {
            return;
        }

        let mut json = Vec::with_capacity(document.entries.bytes());
        // `nodes` works out from the entries what readers get at each path, and `render` writes that as JSON.
        shown::render(&shown::nodes(&self.entries().to_vec()), &mut json);
        self.siblings[0].value = Some(json.into());
    }

    /// The values that concurrent writes have left in a document, and that its JSON does not show.
    pub fn conflicts(&self) -> Conflicts {
        Conflicts::of(&shown::nodes(&self.entries().to_vec()))
    }

    /// Encodes the *seen fields* for a client that reads this document: hashes of its values, and the totals of its
    /// counters. The client sends them back with its context `seen`, so that its PUT writes only what it has changed
    /// (D3). Empty for a plain value.
    pub fn seen_fields(&self, seen: &CausalContext) -> Vec<u8> {
        self.seen_fields_at(ClusterVersion::HIGHEST, seen)
    }

    /// The [seen fields](Self::seen_fields) in the form that all members of a cluster with this version can read.
    ///
    /// They must fit into the response's headers, so the size of `seen` and of the metadata limits the number of
    /// hashes.
    pub fn seen_fields_at(&self, version: ClusterVersion, seen: &CausalContext) -> Vec<u8> {
        let Some(sibling) = self.document_sibling() else { return Vec::new() };

        // Rare: the key has expired and was written again, and `seen` also covers the writes from before the expiry,
        // which the client was not shown. Its PUT must not replace those. So the seen fields then carry the context of
        // only the later writes, and the PUT uses that instead of `seen`.
        let last_life = self.context_of_last_life().filter(|last_life| !last_life.covers(seen));
        let budget = HashBudget::for_response(version, seen, &sibling.metadata);
        seen_fields::of_entries(&self.entries().to_vec(), last_life.as_ref(), budget)
    }

    /// The [seen fields](Self::seen_fields) for a client that gets a 404, if the object is a document that has expired.
    /// They hold only the time of that expiry.
    pub fn seen_fields_of_expiry(&self, now_us: u64) -> Option<Vec<u8>> {
        let sibling = self.document_sibling()?;
        if !sibling.has_expired(now_us) {
            return None;
        }
        Some(seen_fields::of_expiry(sibling.metadata.expires_us))
    }

    /// The sibling that stands for the document. `None` if the object is not a document.
    fn document_sibling(&self) -> Option<&Sibling> {
        if self.is_document() { self.siblings.first() } else { None }
    }

    /// The whole number that a document shows at this path, if any.
    pub fn number_at(&self, path: &Path) -> Option<i128> {
        shown::number_at(&self.entries().to_vec(), path).ok().flatten()
    }

    /// Replaces the object's document, and derives its sibling again. Without entries, the object becomes empty.
    pub(crate) fn set_document(&mut self, document: Document) {
        debug_assert!(document.entries.iter().is_sorted_by(|one, next| one < next), "equal states have equal bytes");

        let life = Life::of(document.entries.iter());
        let redundant = self.redundant_heads(&document, &life);
        self.set_only_version(document.version(&life, &redundant));

        self.document = if document.entries.is_empty() { None } else { Some(Box::new(document)) };
    }

    /// Keeps what listings and watches need of a document: its heads and TTL marks, and the length of the JSON.
    pub(crate) fn summarize_document(&mut self) {
        let Some(document) = &self.document else { return };
        if document.summarized.is_some() {
            return;
        }

        let mut json_length = Length::default();
        shown::render(&shown::nodes(&self.entries().to_vec()), &mut json_length);
        let json_length = u32::try_from(json_length.0).unwrap_or(u32::MAX);

        // Heads that only repeat a retried request are left out, as they are for the ETag of the whole document.
        let redundant = self.redundant_heads(document, &Life::of(document.entries.iter()));
        // `is_summarized` is true for heads and TTL marks, which sort before all other entries.
        let heads_and_marks = document.entries.iter().take_while(|entry| entry.kind.is_summarized());
        let entries = heads_and_marks.filter(|entry| !redundant.contains(&entry.dot)).collect();

        self.set_document(Document { entries, summarized: Some(json_length) });
    }

    /// Reduces a deleted or expired document to a tombstone: its heads and TTL marks. Returns whether it had more.
    pub(crate) fn shrink_document(&mut self) -> bool {
        let held = &self.as_document().entries;
        // The caller has checked that the document is deleted or expired. `has_value` ignores expiry, so it is false
        // only for a deleted one.
        let has_expired = self.has_value();

        // Heads and TTL marks stay (`is_summarized`), with one exception. Say Ann's patch has survived Bob's concurrent
        // delete, and has now expired. His head, of `Kind::Deletion`, must go with her fields. Otherwise `version`
        // would take the document for deleted, and drop its expiry time.
        let stays = |entry: &Entry<'_>| entry.kind.is_summarized() && !(has_expired && entry.kind == Kind::Deletion);
        let entries: Entries = held.iter().filter(stays).collect();

        let has_shrunk = entries.len() < held.len();
        if has_shrunk {
            self.set_document(Document { entries, summarized: None });
        }
        has_shrunk
    }

    /// The context of only the writes since the document last expired and was created again, which are its *last life*.
    /// `None` in the usual case that it has no earlier life.
    ///
    /// A reader was not shown the earlier writes, so its own write must not replace them. They become visible again if
    /// it turns out that another replica has renewed the TTL.
    pub(crate) fn context_of_last_life(&self) -> Option<CausalContext> {
        let entries = &self.document.as_ref()?.entries;
        let life = Life::of(entries.iter());
        if life.ended.is_empty() {
            return None;
        }

        // The part of the object's context that belongs to the last life.
        let mut context = life.writes_in(&self.context);

        // The context must also cover the heads, and the marks that a nested object was removed in this life. A PUT
        // compares such a mark with its context to learn whether the removal came before its client's read. If the mark
        // were missing from the context, the PUT would take an earlier removal for a concurrent one.
        let removals =
            entries.iter().filter(|entry| entry.kind == Kind::ObjectRemoved && !life.is_from_ended_life(entry.dot));
        let head_dots = life.heads.iter().map(|head| head.dot);
        for dot in head_dots.chain(removals.map(|mark| mark.dot)) {
            if self.context.contains(dot) {
                context.insert(dot);
            }
        }
        Some(context)
    }

    /// Whether any head has a *lineage*, the list of the writes of its life. That shows that some replica has written
    /// the document in the form of cluster version 8.
    pub(crate) fn has_lineage(&self) -> bool {
        let life = Life::of(self.as_document().entries.iter());
        life.all_heads().any(|head| head.lineage.is_some())
    }

    /// The object's document, or an empty one if the object is not a document.
    fn as_document(&self) -> &Document {
        static EMPTY: Document = Document { entries: Entries::EMPTY, summarized: None };
        self.document.as_deref().unwrap_or(&EMPTY)
    }

    /// The entries from which a reader's JSON is built.
    fn entries(&self) -> Cow<'_, Entries> {
        self.entries_with_derived(UNWRITTEN)
    }

    /// The stored entries, plus the corrections to counters that are derived instead of stored.
    ///
    /// A counter has one *tally* for each storage instance: the sum of the increments that it has made. Two kinds of
    /// increments in a tally must not count, and each gets an entry that subtracts them:
    ///
    /// - Increments from before an expiry. n1's tally is 10 when Ann shortens the TTL at n2, and her write notes that
    ///   total in an entry of `Kind::Ending`. The document expires. n1 has missed the TTL, and adds 1. The noted 10 is
    ///   *taken* from its tally of 11, so that the new document shows 1.
    /// - Duplicates. n1 adds 5, the response is lost, and the retry adds 5 at n2. The receipts show that both are one
    ///   request, so the increment is *void* in one of the tallies. The void entries get `dot`: that of the write under
    ///   way, or `UNWRITTEN` in a read.
    ///
    /// Both are rare, so the result is usually the stored entries.
    fn entries_with_derived(&self, dot: Dot) -> Cow<'_, Entries> {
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
        let expired = counter::taken_by_expiry(&all);
        let voids = counter::voids(&all, &self.receipts(), dot);
        if expired.is_empty() && voids.is_empty() {
            return Cow::Borrowed(stored);
        }

        all.extend(voids.iter().chain(expired));
        all.sort();
        all.dedup();
        Cow::Owned(all.into_iter().collect())
    }
}
