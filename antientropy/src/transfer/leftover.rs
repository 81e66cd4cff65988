//! A partition that this node does not own, and whose rows it still has: which replicas must get them before they are removed.

use std::time::Duration;

use rondo_ring::topology::{Placement, Role};
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

use super::exchange::{Exchange, Outcome};
use super::progress::{Obstacle, PartitionProgress};

/// How long a partition rests after no replica could take its rows.
const RETRY_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// From this time on, the rows can be compared with those of a replica.
    Due(Duration),
    Comparing,
    /// The replicas have all rows.
    Compared,
}

#[derive(Debug)]
pub(super) struct Leftover {
    pub(super) since: Epoch,
    pub(super) stage: Stage,
    /// The replicas to which the rows can go, the best first.
    replicas: Vec<NodeId>,
    /// Whether all of them must get the rows. Usually they have copied the partition, so one is enough. But no one has copied
    /// from a member that the cluster has forgotten (G26), and a register that only one replica has counts as never decided.
    needs_all: bool,
    /// The replicas that have all rows.
    served: Vec<NodeId>,
    share: f64,
    obstacle: Option<Obstacle>,
}

impl Leftover {
    pub(super) fn new(since: Epoch) -> Self {
        let (stage, replicas, served) = (Stage::Due(Duration::ZERO), Vec::new(), Vec::new());
        Self { since, stage, replicas, needs_all: false, served, share: 0.0, obstacle: None }
    }

    /// Takes the present replicas. They keep their order, because the first one owns the keys of every bucket.
    pub(super) fn follow(&mut self, view: &View, placement: &Placement<'_>) {
        let is_down = |replica: &NodeId| view.liveness(*replica) == Liveness::Down;
        self.needs_all = view.topology().is_stranger(view.this());
        self.replicas = placement.read_set().to_vec();
        if self.needs_all {
            self.replicas.extend(placement.other_replicas());
            self.replicas
                .retain(|replica| view.topology().member(*replica).is_some_and(|member| member.role != Role::Lost));
            self.replicas.sort_by_key(is_down);
        } else {
            self.replicas.retain(|replica| !is_down(replica));
        }
    }

    /// The replica for the next comparison. If the only ones that lacked the rows are gone, any other one ends the handover.
    pub(super) fn replica(&self) -> Option<NodeId> {
        self.unserved().or(self.replicas.first().copied())
    }

    fn unserved(&self) -> Option<NodeId> {
        self.replicas.iter().copied().find(|replica| self.needs_all && !self.served.contains(replica))
    }

    pub(super) fn on_step(&mut self, exchange: &Exchange, now: Duration) {
        (self.share, self.obstacle) = (exchange.share, exchange.obstacle);
        self.stage = match exchange.outcome {
            Outcome::Running | Outcome::Syncing => Stage::Comparing,
            Outcome::Failed => Stage::Due(now + RETRY_AFTER),
            Outcome::Succeeded => {
                self.served.push(exchange.peer);
                if self.unserved().is_some() { Stage::Due(now) } else { Stage::Compared }
            }
        };
    }

    pub(super) fn progress(&self, partition: PartitionId) -> PartitionProgress {
        PartitionProgress { partition, peer: self.replica(), bytes: 0, share: self.share, obstacle: self.obstacle }
    }
}
