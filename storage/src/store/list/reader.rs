//! Reads the rows of a page, and turns each into its entry.

use std::collections::HashMap;

use bytes::Bytes;

use super::nominations::Nominations;
use super::{ListRange, Listed};
use crate::Key;
use crate::store::partitions::summary::Head;
use crate::store::rows::heads::Found;
use crate::store::rows::prefetch::prefetch;
use crate::store::{IoMode, RowPart, StoreCore, Stored};
use crate::versions::Object;

/// The approximate size of one version in a summary.
const SUMMARY_BYTES: usize = 80;
/// The maximum size of an envelope in a page. Every replica sends it, so for a larger one a read of the key is cheaper.
const ENVELOPE_BYTES_MAX: usize = 16 << 10;
/// The number of rows that are prefetched together. A page can end early, and then more would have been read in vain.
const PREFETCHED_ROWS: usize = 128;

/// Reads the rows of one page. When a row is not in memory, it prefetches the following ones too.
pub(super) struct RowReader<'a> {
    store: &'a StoreCore,
    pub(super) range: &'a ListRange,
    /// How much of each row is read.
    part: RowPart,
    /// How many of the next rows have been prefetched.
    prefetched: usize,
    /// The digests of the envelopes that belong into the page, but were not read.
    unread: HashMap<String, u64>,
}

impl<'a> RowReader<'a> {
    /// A reader for a page that is sent.
    pub(super) fn for_page(store: &'a StoreCore, range: &'a ListRange) -> Self {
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

    /// The digest of a key's envelope, if the page lacks that only because it was not read.
    pub(super) fn digest_of_unread(&self, key: &str) -> Option<u64> {
        self.unread.get(key).copied()
    }

    /// The entry for a position, and about its size in a page. `None` if its partition was not requested or the object does not
    /// exist. With `nominations`, also for an entry of an index that nominates no version.
    ///
    /// `upcoming` returns at most so many of the positions that will be read next.
    pub(super) fn read<'p>(
        &mut self,
        position: &str,
        nominations: Option<&mut Nominations>,
        upcoming: impl FnOnce(usize) -> Vec<&'p str>,
    ) -> Option<(Listed, usize)> {
        let known = self.range.selection.search.as_ref().zip(nominations.as_ref());
        let is_ruled_out = known.is_some_and(|(search, known)| known.rule_out(search, position));
        if is_ruled_out || !self.range.covers(position) {
            return None;
        }

        let key = self.key_at(position)?;
        match self.fetch(&key, upcoming) {
            Found::InSummary(head) => Some(self.entry_of_head(position, head)),
            Found::Row(stored) => self.range.row_at(position, stored, nominations),
        }
    }

    fn key_at(&self, position: &str) -> Option<Key> {
        Key::new(&self.range.bucket, self.range.selection.key_of(position)).ok()
    }

    fn fetch<'p>(&mut self, key: &Key, upcoming: impl FnOnce(usize) -> Vec<&'p str>) -> Found<Head> {
        if self.prefetched == 0 {
            if let Some(found) = self.look_up(key, IoMode::NonBlocking) {
                return found;
            }

            let mut keys = vec![key.clone()];
            keys.extend(upcoming(PREFETCHED_ROWS - 1).into_iter().filter_map(|position| self.key_at(position)));
            prefetch(&*self.store.engine, keys.iter().map(Key::row), self.part);
            self.prefetched = keys.len();
        }

        self.prefetched -= 1;
        self.look_up(key, IoMode::Blocking).unwrap_or(Found::Row(Stored::Unknown(None)))
    }

    /// Returns the row or its head. It bypasses the cache of recent values, so that frequently read ones stay there.
    fn look_up(&self, key: &Key, mode: IoMode) -> Option<Found<Head>> {
        let store = self.store;
        let found = match self.part {
            RowPart::Whole => Found::Row(store.row(key, mode)?),
            RowPart::Head => store.summary_or_row(key, mode, |summary| store.head_for_request(key, summary))?,
        };

        match found {
            Found::InSummary(head) => Some(Found::InSummary(head)),
            Found::Row(row) => Some(Found::Row(store.stored_as(key, row))),
        }
    }

    fn entry_of_head(&mut self, position: &str, head: Head) -> (Listed, usize) {
        // The page must end at the same key as one that has the envelope.
        let mut envelope_bytes = 0;
        if self.range.includes_envelope_of(head.bytes) {
            self.unread.insert(position.to_owned(), head.digest);
            envelope_bytes = head.bytes;
        }

        entry(position, Some(head.object), None, envelope_bytes)
    }
}

impl ListRange {
    fn includes_envelope_of(&self, bytes: usize) -> bool {
        self.selection.with_values && bytes <= ENVELOPE_BYTES_MAX
    }

    /// What a page has of a stored row, and about its size there.
    pub(super) fn row_at(
        &self,
        position: &str,
        stored: Stored,
        nominations: Option<&mut Nominations>,
    ) -> Option<(Listed, usize)> {
        let selection = &self.selection;
        let found = match stored {
            Stored::Missing => return None,
            Stored::Found(envelope) => Object::decode(&envelope).ok().zip(Some(envelope)),
            Stored::Unknown(_) => None,
        };
        let Some((object, stored)) = found else { return Some(entry(position, None, None, 0)) };

        let (summary, field_bytes) = match &selection.search {
            None => (object.summary(), 0),
            Some(search) => {
                if nominations.is_some_and(|known| !known.confirm(search, &object, position, selection.order)) {
                    return None;
                }

                let reduced = search.reduce(object, selection.order);
                let field_bytes = if reduced.is_document() { stored.len() } else { reduced.values_bytes() };
                (reduced, field_bytes)
            }
        };

        let envelope = Some(stored).filter(|it| self.includes_envelope_of(it.len()));
        Some(entry(position, Some(summary), envelope, field_bytes))
    }
}

/// Returns the entry, and about its size in a page. `further_bytes` count besides its versions and its envelope.
fn entry(position: &str, summary: Option<Object>, envelope: Option<Bytes>, further_bytes: usize) -> (Listed, usize) {
    let versions = summary.as_ref().map_or(1, |summary| summary.siblings.len());
    let size = position.len() + SUMMARY_BYTES * versions + further_bytes + envelope.as_ref().map_or(0, Bytes::len);

    (Listed { key: position.to_owned(), summary, envelope }, size)
}
