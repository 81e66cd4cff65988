//! How far the copy of one partition has come, over all of its sources.

use rondo_ring::topology::LaterSources;
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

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
    /// The part of `bytes` that is not merged yet.
    pub(super) unmerged_bytes: u64,
    pub(super) obstacle: Option<Obstacle>,
    /// The last of the sources, if the copy can do without them.
    later: Option<LaterSources>,
    pub(super) rest: Rest,
}

/// What becomes of the sources in later regions (T11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rest {
    /// They are copied like the others.
    Copied,
    /// One does not answer, so the partition must be distrusted.
    Skipped,
    /// It is being distrusted.
    Distrusting,
    /// A refill asks them.
    LeftToRefill,
}

impl Receiving {
    pub(super) fn has_begun(&self) -> bool {
        self.exchange.is_some() || self.done > 0 || self.sources.is_empty()
    }

    pub(super) fn new(since: Epoch, mut sources: Vec<NodeId>, later: Option<LaterSources>) -> Self {
        sources.sort_by_key(|source| later.as_ref().is_some_and(|later| later.nodes.contains(source)));
        let (exchange, obstacle, rest) = (None, None, Rest::Copied);
        Self { since, sources, done: 0, exchange, share: 0.0, bytes: 0, unmerged_bytes: 0, obstacle, later, rest }
    }

    /// Ends the copy if only sources of later regions are left, and the next one is away.
    pub(super) fn skip_absent(&mut self, view: &View) {
        let is_later = |source: &NodeId| self.later.as_ref().is_some_and(|later| later.nodes.contains(source));
        let is_away = |source| view.liveness(source) == Liveness::Down || self.obstacle == Some(Obstacle::NoAnswer);
        if self.source().filter(is_later).is_some_and(is_away) {
            (self.done, self.exchange, self.obstacle, self.rest) = (self.sources.len(), None, None, Rest::Skipped);
        }
    }

    /// Whether the copy is complete. `n_trusted`: the greatest N of the buckets whose reads count in the partition.
    pub(super) fn is_complete(&self, n_trusted: u8) -> bool {
        match (self.rest, &self.later) {
            (Rest::Copied, _) => self.source().is_none() && n_trusted == u8::MAX,
            (Rest::LeftToRefill, Some(later)) => n_trusted >= later.n_without.get(),
            _ => false,
        }
    }

    /// The source that is next. `None`: the copy is complete.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.sources.get(self.done).copied()
    }

    /// Whether an earlier copy is still this one. If its source is lost before it is complete, the other replicas are the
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
