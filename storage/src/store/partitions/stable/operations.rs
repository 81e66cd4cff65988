//! The calls by which the node reads and extends the store's stable contexts.
//!
//! A partition's stable context covers the writes that every replica has seen (its field `seen`). Say it covers n1's
//! writes up to 500, and a late hint brings the value n1:5, for which this node has no row. Then the value must have
//! been deleted and reaped, so it is dropped (S7). That reasoning needs all rows of the partition, so a context is only
//! *in force* while this node has them.
//!
//! In this file, "context" alone always means a stable context. It grows in two ways:
//!
//! - The replicas agree on a new one (`antientropy/src/stability.rs`). Nodes report up to which counter each storage
//!   instance has written, say n1:500 ([`Stability::counters_used`], [`Stability::counters_seen`]). Then the replicas
//!   repair each other, so all have seen n1's writes up to 500, and each records that with [`Stability::join`].
//! - This node copies the partition. Before the copy, [`Stability::expect_copy`] keeps the source's context as the
//!   *expected* one, which is not in force yet. Afterwards, [`Stability::accept_copies`] puts it into force.
//!
//! A context applies only to keys of which this node is a replica. [`Stability::follow_places`] and
//! [`Stability::follow_replication`] tell the store which keys those are.
//!
//! A context is *reset* when this node loses rows of the partition, or gives the partition up. It must then not come
//! back into force, so a change that began before the reset fails (see `moment`).
//!
//! `self.core.serving` is unset until the store begins to serve. Until then, there are no contexts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rondo_ring::PartitionId;
use rondo_simulation::mutant;

use super::{NO_SLOT, REPLICATION_ROW, StableContexts, StableMoment, n_of, row_of, smallest_n};
use crate::Key;
use crate::engine::{Batch, Durability, EngineError, Keyspace, Write};
use crate::store::{Stability, StoreCore, StoreError, WriteCallback};
use crate::versions::{ActorId, CausalContext, Dot, StableContext};

impl Stability<'_> {
    /// Removes from a client's causal context the writes that the key's stable context covers, and returns the rest. A
    /// read need not look for the removed writes, whose row may have been reaped.
    #[must_use]
    pub fn unsettled(&self, key: &Key, mut context: CausalContext) -> CausalContext {
        if let Some(serving) = self.core.serving.get() {
            serving.stable.of(key).settle(&mut context);
        }
        context
    }

    /// What every replica of the partition has seen, as far as this node knows (S7).
    pub fn context(&self, partition: PartitionId) -> Arc<StableContext> {
        self.core.serving.get().map(|serving| serving.stable.get(partition)).unwrap_or_default()
    }

    /// Returns a marker of the present moment, to pass to [`join`](Self::join) as `since`.
    ///
    /// Take it before you check that the new contexts are valid. It closes this race:
    ///
    /// 1. The caller finds that this node has all rows of a partition.
    /// 2. The disk loses some of them, which resets the partition's context.
    /// 3. `join` would put a context into force under which the lost rows look deleted. With the marker, it fails.
    pub fn moment(&self) -> StableMoment {
        self.core.serving.get().map_or(StableMoment(0), |serving| serving.stable.moment())
    }

    /// Prepares for the copy of a partition from a replica that has seen all of `context`.
    ///
    /// Say the context covers n1:5, and a hint brings that value during the copy. It may have been deleted and reaped
    /// at the source, or it may just not be copied yet. So until [`accept_copies`](Self::accept_copies),
    /// [`merge`](crate::store::Store::merge) refuses objects that have no write beyond the context. The copy brings
    /// those that are alive.
    pub fn expect_copy(&self, partition: PartitionId, context: &StableContext) {
        if let Some(serving) = self.core.serving.get() {
            serving.stable.partition(partition).write().add_expected(context);
        }
    }

    /// Sets this node's replica slot in each partition, among the replicas that serve reads. `None` means that it is
    /// not one of them. Call it whenever a topology is installed.
    ///
    /// A bucket with N replicas uses the first N slots. In slot 3, counted from 0, the partition's context applies to a
    /// bucket with N = 5, but not to one with N = 3.
    pub fn follow_places(&self, places: impl IntoIterator<Item = (PartitionId, Option<u8>)>) {
        let Some(serving) = self.core.serving.get() else { return };
        for (partition, slot) in places {
            serving.stable.slots[usize::from(partition.0)].store(slot.unwrap_or(NO_SLOT), Ordering::Release);
        }
    }

    /// Whether this node has merged a *foreign* row in the partition since the last call: one of a bucket for which it
    /// is not a replica. The caller removes such rows. The call clears the flag.
    pub fn take_foreign_merge(&self, partition: PartitionId) -> bool {
        let Some(serving) = self.core.serving.get() else { return false };
        serving.stable.has_foreign_merge[usize::from(partition.0)].swap(false, Ordering::AcqRel)
    }

    /// The highest counter of each storage instance in the objects of a partition. `None` until the partition's Merkle
    /// tree is built.
    pub fn counters_seen(&self, partition: PartitionId) -> Option<Vec<(ActorId, u64)>> {
        // The Merkle tree has the counters of the stored objects, and the stable context those of the reaped ones. The
        // next context is agreed from these counters, so a replica with a smaller one then catches up.
        let mut seen = self.context(partition).seen.clone();
        if mutant("forgets deletes when n grows") {
            seen = CausalContext::default();
        }

        for (actor, counter) in self.core.serving.get()?.trees.counters_seen(partition)? {
            seen.insert(Dot { actor, counter });
        }
        Some(seen.actors().collect())
    }

    /// The two storage instances under which this node writes, as a replica and as a fallback, and the highest counter
    /// that it has given to a dot so far.
    ///
    /// Every write up to that counter has already begun, but may not be stored yet. To wait for those writes, call
    /// [`earlier_writes`](crate::store::Store::earlier_writes) afterwards.
    pub fn counters_used(&self) -> ([ActorId; 2], u64) {
        let session = self.core.dots.session(&*self.core.engine);
        // The argument of `for_fallback` does not affect the `actor` that it returns, so any number will do.
        ([session.actor, session.for_fallback(0).actor], self.core.dots.last_counter())
    }

    /// Extends the stable contexts of these partitions (S7). The new contexts are first made durable, and are in force
    /// once `done` is called with success.
    ///
    /// It fails if this node has lost rows of one of the partitions, or has given one up (a *reset*), after the moment
    /// `since`. If it returns an error, `done` is not called.
    pub fn join(
        &self,
        contexts: Vec<(PartitionId, StableContext)>,
        since: StableMoment,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let stable = &self.core.serving()?.stable;
        // The lock guards the buckets' values of N, which are not needed here. It also orders the writes of contexts,
        // so that they change on disk in the same order as in memory.
        let _in_order = stable.replication.lock();

        let mut joined = Vec::with_capacity(contexts.len());
        for (partition, new) in contexts {
            let mut context = (*stable.get(partition)).clone();
            context.join(&new);
            joined.push((partition, context));
        }
        if joined.iter().any(|(partition, _)| stable.partition(*partition).read().was_reset_since(since)) {
            return Err(StoreError::Distrusted);
        }

        let mut batch: Batch = joined.iter().map(|(partition, context)| put_context(*partition, context)).collect();
        let core = self.core.clone();
        let on_written = Box::new(move |written: Result<(), EngineError>| {
            done(written.and_then(|()| finish_join(&core, joined, since)));
        });

        // A context allows reaping, which also removes a row's *receipts*, its records of recent requests. A retry of
        // such a request would look like a new write. So `removed_receipts` records up to which time receipts may be
        // gone, and the store refuses retries of older requests.
        //
        // `save` passes the closure the rows with those times, which go into the same batch. A restart that found a
        // context without them would have to assume that any receipt is gone, and refuse all retries of earlier
        // requests.
        self.core.writes.removed_receipts.save(|times| {
            batch.extend(times);
            Ok(self.core.engine.submit(self.core.engine.generation(), batch, Durability::Fsync, on_written)?)
        })
    }

    /// Notes that this node has copied these partitions from every source. It now has all that the sources have seen,
    /// so the expected contexts can come into force.
    pub fn accept_copies(&self, partitions: &[PartitionId]) {
        let Some(serving) = self.core.serving.get() else { return };
        let stable = &serving.stable;
        let since = stable.moment();

        let mut expected = Vec::new();
        for &partition in partitions {
            // Skip a partition that is still waiting for a refill, because it may lack rows. `trusts_token` is false
            // for every ring token of such a partition.
            let (first_token, _) = stable.count.tokens(partition);
            if !self.core.recovery.eligibility.trusts_token(first_token) {
                continue;
            }

            let Some(context) = stable.partition(partition).read().expected.clone() else { continue };
            expected.push((partition, (*context).clone()));
        }

        // Rows are reaped only under a stable context. If this node has one for any partition (`has_reaping_context`),
        // or a source has one, the sources may have reaped rows whose receipts this store has never seen.
        if stable.has_reaping_context() || expected.iter().any(|(_, context)| !context.seen.is_empty()) {
            // So a retry of any request from before now may find no receipt, and must not be taken for a new write.
            // `note_unknown` makes the store refuse such retries, for all keys.
            self.core.writes.removed_receipts.note_unknown(self.core.clock.now_us());
        }

        // If this fails, the contexts stay empty until the replicas agree again.
        if let Err(error) = self.join(expected, since, Box::new(|_| ())) {
            tracing::debug!(%error, "the stable contexts of copied partitions stay empty for now");
        }
    }

    /// Sets the N of each bucket with properties, and under the empty name the N of all other buckets. Call it before a
    /// change takes effect.
    ///
    /// If a greater N makes this node a replica of a bucket, the stable contexts hold for that bucket too. Either the
    /// node has copied the bucket during the change, or the bucket is empty.
    pub fn follow_replication(&self, replication: &BTreeMap<String, u8>) -> Result<(), StoreError> {
        let Some(serving) = self.core.serving.get() else { return Ok(()) };
        let stable = &serving.stable;
        // `known` is the map from the previous call.
        let mut known = stable.replication.lock();
        if *known == *replication {
            return Ok(());
        }

        let n_grows = |bucket: &String| n_of(&known, bucket) < n_of(replication, bucket);
        if known.keys().chain(replication.keys()).any(n_grows) && stable.has_reaping_context() {
            // This node may become a replica of an empty bucket. That takes no copy, so `accept_copies` does not run.
            // But the other replicas may have reaped rows with receipts, so retries of earlier requests are refused
            // here too.
            self.core.writes.removed_receipts.note_unknown(self.core.clock.now_us());
        }

        let forgets_deletes = mutant("forgets deletes when n grows");
        if forgets_deletes && known.keys().any(n_grows) {
            forget_unless_first_replica(stable);
        }

        let value = serde_json::to_vec(replication).expect("names and numbers have a JSON form");
        let row =
            Write { keyspace: Keyspace::Meta, key: Bytes::from_static(REPLICATION_ROW), value: Some(value.into()) };
        let engine = &self.core.engine;
        engine.submit(engine.generation(), Batch::from_iter([row]), Durability::Interval, Box::new(|_| ()))?;

        stable.smallest_n.store(smallest_n(replication), Ordering::Release);
        known.clone_from(replication);
        Ok(())
    }

    /// Forgets the stable context of a partition of which this node is no longer a replica. The removal of its row is
    /// only queued: to be sure of it, wait for the writes in flight.
    pub(in crate::store) fn forget(&self, partition: PartitionId) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        let _in_order = serving.stable.replication.lock();

        serving.stable.forget(partition);
        self.core.remove_entry(&row_of(partition), self.core.engine.generation())
    }
}

fn put_context(partition: PartitionId, context: &StableContext) -> Write {
    let value = postcard::to_vec(context).expect("a context has an encoding");
    Write { keyspace: Keyspace::Meta, key: row_of(partition), value: Some(value.into()) }
}

/// The second half of [`Stability::join`], once the contexts are on disk.
fn finish_join(
    core: &StoreCore,
    contexts: Vec<(PartitionId, StableContext)>,
    since: StableMoment,
) -> Result<(), EngineError> {
    if let Some(serving) = core.serving.get()
        && serving.stable.put_into_force(contexts, since)
    {
        return Ok(());
    }
    Err(EngineError::Write("the stable context was forgotten meanwhile".into()))
}

/// A deliberate defect, which only the simulator uses.
fn forget_unless_first_replica(stable: &StableContexts) {
    for partition in 0..stable.count.get() {
        if stable.slots[usize::from(partition)].load(Ordering::Acquire) > 0 {
            stable.forget(PartitionId(partition));
        }
    }
}
