//! The configurations of the search for a linearizable order, and the set of those that it has visited.
//!
//! The search follows the history of a key in time, and puts its operations, called *steps*, in order one at a time. A
//! *configuration* is the key's state, together with the steps that have happened so far. It omits their order: after
//! `write a, write b, write c` and after `write b, write a, write c`, the configuration is the same, and the search
//! continues from it only once.
//!
//! The search passes the end of a step only once that step has happened (or was dropped as optional). So a
//! configuration need not list steps that have ended. A step that got no response is *endless*: it may happen at any
//! later time, or never.

use std::collections::HashMap;

use smallvec::SmallVec;

use crate::slots::Slots;
use crate::step::State;

/// Identifies a class of interchangeable endless steps, such as all `write a` without a response. They have the same
/// condition and effect, so it is enough to count them. The number is the index of the first of them in the history.
pub(crate) type EndlessKind = u32;

/// Everything that the rest of the search depends on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Configuration {
    /// The state of the key.
    pub(crate) state: State,

    /// The steps that have happened, and whose end is still to come. This is a set of *slots*: small numbers, of which
    /// each step holds one from its begin to its end.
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
/// other's. For example, one that has used no endless `write a` is better than one that has: it can do all that the
/// other can, and still has that write to spare. Only the best ones are kept (this is the search's rule M5).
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
