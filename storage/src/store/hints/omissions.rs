//! The writes that other nodes have missed, and for which this node keeps no hint. Only anti-entropy brings them there.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rondo_ring::NodeId;

use crate::store::Hints;

/// Writes without a hint, for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Omission {
    /// The time of the first one, in µs since 1970.
    pub first_us: u64,
    /// The time of the last one.
    last_us: u64,
    count: u64,
}

/// An entry for each node, until [`Hints::make_up_for`] removes it.
#[derive(Debug, Default)]
pub(super) struct Omissions(Mutex<BTreeMap<NodeId, Omission>>);

impl Omissions {
    pub(super) fn note(&self, target: NodeId, at_us: u64) {
        let mut all = self.0.lock();
        let known = all.entry(target).or_insert(Omission { first_us: at_us, last_us: at_us, count: 0 });
        *known = Omission { first_us: known.first_us.min(at_us), last_us: at_us, count: known.count + 1 };
    }

    fn end(&self, target: NodeId, sent: Omission) {
        let mut all = self.0.lock();
        match all.get_mut(&target) {
            Some(known) if known.count != sent.count => known.first_us = sent.last_us,
            _ => drop(all.remove(&target)),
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

    /// Notes that a node has got these writes in another way. Those that were omitted since stay noted.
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
