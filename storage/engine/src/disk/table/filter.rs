//! A bloom filter over the keys of a table (Bloom, 1970). All bits of a key are in one cache line (Putze, Sanders and
//! Singler, 2007), and double hashing selects them (Kirsch and Mitzenmacher, 2006).

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// With ten bits per key, about one in 70 lookups of an absent key is a false positive.
const BITS_PER_KEY: usize = 10;
const PROBES: usize = 6;
/// Size of a cache line of the processor.
const LINE_BYTES: usize = 64;
const LINE_BITS: u32 = 512;

/// The hash of a key, computed once for all tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::disk) struct KeyHash(u64);

impl KeyHash {
    pub(in crate::disk) fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key))
    }

    /// Returns the line of this key among `lines`, from the upper half of the hash.
    fn line(self, lines: usize) -> usize {
        let line = (u128::from(self.0) * lines as u128) >> u64::BITS;
        usize::try_from(line).expect("invariant: below the number of lines")
    }

    /// Returns the bits within the line, from the lower half of the hash.
    fn bits(self) -> impl Iterator<Item = usize> {
        let (first, step) = ((self.0 as u32) & 0xFFFF, ((self.0 as u32) >> 16) | 1);
        (0..PROBES as u32).map(move |probe| (first.wrapping_add(probe.wrapping_mul(step)) % LINE_BITS) as usize)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Filter(Bytes);

impl Filter {
    /// Builds the filter of a table with these keys.
    pub(super) fn build(keys: &[KeyHash]) -> Vec<u8> {
        let lines = (keys.len() * BITS_PER_KEY).div_ceil(LINE_BITS as usize).max(1);
        let mut bits = vec![0; lines * LINE_BYTES];
        for key in keys {
            let line = &mut bits[key.line(lines) * LINE_BYTES..][..LINE_BYTES];
            key.bits().for_each(|bit| line[bit / 8] |= 1 << (bit % 8));
        }
        bits
    }

    /// Wraps the bytes that [`build`](Self::build) returned. `None` if they are not whole lines.
    pub(super) fn of(bits: Bytes) -> Option<Self> {
        (!bits.is_empty() && bits.len().is_multiple_of(LINE_BYTES)).then_some(Self(bits))
    }

    /// Returns false if the table does not have the key.
    pub(super) fn may_have(&self, key: KeyHash) -> bool {
        let line = &self.0[key.line(self.0.len() / LINE_BYTES) * LINE_BYTES..][..LINE_BYTES];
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
