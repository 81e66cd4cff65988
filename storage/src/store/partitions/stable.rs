//! Holds this node's copy of each partition's stable context: the writes that every replica has seen. A write also
//! counts as seen if it was replaced before it reached a replica. For this node's disk, that means:
//!
//! - **S7** Take a key of which this node is a replica. For every acknowledged write of that key that the partition's
//!   stable context covers, either the write is here, or what replaced it is here, or it is dead (deleted or expired).
//!   So a missing row counts as an empty object with this context.
//!
//! This rule allows a dead row to be [reaped](crate::store::reclaim::reap) without a tombstone staying for ever:
//!
//! 1. Ann writes a value with the dot n1:5, and deletes it with n1:8.
//! 2. The replicas agree that all have seen n1's writes up to 8. Each removes the key's row.
//! 3. A late hint brings the value n1:5. [The merge](crate::versions::row::merge) finds no row, although the stable
//!    context covers that dot. So the value was deleted, and it is dropped.
//!
//! The idea is known as causal stability (Wuu and Bernstein, PODC 1984; Gonçalves et al., "DottedDB", SRDS 2017). The
//! replicas agree on the contexts in `antientropy/src/stability.rs`.
//!
//! A context may be all that is left of a delete, so it only grows while this node is a replica of the partition.
//!
//! S7 does not hold while this node may lack rows. A missing row would look deleted, and the merge would drop the very
//! copy that brings it back. So a partition has two contexts, the one *in force* and an *expected* one that waits:
//!
//! | event | in force | expected |
//! |---|---|---|
//! | the replicas agree on C | C | none |
//! | this node loses rows, and *suspends* the context | empty | C |
//! | it begins to copy from a replica whose context is D | empty | C and D |
//! | the copy or refill is complete | C and D | none |
//!
//! While the context is only expected, the late hint of step 3 cannot be judged: n1:5 may be deleted, or merely lost
//! here. So the merge neither stores nor drops it, but refuses it. If the value is alive, the copy or refill brings it.
//!
//! This file has the state in memory. [`operations`] has the calls by which the node reads, extends and stores it.

mod operations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rondo_ring::{PartitionCount, PartitionId};

use crate::Key;
use crate::engine::{Engine, Keyspace};
use crate::versions::StableContext;

/// The prefix of the rows in [`Keyspace::Meta`] that hold the stable contexts. The partition's number follows it.
const CONTEXT_ROW_PREFIX: &[u8] = b"stable/";
/// The row with the N of each bucket.
const REPLICATION_ROW: &[u8] = b"store/replication";
/// The replica slot of a node that is not a replica of the partition.
const NO_SLOT: u8 = u8::MAX;
/// The N of a bucket while none is known. Every slot except [`NO_SLOT`] is below it.
const UNKNOWN_N: u8 = u8::MAX;

/// The N of each bucket with properties, and under the empty name the N of all other buckets.
type ReplicationFactors = BTreeMap<String, u8>;

/// The contexts of one partition.
#[derive(Debug, Default)]
struct PartitionContexts {
    /// The context that is in force.
    context: Arc<StableContext>,
    /// The context that will hold after the copy or refill that is under way.
    expected: Option<Arc<StableContext>>,
    /// The value of [`StableContexts::resets`] after this context was last suspended or forgotten.
    last_reset: u64,
}

impl PartitionContexts {
    fn add_expected(&mut self, context: &StableContext) {
        Arc::make_mut(self.expected.get_or_insert_default()).join(context);
    }

    fn was_reset_since(&self, moment: StableMoment) -> bool {
        self.last_reset > moment.0
    }
}

/// The contexts against which a write or a merge of one key is evaluated.
pub(in crate::store) struct KeyContexts {
    /// The context that is in force for the key.
    pub(in crate::store) stable: Arc<StableContext>,
    /// The context that will hold after the copy or refill that is under way.
    pub(in crate::store) expected: Option<Arc<StableContext>>,
}

/// A point in time, expressed as the number of *resets* so far: how often any context was suspended or forgotten. It
/// guards against this race:
///
/// 1. The replicas begin to agree on a context, and this node takes a moment.
/// 2. This node loses rows, and suspends its context.
/// 3. The agreed context arrives, but no longer holds here. [`Stability::join`](crate::store::Stability::join) sees the
///    reset after the moment, and refuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StableMoment(u64);

/// The stable contexts of all partitions. The slices are indexed by partition.
///
/// A context applies only to keys of which this node is a replica, and buckets differ in their N. In slot 3 (counted
/// from 0), this node is a replica of a bucket with N = 5, but not of one with N = 3. So this also has the node's slot
/// in each partition, and the N of each bucket.
#[derive(Debug)]
pub(in crate::store) struct StableContexts {
    count: PartitionCount,
    partitions: Box<[RwLock<PartitionContexts>]>,
    /// This node's replica slot, or [`NO_SLOT`]. A bucket with N replicas uses the first N slots. All are 0 until the
    /// node installs a topology.
    slots: Box<[AtomicU8]>,
    /// Whether the context has grown since the partition was last searched for rows to reap.
    is_reaping_due: Box<[AtomicBool]>,
    /// Whether this node has stored a row of a key of which it was not a replica. Anti-entropy reads and clears the
    /// flag, and later removes such rows.
    has_foreign_merge: Box<[AtomicBool]>,
    /// The number of *resets* so far: how often any context was suspended or forgotten.
    resets: AtomicU64,
    /// The N of each bucket. While it is empty, no N is known, and this node counts as a replica of every bucket in the
    /// partitions in which it has a slot.
    ///
    /// The lock has a second use: it is held while contexts are queued for writing, so that they change on disk in the
    /// same order as in memory.
    replication: Mutex<ReplicationFactors>,
    /// The smallest N of any bucket. It lets [`owns`](Self::owns) avoid the lock in the usual case.
    smallest_n: AtomicU8,
}

impl StableContexts {
    pub(in crate::store) fn load(engine: &dyn Engine, count: PartitionCount) -> Self {
        let replication = match engine.get(Keyspace::Meta, REPLICATION_ROW) {
            Ok(Some(row)) => serde_json::from_slice(&row).unwrap_or_default(),
            Ok(None) | Err(_) => ReplicationFactors::new(),
        };

        let partitions = (0..count.get()).map(|partition| {
            let context = Arc::new(load_context(engine, partition));
            RwLock::new(PartitionContexts { context, ..PartitionContexts::default() })
        });

        Self {
            count,
            partitions: partitions.collect(),
            slots: (0..count.get()).map(|_| AtomicU8::new(0)).collect(),
            is_reaping_due: (0..count.get()).map(|_| AtomicBool::new(true)).collect(),
            has_foreign_merge: (0..count.get()).map(|_| AtomicBool::new(false)).collect(),
            resets: AtomicU64::new(0),
            smallest_n: AtomicU8::new(smallest_n(&replication)),
            replication: Mutex::new(replication),
        }
    }

    fn partition(&self, partition: PartitionId) -> &RwLock<PartitionContexts> {
        &self.partitions[usize::from(partition.0)]
    }

    /// The context that is in force for a partition.
    pub(in crate::store) fn get(&self, partition: PartitionId) -> Arc<StableContext> {
        self.partition(partition).read().context.clone()
    }

    /// The context that applies to a key. It is empty if this node is not a replica of the key, since it may never have
    /// had the key's writes.
    ///
    /// Call it while the key is locked, and after its row was read. A context that was taken earlier could be older
    /// than the one under which the row was reaped. The caller would then find neither the row nor a trace of its
    /// delete.
    pub(in crate::store) fn of(&self, key: &Key) -> Arc<StableContext> {
        let partition = self.count.partition_of(key.token());
        if self.owns(partition, key.bucket()) { self.get(partition) } else { Arc::default() }
    }

    /// Like [`of`](Self::of), together with the context that will hold after a copy that is under way. That one is
    /// returned even if this node is not a replica of the key yet, because the copy may be about to make it one.
    pub(in crate::store) fn with_expected(&self, key: &Key) -> KeyContexts {
        let partition = self.count.partition_of(key.token());
        let is_replica = self.owns(partition, key.bucket());

        let contexts = self.partition(partition).read();
        let stable = if is_replica { contexts.context.clone() } else { Arc::default() };
        KeyContexts { stable, expected: contexts.expected.clone() }
    }

    /// Notes that a row of this key is being stored. If this node is not a replica of the key, anti-entropy learns of
    /// that through [`take_foreign_merge`](crate::store::Stability::take_foreign_merge).
    pub(in crate::store) fn note_merge(&self, key: &Key) {
        let partition = self.count.partition_of(key.token());
        if !self.owns(partition, key.bucket()) {
            self.has_foreign_merge[usize::from(partition.0)].store(true, Ordering::Release);
        }
    }

    /// Whether this node is a replica of the bucket's keys in this partition.
    pub(in crate::store) fn owns(&self, partition: PartitionId, bucket: &str) -> bool {
        let slot = self.slots[usize::from(partition.0)].load(Ordering::Acquire);
        slot < self.smallest_n.load(Ordering::Acquire) || slot < self.n_of(bucket)
    }

    pub(in crate::store) fn n_of(&self, bucket: &str) -> u8 {
        n_of(&self.replication.lock(), bucket)
    }

    /// Takes a partition's context out of force until the partition is refilled. Otherwise the writes that this node
    /// has lost would count as replaced.
    pub(in crate::store) fn suspend(&self, partition: PartitionId) {
        let mut contexts = self.partition(partition).write();
        contexts.last_reset = self.count_reset();

        let context = std::mem::take(&mut contexts.context);
        contexts.add_expected(&context);
    }

    pub(in crate::store) fn suspend_all(&self) {
        for partition in 0..self.count.get() {
            self.suspend(PartitionId(partition));
        }
    }

    /// Forgets the context of a partition of which this node is no longer a replica.
    fn forget(&self, partition: PartitionId) {
        let mut contexts = self.partition(partition).write();
        *contexts = PartitionContexts { last_reset: self.count_reset(), ..PartitionContexts::default() };
    }

    /// Returns the number of this reset.
    fn count_reset(&self) -> u64 {
        self.resets.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn moment(&self) -> StableMoment {
        StableMoment(self.resets.load(Ordering::SeqCst))
    }

    /// Adds these contexts to the ones in force. Returns true if no partition was skipped.
    ///
    /// `since` is the moment at which the caller began to obtain them. A partition whose context was suspended or
    /// forgotten after that is skipped, because this node may have lost writes that the new context covers.
    fn put_into_force(&self, new: Vec<(PartitionId, StableContext)>, since: StableMoment) -> bool {
        let mut are_all_in_force = true;

        for (partition, context) in new {
            let mut contexts = self.partition(partition).write();
            if contexts.was_reset_since(since) {
                are_all_in_force = false;
                continue;
            }

            Arc::make_mut(&mut contexts.context).join(&context);
            // `seen` is the set of writes in a context. An expected context is dropped once one in force covers it.
            contexts.expected.take_if(|expected| context.seen.covers(&expected.seen));
            self.set_due(partition);
        }
        are_all_in_force
    }

    /// Whether any partition has a context. No row is reaped without one.
    pub(in crate::store) fn has_reaping_context(&self) -> bool {
        (0..self.count.get()).any(|partition| !self.get(PartitionId(partition)).seen.is_empty())
    }

    /// Takes the next partition that should be searched for rows to reap.
    pub(in crate::store) fn take_due(&self) -> Option<PartitionId> {
        for partition in (0..self.count.get()).map(PartitionId) {
            let was_due = self.is_reaping_due[usize::from(partition.0)].swap(false, Ordering::AcqRel);
            if was_due && !self.get(partition).seen.is_empty() {
                return Some(partition);
            }
        }
        None
    }

    /// Makes the next reaping pass search this partition again.
    pub(in crate::store) fn set_due(&self, partition: PartitionId) {
        self.is_reaping_due[usize::from(partition.0)].store(true, Ordering::Release);
    }
}

/// Reads a partition's context, and returns an empty one if that fails. No data is lost without the context, but a
/// deleted value could come back until the replicas have agreed on the next one.
fn load_context(engine: &dyn Engine, partition: u16) -> StableContext {
    let context = match engine.get(Keyspace::Meta, &row_of(PartitionId(partition))) {
        Ok(Some(row)) => postcard::from_bytes(&row).map_err(|error| error.to_string()),
        Ok(None) => Ok(StableContext::default()),
        Err(error) => Err(error.to_string()),
    };

    context.unwrap_or_else(|error| {
        tracing::error!(partition, error, "the stable context of a partition cannot be read");
        StableContext::default()
    })
}

fn n_of(replication: &ReplicationFactors, bucket: &str) -> u8 {
    replication.get(bucket).or_else(|| replication.get("")).copied().unwrap_or(UNKNOWN_N)
}

fn smallest_n(replication: &ReplicationFactors) -> u8 {
    replication.values().copied().min().unwrap_or(UNKNOWN_N)
}

/// The row that holds a partition's stable context.
pub(in crate::store) fn row_of(partition: PartitionId) -> Bytes {
    [CONTEXT_ROW_PREFIX, &partition.0.to_be_bytes()].concat().into()
}
