//! The entries that change with a row.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::IndexId;
use crate::Key;
use crate::engine::{Batch, Keyspace, Write};
use crate::index::{IndexFields, Versions};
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

    fn entries(&self, object: Option<&Object>) -> BTreeSet<String> {
        object.map(|object| Versions::of(object, &self.fields).into_entries()).unwrap_or_default()
    }

    /// Adds the difference between the entries of two states. Unless `before` is known to have its entries, all those of `after`
    /// are written.
    pub(super) fn change(&self, key: &Key, [before, after]: [Option<&Object>; 2], is_known: bool, batch: &mut Batch) {
        let (old, new) = (self.entries(before), self.entries(after));
        let gone = old.difference(&new).map(|terms| (terms, None));
        let missing = new.iter().filter(|terms| !(is_known && self.is_complete && old.contains(*terms)));
        for (terms, value) in gone.chain(missing.map(|terms| (terms, Some(Bytes::new())))) {
            let entry = [&self.head, terms.as_bytes(), key.key().as_bytes()].concat();
            batch.push(Write { keyspace: Keyspace::Names, key: entry.into(), value });
        }
    }
}

/// One write of a key whose bucket has indexes.
pub(in crate::store) struct Indexing {
    indexes: Arc<[Maintained]>,
    /// The envelope that the write builds on.
    before: Cell<Option<Bytes>>,
}

impl Indexing {
    pub(super) fn new(indexes: Arc<[Maintained]>) -> Self {
        Self { indexes, before: Cell::default() }
    }

    /// Notes the stored envelope, which has been decoded.
    pub(in crate::store) fn builds_on(&self, envelope: &Bytes) {
        self.before.set(Some(envelope.clone()));
    }

    /// Returns the changed entries. `envelope` is empty if the row is removed. `is_known`: whether the stored row is
    /// sure to be the one that the entries belong to.
    pub(in crate::store) fn changes(self, key: &Key, envelope: &Bytes, is_known: bool) -> Batch {
        let before = self.before.into_inner().and_then(|before| Object::decode_verified(&before).ok());
        let after = Some(envelope).filter(|it| !it.is_empty()).and_then(|it| Object::decode_verified(it).ok());
        let mut batch = Batch::new();
        for index in &*self.indexes {
            index.change(key, [before.as_ref(), after.as_ref()], is_known, &mut batch);
        }
        batch
    }
}
