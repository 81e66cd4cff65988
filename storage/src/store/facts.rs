//! Supplies the inputs of the [row rules](crate::versions::row), the functions that apply a write to an object.
//!
//! The rules are pure functions, so the store has to look up what they need: the time, counters for new dots, the
//! stable context, and what the cluster version allows. A write builds a [`KeyKnowledge`] for that while it holds the
//! key's lock. If the rules refuse the write, [`Counters::refused`] turns the refusal into the store's error.
//!
//! The rules get the plain values as `WriteFacts`, and ask for the others through the trait `LazyFacts`. Some of those concern
//! retries: a row recognises a retry by its receipts, so the rules must know which receipts may have gone with an
//! earlier row of the key.

use super::partitions::stable::KeyContexts;
use super::reclaim::removed_receipts::Removal;
use super::status::{Counters, add_one};
use super::{ServingState, Session, StoreCore, StoreError};
use crate::Key;
use crate::versions::row::{LazyFacts, Refusal, WriteFacts};

/// What this node knows of a key beside its row.
pub(super) struct KeyKnowledge<'a> {
    store: &'a StoreCore,
    serving: &'a ServingState,
    key: &'a Key,
    /// The key's stable context. While the partition is being copied or refilled, also the `expected` context, which
    /// will hold afterwards.
    contexts: KeyContexts,
}

impl<'a> KeyKnowledge<'a> {
    /// Call it while the key is locked, and after its row was read. A stable context that was read earlier might not
    /// cover a row that has just been reaped (S7).
    pub(super) fn of(store: &'a StoreCore, key: &'a Key) -> Result<Self, StoreError> {
        let serving = store.serving()?;
        Ok(Self { store, serving, key, contexts: serving.stable.with_expected(key) })
    }

    /// The facts for a write at this time. `session` names the storage instance of the write's dot, and the counter
    /// above which the row has all of that instance's writes (`knows_after`).
    pub(super) fn facts(&self, session: Session, now_us: u64) -> WriteFacts<'_> {
        WriteFacts {
            now_us,
            actor: session.actor,
            knows_after: session.knows_after,
            stable: &self.contexts.stable,
            expected: self.contexts.expected.as_deref(),
            has_exact_writes: self.store.features.has_exact_writes(),
            has_fallback_receipts: self.store.features.has_fallback_receipts(),
            is_trusted: self.store.is_trusted(self.key.token(), self.key.bucket()),
            node: self,
        }
    }
}

impl LazyFacts for KeyKnowledge<'_> {
    /// A counter for a new dot, higher than `above` and than all earlier ones. `None` if none is left.
    fn next_counter(&self, above: u64, now_us: u64) -> Option<u64> {
        // Note that this storage instance has written in the partition. If the partition's data is lost later, the node
        // must take a new instance. Otherwise its next dot would cover the lost write, and so replace it on the other
        // replicas (S2).
        let partition = self.serving.trees.partitions().partition_of(self.key.token());
        self.serving.used_partitions.note(partition);

        self.store.dots.next_counter(above, now_us)
    }

    /// The time from which a TTL counts. It is later than `now_us` while the members disagree on the time.
    fn ttl_begins_us(&self, now_us: u64) -> u64 {
        self.store.clock.latest_us(now_us)
    }

    /// A time that no member's clock has passed.
    fn fastest_us(&self, now_us: u64) -> u64 {
        self.store.clock.fastest_us().max(now_us)
    }

    /// Whether this node keeps a hint in the key's partition, which means that a replica is missing writes.
    fn keeps_hints(&self) -> bool {
        self.store.keeps_hints(self.key)
    }

    /// The time before which receipts may have gone with an earlier row of the key, because it was reaped or the bucket
    /// was converted. The caller knows that no receipt from `reapable_us` or later was reaped.
    fn removed_until_us(&self, reapable_us: u64) -> u64 {
        // The store remembers how recent the receipts were in the rows that it has removed: by reaping (`Reaped`), or
        // because their bucket has changed its mode (`Ended`).
        let removed_receipts = &self.store.writes.removed_receipts;
        let reaped_here_us = removed_receipts.until_us(self.key, Removal::Reaped);
        let generation_ended_us = removed_receipts.until_us(self.key, Removal::Ended);

        // If the bucket was converted to a higher N, its new replicas have never had the receipts from before.
        let widened_us = self.store.buckets.gate(self.key.bucket()).rule.widened_us;

        // While this node copies or refills the partition, its own record of reaped rows is not enough: the other
        // replicas may have reaped a row that it has never had.
        let is_copying = self.contexts.expected.is_some();
        let has_whole_partition = !is_copying && self.store.recovery.eligibility.covers(self.key.token());
        let reaped_us = if has_whole_partition { reaped_here_us.min(reapable_us) } else { reapable_us };

        generation_ended_us.max(widened_us).max(reaped_us)
    }

    /// The size of a key's values up to which the node has the memory for further siblings.
    fn siblings_bytes_max(&self) -> usize {
        self.store.siblings.bytes_max()
    }

    /// Whether the key is known to have had this request before its bucket changed its mode.
    fn has_ended_request(&self, id: u64) -> bool {
        self.store.writes.removed_receipts.has_ended_request(self.key, id, || self.store.clock.now_us())
    }
}

impl Counters {
    /// Counts a refusal, and returns it as an error.
    pub(super) fn refused(&self, refusal: Refusal) -> StoreError {
        match refusal {
            Refusal::TooManySiblings { count, max, context, citations } => {
                add_one(&self.too_many_siblings);
                StoreError::TooManySiblings { count, max, context, citations }
            }
            Refusal::ConditionFailed { etag, context, citations } => {
                add_one(&self.conditions_failed);
                StoreError::ConditionFailed { etag, context, citations }
            }
            Refusal::Document(error) => StoreError::Document(error),
            Refusal::Behind(missing) => StoreError::Behind(missing),
            Refusal::IdempotencyKeyReused => StoreError::IdempotencyKeyReused,
            Refusal::OutcomeForgotten => StoreError::OutcomeForgotten,
            Refusal::Overtaken => StoreError::Overtaken,
            Refusal::Distrusted => StoreError::Distrusted,
            Refusal::Late => StoreError::Late,
            Refusal::NoDotLeft => StoreError::Damaged,
        }
    }
}
