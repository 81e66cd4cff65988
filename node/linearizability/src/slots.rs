//! A bit set in which the search for a linearizable order records which of the operations in progress (*steps*) it has
//! already placed in the order.
//!
//! A *slot* is a small number that a step holds from its begin to its end, and that later steps reuse. The set
//! therefore grows with the number of concurrent operations, not with the length of the history.

use smallvec::SmallVec;

const WORD_BITS: usize = u64::BITS as usize;

/// A set of slots. Its last word is never 0, so two sets with the same slots are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Slots(SmallVec<u64, 2>);

impl Slots {
    pub(crate) fn contains(&self, slot: usize) -> bool {
        self.0.get(slot / WORD_BITS).is_some_and(|word| word & mask(slot) != 0)
    }

    pub(crate) fn insert(&mut self, slot: usize) {
        let index = slot / WORD_BITS;
        if self.0.len() <= index {
            self.0.resize(index + 1, 0);
        }

        self.0[index] |= mask(slot);
    }

    pub(crate) fn remove(&mut self, slot: usize) {
        if let Some(word) = self.0.get_mut(slot / WORD_BITS) {
            *word &= !mask(slot);
        }

        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }
}

/// Returns the bit of a slot within its word.
fn mask(slot: usize) -> u64 {
    1 << (slot % WORD_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_with_the_same_slots_are_equal() {
        let mut slots = Slots::default();
        for slot in [3, 64, 700] {
            assert!(!slots.contains(slot));
            slots.insert(slot);
            assert!(slots.contains(slot));
        }
        slots.remove(700);
        slots.remove(701);
        slots.remove(64);
        let mut other = Slots::default();
        other.insert(3);
        assert_eq!(slots, other);
    }
}
