//! How far the copy of one partition has come, over all of its sources.

use rondo_ring::{Epoch, NodeId, PartitionId};

use super::exchange::Outcome;
use super::progress::{Obstacle, PartitionProgress};

/// A partition that this node copies.
#[derive(Debug)]
pub(super) struct Receiving {
    pub(super) since: Epoch,
    /// The nodes that it has to be copied from, one after the other. The nearest comes first, and sends nearly all rows.
    pub(super) sources: Vec<NodeId>,
    /// The number of sources that are done.
    pub(super) done: usize,
    /// How the exchange with the current source stands. `None` before it begins.
    pub(super) exchange: Option<Outcome>,
    /// The share of the rows of the current source.
    pub(super) share: f64,
    pub(super) bytes: u64,
    pub(super) obstacle: Option<Obstacle>,
}

impl Receiving {
    pub(super) fn has_begun(&self) -> bool {
        self.exchange.is_some() || self.done > 0 || self.sources.is_empty()
    }

    pub(super) fn new(since: Epoch, sources: Vec<NodeId>) -> Self {
        Self { since, sources, done: 0, exchange: None, share: 0.0, bytes: 0, obstacle: None }
    }

    /// The source that is next. `None`: the copy is complete.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.sources.get(self.done).copied()
    }

    /// Whether an earlier copy is still this one. If its source is lost before it is complete, the other owners are the
    /// sources, and it begins again.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let has_same_sources =
            self.sources.len() == earlier.sources.len() && self.sources.iter().all(|it| earlier.sources.contains(it));
        self.since == earlier.since && (has_same_sources || earlier.source().is_none())
    }

    /// The share of the partition that is here.
    pub(super) fn share(&self) -> f64 {
        match self.source() {
            None => 1.0,
            Some(_) => (self.done as f64 + self.share) / self.sources.len() as f64,
        }
    }

    pub(super) fn progress(&self, partition: PartitionId) -> PartitionProgress {
        let (peer, share) = (self.source(), self.share());
        PartitionProgress { partition, peer, bytes: self.bytes, share, obstacle: self.obstacle }
    }
}
