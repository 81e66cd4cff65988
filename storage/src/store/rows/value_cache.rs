//! A cache of recently written or read envelopes. A hit is one hash look-up instead of a search through memtables and
//! tables. It needs no checksum, because that was verified when the envelope was added.
//!
//! The cache never returns a value that the engine would not return. A write is added when it is published. A value
//! that was read is added only if no write of its stripe was queued during the read (`Stripes::if_unchanged`), because
//! it could otherwise replace a newer value.
//!
//! A write is *published* once the engine returns it to readers. A *stripe* is a set of keys that share a write lock.
//! The callers keep the two rules above; this file is only the table.

use std::hash::{BuildHasher, Hasher};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

/// The cost of an entry in addition to its bytes: two handles, two reference counts, its place in the table, and the
/// rounding of the allocator. Measured with values of 100 bytes.
const ENTRY_BYTES: u64 = 256;
/// The expected size of an entry, which determines the size of the table.
const EXPECTED_BYTES: u64 = 512;

/// The envelopes of recently used rows, by row key.
pub(in crate::store) struct ValueCache {
    /// `None` if the cache has no memory.
    rows: Option<Cache<Bytes, Bytes, EntryWeight, TokenHash>>,
}

impl ValueCache {
    pub(in crate::store) fn new(bytes_max: u64) -> Self {
        if bytes_max == 0 {
            return Self { rows: None };
        }

        let expected_entries = usize::try_from(bytes_max / EXPECTED_BYTES).unwrap_or(usize::MAX);
        let lifecycle = quick_cache::sync::DefaultLifecycle::default();
        Self { rows: Some(Cache::with(expected_entries, bytes_max, EntryWeight, TokenHash, lifecycle)) }
    }

    /// Returns a published envelope whose checksum was verified.
    pub(in crate::store) fn get(&self, row: &[u8]) -> Option<Bytes> {
        self.rows.as_ref()?.get(row)
    }

    /// Adds an envelope. `row` and `envelope` must not be slices of larger buffers, which they would keep in memory.
    pub(in crate::store) fn put(&self, row: Bytes, envelope: Bytes) {
        if let Some(rows) = &self.rows {
            rows.insert(row, envelope);
        }
    }

    pub(in crate::store) fn forget(&self, row: &[u8]) {
        if let Some(rows) = &self.rows {
            rows.remove(row);
        }
    }

    /// Removes all entries after the engine has lost rows.
    pub(in crate::store) fn clear(&self) {
        if let Some(rows) = &self.rows {
            rows.clear();
        }
    }

    /// Returns true if [`put`](Self::put) has any effect.
    pub(in crate::store) fn is_enabled(&self) -> bool {
        self.rows.is_some()
    }
}

/// Tells the cache how much memory an entry takes.
#[derive(Clone)]
struct EntryWeight;

impl Weighter<Bytes, Bytes> for EntryWeight {
    fn weight(&self, row: &Bytes, envelope: &Bytes) -> u64 {
        ENTRY_BYTES + (row.len() + envelope.len()) as u64
    }
}

/// Hashes a row key by its token, which already is a hash.
#[derive(Clone)]
struct TokenHash;

impl BuildHasher for TokenHash {
    type Hasher = TokenHasher;

    fn build_hasher(&self) -> TokenHasher {
        TokenHasher(0)
    }
}

/// Takes the token from the first bytes of a row key, and swaps its two halves.
struct TokenHasher(u64);

impl Hasher for TokenHasher {
    fn write(&mut self, bytes: &[u8]) {
        if let Some(token) = bytes.first_chunk() {
            self.0 = u64::from_be_bytes(*token).rotate_left(u64::BITS / 2);
        }
    }

    /// Ignores the length of the slice, which is written before its bytes.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(n: u64) -> Bytes {
        let token = n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        [&token[..], b"fruit\0", n.to_string().as_bytes()].concat().into()
    }

    #[test]
    fn the_last_envelope_of_a_row_is_found() {
        let recent = ValueCache::new(1 << 20);
        for round in 0..3_u8 {
            for n in 0..100 {
                recent.put(row(n), Bytes::copy_from_slice(&[round; 20]));
            }
        }
        assert!((0..100).all(|n| recent.get(&row(n)).is_some_and(|found| found[..] == [2; 20])));
        assert_eq!(recent.get(&row(100)), None);
    }

    #[test]
    fn it_stays_within_its_memory() {
        let recent = ValueCache::new(1 << 20);
        let envelope = Bytes::from(vec![0; 1 << 10]);
        (0..10_000).for_each(|n| recent.put(row(n), envelope.clone()));
        let held = (0..10_000).filter(|&n| recent.get(&row(n)).is_some()).count();
        assert!((400..1_024).contains(&held), "{held}");
    }

    #[test]
    fn without_memory_it_holds_nothing() {
        let recent = ValueCache::new(0);
        recent.put(row(1), Bytes::new());
        assert_eq!((recent.get(&row(1)), recent.is_enabled()), (None, false));
    }
}
