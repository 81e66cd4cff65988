//! Tracks the copy of one partition to this node, over all of its sources.
//!
//! A *source* is an old replica whose rows this node needs. Usually there is one. If this node replaces a lost member,
//! or the number of replicas changes, there are several. The caller, `Transfers`, runs one *exchange* with each in
//! turn, which fetches the rows that this node lacks. After the last one, the copy is complete.
//!
//! **The rare case: a region is cut off.** It must hold up only the buckets that have replicas there (T11). A bucket is
//! stored on the first N nodes of a partition's replica list:
//!
//! ```text
//! slot     1   2      3    4    5
//! node     e1  this   e3   u1   u2     a bucket with N=3 uses slots 1 to 3, and one with N=5 uses all
//! region   eu  eu     eu   us   us
//! ```
//!
//! Here this node replaces a lost member. u1 and u2 are *later sources*: their region comes after this node's.
//!
//! 1. The exchanges with e1 and e3 finish. u1 is unreachable, so the copy skips u1 and u2.
//! 2. This node may lack rows, so the store *distrusts* the partition: its reads count in no quorum.
//! 3. A refill takes over. Buckets with N up to 3 need nothing from `us`, so their reads soon count again.
//! 4. The copy is now reported as complete. Buckets with a higher N stay distrusted until the refill reaches `us`.

use rondo_ring::topology::LaterSources;
use rondo_ring::{Epoch, Liveness, NodeId, PartitionId, View};

use super::exchange::ExchangeStatus;
use super::progress::{PartitionProgress, TransferObstacle};

/// The value of `n_trusted` in `is_complete` if this node's reads of the partition count for all buckets.
pub(super) const FULLY_TRUSTED: u8 = u8::MAX;

/// A partition that this node copies.
#[derive(Debug)]
pub(super) struct Receiving {
    /// The epoch of the topology in which the copy began. It tells this copy from others of the same partition.
    pub(super) since: Epoch,
    /// The nodes to copy from, one after the other. The nearest comes first, and sends nearly all rows.
    pub(super) sources: Vec<NodeId>,
    /// The number of sources that are done, which is also the index of the current one.
    pub(super) sources_done: usize,
    /// The state of the exchange with the current source. `None` before it begins.
    pub(super) exchange: Option<ExchangeStatus>,
    /// The fraction of the current source's rows that is done, from 0 to 1. The method `share` covers all sources.
    pub(super) share: f64,
    /// The size of the rows that have arrived from all sources.
    pub(super) bytes: u64,
    /// The part of `bytes` that the store has not merged into its own rows yet.
    pub(super) unmerged_bytes: u64,
    /// Why the current exchange makes no progress. `None` if it does.
    pub(super) obstacle: Option<TransferObstacle>,
    /// The sources in regions after this node's, if the copy may skip them. They are at the end of `sources`.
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

    /// Skips all remaining sources if they are in later regions, and the next one is unreachable.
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

    /// Whether the copy can be reported to the voters as complete.
    ///
    /// `n_trusted` comes from the store: this node's reads of the partition count in quorums for buckets up to that N.
    /// It is `FULLY_TRUSTED` unless the partition awaits a refill.
    pub(super) fn is_complete(&self, n_trusted: u8) -> bool {
        match (self.later_state, &self.later) {
            // All sources must be done, and the partition must not be awaiting a refill for another reason.
            (LaterSourcesState::Included, _) => self.source().is_none() && n_trusted == FULLY_TRUSTED,
            // Sources were skipped. It is enough that reads count for the buckets without a replica in the skipped
            // regions (A8). `n_without` is the highest N of such a bucket: 3 in the example above.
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
        // The partition has been assigned to this node anew, so this is another copy.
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
