//! Decides what a node copies and removes while partitions move between nodes (`docs/internals/ring.md`).
//!
//! A node can have three roles in a move:
//! - A **receiver** becomes a replica. It copies the partition from its *sources*, which are old replicas, and then
//!   reports to the voters that the copy is complete (`transfer/copies.rs`).
//! - A node that **leaves** a partition is no longer a replica. It lets a replica merge any rows that the replica
//!   lacks, and then removes them (`transfer/removals.rs`).
//! - A node **sheds** the buckets that it no longer owns, in a partition that it keeps. It simply removes their rows,
//!   because the remaining replicas have copied them (`transfer/shedding.rs`).
//!
//! For example, a partition moves from n1, n2, n3 to n1, n2, n4. Then n4 is a receiver, and n3 leaves. If instead a
//! bucket's N falls from 3 to 2, n3 keeps the partition, and sheds that bucket.
//!
//! This file has the state and the entry points, and the submodules do the work. The server drives it like this for
//! each new topology:
//!
//! 1. *Prepare.* A receiver may still have *leftovers*, rows from an earlier time as a replica. They have missed
//!    deletes, so they are removed (`transfer/preparation.rs`). That must happen before step 2, after which the node
//!    accepts new writes that the removal would destroy too.
//! 2. *Install.* The store begins to refuse operations that were planned for older topologies. The server then calls
//!    [`Transfers::update`], which works out what to copy and to remove.
//! 3. The server asks [`Transfers::next`] what to do, and reports each result. An [`Exchange`] moves the rows of one
//!    partition between two nodes.
//!
//! # Restarts
//! Only the rows are durable, along with the installed topology, which every node keeps anyway. A restart is harmless
//! at any moment:
//! - A copy begins again with a comparison of the trees, so rows that are already here are not sent again. A copy is on
//!   disk before it is reported as complete.
//! - A node that starts with an installed topology has already removed its leftovers, so it does not remove anything
//!   that it has acknowledged since.
//! - Sources and replicas keep no state.
//! - An interrupted removal leaves some rows. They are found, compared and removed like any others.
//!
//! # Skipped sources (rare)
//! A bucket is stored on the first N nodes of a partition's replica list. If that list has three nodes in Europe and
//! then two in Asia, buckets with N=3 have no replicas in Asia. So that they need not wait while Asia is unreachable, a
//! copy may *skip* the sources there. The receiver then *distrusts* the partition: its reads of the buckets with a
//! larger N do not count until a refill has fetched the rest.

mod copies;
mod copying;
mod exchange;
mod leaving;
mod leftover;
pub(crate) mod pass;
mod preparation;
mod progress;
mod receiving;
mod removals;
mod shedding;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::ForeignBuckets;
use rondo_ring::view::Distances;
use rondo_ring::{Epoch, NodeId, PartitionId, ReplicationFactor, Topology, View};
use rondo_storage::store::Store;

pub use exchange::{Action, Event, Exchange};
use leftover::Leftover;
use preparation::Preparation;
use progress::ReceivedTotals;
pub use progress::{PartitionProgress, Progress, TransferObstacle};
use receiving::Receiving;
use shedding::Shedding;

/// What the driver must do next.
#[derive(Debug)]
pub enum TransferAction {
    /// Durably remove all rows of this partition, and continue under a new storage instance, so that later dots do not
    /// cover the removed writes. Retry after an error. [`Transfers::on_removed`] must follow.
    Remove(PartitionId),
    /// Like [`Remove`](Self::Remove), for the rows of these buckets only.
    Shed(PartitionId, ForeignBuckets),
    /// Durably distrust these partitions, because their copies have skipped sources. Each comes with the topology in
    /// which its copy began. Retry after an error. [`Transfers::on_distrusted`] must follow.
    Distrust(Vec<(PartitionId, Epoch)>),
    /// Run this exchange until it ends. [`Transfers::on_step`] must follow each of its steps.
    Run(Box<Exchange>),
}

/// The state machine of all transfers of one node.
///
/// Leftovers, the rows of a partition that this node has stopped owning, are removed in one of two ways. Usually they
/// wait in `leaving` until a replica has them. If the next topology gives the partition back to this node before that,
/// `preparation` removes them at once.
#[derive(Debug)]
pub struct Transfers {
    this: NodeId,
    /// The epoch of the topology that was last passed to `update`.
    installed: Epoch,
    /// The last epoch for which step 1 (*prepare*) is complete. It can be ahead of `installed`. This node may already
    /// have acknowledged writes under that topology, so the step must never be repeated.
    prepared: Epoch,
    /// The epoch for which `receiving` was computed. It differs from `installed` only within `update`, which thereby
    /// plans the copies once per epoch.
    planned: Epoch,
    /// The partitions that this node copies in the installed topology.
    receiving: BTreeMap<PartitionId, Receiving>,
    /// The number of partitions that will move to this node, but whose moves have not begun. Only for the progress.
    waiting: usize,
    /// The partitions that this node no longer owns, and of which it still has rows. Each `Leftover` tracks how far the
    /// node has come with handing those rows to a replica and removing them.
    leaving: BTreeMap<PartitionId, Leftover>,
    /// Whether `leaving` lists all such partitions. It does not, for example, while Merkle trees are still being built
    /// after a start.
    leftovers_are_known: bool,
    /// Whether this node serves other nodes' copies first, and postpones the work on `leaving`, which would slow those
    /// copies down.
    serves_first: bool,
    /// When `leaving` stops waiting for those copies.
    postponed_until: Option<Duration>,
    /// The partitions whose rows are being removed.
    removing: BTreeSet<PartitionId>,
    /// The next topology (`epoch`), if one waits to be installed, and the partitions whose leftovers hold it up
    /// (`to_remove`).
    preparation: Preparation,
    /// How much has been copied so far, for the estimates that operators see.
    arrived: ReceivedTotals,
    /// The partitions that this node keeps, but in which it may have rows of buckets that it no longer stores.
    shedding: Shedding,
    /// The measured round trip to each member that is far away.
    distances: Distances,
    /// The smallest N among the buckets whose N was never changed. `None` until a topology has been prepared.
    ///
    /// Shedding needs the N of every bucket, but the topology lists only those whose N has changed. This stands for the
    /// others: if it is 2, the third replica of a partition may have rows to shed.
    n_min: Option<ReplicationFactor>,
}

impl Transfers {
    /// Creates the state machine at the start of a process. `prepared` is the stored epoch of the last topology for
    /// which leftovers were removed, or `Epoch(0)` if there is none.
    pub fn new(this: NodeId, prepared: Epoch) -> Self {
        Self {
            this,
            installed: Epoch(0),
            prepared,
            planned: Epoch(0),
            receiving: BTreeMap::new(),
            waiting: 0,
            leaving: BTreeMap::new(),
            leftovers_are_known: false,
            serves_first: false,
            postponed_until: None,
            removing: BTreeSet::new(),
            preparation: Preparation::default(),
            arrived: ReceivedTotals::default(),
            shedding: Shedding::default(),
            distances: Distances::new(),
            n_min: None,
        }
    }

    /// Takes the installed topology. The store must already refuse operations that were planned for an older one, and
    /// have finished those that it accepted before. Call this after each installation, and about once a second. `n_max`
    /// is the largest N of any bucket.
    pub fn update(&mut self, store: &Store, view: &View, n_max: ReplicationFactor) {
        let topology = view.topology();
        self.installed = topology.epoch();
        self.distances.clone_from(view.distances());

        // Forget the preparation once its topology is installed.
        if self.preparation.epoch.is_none_or(|epoch| epoch <= self.installed) {
            self.preparation = Preparation::default();
        }

        if self.planned != self.installed {
            self.planned = self.installed;
            self.plan_copies(topology);
        }
        // See "Skipped sources" at the top.
        for receiving in self.receiving.values_mut() {
            receiving.skip_absent_sources(view);
        }

        // Work out which buckets to shed under this topology.
        self.shedding.follow(store, topology, self.this, self.n_min.unwrap_or(n_max));

        // Bring `leaving` up to date with the rows that the store has.
        self.find_leftovers(store, view, n_max);
        self.serves_first = self.should_postpone_leaving(store, topology);
        if self.leaving.is_empty() {
            self.postponed_until = None;
        }
    }

    /// Returns what to do next. `None` means to wait until something has ended, or until the next
    /// [`update`](Self::update).
    pub fn next(&mut self, now: Duration) -> Option<TransferAction> {
        // In order of priority: remove leftovers that hold up a topology, distrust, copy, leave and shed.
        self.next_preparation()
            .or_else(|| self.next_distrust())
            .or_else(|| self.next_copy())
            .or_else(|| self.next_leaving(now))
            .or_else(|| self.next_shedding(now))
    }

    /// Notes the state of an exchange after one of its steps. The exchange either copies a partition to this node, or
    /// hands over the rows of a partition that this node leaves.
    pub fn on_step(&mut self, exchange: &mut Exchange, now: Duration) {
        if exchange.is_copy() {
            self.on_copy_step(exchange, now);
        } else if let Some(leftover) = self.leaving.get_mut(&exchange.partition) {
            leftover.on_step(exchange, now);
        }
    }

    /// Notes that a [`TransferAction::Remove`] or a [`TransferAction::Shed`] is complete.
    pub fn on_removed(&mut self, partition: PartitionId) {
        self.removing.remove(&partition);

        // `to_remove` has the partitions that the next topology waits for. A removal that `shedding` has started does
        // not count for that, because it may cover fewer buckets than the next topology requires.
        let was_shedding = self.shedding.on_removed(partition);
        if !was_shedding {
            self.preparation.to_remove.remove(&partition);
        }
    }

    /// The progress, for operators.
    pub fn progress(&self, now: Duration) -> Progress {
        let mut progress = Progress { waiting: self.waiting, ..Progress::default() };

        for (&partition, receiving) in &self.receiving {
            if receiving.has_begun() {
                progress.receiving.push(receiving.progress(partition));
            } else {
                progress.waiting += 1;
            }
        }

        progress.leaving = self.leaving.iter().map(|(partition, leftover)| leftover.progress(*partition)).collect();
        progress.leaving.extend(self.shedding.progress());

        self.arrived.estimate(&mut progress, now);
        progress
    }
}

/// All partitions of the ring.
fn partitions(topology: &Topology) -> impl Iterator<Item = PartitionId> + use<> {
    (0..topology.current().partitions().get()).map(PartitionId)
}
