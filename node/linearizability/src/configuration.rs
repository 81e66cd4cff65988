//! A point that an order of the operations can have reached.

use std::collections::HashMap;

use smallvec::SmallVec;

use crate::slots::Slots;
use crate::step::State;

/// Everything that the rest of the search depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Configuration {
    pub(crate) state: State,
    /// The open certain steps that have happened, by their slots.
    pub(crate) done: Slots,
    /// How many steps without an answer have happened.
    pub(crate) spent: Spent,
}

/// How many steps of each kind have happened that have no answer. Steps of one kind have the same guard and effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Spent(SmallVec<(u32, u32), 2>);

impl Spent {
    pub(crate) fn of(&self, kind: u32) -> u32 {
        self.0.iter().find(|(other, _)| *other == kind).map_or(0, |(_, count)| *count)
    }

    pub(crate) fn add(&mut self, kind: u32) {
        match self.0.binary_search_by_key(&kind, |(other, _)| *other) {
            Ok(index) => self.0[index].1 += 1,
            Err(index) => self.0.insert(index, (kind, 1)),
        }
    }

    fn is_within(&self, other: &Self) -> bool {
        self.0.iter().all(|(kind, count)| *count <= other.of(*kind))
    }
}

/// The configurations that were found, without those that are never better than another one.
#[derive(Default)]
pub(crate) struct Found(HashMap<(usize, State, Slots), SmallVec<Spent, 1>>);

impl Found {
    /// Returns false if an equal or a better configuration was found at the same event: one that differs only in that
    /// it has spent less.
    pub(crate) fn insert(&mut self, event: usize, new: &Configuration) -> bool {
        let known = self.0.entry((event, new.state, new.done.clone())).or_default();
        if known.iter().any(|spent| spent.is_within(&new.spent)) {
            return false;
        }
        known.retain(|spent| !new.spent.is_within(spent));
        known.push(new.spent.clone());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_spent_less_is_better() {
        let mut found = Found::default();
        let mut insert = |event, kinds: &[u32]| {
            let mut spent = Spent::default();
            kinds.iter().for_each(|kind| spent.add(*kind));
            found.insert(event, &Configuration { state: State::Absent, done: Slots::default(), spent })
        };
        assert!(insert(0, &[7, 7]) && insert(0, &[3, 7]));
        assert!(!insert(0, &[7, 7]) && !insert(0, &[7, 3, 7]));
        assert!(insert(0, &[7]) && !insert(0, &[3, 7]) && insert(0, &[3]));
        assert!(insert(1, &[7, 7]));
    }
}
