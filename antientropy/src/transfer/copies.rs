//! The part of [`Transfers`] that schedules the copies of the partitions for which this node becomes a replica.
//!
//! Say this node replaces a lost member as a replica of partition 7, whose other replicas are A and B:
//!
//! 1. `plan_copies`: topology 12 begins the move, and names A and B as the *sources*. This node adds a `Receiving`, the
//!    state of one copy, to `self.receiving`. Its `since` is 12, which tells it from later copies of partition 7.
//! 2. `next_copy`: an [`Exchange`] fetches from A the rows that this node lacks. Other partitions run at the same time.
//! 3. `on_copy_step`: that exchange succeeds, so `next_copy` begins one with B.
//! 4. `copied`: after the last source, this node reports the copy to the voters, who let the move continue.
//!
//! Rarely, a copy skips sources, because their region is unreachable. See `next_distrust`.

use std::time::Duration;

use rondo_ring::topology::PartitionCopied;
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, Topology};
use rondo_storage::store::Store;

use super::exchange::{Exchange, ExchangeStatus};
use super::progress::ReceivedTotals;
use super::receiving::{FULLY_TRUSTED, LaterSourcesState, Receiving};
use super::{TransferAction, Transfers, partitions};

/// Maximum number of partitions that a node copies at a time.
const COPYING_MAX: usize = 8;
/// The higher limit for *far* sources, those with a long round trip. Their pages of rows are a quarter as large.
const FAR_COPYING_MAX: usize = 32;

impl Transfers {
    /// Computes the copies of a newly installed topology. Copies that are still valid keep their progress.
    pub(super) fn plan_copies(&mut self, topology: &Topology) {
        let earlier_copies = std::mem::take(&mut self.receiving);

        // There is a next layout only while partitions move.
        if topology.next().is_some() {
            for partition in partitions(topology) {
                if let Some(receiving) = self.plan_copy(topology, partition) {
                    self.receiving.insert(partition, receiving);
                }
            }
        }

        // An earlier copy continues if it has the same `since`, and either has the same sources or is finished. Of any
        // other, only its `share` (the fraction done, 0 to 1) is kept in `arrived`, the progress that operators see.
        for (partition, earlier) in earlier_copies {
            match self.receiving.get_mut(&partition) {
                Some(receiving) if receiving.continues(&earlier) => *receiving = earlier,
                _ => self.arrived.partitions += earlier.share(),
            }
        }

        // `waiting` too is only for that progress, which starts from zero once nothing is left to copy.
        self.waiting = partitions(topology).filter(|&partition| self.receives_later(topology, partition)).count();
        if self.receiving.is_empty() && self.waiting == 0 {
            self.arrived = ReceivedTotals::default();
        }
    }

    /// The copy of a partition, if this node has to receive the partition now.
    fn plan_copy(&self, topology: &Topology, partition: PartitionId) -> Option<Receiving> {
        let placement = topology.placement(partition, topology.n());
        // A move has the phases `Old` (not begun), `Filling` (the new replicas copy), `Filled` and `New`.
        if placement.phase != Phase::Filling {
            return None;
        }

        // `handovers` lists each new replica (`receiver`) with its sources. It is unrelated to a drain's handover.
        let mut handover = topology.handovers(partition).into_iter().find(|handover| handover.receiver == self.this)?;
        // The nearest source comes first. Near nodes have no entry in `distances`, and `None` sorts first.
        handover.sources.sort_by_key(|source| self.distances.get(source));

        // The sources whose region comes after this node's in the replica list. They may be skipped if unreachable.
        let later_sources = topology.later_sources(partition, &handover);
        Some(Receiving::new(placement.since, handover.sources.to_vec(), later_sources))
    }

    /// Whether this node will receive a partition whose move has not begun yet.
    fn receives_later(&self, topology: &Topology, partition: PartitionId) -> bool {
        if topology.placement(partition, topology.n()).phase != Phase::Old {
            return false;
        }

        // The members change, and this node is a replica in the layout after all moves (`goal`), but not yet now.
        let is_among = |replicas: &[NodeId]| replicas.contains(&self.this);
        if is_among(topology.goal().replicas(partition)) && !is_among(topology.current().replicas(partition)) {
            return true;
        }

        // Or a change of a bucket's N has yet to reach the partition, and will make this node a new replica.
        topology.is_resize_pending(partition)
            && topology.handovers(partition).iter().any(|handover| handover.receiver == self.this)
    }

    /// Returns the action that *distrusts* the partitions whose copies have skipped sources. This is rare.
    ///
    /// Such a copy may lack rows. The action marks its partition on disk, so that this node's reads of it count in no
    /// quorum until a refill has fetched the rest (A8). The copy's `later_state` tracks this:
    ///
    /// - `Skipped`: `Receiving` has given up the unreachable sources.
    /// - `Distrusting`: this method has returned the action.
    /// - `LeftToRefill`: the mark is durable (`on_distrusted`). Before that, the copy is never reported as complete.
    pub(super) fn next_distrust(&mut self) -> Option<TransferAction> {
        let mut copies = Vec::new();
        for (&partition, receiving) in &mut self.receiving {
            if receiving.later_state == LaterSourcesState::Skipped {
                receiving.later_state = LaterSourcesState::Distrusting;
                copies.push((partition, receiving.since));
            }
        }

        if copies.is_empty() { None } else { Some(TransferAction::Distrust(copies)) }
    }

    /// Notes that the partitions of a [`TransferAction::Distrust`] are distrusted.
    pub fn on_distrusted(&mut self, copies: &[(PartitionId, Epoch)]) {
        for (&partition, receiving) in &mut self.receiving {
            if receiving.later_state == LaterSourcesState::Distrusting && copies.contains(&(partition, receiving.since))
            {
                receiving.later_state = LaterSourcesState::LeftToRefill;
            }
        }
    }

    /// Begins an exchange for the first partition that is waiting for one, if the limit allows it.
    pub(super) fn next_copy(&mut self) -> Option<TransferAction> {
        // Near and far copies share one budget of 32, in which a far copy counts as 1 and a near copy as 4.
        let weight = |partition| if self.has_far_source(partition) { 1 } else { FAR_COPYING_MAX / COPYING_MAX };
        let budget_used: usize = self.running().map(|(partition, _)| weight(*partition)).sum();
        if budget_used >= FAR_COPYING_MAX {
            return None;
        }

        for (&partition, receiving) in &mut self.receiving {
            // `exchange` is `None` until the exchange with the current source begins. `source()` is that source, or
            // `None` once all are done.
            if receiving.exchange.is_none()
                && let Some(source) = receiving.source()
            {
                receiving.exchange = Some(ExchangeStatus::Running);

                let is_last = receiving.sources_done + 1 == receiving.sources.len();
                let exchange = Exchange::copy(partition, source, receiving.since, is_last);
                return Some(TransferAction::Run(Box::new(exchange)));
            }
        }

        None
    }

    /// The copies whose current exchange will bring more rows, in ascending order of their partitions. An exchange that
    /// only waits for a sync of the disk is not `Running`.
    fn running(&self) -> impl Iterator<Item = (&PartitionId, &Receiving)> {
        self.receiving.iter().filter(|(_, receiving)| receiving.exchange == Some(ExchangeStatus::Running))
    }

    /// Whether the copy's current source has a long round trip. Only such nodes have an entry in `distances`.
    fn has_far_source(&self, partition: PartitionId) -> bool {
        let source = self.receiving.get(&partition).and_then(Receiving::source);
        source.is_some_and(|source| self.distances.contains_key(&source))
    }

    /// Whether the rows of this partition should be merged now. Partitions take turns, so that the engine gets the rows
    /// in the order of their keys, and need not sort them. The other partitions fetch their first pages meanwhile.
    pub fn has_turn(&self, partition: PartitionId) -> bool {
        // Copies from far sources do not take turns. Otherwise a node would copy only one page per round trip.
        if self.has_far_source(partition) {
            return true;
        }

        // Wait for every near copy of a lower partition that makes progress. A stuck copy has an `obstacle`.
        let has_to_wait = self.running().any(|(&other, receiving)| {
            other < partition && !self.has_far_source(other) && receiving.obstacle.is_none()
        });
        !has_to_wait
    }

    /// Whether the copy of this partition that began in the topology `since` is still valid. If not, rows that have
    /// waited for their turn must not be merged: their keys may have been deleted and reaped meanwhile, and would come
    /// back (A7).
    pub fn receives(&self, partition: PartitionId, since: Epoch) -> bool {
        self.receiving.get(&partition).is_some_and(|receiving| receiving.since == since)
    }

    /// Whether more rows are about to arrive. If so, a single [`Action::Sync`](super::Action::Sync) after them is
    /// cheaper than one before and one after.
    pub fn expects_rows(&self) -> bool {
        let is_about_to_begin = |receiving: &Receiving| receiving.exchange.is_none() && receiving.source().is_some();

        self.running().any(|(_, receiving)| receiving.obstacle.is_none())
            || self.receiving.values().any(is_about_to_begin)
    }

    /// Records the progress that an exchange has just made. If it has succeeded, the copy moves on to its next source.
    pub(super) fn on_copy_step(&mut self, exchange: &mut Exchange, now: Duration) {
        let bytes = exchange.take_bytes();
        self.arrived.add(bytes, now);

        // The exchange may belong to an earlier copy, or be with a source that has since been declared lost.
        let Some(receiving) = self.receiving.get_mut(&exchange.partition) else { return };
        if receiving.since != exchange.since || receiving.source() != Some(exchange.peer) {
            return;
        }

        receiving.share = exchange.share;
        receiving.obstacle = exchange.obstacle;
        receiving.bytes += bytes;
        receiving.unmerged_bytes = exchange.unmerged_bytes();

        if exchange.status == ExchangeStatus::Succeeded {
            receiving.sources_done += 1;
            receiving.exchange = None;
            receiving.share = 0.0;
        } else {
            // An exchange retries by itself, and fails only if the topology has dropped this copy. So a failed exchange
            // stays recorded and is not repeated.
            receiving.exchange = Some(exchange.status);
        }
    }

    /// The complete copies, for the voters. Report them until the topology has moved on. A partition that has lost rows
    /// since its copy is left out until it is refilled.
    pub fn copied(&self, store: &Store) -> Vec<PartitionCopied> {
        let untrusted = store.recovery().untrusted();
        let partly_trusted = store.recovery().partly_trusted();

        let mut copied = Vec::new();
        for (&partition, receiving) in &self.receiving {
            // This node's reads of the partition count in quorums for the buckets with an N up to `n_trusted`. Normally
            // that is all buckets. While the partition awaits a refill, it is none (0) or only those with a low N.
            let n_trusted = if untrusted.contains(&partition) {
                partly_trusted.get(&partition).copied().unwrap_or(0)
            } else {
                FULLY_TRUSTED
            };

            // A normal copy is complete if all sources are done and it is fully trusted. One that has skipped sources
            // must be trusted only for the buckets that have no replica in the skipped regions.
            if receiving.is_complete(n_trusted) {
                copied.push(PartitionCopied { receiver: self.this, partition, since: receiving.since });
            }
        }

        copied
    }

    /// The bytes of the current copies that the store has merged since this process started.
    pub fn merged_bytes(&self) -> u64 {
        self.receiving.values().map(|receiving| receiving.bytes.saturating_sub(receiving.unmerged_bytes)).sum()
    }
}
