//! Copies a partition from one source, on the node that becomes a replica (the *receiver*).
//!
//! A *source* is an old replica. A partition can have several, and the receiver runs one `Copying` for each. It asks
//! the source for the following, in this order:
//!
//! 1. Its **promises** (`Rounds`). The replicas of a linearizable key elect a leader by promising it a numbered round.
//!    The receiver takes the source's place in those majorities, so it must keep the same promises.
//! 2. Its **stable context**: the writes that every replica has seen. With it, the receiver can refuse late copies of
//!    versions that were replaced long ago, even before it has the rows that replaced them.
//! 3. Its **Merkle leaves**, to find the ranges of rows that differ. These ranges become `remaining`.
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
    /// Whether step 3 asks for the Merkle root next. Only set for a distant source, by `avoid_leaves`.
    compares_roots: bool,
    /// The ranges of rows that are still to be requested, and the position in them. `None` until step 3 is done.
    pub(super) remaining: Option<PartitionScan>,
    /// The page that is being merged.
    rows: Vec<(Bytes, Bytes)>,
    /// Whether merging that page has failed. A full disk can refuse it for days, so the next page is not fetched with
    /// each attempt.
    has_merge_failed: bool,
    /// Whether the outstanding `Move` includes a request to the source, so that a response is due.
    is_asking: bool,
    /// The size of the pages that have arrived. The caller takes this number from time to time, and resets it.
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
            // The usual case. `merged` is also true if the action had no rows to merge.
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
        // Rare: the promises were only queued, and their write reports no result. If any write of the store has failed
        // since, it may have been theirs, so they are written and synced again.
        if let Some(promises) = &self.queued_promises
            && promises.generation != pair.store.generation()
        {
            self.queue_promises(promises.rounds.clone(), pair)?;
            return Ok(Action::Sync);
        }

        // Until now, the stable contexts of step 2 were only *expected*, because this node lacked the writes that they
        // cover. After the last source it has them all, so `accept_copies` makes them this node's own.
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
        // `replication` is a number that changes whenever the N of any bucket changes.
        if !self.has_stable_context {
            return Some(AntiEntropyRequest::StableContexts {
                partitions: vec![partition],
                replication: pair.replication,
            });
        }

        // A copy counts only if the topology `since` is in effect at the source (A8). The other questions demand that
        // with their `since` field. `Digests` has none, but the source's response in step 1 has already shown it.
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
                // Rare: the source is being refilled. It may have lacked rows in the earlier pages too, and its refill
                // also brings it promises and a context. So the copy begins again.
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
            // The root and the leaves both arrive as `Digests`, with one item for the one partition.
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

    /// Shortens step 3 for a *far* source, one with a long round trip. The next question depends on what is here:
    ///
    /// | rows of the partition on this node | next question |
    /// |---|---|
    /// | none | all rows, without any comparison |
    /// | some, usually from an earlier source | the root, and the leaves only if the roots differ |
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
        // `advance` moves the position past the page. It refuses a page that makes no progress or has too many ranges.
        if !remaining.advance(&page) {
            return Err(TransferObstacle::NoAnswer);
        }

        // Only rows with a valid key in this partition can be merged.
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
