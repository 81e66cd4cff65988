//! A set of small numbers.

use smallvec::SmallVec;

/// A set of slots. Two sets with the same slots are equal: the last word is never 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Slots(SmallVec<u64, 2>);

impl Slots {
    pub(crate) fn contains(&self, slot: usize) -> bool {
        self.0.get(slot / 64).is_some_and(|word| word & (1 << (slot % 64)) != 0)
    }

    pub(crate) fn insert(&mut self, slot: usize) {
        if self.0.len() <= slot / 64 {
            self.0.resize(slot / 64 + 1, 0);
        }
        self.0[slot / 64] |= 1 << (slot % 64);
    }

    pub(crate) fn remove(&mut self, slot: usize) {
        if let Some(word) = self.0.get_mut(slot / 64) {
            *word &= !(1 << (slot % 64));
        }
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }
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
