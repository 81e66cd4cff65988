//! Stable contexts: for each partition, the writes that this node has seen or that were replaced before it could.
//!
//! - **S7** Take a key that this node owns. Every acknowledged write of it that the partition's stable context covers is
//!   here, or what replaced it is, or it is dead. So a row that is not here is an empty object with this context.
//!
//! That is what lets a dead row go ([`reap`](crate::store::reclaim::reap)): a late hint, a repair or an old disk may still bring the
//! value that was deleted, and [the merge](crate::versions::row::merge) recognises it. After "causal stability" (Wuu and
//! Bernstein, PODC 1984; Gonçalves et al., "DottedDB", SRDS 2017). `antientropy/src/stability.rs` finds the contexts.
//!
//! A context only grows while this node owns the partition: it may be all that is left of a delete. While this node may lack
//! rows, the context is suspended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rondo_ring::{PartitionCount, PartitionId};
use rondo_simulation::mutant;

use crate::Key;
use crate::engine::{Batch, Durability, Engine, EngineError, Keyspace, Write};
use crate::store::{ServingState, Stability, StoreError, WriteCallback};
use crate::versions::{ActorId, CausalContext, Dot, StableContext};

/// The beginning of the rows in [`Keyspace::Meta`] that hold a partition's stable context. The partition follows.
const ROW: &[u8] = b"stable/";
/// The row with the N of each bucket.
const REPLICATION_ROW: &[u8] = b"store/replication";
/// The place of a node that is no replica.
const NO_PLACE: u8 = u8::MAX;

/// What is known of one partition.
#[derive(Debug, Default)]
struct Partition {
    context: Arc<StableContext>,
    /// The context that will hold after the copy or refill that is under way ([`Stability::expect_copy`]).
    expected: Option<Arc<StableContext>>,
    /// The number of the last time at which the context was suspended or forgotten.
    forgotten: u64,
}

impl Partition {
    fn expect(&mut self, context: &StableContext) {
        Arc::make_mut(self.expected.get_or_insert_default()).join(context);
    }
}

/// The contexts by which a write or a merge of one key is judged.
pub(in crate::store) struct KeyContexts {
    pub(in crate::store) stable: Arc<StableContext>,
    pub(in crate::store) expected: Option<Arc<StableContext>>,
}

/// A moment. Contexts that were forgotten after it cannot be joined any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StableMoment(u64);

/// The stable contexts of all partitions.
#[derive(Debug)]
pub(in crate::store) struct StableContexts {
    count: PartitionCount,
    partitions: Box<[RwLock<Partition>]>,
    /// This node's place among the replicas of each partition, or [`NO_PLACE`]. A bucket with N replicas uses the first ones.
    places: Box<[AtomicU8]>,
    /// The partitions whose dead rows have not been looked through since their context has grown.
    due: Box<[AtomicBool]>,
    /// The partitions in which a row was merged that this node did not own.
    foreign: Box<[AtomicBool]>,
    /// How often contexts were forgotten.
    forgets: AtomicU64,
    /// The N of each bucket with properties, and under the empty name that of the others. Empty if every node owns
    /// everything. Locked while contexts are written, so that the disk gets them in the same order as the memory.
    replication: Mutex<BTreeMap<String, u8>>,
    /// The smallest N of any bucket.
    smallest_n: AtomicU8,
}

impl StableContexts {
    /// Loads the contexts. Without one, nothing is lost, but a value that was deleted could come back until the replicas
    /// have agreed on the next one.
    pub(in crate::store) fn load(engine: &dyn Engine, count: PartitionCount) -> Self {
        let load = |partition| {
            let context = engine.get(Keyspace::Meta, &row_of(PartitionId(partition)));
            let context = context.map_err(|error| error.to_string()).and_then(|row| match row {
                Some(row) => postcard::from_bytes(&row).map_err(|error| error.to_string()),
                None => Ok(StableContext::default()),
            });
            let context = context.unwrap_or_else(|error| {
                tracing::error!(partition, error, "the stable context of a partition cannot be read");
                StableContext::default()
            });
            RwLock::new(Partition { context: Arc::new(context), ..Partition::default() })
        };
        let replication = engine.get(Keyspace::Meta, REPLICATION_ROW).ok().flatten();
        let replication = replication.and_then(|known| serde_json::from_slice(&known).ok()).unwrap_or_default();
        Self {
            count,
            partitions: (0..count.get()).map(load).collect(),
            places: (0..count.get()).map(|_| AtomicU8::new(0)).collect(),
            due: (0..count.get()).map(|_| AtomicBool::new(true)).collect(),
            foreign: (0..count.get()).map(|_| AtomicBool::new(false)).collect(),
            forgets: AtomicU64::new(0),
            smallest_n: AtomicU8::new(smallest(&replication)),
            replication: Mutex::new(replication),
        }
    }

    pub(in crate::store) fn get(&self, partition: PartitionId) -> Arc<StableContext> {
        self.partitions[usize::from(partition.0)].read().context.clone()
    }

    /// The context that applies to a key. Read it while the key is locked and after its row was read: a row that is gone
    /// is then covered. Empty if this node does not own the key, since it may never have had its writes.
    pub(in crate::store) fn of(&self, key: &Key) -> Arc<StableContext> {
        let partition = self.count.partition_of(key.token());
        if self.owns(partition, key.bucket()) { self.get(partition) } else { Arc::default() }
    }

    /// Notes that a row of this key is stored.
    pub(in crate::store) fn note_merge(&self, key: &Key) {
        let partition = self.count.partition_of(key.token());
        if !self.owns(partition, key.bucket()) {
            self.foreign[usize::from(partition.0)].store(true, Ordering::Release);
        }
    }

    pub(in crate::store) fn owns(&self, partition: PartitionId, bucket: &str) -> bool {
        let place = self.places[usize::from(partition.0)].load(Ordering::Acquire);
        place < self.smallest_n.load(Ordering::Acquire) || place < self.n_of(bucket)
    }

    pub(in crate::store) fn n_of(&self, bucket: &str) -> u8 {
        n_of(&self.replication.lock(), bucket)
    }

    /// Like [`of`](Self::of), together with the context that a copy under way will bring.
    pub(in crate::store) fn with_expected(&self, key: &Key) -> KeyContexts {
        let id = self.count.partition_of(key.token());
        let is_replica = self.owns(id, key.bucket());
        let partition = self.partitions[usize::from(id.0)].read();
        let stable = if is_replica { partition.context.clone() } else { Arc::default() };
        KeyContexts { stable, expected: partition.expected.clone() }
    }

    /// Takes the context of a partition out of force until it is refilled: what this node has lost was not replaced.
    pub(in crate::store) fn suspend(&self, partition: PartitionId) {
        let mut partition = self.partitions[usize::from(partition.0)].write();
        partition.forgotten = self.forgets.fetch_add(1, Ordering::SeqCst) + 1;
        let context = std::mem::take(&mut partition.context);
        partition.expect(&context);
    }

    /// Forgets the context of a partition that this node owns no longer.
    fn forget(&self, partition: PartitionId) {
        let mut partition = self.partitions[usize::from(partition.0)].write();
        let forgotten = self.forgets.fetch_add(1, Ordering::SeqCst) + 1;
        *partition = Partition { forgotten, ..Partition::default() };
    }

    pub(in crate::store) fn suspend_all(&self) {
        (0..self.count.get()).for_each(|partition| self.suspend(PartitionId(partition)));
    }

    /// Puts contexts into force, unless they were forgotten since this moment. Returns whether all are.
    fn set(&self, contexts: Vec<(PartitionId, StableContext)>, since: StableMoment) -> bool {
        let set = contexts.into_iter().map(|(id, context)| {
            let mut partition = self.partitions[usize::from(id.0)].write();
            let is_valid = partition.forgotten <= since.0;
            if is_valid {
                Arc::make_mut(&mut partition.context).join(&context);
                partition.expected.take_if(|expected| context.seen.covers(&expected.seen));
                self.due[usize::from(id.0)].store(true, Ordering::Release);
            }
            is_valid
        });
        set.fold(true, |all, one| all & one)
    }

    /// Whether any partition has a context. No row is reaped without one.
    pub(in crate::store) fn allow_reaping(&self) -> bool {
        (0..self.count.get()).any(|partition| !self.get(PartitionId(partition)).seen.is_empty())
    }

    /// The next partition whose dead rows may be reaped by now.
    pub(in crate::store) fn take_due(&self) -> Option<PartitionId> {
        let is_due = |partition: &PartitionId| {
            self.due[usize::from(partition.0)].swap(false, Ordering::AcqRel) && !self.get(*partition).seen.is_empty()
        };
        (0..self.count.get()).map(PartitionId).find(is_due)
    }

    /// Lets the next pass look through this partition again.
    pub(in crate::store) fn set_due(&self, partition: PartitionId) {
        self.due[usize::from(partition.0)].store(true, Ordering::Release);
    }
}

fn n_of(replication: &BTreeMap<String, u8>, bucket: &str) -> u8 {
    replication.get(bucket).or_else(|| replication.get("")).copied().unwrap_or(NO_PLACE)
}

fn smallest(replication: &BTreeMap<String, u8>) -> u8 {
    replication.values().copied().min().unwrap_or(NO_PLACE)
}

pub(in crate::store) fn row_of(partition: PartitionId) -> Bytes {
    [ROW, &partition.0.to_be_bytes()].concat().into()
}

impl Stability<'_> {
    /// Removes from a client's context what every replica of the key has seen, as far as this node knows. A read need not
    /// look for it: the row may be gone.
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

    /// The present moment, for [`join`](Self::join). Read it before you check that the contexts are valid.
    pub fn moment(&self) -> StableMoment {
        StableMoment(self.core.serving.get().map_or(0, |serving| serving.stable.forgets.load(Ordering::SeqCst)))
    }

    /// Prepares for the copy of a partition from a replica that has seen all of `context`. Until
    /// [`accept_copies`](Self::accept_copies), [`merge`](crate::store::Store::merge) refuses objects that have no later write: they may
    /// have been replaced, and this node cannot tell yet.
    pub fn expect_copy(&self, partition: PartitionId, context: &StableContext) {
        if let Some(serving) = self.core.serving.get() {
            serving.stable.partitions[usize::from(partition.0)].write().expect(context);
        }
    }

    /// Sets this node's place among the replicas that reads of each partition ask. `None` if it is no replica. Call it whenever
    /// fences are raised.
    pub fn follow_places(&self, places: impl IntoIterator<Item = (PartitionId, Option<u8>)>) {
        if let Some(serving) = self.core.serving.get() {
            for (partition, place) in places {
                serving.stable.places[usize::from(partition.0)].store(place.unwrap_or(NO_PLACE), Ordering::Release);
            }
        }
    }

    /// Whether this node has merged a row of the partition that it did not own, since the last call.
    pub fn take_foreign_merge(&self, partition: PartitionId) -> bool {
        let take =
            |serving: &ServingState| serving.stable.foreign[usize::from(partition.0)].swap(false, Ordering::AcqRel);
        self.core.serving.get().is_some_and(take)
    }

    /// The highest counter of each storage instance in the objects of a partition, including those that were reaped. So each
    /// agreement tells every replica all that one of them knows. `None` until the Merkle tree is built.
    pub fn counters_seen(&self, partition: PartitionId) -> Option<Vec<(ActorId, u64)>> {
        let mut seen = self.context(partition).seen.clone();
        if mutant("forgets deletes when n grows") {
            seen = CausalContext::default();
        }
        for (actor, counter) in self.core.serving.get()?.trees.counters_seen(partition)? {
            seen.insert(Dot { actor, counter });
        }
        Some(seen.actors().collect())
    }

    /// The storage instances under which this node writes, and a counter that none of their dots has exceeded so far.
    /// Every write that has such a dot has begun, so it is one of those that [`earlier_writes`](crate::store::Store::earlier_writes)
    /// returns after this.
    pub fn counters_used(&self) -> ([ActorId; 2], u64) {
        let session = self.core.dots.session(&*self.core.engine);
        ([session.actor, session.for_fallback(0).actor], self.core.dots.last_counter())
    }

    /// Adds to the stable contexts of these partitions (S7). They are in force once `done` is called with success. It
    /// fails if this node has forgotten one of them since `since`. On `Err`, `done` is not called.
    pub fn join(
        &self,
        contexts: Vec<(PartitionId, StableContext)>,
        since: StableMoment,
        done: WriteCallback,
    ) -> Result<(), StoreError> {
        let core = self.core;
        let serving = core.serving()?;
        let _in_order = serving.stable.replication.lock();
        let joined = contexts.into_iter().map(|(partition, new)| {
            let mut joined = (*serving.stable.get(partition)).clone();
            joined.join(&new);
            (partition, joined)
        });
        let joined: Vec<_> = joined.collect();
        let is_forgotten = |(partition, _): &(PartitionId, _)| {
            serving.stable.partitions[usize::from(partition.0)].read().forgotten > since.0
        };
        if joined.iter().any(is_forgotten) {
            return Err(StoreError::Distrusted);
        }
        let row = |(partition, context): &(PartitionId, StableContext)| Write {
            keyspace: Keyspace::Meta,
            key: row_of(*partition),
            value: Some(postcard::to_vec(context).expect("a context has an encoding").into()),
        };
        let (mut batch, core): (Batch, _) = (joined.iter().map(row).collect(), core.clone());
        let finish = Box::new(move |result: Result<(), EngineError>| {
            let set = || core.serving.get().is_some_and(|serving| serving.stable.set(joined, since));
            let forgotten = || EngineError::Write("the stable context was forgotten meanwhile".into());
            done(result.and_then(|()| if set() { Ok(()) } else { Err(forgotten()) }));
        });
        // After a restart, a context without these times would mean that any row may have been reaped.
        self.core.writes.removed_receipts.save(|times| {
            batch.extend(times);
            Ok(self.core.engine.submit(self.core.engine.generation(), batch, Durability::Fsync, finish)?)
        })
    }

    /// Notes that this node has copied these partitions from every source. So it has all that the sources have seen.
    pub fn accept_copies(&self, partitions: &[PartitionId]) {
        let Some(serving) = self.core.serving.get() else { return };
        let since = StableMoment(serving.stable.forgets.load(Ordering::SeqCst));
        let is_whole = |partition: &&PartitionId| {
            self.core.recovery.eligibility.covers(serving.stable.count.tokens(**partition).0)
        };
        let expected = partitions.iter().filter(is_whole).filter_map(|&partition| {
            let expected = serving.stable.partitions[usize::from(partition.0)].read().expected.clone()?;
            Some((partition, (*expected).clone()))
        });
        let expected: Vec<_> = expected.collect();
        if serving.stable.allow_reaping() || expected.iter().any(|(_, context)| !context.seen.is_empty()) {
            self.core.writes.removed_receipts.note_unknown(self.core.clock.now_us());
        }
        // Without it, the context stays empty until the replicas agree again.
        if let Err(error) = self.join(expected, since, Box::new(|_| ())) {
            tracing::debug!(%error, "the stable contexts of copied partitions stay empty for now");
        }
    }

    /// Sets the N of each bucket with properties, and under the empty name that of the others. Call it before a change
    /// takes effect. The stable contexts also hold for a bucket that this node begins to own: it has copied the bucket in a
    /// resize, or the bucket is empty.
    pub fn follow_replication(&self, replication: &BTreeMap<String, u8>) -> Result<(), StoreError> {
        let Some(serving) = self.core.serving.get() else { return Ok(()) };
        let stable = &serving.stable;
        let mut known = stable.replication.lock();
        if *known == *replication {
            return Ok(());
        }
        let grows = |bucket: &String| n_of(&known, bucket) < n_of(replication, bucket);
        if known.keys().chain(replication.keys()).any(grows) && stable.allow_reaping() {
            // An empty bucket is not copied, but its former replicas may have reaped rows.
            self.core.writes.removed_receipts.note_unknown(self.core.clock.now_us());
        }
        if mutant("forgets deletes when n grows") && known.keys().any(grows) {
            let is_later = |partition: &u16| stable.places[usize::from(*partition)].load(Ordering::Acquire) > 0;
            (0..stable.count.get()).filter(is_later).for_each(|partition| stable.forget(PartitionId(partition)));
        }
        let value = serde_json::to_vec(replication).expect("names and numbers have a JSON form");
        let row =
            Write { keyspace: Keyspace::Meta, key: Bytes::from_static(REPLICATION_ROW), value: Some(value.into()) };
        self.core.engine.submit(
            self.core.engine.generation(),
            Batch::from_iter([row]),
            Durability::Interval,
            Box::new(|_| ()),
        )?;
        stable.smallest_n.store(smallest(replication), Ordering::Release);
        known.clone_from(replication);
        Ok(())
    }

    /// Forgets the stable context of a partition that this node owns no longer. Its row goes with the writes that are in
    /// flight.
    pub(in crate::store) fn forget(&self, partition: PartitionId) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        let _in_order = serving.stable.replication.lock();
        serving.stable.forget(partition);
        self.core.remove_entry(&row_of(partition), self.core.engine.generation())
    }
}
