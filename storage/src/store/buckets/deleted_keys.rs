//! Finds the deleted keys of a bucket whose receipts are still needed to recognise a retry.
//!
//! A *conversion*, which changes a bucket's mode or N by copying its keys, has to copy these receipts too. No listing
//! shows deleted keys, so they are taken from the index of *dead* rows. That index names the rows without a value, in
//! all buckets, until they are reaped.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Key;
use crate::engine::Keyspace;
use crate::store::reclaim::reap::AFTER_ALL_TOKENS;
use crate::store::rows::index::{dead_row, row_of_dead};
use crate::store::rows::prefetch::prefetch;
use crate::store::{Buckets, RowPart, StoreError, StoredKey};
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
    /// Returns the next keys without a value whose last requests could still be retried at `at_us`, in µs since 1970. A
    /// key that cannot be read here is included, because other replicas may know it. Waits for the disk.
    pub fn deleted_keys(&self, bucket: &str, after: Option<&[u8]>, at_us: u64) -> Result<DeletedKeys, StoreError> {
        let store = self.core;
        // The index is in the order of the row keys, which begin with the key's token (hash). `dead_row` makes the key
        // of an entry from a row key, and `row_of_dead` does the reverse.
        let from = match after {
            // This is the smallest key after the row.
            Some(row) => dead_row(&[row, &[0]].concat()),
            None => dead_row(&[]),
        };
        let to = dead_row(&AFTER_ALL_TOKENS);

        let entries = store.engine.scan(Keyspace::Meta, &from, Some(&to), EXAMINED_MAX);
        let entries = entries.map_err(|error| store.counters.damaged_or(error))?;
        let dead_rows = Vec::from_iter(entries.iter().map(|(entry, _)| row_of_dead(entry)));
        let through = dead_rows.last().cloned();

        let mut keys = Vec::from_iter(dead_rows.into_iter().filter_map(|row| Key::from_row(row).ok()));
        keys.retain(|key| key.bucket() == bucket);

        // Load the rows into the page cache together, so that the reads below do not each wait for the disk.
        prefetch(&*store.engine, keys.iter().map(Key::row), RowPart::Whole);
        keys.retain(|key| match store.read_uncached(key) {
            StoredKey::Missing => false,
            StoredKey::Found(envelope) => Object::decode(&envelope).is_ok_and(|object| object.awaits_retry(at_us)),
            StoredKey::Unknown(_) => true,
        });

        Ok(DeletedKeys { rows: keys.iter().map(|key| key.row().clone()).collect(), through })
    }
}
