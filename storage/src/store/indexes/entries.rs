//! The entries that change with a row.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::IndexId;
use super::departures::{Departure, IndexHead};
use crate::Key;
use crate::engine::{Batch, Keyspace, Write};
use crate::index::{IndexFields, Neighbours, Versions};
use crate::versions::Object;

/// An index whose entries follow the writes.
pub(super) struct Maintained {
    fields: IndexFields,
    head: IndexHead,
    /// Whether every row has its entries already.
    is_complete: bool,
}

impl Maintained {
    pub(super) fn new(id: &IndexId, is_complete: bool) -> Self {
        Self { fields: id.fields.clone(), head: id.head().into(), is_complete }
    }
}

/// One write of a key whose bucket has indexes.
pub(in crate::store) struct Indexing {
    indexes: Arc<[Maintained]>,
    /// See [`LocalIndexes::are_lean`](super::LocalIndexes::are_lean).
    is_lean: bool,
    /// The envelope that the write builds on.
    before: Cell<Option<Bytes>>,
}

impl Indexing {
    pub(super) fn new(indexes: Arc<[Maintained]>, is_lean: bool) -> Self {
        Self { indexes, is_lean, before: Cell::default() }
    }

    /// Notes the stored envelope, which has been decoded.
    pub(in crate::store) fn builds_on(&self, envelope: &Bytes) {
        self.before.set(Some(envelope.clone()));
    }

    /// Returns the changed entries, and the departures. `envelope` is empty if the row is removed. `is_known`: whether the stored row
    /// is sure to be the one that the entries belong to.
    pub(in crate::store) fn changes(self, key: &Key, envelope: &Bytes, is_known: bool) -> (Batch, Vec<Arc<Departure>>) {
        let before = self.before.take().and_then(|before| Object::decode_verified(&before).ok());
        let after = Some(envelope).filter(|it| !it.is_empty()).and_then(|it| Object::decode_verified(it).ok());
        let old = self.versions_of(before.as_ref());
        let new = self.versions_of(after.as_ref());

        let batch = self.changed_entries(key, &old, &new, is_known);

        let mut departures = Vec::new();
        for ((index, old), new) in self.indexes.iter().zip(old).zip(&new) {
            // All old entries count, also those that stay: a new item in an array can take the position from one of them.
            // A key that enters or leaves the index does not match throughout any query that is running.
            if old != *new && !old.is_empty() && !new.is_empty() {
                departures.push(Arc::new(Departure {
                    index: index.head.clone(),
                    key: key.key().into(),
                    versions: old,
                }));
            }
        }
        (batch, departures)
    }

    /// The changed entries of all indexes, if the row goes from one object to the other. Unless the first
    /// `is_known` to have its entries, all those of the second are written.
    pub(in crate::store) fn between(&self, key: &Key, objects: [Option<&Object>; 2], is_known: bool) -> Batch {
        let [old, new] = objects.map(|object| self.versions_of(object));
        self.changed_entries(key, &old, &new, is_known)
    }

    /// The versions of an object in each index.
    fn versions_of(&self, object: Option<&Object>) -> SmallVec<Versions, 1> {
        let fields: SmallVec<_, 2> = self.indexes.iter().map(|index| &index.fields).collect();
        Versions::of_each(object.unwrap_or(&Object::default()), &fields)
    }

    fn changed_entries(&self, key: &Key, old: &[Versions], new: &[Versions], is_known: bool) -> Batch {
        let mut batch = Batch::new();
        for (index, (old, new)) in self.indexes.iter().zip(old.iter().zip(new)) {
            let old = old.entries();
            let new = new.entries();

            let group = IndexId::part_of(key.group().filter(|_| index.fields.is_grouped()));
            let mut write = |terms: &str, value| {
                let entry = [&index.head[..], &group, terms.as_bytes(), key.key().as_bytes()].concat();
                batch.push(Write { keyspace: Keyspace::Names, key: entry.into(), value });
            };

            for terms in old.keys() {
                if !new.contains_key(terms) {
                    write(terms, None);
                }
            }
            for (terms, neighbours) in &new {
                let is_stored = is_known && index.is_complete && old.get(terms) == Some(neighbours);
                if !is_stored {
                    write(terms, Some(self.value(*neighbours)));
                }
            }
        }
        batch
    }

    /// An entry whose neighbours change is written again even if it gets no value, because an earlier start may have given it one.
    fn value(&self, neighbours: Neighbours) -> Bytes {
        if self.is_lean { neighbours.encode().into() } else { Bytes::new() }
    }
}
