//! Remembers which keys have large siblings, so that a request can reserve its memory before it loads anything. This
//! file also holds the limit on the size of a key's siblings.
//!
//! The sizes come from this node's own rows and from the responses of other nodes. Every request looks them up, so they
//! are in a hash table of fixed size that takes no lock. It gives only an estimate, because a key can displace another
//! one. A read that finds more than it has reserved starts again.
//!
//! There are two thresholds. Siblings above 64 KiB count in the node's memory budget, and only their sizes are in the
//! table. A key is reported to operators at a much higher size, `SiblingLimits::large_key_bytes`.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use xxhash_rust::xxh3::xxh3_64;

use crate::Key;
use crate::store::Store;
use crate::versions::{LARGE_ROW_BYTES, counted_siblings_bytes};

const SLOTS: usize = 1_024;
/// The low half of a slot has the size. An empty slot is 0.
const SIZE_BITS: u64 = u32::MAX as u64;
/// The high half is the *tag*: a part of the key's hash, which tells apart the keys that share the slot.
const TAG_BITS: u64 = !SIZE_BITS;

/// The sizes of the large siblings that this node has seen lately, by key.
pub struct SiblingSizes {
    slots: Box<[AtomicU64]>,
}

impl Default for SiblingSizes {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl SiblingSizes {
    /// The size of the key's siblings in bytes, if they were [large](crate::versions::COUNTED_SIBLINGS_BYTES) when last
    /// seen.
    pub fn get(&self, key: &Key) -> Option<usize> {
        let (slot, tag) = self.slot_of(key);
        let entry = slot.load(Ordering::Relaxed);
        if entry == 0 || entry & TAG_BITS != tag {
            return None;
        }
        Some((entry & SIZE_BITS) as usize)
    }

    /// Notes the size of the key's siblings. `None`: it has none, or they are small.
    pub fn note(&self, key: &Key, bytes: Option<usize>) {
        let (slot, tag) = self.slot_of(key);
        if let Some(bytes) = bytes {
            let size = SIZE_BITS.min(bytes as u64);
            slot.store(tag | size, Ordering::Relaxed);
        } else if slot.load(Ordering::Relaxed) & TAG_BITS == tag {
            // A small key clears only its own entry, so that it does not displace a large one.
            slot.store(0, Ordering::Relaxed);
        }
    }

    /// The key's slot and its tag. The key's token is not used as the hash, because all keys of a group share it.
    fn slot_of(&self, key: &Key) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key.row());
        (&self.slots[hash as usize % SLOTS], hash & TAG_BITS)
    }
}

/// The limit for the siblings of a key, and the sizes of the large ones that this node has met.
pub(in crate::store) struct SiblingLimits {
    sizes: SiblingSizes,
    /// The size of a key's values up to which clients may add siblings.
    bytes_max: AtomicUsize,
}

impl SiblingLimits {
    pub(in crate::store) fn unlimited() -> Self {
        Self { sizes: SiblingSizes::default(), bytes_max: AtomicUsize::new(usize::MAX) }
    }

    pub(in crate::store) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Whether the key's siblings were large when last seen.
    pub(in crate::store) fn were_large(&self, key: &Key) -> bool {
        self.sizes.get(key).is_some()
    }

    /// The size from which a key is reported to operators as large: half of the limit. A single value is at most half
    /// of the limit too, so a key is always reported before one more sibling would exceed the limit.
    pub(in crate::store) fn large_key_bytes(&self) -> usize {
        self.bytes_max().min(LARGE_ROW_BYTES) / 2
    }

    /// Notes the size of a row that is written or read. Returns whether it is large enough to be reported to operators.
    pub(in crate::store) fn note_row(&self, key: &Key, envelope: &[u8]) -> bool {
        // `None` unless the row has siblings and is above 64 KiB. `LARGE_ROW_BYTES` is 64 MiB.
        let siblings_bytes = counted_siblings_bytes(envelope);
        self.sizes.note(key, siblings_bytes);

        envelope.len() > LARGE_ROW_BYTES || siblings_bytes.is_some_and(|bytes| bytes > self.large_key_bytes())
    }
}

impl Store {
    /// The sizes of large siblings that this node has met lately.
    pub fn sibling_sizes(&self) -> &SiblingSizes {
        &self.core.siblings.sizes
    }

    /// Lets clients add siblings only up to this size of a key's values. Merges and restores can exceed it.
    pub fn limit_siblings(&self, bytes: usize) {
        self.core.siblings.bytes_max.store(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_keys_neither_displace_a_large_one_nor_get_its_size() {
        let (sizes, large) = (SiblingSizes::default(), Key::new("b", "large").unwrap());
        sizes.note(&large, Some(5 << 20));
        for number in 0..10 * SLOTS {
            let small = Key::new("b", &number.to_string()).unwrap();
            assert_eq!(sizes.get(&small), None);
            sizes.note(&small, None);
        }
        assert_eq!(sizes.get(&large), Some(5 << 20));

        sizes.note(&large, None);
        assert_eq!(sizes.get(&large), None);
    }
}
