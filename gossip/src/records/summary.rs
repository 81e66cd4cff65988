//! The summary of a table: a few hashes by which two nodes find out where their tables differ, without sending the
//! rows. Gossip keeps one for the member table and one for the registry.
//!
//! The hash of a row's key assigns the row to a *bucket*, as in a hash table. These have nothing to do with the buckets
//! that hold clients' keys. A bucket's hash is the XOR of its rows' hashes, so a change costs the same in a table of
//! any size.

use xxhash_rust::xxh3::xxh3_64;

/// One hash for each bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BucketHashes(Vec<u64>);

impl BucketHashes {
    /// The summary of an empty table, with at most 256 buckets.
    pub(crate) fn new(buckets: usize) -> Self {
        Self(vec![0; buckets])
    }

    /// The bucket of the row with this key.
    pub(crate) fn bucket_of(&self, key: &[u8]) -> u8 {
        (xxh3_64(key) % self.0.len() as u64) as u8
    }

    /// Adds a row, or removes a row that was added: XOR is its own inverse.
    pub(crate) fn toggle(&mut self, key: &[u8], row_hash: u64) {
        let bucket = self.bucket_of(key);
        self.0[usize::from(bucket)] ^= row_hash;
    }

    /// One hash of the whole table.
    pub(crate) fn total(&self) -> u64 {
        let bytes: Vec<u8> = self.0.iter().flat_map(|hash| hash.to_le_bytes()).collect();
        xxh3_64(&bytes)
    }

    /// The hash of each bucket, to be sent to another node.
    pub(crate) fn hashes(&self) -> Vec<u64> {
        self.0.clone()
    }

    /// The buckets in which another table differs, given its [`hashes`](Self::hashes).
    pub(crate) fn differing(&self, their_hashes: &[u64]) -> Vec<u8> {
        // If the other table has a different number of buckets, all buckets count as different.
        let is_comparable = their_hashes.len() == self.0.len();

        let mut buckets = Vec::new();
        for (bucket, hash) in self.0.iter().enumerate() {
            if !is_comparable || their_hashes[bucket] != *hash {
                buckets.push(bucket as u8);
            }
        }
        buckets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_row_shows_in_its_bucket_only_and_is_forgotten_when_undone() {
        let mut one = BucketHashes::new(32);
        (0..100_u8).for_each(|row| one.toggle(&[row], u64::from(row) * 77));
        let mut two = one.clone();
        two.toggle(&[5], 5 * 77);
        two.toggle(&[5], 6 * 77);
        assert_eq!(one.differing(&two.hashes()), [one.bucket_of(&[5])]);
        assert_ne!(one.total(), two.total());
        two.toggle(&[5], 6 * 77);
        two.toggle(&[5], 5 * 77);
        assert_eq!((one.total(), one.differing(&two.hashes()).len()), (two.total(), 0));
        assert_eq!(one.differing(&[1, 2]).len(), 32);
    }
}
