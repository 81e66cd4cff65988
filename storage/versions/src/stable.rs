//! The stable context of a partition: the writes that all its replicas have seen (`docs/internals/deletes.md`).
//!
//! *Seen* includes writes that were replaced before they reached a replica. The context lets a replica forget two
//! things:
//!
//! - **The rows of deleted keys.** If an old hint later brings a deleted value, the stable context covers its dot while
//!   the replica does not have it. So the replica knows that the value was replaced, even without a tombstone.
//! - **Storage instances that no longer write**, which would otherwise stay in the context of each object for ever.
//!
//! It also has a time, `expired_us`, as of which the replicas agree on what has expired. One replica cannot decide that
//! alone, because it may have missed a renewal.

use rondo_simulation::mutant;
use serde::{Deserialize, Serialize};

use crate::{ActorId, CausalContext, Object};

/// What all replicas of a partition have seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableContext {
    /// The writes that every replica has seen, or has seen replaced.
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

    /// Removes from a client's context the writes that every replica has seen. It only trims the beginning of each
    /// range of dots, so some of those writes may stay.
    pub fn settle(&self, context: &mut CausalContext) {
        context.settle(&self.seen);
    }

    /// Removes the versions of an incoming object that the stable context covers, but that this replica's row `held`
    /// lacks. The replica once had them, so they were replaced. Also [forgets actors](Self::forget_actors). Returns
    /// whether the object has changed.
    pub(crate) fn drop_replaced(&self, incoming: &mut Object, held: &Object) -> bool {
        let has_dropped_versions = incoming.drop_replaced(&self.seen, held);
        let has_forgotten_actors = self.forget_actors(incoming, held);
        has_dropped_versions || has_forgotten_actors
    }

    /// Removes the storage instances in `gone` from the context of `object`. Returns whether there were any.
    ///
    /// `object` is about to be merged with `other`. An instance stays if either has a version of it, because the merge
    /// needs the context to tell whether that version was replaced.
    pub(crate) fn forget_actors(&self, object: &mut Object, other: &Object) -> bool {
        if self.gone.is_empty() {
            return false;
        }

        // Wait until every replica has seen all that the object has. A replica that lacks a write may still hold the
        // version that it has replaced, and a merge needs the full context to remove that version.
        if !self.seen.covers(&object.context) {
            return false;
        }

        object.forget_actors(&self.gone, &self.seen, other)
    }

    /// Whether the row of this object can be removed from the disk. That takes three things:
    ///
    /// - All of its versions are deleted, or have expired by the slowest clock.
    /// - Every replica has seen all its writes.
    /// - Its receipts are older than `expired_us`, which means that every replica has seen them too. A retry changes a
    ///   receipt without adding a dot, so the context does not show that.
    pub fn can_reap(&self, object: &Object) -> bool {
        object.is_dead(self.expired_us)
            && self.seen.covers(&object.context)
            && object.receipts().iter().all(|receipt| receipt.at_us < self.expired_us)
    }

    /// Shrinks an expired document to a tombstone, if it [could be reaped](Self::can_reap). Returns whether it has
    /// changed. This is for a row that has to stay because the change feed still refers to it.
    ///
    /// Merges spread the loss of the fields to the other replicas. So this waits until all agree on the expiry, or it
    /// could remove fields that one of them has renewed (D4).
    pub fn shrink(&self, object: &mut Object) -> bool {
        if mutant("shrinks before the agreement") {
            let looks_dead = self.can_reap(object) || object.is_dead(u64::MAX);
            return looks_dead && object.shrink_document();
        }

        if !self.can_reap(object) {
            return false;
        }
        object.shrink_document()
    }
}

/// Lets serde store a context in its canonical encoding.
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
