//! Reads the object at each position of a listing, and turns it into a row of the page.
//!
//! In a plain listing, a *position* is a key. In an index query (a *search*), it is the encoded values of the indexed
//! fields, followed by the key.
//!
//! An object appears in three forms:
//!
//! - The *envelope* is the whole encoded object, as it is stored. Its checksum is its *digest*.
//! - The *summary* is the object without its values. A row of the page has one, unless the object is unreadable here.
//! - A [`Head`] is a summary with the size and the digest of the envelope. The engine keeps one next to the key of each
//!   large value, so it can be read without the value.
//!
//! The reader avoids reading large values where it can:
//!
//! ```text
//!                                                reads
//! a plain listing                                heads
//! a plain listing with values                    envelopes
//! the same, if only the page's digest is sent    heads
//! a query                                        envelopes, which have the indexed fields
//! ```
//!
//! In the third case, the coordinator compares this replica's digest of the page with another replica's full page. That
//! digest is computed from those of the envelopes, which the heads have too, so it comes out the same.

use std::collections::HashMap;

use bytes::Bytes;

use super::nominations::Nominations;
use super::{ListRange, Listed};
use crate::Key;
use crate::store::partitions::summary::Head;
use crate::store::rows::heads::HeadRead;
use crate::store::rows::prefetch::prefetch;
use crate::store::{IoMode, RowPart, StoreCore, StoredKey};
use crate::versions::Object;

/// The approximate size of one version in a summary.
const SUMMARY_BYTES: usize = 80;
/// The maximum size of an envelope in a page. Every replica sends the envelope, so a larger value is cheaper to fetch
/// with a separate read of the key.
const ENVELOPE_BYTES_MAX: usize = 16 << 10;
/// The number of rows that are prefetched together. It is limited because a page can end early, which wastes the rest.
const PREFETCHED_ROWS: usize = 128;

/// A row of a page, and its approximate size in that page.
pub(super) struct SizedRow {
    pub(super) row: Listed,
    pub(super) bytes: usize,
}

/// Reads the rows of one page. When a row is not in memory, it prefetches the following ones too.
pub(super) struct RowReader<'a> {
    store: &'a StoreCore,
    pub(super) range: &'a ListRange,
    /// How much of each row is read.
    part: RowPart,
    /// How many of the next rows have been prefetched.
    prefetched: usize,
    /// The digests of the envelopes that a full page would have, but of which only the head was read, by position. The
    /// digest of the page uses them in place of the envelopes.
    unread: HashMap<String, u64>,
}

impl<'a> RowReader<'a> {
    /// A reader for a page that is sent.
    pub(super) fn for_page(store: &'a StoreCore, range: &'a ListRange) -> Self {
        // The two readers differ only if the page has values.
        let mut reader = Self::for_digest(store, range);
        if range.selection.with_values {
            reader.part = RowPart::Whole;
        }
        reader
    }

    /// A reader for a page of which only the digest is sent. The page lacks the envelopes of large values.
    pub(super) fn for_digest(store: &'a StoreCore, range: &'a ListRange) -> Self {
        // A query finds its fields in the values.
        let part = if range.selection.search.is_some() { RowPart::Whole } else { RowPart::Head };
        Self { store, range, part, prefetched: 0, unread: HashMap::new() }
    }

    /// The digest of a key's envelope, if the page lacks the envelope only because it was not read.
    pub(super) fn digest_of_unread(&self, key: &str) -> Option<u64> {
        self.unread.get(key).copied()
    }

    /// Reads the row for a position. Returns `None` if its partition was not requested, or the object does not exist.
    ///
    /// With `nominations`, it also returns `None` for an index entry that is outdated, or is not its version's first in
    /// the searched range. The value `[2, 5, 9]` has three entries, but a query for 4 to 10 must return its key only
    /// once, at 5. `confirm` checks that against the object and remembers the result, so that `rules_out` can skip the
    /// entry for 9 without a read.
    ///
    /// `upcoming(n)` returns up to `n` positions that will be read next, for prefetching.
    pub(super) fn read<'p>(
        &mut self,
        position: &str,
        nominations: Option<&mut Nominations>,
        upcoming: impl FnOnce(usize) -> Vec<&'p str>,
    ) -> Option<SizedRow> {
        if let Some(search) = &self.range.selection.search
            && let Some(nominations) = &nominations
            && nominations.rules_out(search, position)
        {
            return None;
        }
        if !self.range.covers(position) {
            return None;
        }

        let key = self.key_at(position)?;
        // `InSummary` means that the engine had a head, and that it was enough. `Row` has the whole stored object.
        match self.fetch(&key, upcoming) {
            HeadRead::InSummary(head) => Some(self.row_of_head(position, head)),
            HeadRead::Row(stored) => self.range.row_at(position, stored, nominations),
        }
    }

    fn key_at(&self, position: &str) -> Option<Key> {
        Key::new(&self.range.bucket, self.range.selection.key_of(position)).ok()
    }

    /// Returns the key's row or its head, and waits for the disk if it must.
    fn fetch<'p>(&mut self, key: &Key, upcoming: impl FnOnce(usize) -> Vec<&'p str>) -> HeadRead<Head> {
        if self.prefetched == 0 {
            if let Some(found) = self.look_up(key, IoMode::NonBlocking) {
                return found;
            }

            // The row is not in memory, so the following ones probably are not either.
            let mut keys = vec![key.clone()];
            keys.extend(upcoming(PREFETCHED_ROWS - 1).into_iter().filter_map(|position| self.key_at(position)));
            prefetch(&*self.store.engine, keys.iter().map(Key::row), self.part);
            self.prefetched = keys.len();
        }

        self.prefetched -= 1;
        // A lookup that may block always has a result.
        self.look_up(key, IoMode::Blocking).unwrap_or(HeadRead::Row(StoredKey::Unknown(None)))
    }

    /// Returns the row or its head, or `None` if that needs the disk and `mode` forbids waiting. It bypasses the cache
    /// of recent values, so that a listing does not push frequently read values out of it.
    fn look_up(&self, key: &Key, mode: IoMode) -> Option<HeadRead<Head>> {
        let store = self.store;
        // `head_for_request` and `stored_as` decide what the data counts as in a quorum. A row that is damaged, or of a
        // partition that may lack writes, becomes `StoredKey::Unknown`.
        let found = match self.part {
            RowPart::Whole => HeadRead::Row(store.row(key, mode)?),
            RowPart::Head => store.summary_or_row(key, mode, |summary| store.head_for_request(key, summary))?,
        };

        match found {
            HeadRead::InSummary(head) => Some(HeadRead::InSummary(head)),
            HeadRead::Row(row) => Some(HeadRead::Row(store.stored_as(key, row))),
        }
    }

    fn row_of_head(&mut self, position: &str, head: Head) -> SizedRow {
        // The unread envelope counts towards the size. Otherwise this page would end at a different key from the page
        // that another replica sends, and their digests would differ.
        let mut envelope_bytes = 0;
        if self.range.includes_envelope_of(head.bytes) {
            self.unread.insert(position.to_owned(), head.digest);
            envelope_bytes = head.bytes;
        }

        SizedRow::new(position, Some(head.object), None, envelope_bytes)
    }
}

impl ListRange {
    fn includes_envelope_of(&self, bytes: usize) -> bool {
        self.selection.with_values && bytes <= ENVELOPE_BYTES_MAX
    }

    /// Turns a stored row into a row of the page. It returns `None` if the object does not exist, or if `nominations`
    /// rejects the index entry, as in [`RowReader::read`].
    pub(super) fn row_at(
        &self,
        position: &str,
        stored: StoredKey,
        nominations: Option<&mut Nominations>,
    ) -> Option<SizedRow> {
        let selection = &self.selection;
        let (object, envelope) = match stored {
            StoredKey::Missing => return None,
            StoredKey::Found(envelope) if let Ok(object) = Object::decode(&envelope) => (object, envelope),
            // Rare: the object is damaged, or its partition may lack writes. A row without a summary tells the
            // coordinator not to count this replica for the key.
            StoredKey::Found(_) | StoredKey::Unknown(_) => return Some(SizedRow::new(position, None, None, 0)),
        };

        let (summary, field_bytes) = match &selection.search {
            None => (object.summary(), 0),
            Some(search) => {
                if let Some(nominations) = nominations
                    && !nominations.confirm(search, &object, position, selection.order)
                {
                    return None;
                }

                // The coordinator merges the replicas' rows before it decides whether the key matches, so a query needs
                // more than a summary. `reduce` keeps a document whole, because its fields are merged. In any other
                // object, it replaces each version's value by that version's position in the index.
                let reduced = search.reduce(object, selection.order);
                let field_bytes = if reduced.is_document() { envelope.len() } else { reduced.values_bytes() };
                (reduced, field_bytes)
            }
        };

        let envelope = self.includes_envelope_of(envelope.len()).then_some(envelope);
        Some(SizedRow::new(position, Some(summary), envelope, field_bytes))
    }
}

impl SizedRow {
    /// `extra_bytes` are added to the size of the position, the versions and the envelope.
    fn new(position: &str, summary: Option<Object>, envelope: Option<Bytes>, extra_bytes: usize) -> Self {
        let versions = summary.as_ref().map_or(1, |summary| summary.siblings.len());
        let envelope_bytes = envelope.as_ref().map_or(0, Bytes::len);
        let bytes = position.len() + SUMMARY_BYTES * versions + extra_bytes + envelope_bytes;

        Self { row: Listed { key: position.to_owned(), summary, envelope }, bytes }
    }
}
