//! The state of this node's partition transfers, shared between the tasks that need it.
//!
//! When the topology changes, a node copies the partitions that it gains, and removes its *leftovers*: the rows of
//! partitions of which it is not a replica. The state machine [`Transfers`] decides what to do next, and
//! `background/transfers.rs` does it. The membership task reads the same machine, to report progress to the voters and
//! to learn when this node may leave the cluster, or *install* a topology: put it into effect, and take writes under
//! it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Transfers;
use rondo_antientropy::transfer::Progress;
use rondo_ring::topology::PartitionCopied;
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Topology};
use rondo_storage::store::Store;
use tokio::sync::Notify;

use crate::time::Clock;

/// How often the topology and the leftovers of partitions are checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state machine of the transfers, with the signals that wake the tasks that wait for it.
pub(crate) struct TransferTable {
    pub(crate) machine: Mutex<Transfers>,
    pub(crate) store: Arc<Store>,
    pub(crate) clock: Clock,
    /// Notified when there may be something new to do.
    pub(crate) work: Notify,
    /// Notified when a partition was removed.
    pub(crate) removed: Notify,
    /// Notified after each [`step`](Self::step): a copy has made progress, or the topology has changed.
    stepped: Notify,
    /// Notified when no copy expects further rows for now. A finished copy waits for this before it syncs the disk, so
    /// that several copies share one sync. It is separate from `stepped`, so that they do not wake after every step.
    pub(crate) quiet: Notify,
}

impl TransferTable {
    /// `installed` is the epoch of the last topology for which the leftovers on this disk were removed.
    pub(crate) fn new(this: NodeId, installed: Epoch, store: Arc<Store>, clock: Clock) -> Self {
        Self {
            machine: Mutex::new(Transfers::new(this, installed)),
            store,
            clock,
            work: Notify::new(),
            removed: Notify::new(),
            stepped: Notify::new(),
            quiet: Notify::new(),
        }
    }

    /// Has the background task remove this node's leftovers of the partitions that it gains in `topology`, and waits
    /// until they are gone. The node may then install the topology (A7).
    ///
    /// For example, this node gave up partition 7 last week, still has some of its rows, and now gets it back. Those
    /// rows have missed deletes, so they must not mix with the new copy. They cannot be removed after the installation,
    /// because new writes, which this node acknowledges, would go with them.
    ///
    /// Leftovers can also be a part of a partition. Its fourth replica stores the buckets with N = 5, but any rows that
    /// it has of buckets with N = 3 are leftovers. Finding those takes each bucket's N, which the topology lists only
    /// if it was ever changed. `n_min` is the smallest N of all other buckets: a replica in the first `n_min` slots
    /// stores them all, and has no such leftovers.
    pub(crate) async fn prepare(&self, topology: &Topology, n_min: ReplicationFactor) {
        // `may_install` also queues the removals, and records the topology as prepared once they are done.
        while !self.machine.lock().may_install(topology, n_min) {
            self.work.notify_one();
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.removed.notified()).await;
        }
    }

    /// Whether `prepare` has ever finished, in this process or an earlier one. If not, this node has never served.
    pub(crate) fn has_prepared(&self) -> bool {
        self.machine.lock().has_prepared()
    }

    /// Makes the background task look for new work soon.
    pub(crate) fn wake(&self) {
        self.work.notify_one();
    }

    /// Changes the machine, and wakes the copies that may be waiting for the change.
    pub(crate) fn step(&self, change: impl FnOnce(&mut Transfers)) {
        let mut machine = self.machine.lock();
        change(&mut machine);

        self.stepped.notify_waiters();
        if !machine.expects_rows() {
            self.quiet.notify_waiters();
        }
    }

    /// Waits until a condition on the machine holds.
    pub(crate) async fn until(&self, holds: impl Fn(&Transfers) -> bool) {
        loop {
            // Listening begins before the check, so that a step in between is not missed.
            let stepped = self.stepped.notified();
            if holds(&self.machine.lock()) {
                return;
            }
            stepped.await;
        }
    }

    /// The copies that are complete.
    pub(crate) fn copied(&self) -> Vec<PartitionCopied> {
        self.machine.lock().copied(&self.store)
    }

    /// Reports how far shedding has come; it removes nothing. When a bucket's N falls, a node removes its rows of that
    /// bucket where it has stopped being a replica. This is the epoch of the last change of N for which that is done.
    pub(crate) fn shed_epoch(&self) -> Option<Epoch> {
        self.machine.lock().shed_resize()
    }

    /// Whether this node has installed the topology `epoch`, and has no leftovers. A leaving node waits for this.
    pub(crate) fn has_left(&self, epoch: Epoch) -> bool {
        self.machine.lock().has_left(epoch)
    }

    /// The progress of all transfers.
    pub(crate) fn progress(&self) -> Progress {
        self.machine.lock().progress(self.clock.now())
    }
}
