//! Copies a partition from one source, on the node that becomes a replica (the *receiver*).
//!
//! The receiver asks the source, an old replica, for the following, in this order:
//!
//! 1. Its **promises**: the consensus rounds that it has promised to the leaders of registers. The receiver takes the
//!    source's place in their majorities, so it must keep the same promises.
//! 2. Its **stable context**: the writes that every replica has seen. With it, the receiver can refuse late copies of
//!    versions that were replaced long ago, even before it has the rows that replaced them.
//! 3. Its **Merkle leaves**, to find the ranges of rows that differ. This is avoided where possible if the source is
//!    *far*, which means that its round trip is long.
//! 4. The **rows** in those ranges, page by page.
//!
//! Finally, the receiver syncs everything to disk. Only then is the copy from this source complete (A8).
//!
//! `Copying` is a state machine. The server carries out each `Action` that `step` returns, and passes in the result as
//! an `Event`. A `Move` sends a request and merges the previous page at the same time, so the end of a copy with two
//! pages looks like this:
//!
//! ```text
//! Move { request for page 1, no rows }   ->  Moved { page 1 }
//! Move { request for page 2, page 1 }    ->  Moved { page 2, merged }
//! Move { no request, page 2 }            ->  Moved { merged }
//! Sync                                   ->  Synced(true)
//! Finish
//! ```
//!
//! If `step` returns an obstacle, it is called again with `Continue` after a pause. An unexpected response counts as
//! `NoAnswer`. The `ReplicaPair` has this node's store and view, and the source as its `peer`.

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::versions::Round;

use super::exchange::{Action, Event, is_row_of};
use super::pass::PartitionScan;
use super::progress::TransferObstacle;
use crate::compare::{ReplicaPair, digests};
use crate::request::{AntiEntropyRequest, AntiEntropyResponse, DigestRequest, RowPage, packed};

/// Copies the rows that differ. While one page is merged, the next one is on its way. After a failure, the same page is
/// merged or requested again.
#[derive(Debug)]
pub(super) struct Copying {
    partition: PartitionId,
    /// The epoch of the topology in which the copy began. The source responds with `NotInstalled` until that topology
    /// is in effect there.
    since: Epoch,
    /// Whether this is the last source of the partition.
    is_last: bool,
    /// Whether step 1 is done.
    has_promises: bool,
    /// Whether step 2 is done.
    has_stable_context: bool,
    queued_promises: Option<QueuedPromises>,
    /// Whether the next question is for the root, so that a far source need not send leaves that are all equal.
    compares_roots: bool,
    /// The rows that are still to be requested. `None` until the trees are compared.
    pub(super) remaining: Option<PartitionScan>,
    /// The page that is being merged.
    rows: Vec<(Bytes, Bytes)>,
    /// Whether merging that page has failed. A full disk can refuse it for days, so the next page is not fetched with
    /// each attempt.
    has_merge_failed: bool,
    /// Whether the outstanding action includes a question.
    is_asking: bool,
    /// The size of the pages that have arrived since the exchange last collected this number.
    pub(super) bytes: u64,
}

/// The source's promises, which this node has queued for its disk.
#[derive(Debug)]
struct QueuedPromises {
    rounds: Vec<Round>,
    /// The store's generation at the time: a number that changes whenever a write fails, unrelated to a bucket's
    /// generation. If it has changed since, the write may have been lost.
    generation: u64,
}

impl Copying {
    pub(super) fn new(partition: PartitionId, since: Epoch, is_last: bool) -> Self {
        Self {
            partition,
            since,
            is_last,
            has_promises: false,
            has_stable_context: false,
            queued_promises: None,
            compares_roots: false,
            remaining: None,
            rows: Vec::new(),
            has_merge_failed: false,
            is_asking: false,
            bytes: 0,
        }
    }

    pub(super) fn step(&mut self, event: Event, pair: &ReplicaPair<'_>) -> Result<Action, TransferObstacle> {
        match event {
            Event::Continue => Ok(self.next_action(pair)),
            Event::Moved { answer, merged: true } => {
                self.has_merge_failed = false;
                self.rows.clear();
                if self.is_asking {
                    self.on_answer(answer, pair)?;
                }
                Ok(self.next_action(pair))
            }
            // The merge has failed, so this page is kept. The next page is dropped and requested again later, so that
            // at most two pages are in memory.
            Event::Moved { merged: false, .. } => {
                self.has_merge_failed = !self.rows.is_empty();
                Err(TransferObstacle::Disk)
            }
            Event::Synced(true) => self.on_synced(pair),
            Event::Synced(false) => Err(TransferObstacle::Disk),
        }
    }

    fn on_synced(&mut self, pair: &ReplicaPair<'_>) -> Result<Action, TransferObstacle> {
        // The write of the promises reports no result. If any write has failed since, they are written and synced
        // again.
        if let Some(promises) = &self.queued_promises
            && promises.generation != pair.store.generation()
        {
            self.queue_promises(promises.rounds.clone(), pair)?;
            return Ok(Action::Sync);
        }

        // After the last source, this node has everything that the sources' stable contexts cover. So `accept_copies`
        // makes the contexts of step 2 this node's own.
        if self.is_last {
            pair.store.stability().accept_copies(&[self.partition]);
        }

        Ok(Action::Finish)
    }

    fn next_action(&mut self, pair: &ReplicaPair<'_>) -> Action {
        let request = if self.has_merge_failed { None } else { self.next_question(pair) };
        self.is_asking = request.is_some();

        if request.is_none() && self.rows.is_empty() {
            assert!(
                self.has_promises && self.has_stable_context,
                "A8: a copy includes the promises and the stable context"
            );
            return Action::Sync;
        }

        Action::Move { request, rows: self.rows.clone() }
    }

    /// The next question for the source, or `None` if everything has been requested.
    fn next_question(&self, pair: &ReplicaPair<'_>) -> Option<AntiEntropyRequest> {
        let partition = self.partition;
        let since = self.since;

        // The promises must come first. A source that is being refilled answers that request with `Recovering`, so the
        // copy waits. If it were asked for its stable context first, it would send an empty one.
        if !self.has_promises {
            return Some(AntiEntropyRequest::Rounds { partition, since });
        }
        if !self.has_stable_context {
            return Some(AntiEntropyRequest::StableContexts {
                partitions: vec![partition],
                replication: pair.replication,
            });
        }

        // The source must have installed the topology `since` (A8). `Digests` has no field to demand that, but the
        // source's response in step 1 has already shown it.
        if self.compares_roots {
            return Some(AntiEntropyRequest::Digests(vec![self.root()]));
        }

        let Some(remaining) = &self.remaining else { return Some(AntiEntropyRequest::Leaves { partition, since }) };
        if remaining.is_over() {
            return None;
        }

        let (spans, after) = remaining.next_page();
        Some(AntiEntropyRequest::Rows { spans, after, since })
    }

    fn on_answer(
        &mut self,
        answer: Option<AntiEntropyResponse>,
        pair: &ReplicaPair<'_>,
    ) -> Result<(), TransferObstacle> {
        match answer {
            None => Err(TransferObstacle::NoAnswer),
            Some(AntiEntropyResponse::NotInstalled) => Err(TransferObstacle::NotInstalled),
            Some(AntiEntropyResponse::Recovering) => {
                // The source may have lacked rows in the earlier pages too, and its refill also brings it promises and
                // a context. So the copy begins again.
                self.remaining = None;
                self.has_promises = false;
                self.has_stable_context = false;
                Err(TransferObstacle::Recovering)
            }
            Some(AntiEntropyResponse::Rows(page)) => self.on_page(page, pair),
            Some(answer) if self.remaining.is_none() => self.on_answer_before_rows(answer, pair),
            Some(_) => Err(TransferObstacle::NoAnswer),
        }
    }

    /// Takes the answer to one of the steps 1 to 3.
    fn on_answer_before_rows(
        &mut self,
        answer: AntiEntropyResponse,
        pair: &ReplicaPair<'_>,
    ) -> Result<(), TransferObstacle> {
        match answer {
            AntiEntropyResponse::Rounds(rounds) if !self.has_promises => {
                self.queue_promises(rounds, pair)?;
                self.has_promises = true;
            }
            AntiEntropyResponse::StableContexts(contexts) if !self.has_stable_context && contexts.len() == 1 => {
                // From now on, the store's ordinary merges refuse objects that have no write beyond this context.
                pair.store.stability().expect_copy(self.partition, &contexts[0]);
                self.has_stable_context = true;

                if pair.view.is_far(pair.peer) {
                    self.avoid_leaves(pair);
                }
            }
            AntiEntropyResponse::Digests(roots) if self.compares_roots && roots.len() == 1 => {
                self.compares_roots = false;

                // If the roots are equal, there is nothing to copy. Otherwise the leaves are requested next.
                let our_root = digests(pair.store, &self.root()).map(|root| packed(&root));
                if our_root.is_some() && our_root == roots[0] {
                    self.remaining = Some(PartitionScan::empty());
                }
            }
            AntiEntropyResponse::Digests(leaves)
                if self.has_promises && self.has_stable_context && leaves.len() == 1 =>
            {
                self.remaining = Some(PartitionScan::new(pair.store, self.partition, leaves[0].as_ref()));
            }
            _ => return Err(TransferObstacle::NoAnswer),
        }

        Ok(())
    }

    /// Tries to save a far source from sending its leaves. A receiver without rows simply asks for all rows. A receiver
    /// with rows has usually got them from an earlier source, so the roots are likely to be equal.
    fn avoid_leaves(&mut self, pair: &ReplicaPair<'_>) {
        let has_rows = pair.store.merkle().root(self.partition).is_some_and(|root| root != 0);
        self.compares_roots = has_rows;

        if !has_rows {
            // Without the source's leaves to compare, the scan covers the whole partition.
            self.remaining = Some(PartitionScan::new(pair.store, self.partition, None));
        }
    }

    /// The request for the root of the partition's tree.
    fn root(&self) -> DigestRequest {
        DigestRequest { partition: self.partition, depth: 0, below: 0, nodes: vec![0] }
    }

    fn queue_promises(&mut self, rounds: Vec<Round>, pair: &ReplicaPair<'_>) -> Result<(), TransferObstacle> {
        let generation = pair.store.generation();
        pair.store.registers().take_over_promises(self.partition, &rounds).map_err(|_| TransferObstacle::Disk)?;

        self.queued_promises = Some(QueuedPromises { rounds, generation });
        Ok(())
    }

    /// Takes a page of rows, which the next action merges.
    fn on_page(&mut self, page: RowPage, pair: &ReplicaPair<'_>) -> Result<(), TransferObstacle> {
        let Some(remaining) = &mut self.remaining else { return Err(TransferObstacle::NoAnswer) };
        if !remaining.advance(&page) {
            return Err(TransferObstacle::NoAnswer);
        }

        self.rows = page.rows;
        self.rows.retain(|(row, _)| is_row_of(pair, self.partition, row));
        self.bytes += self.page_bytes();
        Ok(())
    }

    /// The size of the page that has arrived, and is not merged yet.
    pub(super) fn page_bytes(&self) -> u64 {
        self.rows.iter().map(|(row, envelope)| (row.len() + envelope.len()) as u64).sum()
    }
}
