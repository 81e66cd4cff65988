//! Remembers which nodes have missed writes for which this node keeps no hint, for example because there was no room.
//!
//! Hinted handoff cannot deliver such an *omitted* write. Only anti-entropy can bring it to the node. The caller reads
//! the [omissions](Hints::omissions), repairs the node, and then [clears](Hints::make_up_for) those that it had read.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rondo_ring::NodeId;

use crate::store::Hints;

/// The writes that one node has missed, and for which no hint is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Omission {
    /// The time of the first one, in µs since 1970.
    pub first_us: u64,
    /// The time of the last one.
    last_us: u64,
    /// Their number. It shows whether more writes were omitted during a repair.
    count: u64,
}

/// An entry for each node, until [`Hints::make_up_for`] removes it.
#[derive(Debug, Default)]
pub(super) struct Omissions(Mutex<BTreeMap<NodeId, Omission>>);

impl Omissions {
    pub(super) fn note(&self, target: NodeId, at_us: u64) {
        let mut all = self.0.lock();
        let known = all.entry(target).or_insert(Omission { first_us: at_us, last_us: at_us, count: 0 });

        known.first_us = known.first_us.min(at_us);
        known.last_us = at_us;
        known.count += 1;
    }

    /// Forgets the omitted writes that a repair has covered. `repaired` is the node's entry from before the repair.
    fn end(&self, target: NodeId, repaired: Omission) {
        let mut all = self.0.lock();
        let Some(known) = all.get_mut(&target) else { return };

        if known.count == repaired.count {
            all.remove(&target);
        } else {
            // More writes were omitted meanwhile, after the last one that was repaired.
            known.first_us = repaired.last_us;
        }
    }
}

impl Hints<'_> {
    /// The nodes that may lack writes for which no hint is kept here.
    pub fn omissions(&self) -> BTreeMap<NodeId, Omission> {
        self.account.omissions.0.lock().clone()
    }

    /// Notes that a node gets no hint of a write from this time.
    pub fn omit(&self, target: NodeId, at_us: u64) {
        self.account.omissions.note(target, at_us);
    }

    /// Notes that a node has received the writes of `omission` in another way. Writes that were omitted since stay
    /// noted.
    pub fn make_up_for(&self, target: NodeId, omission: Omission) {
        self.account.omissions.end(target, omission);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repair_makes_up_only_for_what_was_omitted_before_it() {
        let (omissions, target) = (Omissions::default(), NodeId(1));
        let known = || omissions.0.lock().get(&target).copied();
        [10, 20].into_iter().for_each(|at_us| omissions.note(target, at_us));
        let before = known().unwrap();
        omissions.note(target, 20);
        omissions.end(target, before);
        assert_eq!((before.first_us, known().map(|left| left.first_us)), (10, Some(20)));
        omissions.end(target, known().unwrap());
        assert_eq!(known(), None);
    }
}
