//! The entries that change with a row.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::IndexId;
use crate::Key;
use crate::engine::{Batch, Keyspace, Write};
use crate::index::{IndexFields, Neighbours, Versions};
use crate::versions::Object;

/// An index whose entries follow the writes.
pub(super) struct Maintained {
    fields: IndexFields,
    head: Vec<u8>,
    /// Whether every row has its entries already.
    is_complete: bool,
}

impl Maintained {
    pub(super) fn new(id: &IndexId, is_complete: bool) -> Self {
        Self { fields: id.fields.clone(), head: id.head(), is_complete }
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

    /// Returns the changed entries. `envelope` is empty if the row is removed. `is_known`: whether the stored row is
    /// sure to be the one that the entries belong to.
    pub(in crate::store) fn changes(self, key: &Key, envelope: &Bytes, is_known: bool) -> Batch {
        let before = self.before.take().and_then(|before| Object::decode_verified(&before).ok());
        let after = Some(envelope).filter(|it| !it.is_empty()).and_then(|it| Object::decode_verified(it).ok());
        self.between(key, [before.as_ref(), after.as_ref()], is_known)
    }

    /// The changed entries of all indexes, if the row goes from one object to the other. Unless the first
    /// `is_known` to have its entries, all those of the second are written.
    pub(in crate::store) fn between(&self, key: &Key, objects: [Option<&Object>; 2], is_known: bool) -> Batch {
        let fields: SmallVec<[_; 2]> = self.indexes.iter().map(|index| &index.fields).collect();
        let (nothing, mut batch) = (Object::default(), Batch::new());
        let [old, new] = objects.map(|object| Versions::of_each(object.unwrap_or(&nothing), &fields));
        for (index, (old, new)) in self.indexes.iter().zip(old.iter().zip(&new)) {
            let (old, new) = (old.entries(), new.entries());
            let group = IndexId::part_of(key.group().filter(|_| index.fields.is_grouped()));
            let is_stored = |terms, neighbours| is_known && index.is_complete && old.get(terms) == Some(neighbours);
            let gone = old.keys().filter(|terms| !new.contains_key(*terms)).map(|terms| (terms, None));
            let missing = new.iter().filter(|(terms, neighbours)| !is_stored(*terms, *neighbours));
            for (terms, value) in gone.chain(missing.map(|(terms, it)| (terms, Some(self.value(*it))))) {
                let entry = [&index.head[..], &group, terms.as_bytes(), key.key().as_bytes()].concat();
                batch.push(Write { keyspace: Keyspace::Names, key: entry.into(), value });
            }
        }
        batch
    }

    /// An entry whose neighbours change is written again even if it gets no value, because an earlier start may have given it one.
    fn value(&self, neighbours: Neighbours) -> Bytes {
        if self.is_lean { neighbours.encode().into() } else { Bytes::new() }
    }
}
