//! A set of partitions, stored as a bitmap. It selects the part of the ring that an operation covers, so that a scan
//! can cheaply test each key against it.

use crate::ids::{PartitionCount, PartitionId, Token};
use crate::key_group::KeyGroup;

/// The number of partitions that one word of the bitmap covers.
const WORD_BITS: u16 = 64;

/// A set of partitions, with one bit for each of the Q partitions. Looking up a token takes a few nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSet {
    /// Q, the number of partitions in the ring.
    of: PartitionCount,
    words: Vec<u64>,
}

impl PartitionSet {
    /// Creates an empty set.
    pub fn empty(of: PartitionCount) -> Self {
        Self { of, words: vec![0; word_count(of)] }
    }

    /// The partition that has the keys of a group, or all partitions if `group` is `None`.
    pub fn of_group(of: PartitionCount, group: Option<KeyGroup<'_>>) -> Self {
        let mut set = Self::empty(of);
        match group {
            Some(group) => set.insert(group.partition(of)),
            None => {
                for partition in of.all() {
                    set.insert(partition);
                }
            }
        }
        set
    }

    /// Q, the number of partitions in the ring.
    pub fn of(&self) -> PartitionCount {
        self.of
    }

    /// Adds a partition. A partition beyond Q is ignored.
    pub fn insert(&mut self, partition: PartitionId) {
        if partition.0 < self.of.get() {
            self.words[word_index(partition)] |= bit(partition);
        }
    }

    /// Removes a partition.
    pub fn remove(&mut self, partition: PartitionId) {
        if partition.0 < self.of.get() {
            self.words[word_index(partition)] &= !bit(partition);
        }
    }

    /// Whether the partition is in the set.
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.words.get(word_index(partition)).is_some_and(|word| word & bit(partition) != 0)
    }

    /// Whether the token's partition is in the set.
    pub fn covers(&self, token: Token) -> bool {
        self.contains(self.of.partition_of(token))
    }

    /// The number of partitions in the set.
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    /// The partitions in the set, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = PartitionId> + '_ {
        let non_empty_words = self.words.iter().zip(0_u16..).filter(|(word, _)| **word != 0);
        let candidates = non_empty_words.flat_map(|(_, index)| WORD_BITS * index..WORD_BITS * (index + 1));
        candidates.map(PartitionId).filter(|partition| self.contains(*partition))
    }

    /// The bits, 64 in a word, beginning with partition 0.
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Creates a set from its bits. Returns `None` if the number of words does not fit Q, or if a bit beyond Q is set.
    pub fn from_words(of: PartitionCount, words: Vec<u64>) -> Option<Self> {
        if words.len() != word_count(of) {
            return None;
        }

        // Q is a power of two, so there are unused bits only if Q is below 64, and they are all in the first word.
        let unused_bits = u64::MAX.checked_shl(of.get().into()).unwrap_or(0);
        if words.first()? & unused_bits != 0 {
            return None;
        }

        Some(Self { of, words })
    }
}

fn word_count(partitions: PartitionCount) -> usize {
    usize::from(partitions.get().div_ceil(WORD_BITS))
}

fn word_index(partition: PartitionId) -> usize {
    usize::from(partition.0 / WORD_BITS)
}

/// The partition's bit within its word.
fn bit(partition: PartitionId) -> u64 {
    1 << (partition.0 % WORD_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(q: u16, members: &[u16]) -> PartitionSet {
        let mut set = PartitionSet::empty(PartitionCount::new(q).unwrap());
        members.iter().for_each(|&partition| set.insert(PartitionId(partition)));
        set
    }

    #[test]
    fn what_was_put_in_is_in_and_nothing_else() {
        for q in [1, 2, 32, 64, 128, 16_384] {
            let last = q - 1;
            let mut some = set(q, &[0, last, q]);
            assert_eq!(some.len(), if q == 1 { 1 } else { 2 }, "{q}");
            assert!(some.contains(PartitionId(last)) && !some.contains(PartitionId(q)));
            assert!(some.covers(Token(0)) && some.covers(Token(u64::MAX)));
            assert_eq!(PartitionSet::from_words(some.of(), some.words().to_vec()).as_ref(), Some(&some));
            some.remove(PartitionId(0));
            some.remove(PartitionId(last));
            assert!(some.is_empty() && !some.covers(Token(0)));
        }
        assert_eq!(set(8, &[5, 1]).iter().collect::<Vec<_>>(), [PartitionId(1), PartitionId(5)]);
    }

    #[test]
    fn bits_that_are_no_set_are_refused() {
        let q = |q| PartitionCount::new(q).unwrap();
        assert_eq!(PartitionSet::from_words(q(8), vec![1 << 8]), None);
        assert_eq!(PartitionSet::from_words(q(8), vec![]), None);
        assert_eq!(PartitionSet::from_words(q(128), vec![1]), None);
        assert!(PartitionSet::from_words(q(64), vec![u64::MAX]).is_some());
    }
}
