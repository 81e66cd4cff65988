//! What the rules for a write need to know about the node: the time, its storage instance, and what all replicas have
//! seen.
//!
//! The rules in [`row`](super) are pure functions, so the store collects these [`WriteFacts`] and passes them with each
//! write. This file also creates the write's dot from them.
//!
//! Several facts are about *receipts*. A write leaves one in its row, by which a retry is recognised. If a retry finds
//! none, it may be applied only if the node is sure that no receipt has been lost.

use super::Refusal;
use crate::{ActorId, CausalContext, Dot, Expiration, Object, StableContext};

/// How far, in µs, the counters of other storage instances can push a new counter ahead of the local clock.
///
/// A dot's counter is roughly the time of its write in µs, raised above the counters that the key already has. So if
/// clocks agree to a minute, a write that follows another has the higher counter. The limit keeps a clock that is
/// further off from spreading its error.
const DRIFT_US_MAX: u64 = 60_000_000;

/// What the node that carries out a write knows at that moment.
#[derive(Clone, Copy)]
pub struct WriteFacts<'a> {
    /// The time in µs since 1970.
    pub now_us: u64,
    /// The storage instance under which the node makes dots.
    pub actor: ActorId,
    /// The row has every write of this storage instance whose counter is higher than this. It is 0 for a replica, which
    /// keeps all that it wrote. A fallback removes its writes once it has delivered them to the replicas, so there it
    /// can be higher.
    pub knows_after: u64,
    /// What every replica of the key has seen.
    pub stable: &'a StableContext,
    /// Set while the node copies the key's partition from another replica: the value that `stable` will have after the
    /// copy. A version that it covers may have been deleted and reaped there, so such a version is not accepted from
    /// elsewhere.
    pub expected: Option<&'a StableContext>,
    /// Whether the cluster has reached version 8 (`EXACT_WRITES`). From then on a write leaves a receipt in its row, by
    /// which a retry is recognised.
    pub has_exact_writes: bool,
    /// Whether the cluster has reached version 11. From then on a fallback stores `knows_after` in its receipts, which
    /// shows that it may have forgotten an earlier attempt of the request.
    pub has_fallback_receipts: bool,
    /// Whether the node has every write of the key that it once acknowledged. Otherwise it must not evaluate
    /// conditions.
    pub is_trusted: bool,
    /// The facts that are looked up only on demand.
    pub node: &'a dyn LazyFacts,
}

/// The facts for which the store must take a lock or read a clock. The rules ask for them only if a write needs them.
pub trait LazyFacts {
    /// Takes a counter for a new dot. It is higher than `above` and than every counter that the node has given to any
    /// key, and near `now_us` if that is higher still. `None` if no counter is left.
    fn next_counter(&self, above: u64, now_us: u64) -> Option<u64>;

    /// The time from which the TTL of a write at `now_us` counts. It is later while the members disagree on the time.
    fn ttl_begins_us(&self, now_us: u64) -> u64;

    /// The time on the fastest clock of any member, and at least `now_us`, which is this node's time. An intent is
    /// dated with it, so that it does not look overdue to a node whose clock is ahead.
    fn fastest_us(&self, now_us: u64) -> u64;

    /// Whether the node keeps a hint in the key's partition, which means that a replica is missing writes.
    fn keeps_hints(&self) -> bool;

    /// The time before which the key may have lost receipts of requests with an `Idempotency-Key`.
    ///
    /// Receipts are stored in the row, so they go when a deleted row is reaped, or when the bucket is converted. A
    /// request that began before the returned time may therefore have been applied although the key has no receipt for
    /// it.
    ///
    /// `reapable_us` is the caller's own bound for reaping: no receipt from that time or later can have been reaped.
    /// The store may know that the last reaped receipt was older, which lets more retries go ahead.
    fn removed_until_us(&self, reapable_us: u64) -> u64;

    /// Whether the request with this id is known to have been applied to the key before its bucket changed its mode.
    fn has_ended_request(&self, id: u64) -> bool;

    /// The size of a key's values up to which the node has the memory for further siblings.
    fn siblings_bytes_max(&self) -> usize {
        usize::MAX
    }
}

impl WriteFacts<'_> {
    /// Whether a write to this row leaves a receipt, as it does from cluster version 8 on.
    ///
    /// The row itself can show that the cluster is that far, because another replica may have learnt of the version
    /// first and sent a row in the new format: one with receipts, or a document with a *lineage* (the list of the
    /// writes that a write builds on). A write in the old format would then leave no receipt, and its retry would be
    /// applied again.
    pub(super) fn keeps_receipts(&self, row: &Object) -> bool {
        row.has_receipts() || self.has_exact_writes || row.has_lineage()
    }

    /// Creates a dot that was never used for this key. Its counter is above every counter that this instance used, including
    /// those in the client's context `seen`.
    pub(super) fn fresh_dot(&self, row: &Object, seen: &CausalContext) -> Result<Dot, Refusal> {
        let own = row.context.highest(self.actor).max(seen.highest(self.actor));
        let counters = row.context.actors().chain(seen.actors()).map(|(_, counter)| counter);
        let highest_of_all = counters.max().unwrap_or(0);

        let drift_limit = self.now_us.saturating_add(DRIFT_US_MAX);
        // The counter must exceed this instance's own. It should also exceed those of other instances, so that the
        // write is ordered after theirs, but follows them only up to the limit.
        let above = own.max(highest_of_all.min(drift_limit));
        let counter = self.node.next_counter(above, self.now_us).ok_or(Refusal::NoDotLeft)?;

        // If a dot were reused, every replica would assume that it had already seen the write, and drop it.
        assert!(counter > own, "invariant: a dot is never used twice");
        Ok(Dot { actor: self.actor, counter })
    }

    /// Like [`fresh_dot`](Self::fresh_dot), but the `count` counters below the dot are new for this key as well. A
    /// write that stores several versions gives those counters to the others.
    pub(super) fn fresh_dot_after(&self, count: usize, row: &Object, seen: &CausalContext) -> Result<Dot, Refusal> {
        let first = self.fresh_dot(row, seen)?;
        if count == 0 {
            return Ok(first);
        }

        // For example, with a `count` of 2 and `first` at 10, the result is at least 12, which leaves 10 and 11. Writes
        // of other keys may take those counters, but a dot need only be unique within its key.
        let above = first.counter.saturating_add(count as u64 - 1);
        let counter = self.node.next_counter(above, self.now_us).ok_or(Refusal::NoDotLeft)?;
        Ok(Dot { counter, ..first })
    }

    /// When a value with this TTL expires if it is written now, in µs since 1970. 0 means never.
    pub(super) fn expires_us(&self, expiration: Option<Expiration>) -> u64 {
        match expiration {
            Some(expiration) => expiration.after(self.node.ttl_begins_us(self.now_us)),
            None => 0,
        }
    }
}
