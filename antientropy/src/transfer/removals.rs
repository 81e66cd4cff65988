//! Schedules the removal of rows which this node no longer owns. [`Transfers`] is the state machine that moves this
//! node's partitions, and the `next_…` methods return the work that the server should do next.
//!
//! A partition that has moved away, but of which this node still has rows, is a *leftover*. To *leave* it is to get rid
//! of those rows. They may include writes that no replica has, so an [`Exchange`] first lets a replica merge what it
//! lacks (A9). Say partition 7 has moved from this node to n4:
//!
//! 1. `find_leftovers` enters 7 in the field `leaving`, at the stage `Due`.
//! 2. `next_leaving` starts an exchange with a replica, and the stage is `Comparing`.
//! 3. The exchange ends, and `leftover.rs` sets the stage to `Compared`. After a failure, it is `Due` again.
//! 4. `next_leaving` moves 7 from `leaving` to `removing`, where it stays until the store has removed the rows.
//!
//! If this node remains a replica, but not for all buckets, it *sheds* the other buckets without an exchange. For
//! example, the third replica of a partition sheds a bucket whose N has dropped from 3 to 2. `shedding.rs` chooses
//! those partitions.

use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId, Phase, ReplicationFactor, Topology, View};
use rondo_storage::store::Store;

use super::exchange::Exchange;
use super::leftover::{Leftover, LeftoverStage};
use super::{TransferAction, Transfers, partitions};

/// Maximum number of partitions that a node leaves at a time.
const LEAVING_MAX: usize = 2;
/// The longest time for which a node postpones leaving partitions because other nodes are still copying from it.
const POSTPONE_MAX: Duration = Duration::from_secs(60);

impl Transfers {
    /// Recomputes the partitions that this node has to leave. Those that were already known keep their progress.
    pub(super) fn find_leftovers(&mut self, store: &Store, view: &View, n_max: ReplicationFactor) {
        let topology = view.topology();
        let mut known = std::mem::take(&mut self.leaving);

        // The layout lists a fixed number of replicas for each partition, and `n_max` is the largest N of any bucket.
        // Just after a bucket gets N=5, the layout may still list only 3, so this node cannot tell whether it is the
        // fourth or the fifth. It then leaves no partition. `topology.n()` is the number that the layout is to have,
        // and `current()` is the layout before any moves.
        let table_names_all_replicas = n_max <= topology.n().min(topology.current().n());
        // While this is false, an empty `leaving` does not mean that there are no leftovers.
        self.leftovers_are_known = table_names_all_replicas;
        if !table_names_all_replicas {
            return;
        }

        for partition in partitions(topology) {
            let placement = topology.placement(partition, topology.n());
            if placement.takes_writes(self.this) {
                continue;
            }

            // Until the partition's Merkle tree is built, it is unknown whether there are rows. An empty tree has the
            // root 0.
            let Some(root) = store.merkle().root(partition) else {
                self.leftovers_are_known = false;
                continue;
            };
            let has_rows = root != 0;
            // Skip a partition that is already being removed. Also skip one that this node will own in the next
            // topology, which `preparation` describes from when it is decided until it is installed.
            let is_handled = self.removing.contains(&partition) || self.preparation.partitions.contains(&partition);

            if has_rows && !is_handled {
                // `since` is the epoch that last changed the partition's replicas. A replica must have installed it
                // before it takes the rows. `follow` updates the list of replicas to which they can go.
                let mut leftover = known.remove(&partition).unwrap_or_else(|| Leftover::new(placement.since));
                leftover.follow(view, &placement);
                self.leaving.insert(partition, leftover);
            }
        }
    }

    /// Whether leftovers should stay for now, because other nodes are copying from this one. A removal reads all rows
    /// again and causes compactions, which slows those copies down.
    pub(super) fn should_postpone_leaving(&self, store: &Store, topology: &Topology) -> bool {
        if self.leaving.is_empty() {
            return false;
        }

        // A member that is on its way out of the cluster does not wait, because it needs both the copies and the
        // removals to finish soon. Nor does one that needs the disk space.
        let stays_in_cluster = topology.member(self.this).is_some_and(|member| member.role == Role::Normal);
        stays_in_cluster && is_source(topology, self.this) && has_room_to_spare(store)
    }

    /// Removes a partition whose rows the replicas have, or else begins the next exchange that offers rows to a
    /// replica.
    pub(super) fn next_leaving(&mut self, now: Duration) -> Option<TransferAction> {
        let compared = self.leaving.iter().find(|(_, leftover)| leftover.stage == LeftoverStage::Compared);
        if let Some((&partition, _)) = compared {
            self.leaving.remove(&partition);
            self.removing.insert(partition);
            return Some(TransferAction::Remove(partition));
        }

        // `serves_first` is the latest result of `should_postpone_leaving`. The wait ends after `POSTPONE_MAX`, and
        // does not start again for the next partition: `postponed_until` is cleared only when there are no leftovers.
        if self.serves_first {
            let postponed_until = *self.postponed_until.get_or_insert(now + POSTPONE_MAX);
            if now < postponed_until {
                return None;
            }
        }

        let comparing = self.leaving.values().filter(|leftover| leftover.stage == LeftoverStage::Comparing).count();
        if comparing + self.removing.len() >= LEAVING_MAX {
            return None;
        }

        for (&partition, leftover) in &mut self.leaving {
            let is_due = matches!(leftover.stage, LeftoverStage::Due(at) if at <= now);
            if is_due && let Some(replica) = leftover.replica() {
                leftover.stage = LeftoverStage::Comparing;

                let exchange = Exchange::leave(partition, replica, leftover.since);
                return Some(TransferAction::Run(Box::new(exchange)));
            }
        }

        None
    }

    /// Sheds one partition at a time. Nothing is shed while another topology is waiting to be installed, because this
    /// node may own more buckets in that topology.
    pub(super) fn next_shedding(&mut self, now: Duration) -> Option<TransferAction> {
        if !self.removing.is_empty() || self.preparation.epoch.is_some() {
            return None;
        }

        let (partition, buckets) = self.shedding.next(now)?;
        self.removing.insert(partition);
        Some(TransferAction::Shed(partition, buckets))
    }

    /// The epoch of the current *resize* (a change of a bucket's N), once this node has shed all rows for it. The
    /// voters wait for this before they end the resize.
    pub fn shed_resize(&self) -> Option<Epoch> {
        self.shedding.done()
    }

    /// Whether this node has installed the topology `epoch`, and has no rows left of partitions that it does not own.
    pub fn has_left(&self, epoch: Epoch) -> bool {
        let has_no_leftovers = self.leftovers_are_known && self.leaving.is_empty() && self.removing.is_empty();
        self.installed >= epoch && has_no_leftovers
    }
}

/// Whether any new replica is copying from `node`. New replicas copy a partition while it is in the phase `Filling`,
/// and its `handovers` list their sources.
fn is_source(topology: &Topology, node: NodeId) -> bool {
    partitions(topology)
        .filter(|&partition| topology.placement(partition, topology.n()).phase == Phase::Filling)
        .any(|partition| topology.handovers(partition).iter().any(|handover| handover.sources.contains(&node)))
}

/// Whether the disk could hold the data once more.
fn has_room_to_spare(store: &Store) -> bool {
    let status = store.status();
    status.disk_available_bytes >= status.engine.table_bytes
}
