//! Tracks the copy of one partition to this node, over all of its sources.
//!
//! A *source* is an old replica whose rows this node needs. Usually there is one. If this node replaces a lost member,
//! or the number of replicas changes, there are several, and `Transfers` runs one exchange with each in turn. An
//! *exchange* copies what this node lacks from one source.
//!
//! A bucket is stored on the first N nodes of a partition's replica list. *Later sources* are in a region that comes
//! after this node's region in that list, so buckets with a small N do not need them. If one is unreachable, the copy
//! skips them all, so that only the buckets with replicas in that region have to wait (T11). The partition is then
//! *distrusted*: this node's reads of it do not count until a refill has fetched the rest.

use rondo_ring::topology::LaterSources;
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

use super::exchange::ExchangeStatus;
use super::progress::{PartitionProgress, TransferObstacle};

/// The value of `n_trusted` (see `is_complete`) for a partition in which this node's reads count for all buckets.
pub(super) const FULLY_TRUSTED: u8 = u8::MAX;

/// A partition that this node copies.
#[derive(Debug)]
pub(super) struct Receiving {
    /// The topology in which the copy began.
    pub(super) since: Epoch,
    /// The nodes to copy from, one after the other. The nearest comes first, and sends nearly all rows.
    pub(super) sources: Vec<NodeId>,
    /// The number of sources that are done, which is also the index of the current one.
    pub(super) sources_done: usize,
    /// The state of the exchange with the current source. `None` before it begins.
    pub(super) exchange: Option<ExchangeStatus>,
    /// The share of the current source's rows that is done, from 0 to 1.
    pub(super) share: f64,
    /// The size of the rows that have arrived from all sources.
    pub(super) bytes: u64,
    /// The part of `bytes` that is not merged yet.
    pub(super) unmerged_bytes: u64,
    /// Why the current exchange makes no progress. `None` if it does.
    pub(super) obstacle: Option<TransferObstacle>,
    /// The later sources, if the copy can do without them. They are at the end of `sources`.
    later: Option<LaterSources>,
    pub(super) later_state: LaterSourcesState,
}

/// How a copy deals with its later sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaterSourcesState {
    /// They are copied from like the other sources, or there are none.
    Included,
    /// One of them does not respond, so they are skipped and the partition must be distrusted.
    Skipped,
    /// The partition is being distrusted.
    Distrusting,
    /// The partition is distrusted, and a refill asks them.
    LeftToRefill,
}

impl Receiving {
    pub(super) fn new(since: Epoch, mut sources: Vec<NodeId>, later: Option<LaterSources>) -> Self {
        // The sort is stable, so it only moves the later sources to the end.
        if let Some(later) = &later {
            sources.sort_by_key(|source| later.nodes.contains(source));
        }

        Self {
            since,
            sources,
            sources_done: 0,
            exchange: None,
            share: 0.0,
            bytes: 0,
            unmerged_bytes: 0,
            obstacle: None,
            later,
            later_state: LaterSourcesState::Included,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.exchange.is_some() || self.sources_done > 0 || self.sources.is_empty()
    }

    /// Ends the copy if only later sources are left, and the next one is unreachable.
    pub(super) fn skip_absent_sources(&mut self, view: &View) {
        let Some(source) = self.source() else { return };
        if !self.later.as_ref().is_some_and(|later| later.nodes.contains(&source)) {
            return;
        }

        let is_unreachable =
            view.liveness(source) == Liveness::Down || self.obstacle == Some(TransferObstacle::NoAnswer);
        if is_unreachable {
            self.sources_done = self.sources.len();
            self.exchange = None;
            self.obstacle = None;
            self.later_state = LaterSourcesState::Skipped;
        }
    }

    /// Whether the copy is complete. `n_trusted` is the greatest N of the buckets whose reads count in the partition.
    pub(super) fn is_complete(&self, n_trusted: u8) -> bool {
        match (self.later_state, &self.later) {
            (LaterSourcesState::Included, _) => self.source().is_none() && n_trusted == FULLY_TRUSTED,
            // It is enough that the buckets which need no later source are trusted (A8). `n_without` is their greatest
            // N.
            (LaterSourcesState::LeftToRefill, Some(later)) => n_trusted >= later.n_without.get(),
            _ => false,
        }
    }

    /// The current source. `None` if all sources are done or skipped.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.sources.get(self.sources_done).copied()
    }

    /// Whether the copy `earlier`, planned for a previous topology, is still valid and can take the place of this new
    /// one.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        if self.since != earlier.since {
            return false;
        }

        // The sources can change: if a source is declared lost before the copy has finished, the other replicas become
        // the sources, and the copy begins again.
        let has_same_sources = self.sources.len() == earlier.sources.len()
            && self.sources.iter().all(|source| earlier.sources.contains(source));
        let has_finished = earlier.source().is_none();
        has_same_sources || has_finished
    }

    /// The share of the whole copy that is done, from 0 to 1.
    pub(super) fn share(&self) -> f64 {
        match self.source() {
            None => 1.0,
            Some(_) => (self.sources_done as f64 + self.share) / self.sources.len() as f64,
        }
    }

    pub(super) fn progress(&self, partition: PartitionId) -> PartitionProgress {
        PartitionProgress {
            partition,
            peer: self.source(),
            bytes: self.bytes,
            share: self.share(),
            obstacle: self.obstacle,
        }
    }
}
