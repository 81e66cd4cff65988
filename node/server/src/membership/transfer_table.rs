//! The state of this node's transfers, which decides when it may install a topology or leave.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Transfers;
use rondo_antientropy::transfer::Progress;
use rondo_ring::topology::Copied;
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Topology};
use rondo_storage::store::Store;
use tokio::sync::Notify;

use crate::time::Clock;

/// How often the topology and the leftovers of partitions are checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What this node copies and removes. The membership task reads it, and `background/transfers.rs` carries it out.
pub(crate) struct TransferTable {
    pub(crate) machine: Mutex<Transfers>,
    pub(crate) store: Arc<Store>,
    pub(crate) clock: Clock,
    /// Notified when there may be something new to do.
    pub(crate) work: Notify,
    /// Notified when a partition was removed.
    pub(crate) removed: Notify,
    /// Notified when an exchange has made a step, or the topology has changed.
    stepped: Notify,
    /// Notified when no more rows are about to arrive. Many copies wait for that, so they do not all check it after each step.
    pub(crate) quiet: Notify,
}

impl TransferTable {
    /// `installed`: the topology for which the leftovers of this disk were removed last.
    pub(crate) fn new(this: NodeId, installed: Epoch, store: Arc<Store>, clock: Clock) -> Self {
        let machine = Mutex::new(Transfers::new(this, installed));
        let [work, removed, stepped, quiet] = std::array::from_fn(|_| Notify::new());
        Self { machine, store, clock, work, removed, stepped, quiet }
    }

    /// Waits until this node may install a topology (A7).
    pub(crate) async fn prepare(&self, topology: &Topology, n_min: ReplicationFactor) {
        while !self.machine.lock().may_install(topology, n_min) {
            self.work.notify_one();
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.removed.notified()).await;
        }
    }

    /// False if this node has never served.
    pub(crate) fn has_prepared(&self) -> bool {
        self.machine.lock().has_prepared()
    }

    /// Looks for new work soon.
    pub(crate) fn wake(&self) {
        self.work.notify_one();
    }

    /// Changes the machine, and wakes the copies that may have waited for that.
    pub(crate) fn step(&self, change: impl FnOnce(&mut Transfers)) {
        let mut machine = self.machine.lock();
        change(&mut machine);
        self.stepped.notify_waiters();
        if !machine.expects_rows() {
            self.quiet.notify_waiters();
        }
    }

    /// Waits until the machine says so.
    pub(crate) async fn until(&self, holds: impl Fn(&Transfers) -> bool) {
        loop {
            let stepped = self.stepped.notified();
            if holds(&self.machine.lock()) {
                return;
            }
            stepped.await;
        }
    }

    /// The copies that are complete.
    pub(crate) fn copied(&self) -> Vec<Copied> {
        self.machine.lock().copied(&self.store)
    }

    /// The resize whose rows this node has removed.
    pub(crate) fn shed(&self) -> Option<Epoch> {
        self.machine.lock().shed()
    }

    /// Whether this node has nothing left of partitions that it does not own in the installed topology `epoch`.
    pub(crate) fn has_left(&self, epoch: Epoch) -> bool {
        self.machine.lock().has_left(epoch)
    }

    /// The progress of all transfers.
    pub(crate) fn progress(&self) -> Progress {
        self.machine.lock().progress(self.clock.now())
    }
}
