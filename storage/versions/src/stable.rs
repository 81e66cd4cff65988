//! What every replica of a partition has seen, which lets rows and the names of writers go (docs/internals/deletes.md).

use rondo_simulation::mutant;
use serde::{Deserialize, Serialize};

use crate::{ActorId, CausalContext, Object};

/// What all replicas of a partition have seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableContext {
    /// The writes that every replica has seen, or that were replaced before.
    #[serde(with = "context_bytes")]
    pub seen: CausalContext,
    /// The time of the slowest clock among the members, in µs since 1970. What had expired then is dead everywhere.
    pub expired_us: u64,
    /// The storage instances in `seen` that write no more, sorted. Objects need not remember them.
    pub gone: Vec<ActorId>,
}

impl StableContext {
    /// Adds what another replica of the partition knows.
    pub fn join(&mut self, other: &Self) {
        self.seen.join(&other.seen);
        self.expired_us = self.expired_us.max(other.expired_us);
        self.gone.extend(&other.gone);
        self.gone.sort_unstable();
        self.gone.dedup();
    }

    /// Removes from a client's context what every replica has seen.
    pub fn settle(&self, context: &mut CausalContext) {
        context.settle(&self.seen);
    }

    /// Removes from an object that arrives what this replica has seen and `held` does not have: it was replaced. Returns
    /// whether the object has changed.
    pub(crate) fn drop_replaced(&self, incoming: &mut Object, held: &Object) -> bool {
        let is_late = incoming.drop_replaced(&self.seen, held);
        self.forget_actors(incoming, held) | is_late
    }

    /// Removes instances that write no more from the context of an object that is about to be merged with `other`. Returns
    /// whether there were any. Every replica must have seen all that the object has: one that lacks a write may still hold
    /// what that write has replaced.
    pub(crate) fn forget_actors(&self, object: &mut Object, other: &Object) -> bool {
        !self.gone.is_empty()
            && self.seen.covers(&object.context)
            && object.forget_actors(&self.gone, &self.seen, other)
    }

    /// Whether the row of this object can go: all of its versions are deleted or have expired, and every replica has seen
    /// all that the object has.
    pub fn can_reap(&self, object: &Object) -> bool {
        object.is_dead(self.expired_us)
            && self.seen.covers(&object.context)
            && object.receipts().iter().all(|receipt| receipt.at_us < self.expired_us)
    }

    /// Shrinks a document that [could be reaped](Self::can_reap) to a tombstone, for a row that has to stay. Returns whether it
    /// has changed. The loss of its fields spreads like any removal, so no replica may have a renewal that this one lacks (D4).
    pub fn shrink(&self, object: &mut Object) -> bool {
        let is_certain = self.can_reap(object) || mutant("shrinks before the agreement") && object.is_dead(u64::MAX);
        is_certain && object.shrink_document()
    }
}

mod context_bytes {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::CausalContext;

    pub(super) fn serialize<S: Serializer>(context: &CausalContext, serializer: S) -> Result<S::Ok, S::Error> {
        bytes::Bytes::from(context).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CausalContext, D::Error> {
        CausalContext::decode(&bytes::Bytes::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
