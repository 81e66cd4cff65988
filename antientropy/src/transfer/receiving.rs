//! Tracks the copy of one partition to this node, over all of its sources.
//!
//! A *source* is an old replica whose rows this node needs. Usually there is one. If this node replaces a lost member,
//! or the number of replicas changes, there are several, and `Transfers` runs one exchange with each in turn. An
//! *exchange* copies what this node lacks from one source.
//!
//! Some sources can be skipped, so that a region which is cut off holds up only its own buckets (T11). A bucket is
//! stored on the first N nodes of a partition's replica list:
//!
//! ```text
//! slot     1   2   3     4   5
//! region   eu  eu  eu    us  us      N=3 uses slots 1 to 3, and N=5 uses all
//! ```
//!
//! Suppose that this node replaces a lost member in slot 2. Its sources in slots 4 and 5 are *later sources*: their
//! region comes after this node's, so buckets with N up to 3 (`n_without`) do not need them. If one is unreachable, the
//! copy skips them all. The partition is then *distrusted*: this node's reads of it do not count in a quorum until a
//! refill has fetched what they need. The copy is complete once they count again for buckets with N up to 3.

use rondo_ring::topology::LaterSources;
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

use super::exchange::ExchangeStatus;
use super::progress::{PartitionProgress, TransferObstacle};

/// The value of `n_trusted` in `is_complete` if this node's reads of the partition count for all buckets.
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

/// How a copy deals with its later sources. It goes through these states in order. `skip_absent_sources` enters
/// `Skipped`, and `Transfers` makes the other two steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaterSourcesState {
    /// They are copied from like the other sources, or there are none.
    Included,
    /// One of them does not respond, so they are skipped and the partition must be distrusted.
    Skipped,
    /// The store has been told to distrust the partition, but that is not yet durable.
    Distrusting,
    /// The distrust is durable, and a refill will fetch the rows of the skipped sources.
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

    /// Whether the copy has started. One without sources has nothing to wait for, so it counts as started.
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

    /// Whether the copy can be reported to the voters as complete. `n_trusted` comes from the store: this node's reads
    /// of the partition count for buckets up to that N.
    pub(super) fn is_complete(&self, n_trusted: u8) -> bool {
        match (self.later_state, &self.later) {
            // All sources must be done, and the partition must not be awaiting a refill for another reason.
            (LaterSourcesState::Included, _) => self.source().is_none() && n_trusted == FULLY_TRUSTED,
            // It is enough that the buckets which need no later source are trusted (A8).
            (LaterSourcesState::LeftToRefill, Some(later)) => n_trusted >= later.n_without.get(),
            // The distrust is not yet durable, so this node's reads could count although it lacks rows.
            _ => false,
        }
    }

    /// The current source. `None` if all sources are done or skipped.
    pub(super) fn source(&self) -> Option<NodeId> {
        self.sources.get(self.sources_done).copied()
    }

    /// Whether the copy `earlier` can be kept, with its progress, in place of this one. Each new topology plans all
    /// copies afresh, and `earlier` is this partition's copy from the previous plan.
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
