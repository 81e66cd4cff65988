//! Tells the watches of the writes and expiries on this disk.
//!
//! The server registers one [`WriteObserver`] with [`Store::observe`]. The store calls it for each write of a client.
//! Nothing is written at the moment when a value expires, so the server asks for expiries with
//! [`Store::report_expiries`].

use std::sync::Arc;

use bytes::Bytes;

use crate::Key;
use crate::engine::Keyspace;
use crate::store::rows::index::{expiry_row, row_expiring, time_of_expiry};
use crate::store::{RowPart, Store, StoreError, StoredKey};

/// The number of expiry times that are read at once.
const PAGE_ROWS: usize = 1_024;

/// Learns of all writes of objects, in the order in which they become visible to reads. Rows that are copied from
/// another replica to fill a partition, and values that expire, do not count as writes.
pub trait WriteObserver: Send + Sync {
    /// Called on the writer's thread before the write is acknowledged, with the row of the key and the new envelope.
    /// Reads show the write by then. Must not block, and must not write.
    fn written(&self, row: &Bytes, envelope: &Bytes);

    /// Whether the observer wants to be told of values that expire in this bucket.
    fn observes(&self, bucket: &str) -> bool;

    /// Called by [`Store::report_expiries`] with the envelope of a key that has a value which expired at this time.
    fn expired(&self, key: &Key, envelope: &Bytes, at_us: u64);
}

impl Store {
    /// Sets the observer of all further writes. A second call does nothing.
    pub fn observe(&self, observer: Arc<dyn WriteObserver>) {
        // An observer that is there already stays.
        let _ = self.core.writes.observer.set(observer);
    }

    /// Tells the observer of the values that expired after `since_us` and until `until_us`, in µs since 1970. The store
    /// remembers an expiry for at least a minute. Waits for the disk.
    pub fn report_expiries(&self, since_us: u64, until_us: u64) -> Result<(), StoreError> {
        let Some(observer) = self.core.writes.observer.get() else { return Ok(()) };

        // For each value with a TTL, the store keeps an entry whose key is the expiry time followed by the row key. So
        // a range of times is a range of entries.
        let mut from = expiry_row(since_us.saturating_add(1), &[]);
        let to = expiry_row(until_us.saturating_add(1), &[]);

        loop {
            let entries = self.core.engine.scan(Keyspace::Meta, &from, Some(&to), PAGE_ROWS)?;
            let Some((last, _)) = entries.last() else { return Ok(()) };
            // Appending a zero byte gives the smallest key after the last one.
            from = [last, &[0][..]].concat().into();

            let mut observed = Vec::new();
            for (entry, _) in &entries {
                if let Ok(key) = Key::from_row(row_expiring(entry))
                    && observer.observes(key.bucket())
                    && let Some(at_us) = time_of_expiry(entry)
                {
                    observed.push((key, at_us));
                }
            }

            // Load the rows together, so that the loop does not wait for the disk once for each key.
            self.prefetch(observed.iter().map(|(key, _)| key.row()), RowPart::Whole);
            for (key, at_us) in observed {
                if let StoredKey::Found(envelope) = self.core.read_uncached(&key) {
                    observer.expired(&key, &envelope, at_us);
                }
            }
        }
    }
}
