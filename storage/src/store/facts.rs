//! Supplies the inputs of the [row rules](crate::versions::row), the functions that apply a write to an object.
//!
//! The rules are pure functions, so the store has to look up what they need. A write builds a [`KeyKnowledge`] for that
//! while it holds the key's lock. The rules get their inputs in two ways:
//!
//! - `WriteFacts` has the cheap values, such as the time and the features that the cluster version allows.
//! - The trait `LazyFacts` has those that need a lock or a clock, such as a counter for a new dot. The rules call it
//!   only when they need one.
//!
//! Most of its methods only pass a question on. The exception is `removed_until_us`, which is about *receipts*: the
//! records of recent writes in a key's row, by which the rules recognise a retry.
//!
//! If the rules refuse the write, [`Counters::refused`] turns the refusal into the store's error.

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
    /// The key's *stable context*, which has the writes that every replica has seen. While this node copies or refills
    /// the partition, there is also an `expected` one: the stable context that will hold once all rows have arrived.
    contexts: KeyContexts,
}

impl<'a> KeyKnowledge<'a> {
    /// Looks up the key's contexts. Call it while the key is locked, and after its row was read.
    ///
    /// Once a deleted row has been reaped, only the stable context still shows its writes (S7). So the other order
    /// could go wrong:
    ///
    /// 1. The write looks up the stable context, which does not cover the key's tombstone yet.
    /// 2. The stable context advances, and the row is reaped.
    /// 3. The write finds no row. With its outdated context, the key looks as if it had never been written.
    pub(super) fn of(store: &'a StoreCore, key: &'a Key) -> Result<Self, StoreError> {
        let serving = store.serving()?;
        Ok(Self { store, serving, key, contexts: serving.stable.with_expected(key) })
    }

    /// The facts for a write at this time.
    ///
    /// `session.actor` is the *storage instance*, the random id under which this node numbers its writes. The row has
    /// all of that instance's writes to the key with a counter above `session.knows_after`. That is 0 on a replica,
    /// which keeps what it writes. It can be higher on a fallback, which removes its writes once it has delivered them.
    pub(super) fn facts(&self, session: Session, now_us: u64) -> WriteFacts<'_> {
        WriteFacts {
            now_us,
            actor: session.actor,
            knows_after: session.knows_after,
            stable: &self.contexts.stable,
            expected: self.contexts.expected.as_deref(),
            // From cluster version 8 on, a write leaves a receipt in its row.
            has_exact_writes: self.store.features.has_exact_writes(),
            // From cluster version 11 on, a fallback's receipts record `knows_after`.
            has_fallback_receipts: self.store.features.has_fallback_receipts(),
            // False if this node may have lost writes of the key that it has acknowledged.
            is_trusted: self.store.is_trusted(self.key.token(), self.key.bucket()),
            node: self,
        }
    }
}

impl LazyFacts for KeyKnowledge<'_> {
    /// A counter for a new dot, higher than `above` and than all earlier ones. `None` if none is left.
    fn next_counter(&self, above: u64, now_us: u64) -> Option<u64> {
        // Record that this storage instance has written in the partition, so that the node takes a new instance if it
        // loses the partition's data (S2). Otherwise, say it writes counter 5, loses the row, and writes 9 to the same
        // key. A context with 9 includes 5, so the other replicas would drop the first write as replaced.
        let partition = self.serving.trees.partitions().partition_of(self.key.token());
        self.serving.used_partitions.note(partition);

        self.store.dots.next_counter(above, now_us)
    }

    /// The time from which a TTL counts. It is later than `now_us` while the members disagree on the time.
    fn ttl_begins_us(&self, now_us: u64) -> u64 {
        self.store.clock.ttl_start_us(now_us)
    }

    /// The time on the fastest clock of any member, and at least `now_us`.
    fn fastest_us(&self, now_us: u64) -> u64 {
        self.store.clock.fastest_us().max(now_us)
    }

    /// Whether this node keeps a hint in the key's partition, which means that a replica is missing writes.
    fn keeps_hints(&self) -> bool {
        self.store.keeps_hints(self.key)
    }

    /// The time before which the key may have lost receipts. The rules refuse a retry whose first attempt began earlier
    /// and has no receipt, because it may have been applied already.
    ///
    /// Receipts are stored in the row, and go with it:
    ///
    /// 1. At 10:00 Ann PUTs a value, and her response is lost.
    /// 2. Bob deletes the key, and later the row is reaped with her receipt.
    /// 3. Ann retries. If that were taken for a new request, the deleted value would be back. So this must return a
    ///    time after 10:00.
    ///
    /// The result is the latest of three times, one for each way to lose receipts: reaping, and the rare conversions of
    /// the bucket to another mode (eventual or linearizable) or to a higher N. The earlier the result, the more retries
    /// can go ahead.
    ///
    /// `reapable_us` is the caller's cautious bound for reaping: no receipt from that time or later can have been
    /// reaped on any replica.
    fn removed_until_us(&self, reapable_us: u64) -> u64 {
        // Whenever the store removes a row, it notes the time of the latest receipt in it.
        let removed_receipts = &self.store.writes.removed_receipts;
        let reaped_here_us = removed_receipts.until_us(self.key, Removal::Reaped);
        // A change of the bucket's mode also removes its rows, and with them their receipts.
        let generation_ended_us = removed_receipts.until_us(self.key, Removal::Ended);

        // If the bucket was converted to a higher N, its new replicas have never had the receipts from before.
        // `widened_us` is the time of that conversion.
        let widened_us = self.store.buckets.gate(self.key.bucket()).rule.widened_us;

        // A node that has the whole partition knows what it has really reaped. If receipts up to 10:30 may have been
        // reaped, but the last one reaped here is from 10:00, it can use 10:00. A node that is copying the partition,
        // or has lost rows of it (`trusts_token` is false), must use 10:30: the other replicas may have reaped a row
        // that it does not know of.
        let is_copying = self.contexts.expected.is_some();
        let has_whole_partition = !is_copying && self.store.recovery.eligibility.trusts_token(self.key.token());
        let reaped_us = if has_whole_partition { reaped_here_us.min(reapable_us) } else { reapable_us };

        generation_ended_us.max(widened_us).max(reaped_us)
    }

    /// The size of a key's values up to which the node has the memory for further siblings.
    fn siblings_bytes_max(&self) -> usize {
        self.store.siblings.bytes_max()
    }

    /// Whether the request with this id is known to have been applied to the key before a change of the bucket's mode
    /// removed the row.
    fn has_ended_request(&self, id: u64) -> bool {
        self.store.writes.removed_receipts.has_ended_request(self.key, id, || self.store.clock.now_us())
    }
}

impl Counters {
    /// Converts a refusal of the rules to the store's error. Two kinds are also counted for the metrics.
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
            // The counters in the row or in the client's context are so high that no dot is left above them.
            Refusal::NoDotLeft => StoreError::Damaged,
        }
    }
}
