//! Tracks a *leftover*: a partition that this node no longer owns, but of which it still has rows.
//!
//! The rows may be removed only after a replica has everything in them (A9). An *exchange* offers the rows to one
//! replica, and sends those that it lacks. [`Leftover`] chooses the replica for the next exchange, and notes when
//! enough replicas have the rows. `Transfers` then has them removed.
//!
//! Usually one replica is enough, because the replicas have copied the partition when it moved. The exception is a node
//! that the cluster has *forgotten* (G26):
//!
//! 1. n4 joins, becomes a replica, and stores writes.
//! 2. The voters are restored from old disks, and continue with a topology in which n4 never joined.
//! 3. No replica has copied from n4. If it gave its rows to only one replica, a register among them would be on no
//!    majority, and would count as never decided.
//!
//! So all replicas must get the rows of a forgotten node.

use std::time::Duration;

use rondo_ring::topology::{Placement, Role};
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

use super::exchange::{Exchange, ExchangeStatus};
use super::progress::{PartitionProgress, TransferObstacle};

/// The pause after an exchange in which the replica could not take the rows.
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeftoverStage {
    /// From this time on, the rows can be compared with those of a replica.
    Due(Duration),
    /// An exchange with a replica is running.
    Comparing,
    /// The replicas have all rows, so the rows can be removed here.
    Compared,
}

#[derive(Debug)]
pub(super) struct Leftover {
    /// The topology that a replica must have installed before it takes the rows.
    pub(super) since: Epoch,
    pub(super) stage: LeftoverStage,
    /// The replicas to which the rows can go, the best first.
    replicas: Vec<NodeId>,
    /// Whether all replicas must get the rows, because the cluster has forgotten this node.
    needs_all: bool,
    /// The replicas that have all rows.
    served: Vec<NodeId>,
    /// The share of the current exchange that is done, from 0 to 1.
    share: f64,
    obstacle: Option<TransferObstacle>,
}

impl Leftover {
    pub(super) fn new(since: Epoch) -> Self {
        Self {
            since,
            stage: LeftoverStage::Due(Duration::ZERO),
            replicas: Vec::new(),
            needs_all: false,
            served: Vec::new(),
            share: 0.0,
            obstacle: None,
        }
    }

    /// Updates the list of replicas. The first replica is preferred: a bucket is stored on the first N replicas, so
    /// only the first is sure to store every bucket.
    pub(super) fn follow(&mut self, view: &View, placement: &Placement<'_>) {
        let topology = view.topology();
        let is_down = |replica: &NodeId| view.liveness(*replica) == Liveness::Down;

        // A node is forgotten if the topology lists it neither as a member nor as a recent former member
        // (`is_stranger`). The read set is the replicas that reads ask.
        self.needs_all = topology.is_stranger(view.this());
        self.replicas = placement.read_set().to_vec();

        if self.needs_all {
            // During a move, both the old and the new replicas need the rows. Lost members are left out, and those that
            // are down come last.
            self.replicas.extend(placement.other_replicas());
            self.replicas.retain(|replica| topology.member(*replica).is_some_and(|member| member.role != Role::Lost));
            self.replicas.sort_by_key(is_down);
        } else {
            self.replicas.retain(|replica| !is_down(replica));
        }
    }

    /// The replica for the next exchange: one that must still get the rows, or else the first.
    ///
    /// Only a successful exchange ends the leftover. So if the last unserved replica has left the cluster, there is one
    /// more exchange with the first replica, even though that has the rows.
    pub(super) fn replica(&self) -> Option<NodeId> {
        self.unserved().or(self.replicas.first().copied())
    }

    /// If all replicas must get the rows, the first one that does not have them yet.
    fn unserved(&self) -> Option<NodeId> {
        if !self.needs_all {
            return None;
        }

        self.replicas.iter().copied().find(|replica| !self.served.contains(replica))
    }

    /// Notes the state of the running exchange after one of its steps.
    pub(super) fn on_step(&mut self, exchange: &Exchange, now: Duration) {
        self.share = exchange.share;
        self.obstacle = exchange.obstacle;

        self.stage = match exchange.status {
            ExchangeStatus::Running | ExchangeStatus::Syncing => LeftoverStage::Comparing,
            ExchangeStatus::Failed => LeftoverStage::Due(now + RETRY_AFTER),
            ExchangeStatus::Succeeded => {
                self.served.push(exchange.peer);
                if self.unserved().is_some() { LeftoverStage::Due(now) } else { LeftoverStage::Compared }
            }
        };
    }

    pub(super) fn progress(&self, partition: PartitionId) -> PartitionProgress {
        PartitionProgress { partition, peer: self.replica(), bytes: 0, share: self.share, obstacle: self.obstacle }
    }
}
