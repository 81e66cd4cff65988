//! The configurations of the search for a linearizable order, and the set of those that it has visited.
//!
//! The search puts the operations on a key, called *steps*, in order one at a time. A *configuration* is the key's
//! state, together with the steps that have happened so far. It omits their order, so many orders share one
//! configuration, and the search continues from it only once.

use std::collections::HashMap;

use smallvec::SmallVec;

use crate::slots::Slots;
use crate::step::State;

/// A class of interchangeable *endless* steps, which got no response and so may happen at any later time, or never. The
/// steps of a class have the same condition and effect. The number is the index of the first of them.
pub(crate) type EndlessKind = u32;

/// Everything that the rest of the search depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Configuration {
    /// The state of the key.
    pub(crate) state: State,

    /// The steps that have happened, and whose end is still to come. Each is identified by its *slot*, a small number
    /// that it holds from its begin to its end.
    pub(crate) done: Slots,

    /// The endless steps that have happened.
    pub(crate) used_endless: EndlessCounts,
}

/// A number of endless steps for each kind, sorted by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct EndlessCounts(SmallVec<(EndlessKind, u32), 2>);

impl EndlessCounts {
    pub(crate) fn of(&self, kind: EndlessKind) -> u32 {
        let entry = self.0.iter().find(|(other, _)| *other == kind);
        entry.map_or(0, |(_, count)| *count)
    }

    pub(crate) fn add(&mut self, kind: EndlessKind) {
        match self.0.binary_search_by_key(&kind, |(other, _)| *other) {
            Ok(index) => self.0[index].1 += 1,
            Err(index) => self.0.insert(index, (kind, 1)),
        }
    }

    fn is_subset_of(&self, other: &Self) -> bool {
        self.0.iter().all(|(kind, count)| *count <= other.of(*kind))
    }
}

/// The configurations that the search has visited.
///
/// Of two configurations that differ only in their endless steps, one is *better* if it has used a subset of the
/// other's: it can still do all that the other can (rule M5 in `search.rs`). Only the best ones are kept.
#[derive(Default)]
pub(crate) struct Visited(HashMap<VisitedKey, SmallVec<EndlessCounts, 1>>);

/// A configuration without its endless steps, and the index of the *event* (a step's begin or end) that it has reached.
#[derive(PartialEq, Eq, Hash)]
struct VisitedKey {
    event: usize,
    state: State,
    done: Slots,
}

impl Visited {
    /// Records a configuration. Returns false if an equal or a better one was visited at the same event.
    pub(crate) fn insert(&mut self, event: usize, new: &Configuration) -> bool {
        let key = VisitedKey { event, state: new.state, done: new.done.clone() };
        let best = self.0.entry(key).or_default();
        if best.iter().any(|used| used.is_subset_of(&new.used_endless)) {
            return false;
        }

        best.retain(|used| !new.used_endless.is_subset_of(used));
        best.push(new.used_endless.clone());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_spent_less_is_better() {
        let mut found = Visited::default();
        let mut insert = |event, kinds: &[u32]| {
            let mut spent = EndlessCounts::default();
            kinds.iter().for_each(|kind| spent.add(*kind));
            found.insert(event, &Configuration { state: State::Absent, done: Slots::default(), used_endless: spent })
        };
        assert!(insert(0, &[7, 7]) && insert(0, &[3, 7]));
        assert!(!insert(0, &[7, 7]) && !insert(0, &[7, 3, 7]));
        assert!(insert(0, &[7]) && !insert(0, &[3, 7]) && insert(0, &[3]));
        assert!(insert(1, &[7, 7]));
    }
}
