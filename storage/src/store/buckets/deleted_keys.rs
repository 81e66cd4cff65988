//! Finds the deleted keys of a bucket that still recognise a retry. No listing has them, because they have no name.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::engine::Keyspace;
use crate::store::rows::index::{dead_row, row_of_dead};
use crate::store::rows::prefetch::prefetch;
use crate::store::{Buckets, RowPart, StoreError, Stored};
use crate::versions::Object;

/// The number of dead rows, of all buckets, that one page covers.
const EXAMINED_MAX: usize = 1_000;

/// A page of deleted keys. This is a wire format (postcard).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedKeys {
    /// Their [rows](Key::row), in order.
    pub rows: Vec<Bytes>,
    /// The row after which the next page begins. `None` if this page is the last.
    pub through: Option<Bytes>,
}

impl Buckets<'_> {
    /// Returns the next keys without a value that had a receipt within its window at this time, in µs since 1970. A key that
    /// cannot be read here is included, because other replicas may know it. Waits for the disk.
    pub fn deleted_keys(&self, bucket: &str, after: Option<&[u8]>, at_us: u64) -> Result<DeletedKeys, StoreError> {
        let store = self.core;
        let from = dead_row(&after.map_or_else(Vec::new, |row| [row, &[0]].concat()));
        // This is above every token.
        let to = dead_row(&[u8::MAX; 9]);

        let entries = store.engine.scan(Keyspace::Meta, &from, Some(&to), EXAMINED_MAX);
        let entries = entries.map_err(|error| store.counters.damaged_or(error))?;
        let dead = Vec::from_iter(entries.iter().map(|(entry, _)| row_of_dead(entry)));
        let through = dead.last().cloned();

        let mut keys = Vec::from_iter(dead.into_iter().filter_map(|row| Key::from_row(row).ok()));
        keys.retain(|key| key.bucket() == bucket);

        prefetch(&*store.engine, keys.iter().map(Key::row), RowPart::Whole);
        keys.retain(|key| match store.read_uncached(key) {
            Stored::Missing => false,
            Stored::Found(envelope) => Object::decode(&envelope).is_ok_and(|object| object.awaits_retry(at_us)),
            Stored::Unknown(_) => true,
        });

        Ok(DeletedKeys { rows: keys.iter().map(|key| key.row().clone()).collect(), through })
    }
}
