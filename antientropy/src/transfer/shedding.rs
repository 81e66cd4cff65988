//! Decides when a node *sheds* a partition: it stays a replica, but removes the rows of buckets that it does not own.
//!
//! A bucket is stored on the first N nodes of a partition's replica list. If the list is n1, n2, n3, a bucket with N=2
//! is *foreign* to n3. A node can have rows of foreign buckets for three reasons, and each makes the partition *due*:
//!
//! - The node has moved to a later position in the list.
//! - A *resize*, which is a change of a bucket's N, has lowered the number of replicas. The voters end the resize only
//!   when the nodes report that they have shed (`done`).
//! - Rows have arrived late, or were copied for a move that was then abandoned.
//!
//! This state is only in memory. After a restart, the topology still shows an unfinished resize, but the other two
//! reasons are forgotten. So the node sheds every partition once after each start, which is called a *check*. Checks
//! run only while no due partition is ready, and nothing waits for them.
//!
//! `Transfers` calls [`Shedding::follow`] about once a second, and [`Shedding::next`] when it is free to remove rows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, ReplicationFactor, Topology};
use rondo_storage::store::Store;

use super::{PartitionProgress, partitions};

/// Rows that arrive for a foreign bucket stay at least this long. The bucket's N may have risen without this node
/// knowing yet, and the rows would then belong here.
const ARRIVED_STAY: Duration = Duration::from_secs(10);

/// What is left to shed.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    /// The resize whose partitions have all moved, and which now waits for the former replicas to shed.
    resize: Option<Epoch>,
    /// This node's last known position in each partition's replica list; `None` where it is not a replica.
    positions: BTreeMap<PartitionId, Option<u8>>,
    /// The partitions in which foreign rows have arrived during the current period. A period lasts [`ARRIVED_STAY`].
    arrived_this_period: BTreeSet<PartitionId>,
    /// The same for the previous period. These partitions become due when the current period ends.
    arrived_last_period: BTreeSet<PartitionId>,
    period_ends: Duration,
    /// The partitions that are due, because one of the three reasons in the module's header applies.
    due: ShedQueue,
    /// The partitions that still need their check, because they have not been shed since this process started.
    unchecked: ShedQueue,
    /// When the checks may begin.
    checks_begin: Option<Duration>,
    /// The due partition that is being shed.
    running: Option<PartitionId>,
    /// The partition that is being checked.
    checking: Option<PartitionId>,
}

/// Partitions that are waiting to be shed.
#[derive(Debug, Default)]
struct ShedQueue {
    waiting: BTreeSet<PartitionId>,
    /// The waiting partitions that can be shed now because they are not moving, each with its foreign buckets.
    ready: BTreeMap<PartitionId, ForeignBuckets>,
}

impl ShedQueue {
    /// Marks a waiting partition as ready, or drops it if no bucket can be foreign there.
    fn make_ready(&mut self, partition: PartitionId, topology: &Topology, this: NodeId, n_min: ReplicationFactor) {
        if !self.waiting.contains(&partition) {
            return;
        }

        if let Some(buckets) = topology.foreign_buckets(partition, this, n_min) {
            self.ready.insert(partition, buckets);
        } else {
            self.waiting.remove(&partition);
        }
    }

    fn pop_ready(&mut self) -> Option<(PartitionId, ForeignBuckets)> {
        let (partition, buckets) = self.ready.pop_first()?;
        self.waiting.remove(&partition);
        Some((partition, buckets))
    }

    fn remove(&mut self, partition: PartitionId) {
        self.waiting.remove(&partition);
        self.ready.remove(&partition);
    }
}

impl Shedding {
    /// Finds the partitions that have become due in the installed topology, and recomputes which waiting ones are
    /// ready.
    ///
    /// The topology has the N only of buckets that were resized. `n_min` is the smallest N of the others, which shows
    /// whether any of them can be foreign.
    pub(super) fn follow(&mut self, store: &Store, topology: &Topology, this: NodeId, n_min: ReplicationFactor) {
        let resize = topology.shedding();
        let is_new_resize = resize.is_some() && resize != self.resize;
        self.resize = resize;

        let is_first_call = self.positions.is_empty();
        if is_first_call {
            self.unchecked.waiting.extend(partitions(topology));
        }

        self.due.ready.clear();
        self.unchecked.ready.clear();

        for partition in partitions(topology) {
            let position = topology.read_slot_of(partition, this);
            let position_before = self.positions.insert(partition, position).flatten();
            // A later position in the replica list means that this node owns fewer buckets.
            let has_moved_down = matches!((position_before, position), (Some(before), Some(now)) if now > before);
            if has_moved_down || is_new_resize {
                self.due.waiting.insert(partition);
            }

            // Whether the store has merged a row of a foreign bucket here since the last call.
            if store.stability().take_foreign_merge(partition) {
                self.arrived_this_period.insert(partition);
            }

            // A partition is not shed while it moves to other replicas. `Old` is the phase before a move, and `New` the
            // one after it.
            let is_at_rest = matches!(topology.placement(partition, topology.n()).phase, Phase::Old | Phase::New);
            if is_at_rest {
                self.due.make_ready(partition, topology, this, n_min);
                self.unchecked.make_ready(partition, topology, this, n_min);
            }
        }
    }

    /// The next partition to shed, with the buckets to remove. [`on_removed`](Self::on_removed) must follow.
    pub(super) fn next(&mut self, now: Duration) -> Option<(PartitionId, ForeignBuckets)> {
        // Rows that arrived in the previous period have now stayed for at least one whole period.
        if now >= self.period_ends {
            self.due.waiting.append(&mut self.arrived_last_period);
            self.arrived_last_period = std::mem::take(&mut self.arrived_this_period);
            self.period_ends = now + ARRIVED_STAY;
        }

        let Some((partition, buckets)) = self.due.pop_ready() else { return self.next_check(now) };
        self.unchecked.remove(partition);
        self.running = Some(partition);
        Some((partition, buckets))
    }

    fn next_check(&mut self, now: Duration) -> Option<(PartitionId, ForeignBuckets)> {
        if self.unchecked.ready.is_empty() {
            return None;
        }

        // Foreign rows may have arrived just before the restart, and must stay for their time too.
        let checks_begin = *self.checks_begin.get_or_insert(now + ARRIVED_STAY);
        if now < checks_begin {
            return None;
        }

        // The same goes for rows that have arrived since the restart. Their partitions become due afterwards anyway.
        self.unchecked.ready.retain(|partition, _| {
            !self.arrived_this_period.contains(partition) && !self.arrived_last_period.contains(partition)
        });

        let (partition, buckets) = self.unchecked.pop_ready()?;
        self.checking = Some(partition);
        Some((partition, buckets))
    }

    /// Notes that a removal has ended. Returns whether it came from [`next`](Self::next).
    pub(super) fn on_removed(&mut self, partition: PartitionId) -> bool {
        if self.running == Some(partition) {
            self.running = None;
            return true;
        }
        if self.checking == Some(partition) {
            self.checking = None;
            return true;
        }

        false
    }

    /// The current resize, once nothing is left to shed. Checks do not count.
    pub(super) fn done(&self) -> Option<Epoch> {
        let is_done = self.due.waiting.is_empty() && self.running.is_none();
        if is_done { self.resize } else { None }
    }

    /// The partitions that are being shed or are ready for it, for operators.
    pub(super) fn progress(&self) -> impl Iterator<Item = PartitionProgress> {
        let waiting = |&partition| PartitionProgress { partition, peer: None, bytes: 0, share: 0.0, obstacle: None };
        self.running.iter().chain(self.due.ready.keys()).map(waiting)
    }
}
