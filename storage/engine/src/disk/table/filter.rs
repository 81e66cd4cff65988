//! A Bloom filter over the keys of a table (Bloom, 1970). It is kept in memory, and lets a lookup skip most tables that
//! do not have its key.
//!
//! The filter is divided into *lines* of the size of a CPU cache line. All bits of a key are in one line (Putze,
//! Sanders and Singler, 2007), and double hashing selects them (Kirsch and Mitzenmacher, 2006).

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// With ten bits per key, about one in 70 lookups of an absent key is a false positive.
const BITS_PER_KEY: usize = 10;
/// The number of bits that each key sets.
const PROBES: u32 = 6;
const LINE_BYTES: usize = 64;
const LINE_BITS: u32 = 512;

/// The hash of a key, computed once for all tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) struct KeyHash(u64);

impl KeyHash {
    pub(in crate::disk) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }

    /// Returns the bytes of the key's line, in a filter with this many lines. The upper bits of the hash choose it.
    fn line(self, lines: usize) -> Range<usize> {
        // This scales the hash to `0..lines` without a division.
        let line = (u128::from(self.0) * lines as u128) >> u64::BITS;
        let line = usize::try_from(line).expect("invariant: below the number of lines");

        let start = line * LINE_BYTES;
        start..start + LINE_BYTES
    }

    /// Returns the key's bits within its line. The lower half of the hash chooses them.
    fn bits(self) -> impl Iterator<Item = usize> {
        let lower_half = self.0 as u32;
        let first = lower_half & 0xFFFF;

        // The length of a line is a power of two, so an odd step never reaches the same bit twice.
        let step = (lower_half >> 16) | 1;
        (0..PROBES).map(move |probe| (first.wrapping_add(probe.wrapping_mul(step)) % LINE_BITS) as usize)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Filter(Bytes);

impl Filter {
    /// Returns the bytes of the filter for a table with these keys.
    pub(super) fn build(keys: &[KeyHash]) -> Vec<u8> {
        let lines = (keys.len() * BITS_PER_KEY).div_ceil(LINE_BITS as usize).max(1);
        let mut bytes = vec![0; lines * LINE_BYTES];

        for key in keys {
            let line = &mut bytes[key.line(lines)];
            for bit in key.bits() {
                line[bit / 8] |= 1 << (bit % 8);
            }
        }
        bytes
    }

    /// Wraps the bytes that [`build`](Self::build) returned. Returns `None` if they are not whole lines.
    pub(super) fn of(bytes: Bytes) -> Option<Self> {
        if bytes.is_empty() || !bytes.len().is_multiple_of(LINE_BYTES) {
            return None;
        }
        Some(Self(bytes))
    }

    /// Returns false only if the table does not have the key.
    pub(super) fn may_have(&self, key: KeyHash) -> bool {
        let lines = self.0.len() / LINE_BYTES;
        let line = &self.0[key.line(lines)];
        key.bits().all(|bit| line[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_found_and_few_others_are() {
        for count in [1_u32, 100, 50_000] {
            let hash = |number: u32| KeyHash::of(&number.to_le_bytes());
            let filter = Filter::of(Filter::build(&(0..count).map(hash).collect::<Vec<_>>()).into()).unwrap();
            assert!((0..count).all(|number| filter.may_have(hash(number))));
            let wrong = (count..count + 100_000).filter(|&number| filter.may_have(hash(number))).count();
            assert!(wrong < 2_500, "{wrong} false positives in 100,000 lookups, {count} keys in the filter");
        }
    }

    #[test]
    fn a_table_without_rows_has_a_filter() {
        assert!(!Filter::of(Filter::build(&[]).into()).unwrap().may_have(KeyHash::of(b"a")));
    }
}
