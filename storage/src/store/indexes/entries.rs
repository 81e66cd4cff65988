//! Computes which entries of secondary indexes a write adds and removes.
//!
//! An *entry* is an engine row whose key consists of the index's prefix, the encoded values of the indexed fields (the
//! *terms*) and the object's key. An object can have several entries in one index, because of siblings and arrays.
//! `Versions` holds the terms of all versions of one object in one index.
//!
//! A write creates an [`Indexing`], shows it the old row (`builds_on`), and then the new one (`changes`). The
//! difference between their entries goes into the same batch as the object's row. For example, with an index on `tags`,
//! the key `k` changes from `[2, 5]` to `[5, 7]`:
//!
//! ```text
//! (2, k)   is removed
//! (5, k)   is written again, because its neighbours have changed
//! (7, k)   is added
//! ```
//!
//! An entry's value names its *neighbours*, the previous and the next entry of the same version. A query must return
//! `k` only once, and can thus skip all entries but the first in its range.
//!
//! A key that moves within an index could pass a running query in the opposite direction, and be missed. So the write
//! also returns the key's old entries as a *departure*, which the store keeps in memory for such queries.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::IndexId;
use super::departures::{Departure, IndexPrefix};
use super::progress::Phase;
use crate::Key;
use crate::engine::{Batch, Keyspace, Write};
use crate::index::{IndexFields, Neighbours, Versions};
use crate::versions::Object;

/// An index that writes keep up to date.
pub(super) struct MaintainedIndex {
    fields: IndexFields,
    prefix: IndexPrefix,
    /// Whether the build has finished, so that every object already has its entries.
    is_complete: bool,
}

impl MaintainedIndex {
    pub(super) fn new(id: &IndexId, phase: Phase) -> Self {
        Self { fields: id.fields.clone(), prefix: id.prefix().into(), is_complete: phase == Phase::Ready }
    }
}

/// The index updates for one write of a key whose bucket has indexes.
pub(in crate::store) struct Indexing {
    indexes: Arc<[MaintainedIndex]>,
    /// Whether entries store their neighbours, which they do only from a certain cluster version on. Otherwise an
    /// entry's value is empty.
    is_lean: bool,
    /// The stored envelope that the write replaces.
    before: Cell<Option<Bytes>>,
}

impl Indexing {
    pub(super) fn new(indexes: Arc<[MaintainedIndex]>, is_lean: bool) -> Self {
        Self { indexes, is_lean, before: Cell::default() }
    }

    /// Notes the stored envelope that the write replaces. The caller must have verified it by decoding it.
    pub(in crate::store) fn builds_on(&self, envelope: &Bytes) {
        self.before.set(Some(envelope.clone()));
    }

    /// Returns the changes to the entries when the key's row becomes `envelope`, which is empty if the row is removed.
    /// Also returns the [`Departure`]s, from which running queries learn that the key has moved within an index.
    ///
    /// `has_old_entries` says whether the old row is sure to have its entries. An expired document, for example, may
    /// have lost them. If it is false, unchanged entries are written too.
    pub(in crate::store) fn changes(
        self,
        key: &Key,
        envelope: &Bytes,
        has_old_entries: bool,
    ) -> (Batch, Vec<Arc<Departure>>) {
        let before = self.before.take().and_then(|before| Object::decode_verified(&before).ok());
        let after = if envelope.is_empty() { None } else { Object::decode_verified(envelope).ok() };
        let old = self.versions_of(before.as_ref());
        let new = self.versions_of(after.as_ref());

        let batch = self.changed_entries(key, &old, &new, has_old_entries);

        let mut departures = Vec::new();
        for ((index, old), new) in self.indexes.iter().zip(old).zip(&new) {
            // A key that enters or leaves the index needs no departure. A query only has to find the keys that match
            // for its whole duration.
            let has_moved = old != *new && !old.is_empty() && !new.is_empty();
            if has_moved {
                // The departure has all old entries, even those that stay, because a query returns a key only at its
                // first entry in the range. Say `[5]` becomes `[2, 5]` after an ascending query has passed 2. The query
                // would skip the entry 5, which is no longer the first.
                let departure = Departure { index: index.prefix.clone(), key: key.key().into(), versions: old };
                departures.push(Arc::new(departure));
            }
        }
        (batch, departures)
    }

    /// Returns the changes to the entries of all indexes when a key goes from the first object to the second.
    ///
    /// `has_old_entries` says whether the first object's entries are sure to be stored. If not, all entries of the
    /// second object are written, including those that the two have in common.
    pub(in crate::store) fn between(&self, key: &Key, objects: [Option<&Object>; 2], has_old_entries: bool) -> Batch {
        let [old, new] = objects.map(|object| self.versions_of(object));
        self.changed_entries(key, &old, &new, has_old_entries)
    }

    /// What the versions of an object have in each index, in the order of `self.indexes`.
    fn versions_of(&self, object: Option<&Object>) -> SmallVec<Versions, 1> {
        let fields: SmallVec<_, 2> = self.indexes.iter().map(|index| &index.fields).collect();
        Versions::of_each(object.unwrap_or(&Object::default()), &fields)
    }

    /// The writes that turn the entries of `old` into those of `new`. Both have one item for each index.
    fn changed_entries(&self, key: &Key, old: &[Versions], new: &[Versions], has_old_entries: bool) -> Batch {
        let mut batch = Batch::new();
        for (index, (old, new)) in self.indexes.iter().zip(old.iter().zip(new)) {
            // These map the terms of each entry to its neighbours.
            let old = old.entries();
            let new = new.entries();

            // In a grouped index, the entries of each group of keys are stored together.
            let group = key.group().filter(|_| index.fields.is_grouped());
            let group_prefix = IndexId::group_prefix(group);
            let entry_row = |terms: &str| -> Bytes {
                [&index.prefix[..], &group_prefix, terms.as_bytes(), key.key().as_bytes()].concat().into()
            };

            for terms in old.keys() {
                if !new.contains_key(terms) {
                    batch.push(Write { keyspace: Keyspace::Names, key: entry_row(terms), value: None });
                }
            }

            for (terms, neighbours) in &new {
                // Skip an entry only if it is sure to be stored with the same neighbours. The neighbours are compared
                // even without `is_lean`, because an earlier process may have stored them.
                let is_stored = has_old_entries && index.is_complete && old.get(terms) == Some(neighbours);
                if !is_stored {
                    let value = Some(self.entry_value(*neighbours));
                    batch.push(Write { keyspace: Keyspace::Names, key: entry_row(terms), value });
                }
            }
        }
        batch
    }

    fn entry_value(&self, neighbours: Neighbours) -> Bytes {
        if self.is_lean { neighbours.encode().into() } else { Bytes::new() }
    }
}
