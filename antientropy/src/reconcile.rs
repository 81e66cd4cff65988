//! Repairs the rows under the Merkle leaves that differ between two nodes, as the last part of an anti-entropy round.
//!
//! The round passes its events to a [`Reconciliation`], which takes these steps for one *page* of row keys at a time:
//! 1. **List.** Both nodes list their row keys with a digest of each object, and this node compares the listings.
//! 2. **Drop** deleted versions, only in a round that has the other node's *stable context* (the writes that every
//!    replica has seen), such as a refill. Say that context covers write x, but only this node has a row with x. The
//!    other node has seen x, so it must have deleted and reaped it. So x is removed here too.
//! 3. **Fetch** and merge the rows that are missing or different here (`reconcile/fetch.rs`). The request includes a
//!    summary of the local object, so the other node sends a value only if this node lacks it (A5).
//! 4. **Send** the rows that the other node lacks, and those that still differ after the merge.
//!
//! If the rows and digests are `a=1 b=2 c=3` here and `a=1 b=7 d=4` there, `b` and `d` are fetched, and `c` is sent.
//!
//! A *push* (`Direction::Outward`) only delivers this node's rows. Instead of step 3, it **offers** summaries of the
//! rows that differ, and sends those that the other node asks for.
//!
//! A `LeafSpan` is a run of adjacent leaves. A `ReplicaPair` has this node's store and view, and the other node's id.

mod fetch;
mod overdue;
mod overlap;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::PartitionId;
use rondo_storage::store::{PartitionSyncStatus, StableContext, StoreError};
use rondo_storage::versions::Object;

use crate::backlog::Unrepaired;
use crate::compare::ReplicaPair;
use crate::listing::{self, Listing, token_of};
use crate::request::{AntiEntropyRequest, AntiEntropyResponse, LeafSpan, SPANS_MAX, VALUES_BYTES_MAX, ValueRequest};
use crate::round::Event;
use overdue::OverdueRows;
use overlap::ConcurrentTransfers;

/// Which of the two nodes gets the rows that it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Both,
    /// Only the other node. This node writes nothing, so the repair works even if its disk is full.
    Outward,
}

/// What the round must do next.
#[derive(Debug)]
pub(crate) enum RepairAction {
    Ask(AntiEntropyRequest),
    /// Merge these rows here: row key and envelope.
    Merge(Vec<(Bytes, Bytes)>),
    Wait(Duration),
    Done,
    Failed,
}

/// A row that the other node has, and that is missing or different here.
#[derive(Debug)]
struct DifferingRow {
    row: Bytes,
    /// The digest of the other node's object.
    digest: u64,
    /// Whether this node has an object in the row as well. If so, the other node may lack some of its versions.
    is_stored_here: bool,
}

/// The range of one page: the rows in `spans` from beyond `after` up to `upto`. A listing is requested as `Versions`.
#[derive(Clone, Debug, Default)]
struct ListedRange {
    spans: Vec<LeafSpan>,
    after: Option<Bytes>,
    upto: Option<Bytes>,
}

impl ListedRange {
    fn request(&self) -> AntiEntropyRequest {
        let Self { spans, after, upto } = self.clone();
        AntiEntropyRequest::Versions { spans, after, upto }
    }
}

/// What the reconciliation is waiting for.
#[derive(Debug)]
enum RepairStage {
    /// The other node's listing, to compare with `ours`.
    Listing { ours: Listing },
    /// Rare: the end of a pause, during which another round may move the same rows.
    Yielding,
    /// The other node's listing of the same range, after such a pause.
    ListingAgain { ours: Listing },
    /// The local merge that removes replaced versions.
    Dropping,
    /// The other node's objects in these rows.
    Fetching { asked: Vec<DifferingRow> },
    /// The local merge of the objects that were fetched for these rows.
    Merging { examined: Vec<DifferingRow> },
    /// The other node's choice among these rows.
    Offering { offered: Vec<DifferingRow> },
    /// The other node's acknowledgement of the rows that were sent. Also the placeholder while no stage is set.
    Sending,
}

/// Repairs the leaves in some spans, one page at a time. The queues `to_drop` to `to_send` are of the current page.
#[derive(Debug)]
pub(crate) struct Reconciliation {
    direction: Direction,
    /// The spans that are not completely listed yet.
    spans: VecDeque<LeafSpan>,
    /// The number of leaves in the spans at the beginning.
    total_leaves: u64,
    /// Counts the differing rows that are too old to be writes in flight. They show that a node is behind.
    overdue: OverdueRows,
    /// Pauses this round if a slow transfer brought mostly rows that the receiver had, as another round sends them.
    overlap: ConcurrentTransfers,
    /// Whether step 3 has made a request yet. The first one may ask for a single row, to learn its age early.
    has_fetched: bool,
    /// The row after which the next page begins; `None` for the beginning of the first span.
    after: Option<Bytes>,
    /// The range of the current page.
    listed: ListedRange,
    stage: RepairStage,
    /// The other node's stable context for each partition. If it is empty, as in an ordinary round, nothing is dropped.
    stable: BTreeMap<PartitionId, StableContext>,
    /// Rows with versions that the other node has seen replaced, each with an envelope whose merge removes them.
    to_drop: Vec<(Bytes, Bytes)>,
    to_fetch: VecDeque<DifferingRow>,
    /// In a push, the rows that both nodes have and that differ. The other node says which of them it needs.
    to_offer: Vec<DifferingRow>,
    to_send: VecDeque<Bytes>,
    /// The partitions in which a key that both nodes own has differed.
    pub(crate) differing: BTreeSet<PartitionId>,
    /// The number of keys that the listings have shown to need a fetch or a send.
    pub(crate) keys_differing: u64,
    /// The number of keys that a merge has changed on this node.
    pub(crate) keys_repaired: u64,
    /// Whether the other node may have lost writes in these partitions (`Complete` if not). The worst report counts.
    pub(crate) sync_status: PartitionSyncStatus,
}

impl Reconciliation {
    pub(crate) fn new(
        direction: Direction,
        spans: VecDeque<LeafSpan>,
        stable: BTreeMap<PartitionId, StableContext>,
    ) -> Self {
        Self {
            direction,
            total_leaves: leaves_in(&spans),
            overdue: OverdueRows::default(),
            overlap: ConcurrentTransfers::default(),
            has_fetched: false,
            spans,
            stable,
            to_drop: Vec::new(),
            after: None,
            listed: ListedRange::default(),
            stage: RepairStage::Sending,
            to_fetch: VecDeque::new(),
            to_offer: Vec::new(),
            to_send: VecDeque::new(),
            differing: BTreeSet::new(),
            keys_differing: 0,
            keys_repaired: 0,
            sync_status: PartitionSyncStatus::Complete,
        }
    }

    /// Returns the next action after an event. Reads from the disk. The response `Changed` is `Merged` with a count.
    pub(crate) fn step(&mut self, event: Event, pair: &ReplicaPair<'_>) -> RepairAction {
        let stage = std::mem::replace(&mut self.stage, RepairStage::Sending);

        match (stage, event) {
            (_, Event::Begin) => self.list_next_page(pair),
            (
                RepairStage::Listing { ours },
                Event::Answered(AntiEntropyResponse::Versions { rows, upto, sync_status }),
            ) => {
                self.sync_status = self.sync_status.max(sync_status);
                self.on_listing(ours, Listing { rows, upto, sync_status }, pair)
            }
            (RepairStage::Yielding, Event::Waited) => self.list_again(pair),
            (
                RepairStage::ListingAgain { ours },
                Event::Answered(AntiEntropyResponse::Versions { rows, sync_status, .. }),
            ) => {
                self.sync_status = self.sync_status.max(sync_status);
                self.leave_out_equal_rows(&ours.rows, rows);
                self.advance(pair)
            }
            (RepairStage::Dropping, Event::Merged(changed)) => {
                self.keys_repaired += changed;
                self.advance(pair)
            }
            (RepairStage::Fetching { asked }, Event::Answered(AntiEntropyResponse::Values { rows, examined })) => {
                self.on_values(asked, rows, examined as usize, pair)
            }
            (RepairStage::Merging { examined }, Event::Merged(changed)) => {
                self.keys_repaired += changed;
                self.overlap.on_page_merged(changed, pair.store.clock().now_us());
                self.after_merge(examined, pair)
            }
            (RepairStage::Offering { offered }, Event::Answered(answer)) => self.on_offered(offered, &answer, pair),
            (RepairStage::Sending, Event::Answered(AntiEntropyResponse::Merged)) => self.advance(pair),
            (RepairStage::Sending, Event::Answered(AntiEntropyResponse::Changed(changed))) => {
                self.overlap.on_page_merged(changed, pair.store.clock().now_us());
                self.advance(pair)
            }
            _ => RepairAction::Failed,
        }
    }

    /// Continues with the first kind of work that is left in the current page, or else with the next page.
    fn advance(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        if !self.to_drop.is_empty() {
            self.stage = RepairStage::Dropping;
            return RepairAction::Merge(std::mem::take(&mut self.to_drop));
        }

        if let Some(pause) = self.overlap.pause()
            && self.rows_to_move() > 0
        {
            self.stage = RepairStage::Yielding;
            return RepairAction::Wait(pause);
        }

        if !self.to_fetch.is_empty() {
            return self.fetch(pair);
        }
        if !self.to_offer.is_empty() {
            return self.offer(pair);
        }
        if !self.to_send.is_empty() {
            return self.send(pair);
        }

        self.list_next_page(pair)
    }

    /// Estimates the number of keys that each node still lacks. `None` unless a row was too old to be a write in
    /// flight.
    pub(crate) fn unrepaired(&self) -> Option<Unrepaired> {
        let leaves_left = leaves_in(&self.spans);
        let leaves_listed = (self.total_leaves - leaves_left).max(1);

        // Estimate the keys in the leaves that are not listed yet. A leaf may differ only by keys that the two nodes do
        // not share, so use the rate found so far, up to one key per leaf. For example, 30 keys in 100 listed leaves
        // give 60 keys for 200 remaining leaves.
        let unlisted = leaves_left * self.keys_differing.min(leaves_listed) / leaves_listed;

        let being_fetched = if let RepairStage::Fetching { asked } = &self.stage { asked.len() } else { 0 };
        let listed = (being_fetched + self.to_fetch.len() + self.to_send.len()) as u64;

        // Split the keys between the two nodes in the proportion of the overdue rows that each has lacked so far.
        self.overdue.divide(listed + unlisted)
    }

    /// Lists the next page here, and asks the other node for the same range.
    fn list_next_page(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        self.skip_finished_spans(pair);
        if self.spans.is_empty() {
            return RepairAction::Done;
        }

        let spans: Vec<LeafSpan> = self.spans.iter().take(SPANS_MAX).copied().collect();
        let Ok(ours) = listing::list(pair, &spans, self.after.as_ref(), None) else { return RepairAction::Failed };

        self.listed = ListedRange { spans, after: self.after.clone(), upto: ours.upto.clone() };
        self.stage = RepairStage::Listing { ours };
        RepairAction::Ask(self.listed.request())
    }

    /// Removes the spans that end before the row at which the next page begins.
    fn skip_finished_spans(&mut self, pair: &ReplicaPair<'_>) {
        let Some(after) = self.after.as_deref().map(token_of) else { return };

        while let Some(span) = self.spans.front() {
            let last_leaf = pair.store.merkle().leaf_tokens(span.partition, span.last as usize);
            if last_leaf.is_some_and(|(_, last_token)| last_token >= after) {
                break;
            }
            self.spans.pop_front();
        }
    }

    /// Lists the current page again, to find out which rows have arrived in another way during a pause.
    fn list_again(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        let ListedRange { spans, after, upto } = &self.listed;
        let Ok(ours) = listing::list(pair, spans, after.as_ref(), upto.as_ref()) else { return RepairAction::Failed };

        self.stage = RepairStage::ListingAgain { ours };
        RepairAction::Ask(self.listed.request())
    }

    /// Leaves out the rows that no longer differ. New differences are not added, because a key that is written all the
    /// time would keep the round on this page for ever.
    fn leave_out_equal_rows(&mut self, ours: &[(Bytes, u64)], theirs: Vec<(Bytes, u64)>) {
        let theirs = BTreeMap::from_iter(theirs);
        let equal: BTreeSet<&Bytes> =
            ours.iter().filter(|(row, digest)| theirs.get(row) == Some(digest)).map(|(row, _)| row).collect();

        let before = self.rows_to_move();
        self.to_fetch.retain(|differing| !equal.contains(&differing.row));
        self.to_offer.retain(|differing| !equal.contains(&differing.row));
        self.to_send.retain(|row| !equal.contains(row));

        let left = self.rows_to_move();
        self.overlap.on_listed_again(before - left, left);
    }

    /// The number of rows in the current page that have yet to be fetched, offered or sent.
    fn rows_to_move(&self) -> usize {
        self.to_fetch.len() + self.to_offer.len() + self.to_send.len()
    }

    /// Compares both listings, up to the last row that both cover.
    fn on_listing(&mut self, ours: Listing, theirs: Listing, pair: &ReplicaPair<'_>) -> RepairAction {
        // If our listing ends at row `m` and theirs at `k`, the page ends at `k`. `None`: both cover their spans fully.
        let last_covered = match (ours.upto, theirs.upto) {
            (Some(ours), Some(theirs)) => Some(ours.min(theirs)),
            (ours, theirs) => ours.or(theirs),
        };

        // A page that does not advance would be requested forever.
        if last_covered.is_some() && last_covered <= self.after {
            return RepairAction::Failed;
        }

        self.queue_differing_rows(ours.rows, theirs.rows, last_covered.as_ref(), pair);

        // A missing row proves a deletion only if the other node has lost nothing (A10).
        if theirs.sync_status == PartitionSyncStatus::Complete && self.queue_replaced_rows(pair).is_err() {
            return RepairAction::Failed;
        }

        self.keys_differing += (self.to_fetch.len() + self.to_send.len()) as u64;
        let rows_to_fetch = self.to_fetch.iter().map(|differing| &differing.row);
        for row in rows_to_fetch.chain(&self.to_send) {
            self.differing.insert(partition_of(pair, row));
        }

        if last_covered.is_none() {
            self.spans.drain(..self.listed.spans.len());
        }
        self.after = last_covered;

        self.advance(pair)
    }

    /// Sorts the rows that differ between two listings into those to fetch, to offer and to send.
    fn queue_differing_rows(
        &mut self,
        ours: Vec<(Bytes, u64)>,
        theirs: Vec<(Bytes, u64)>,
        last_covered: Option<&Bytes>,
        pair: &ReplicaPair<'_>,
    ) {
        let is_covered = |row: &Bytes| last_covered.is_none_or(|last| row <= last);
        let mut ours: BTreeMap<Bytes, u64> = ours.into_iter().filter(|(row, _)| is_covered(row)).collect();

        for (row, digest) in theirs {
            // `shares_row` is false if the row's bucket has so low an N that one of the two nodes is not a replica.
            if !is_covered(&row) || !pair.shares_row(&row) {
                continue;
            }

            let our_digest = ours.remove(&row);
            if our_digest == Some(digest) {
                continue;
            }

            let differing = DifferingRow { row, digest, is_stored_here: our_digest.is_some() };
            match self.direction {
                Direction::Both => self.to_fetch.push_back(differing),
                Direction::Outward if differing.is_stored_here => self.to_offer.push(differing),
                Direction::Outward => {}
            }
        }

        // The remaining rows are those that the other node did not list.
        self.to_send = ours.into_keys().collect();
    }

    /// Step 2 for the rows that only this node has. They stay in `to_send`, so what is left after the drop is sent.
    fn queue_replaced_rows(&mut self, pair: &ReplicaPair<'_>) -> Result<(), StoreError> {
        for row in &self.to_send {
            // The other node has no such row, which counts as an empty object.
            if let Some(envelope) = self.cover_replaced(row, Object::default(), pair)? {
                self.to_drop.push((row.clone(), envelope));
            }
        }

        Ok(())
    }

    /// Returns an envelope whose merge removes the local versions that the other node has seen replaced, if there are
    /// any. Say the row has A:5 here, and `theirs` lacks it, although the stable context covers A:5. The envelope is
    /// then `theirs` with A:5 added to its context. A merge drops a version that is in the context but not the object.
    fn cover_replaced(
        &self,
        row: &Bytes,
        mut theirs: Object,
        pair: &ReplicaPair<'_>,
    ) -> Result<Option<Bytes>, StoreError> {
        let Some(stable) = self.stable.get(&partition_of(pair, row)) else { return Ok(None) };

        // The other node's context says nothing about a key of which that node is not a replica.
        if !pair.is_owned_by_peer(row) {
            return Ok(None);
        }

        let ours = match pair.store.row(row) {
            Ok(Some(envelope)) => Object::decode(&envelope)?,
            // A damaged row is replaced as a whole.
            Ok(None) | Err(StoreError::Damaged) => return Ok(None),
            Err(error) => return Err(error),
        };

        // The row of a deleted or expired object must stay while the change feed needs it.
        if pair.keeps_row(row, &ours) {
            return Ok(None);
        }

        let has_replaced_versions = theirs.cover_replaced(&ours, &stable.seen);
        if has_replaced_versions { Ok(Some(theirs.encode())) } else { Ok(None) }
    }

    fn offer(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        let offered = std::mem::take(&mut self.to_offer);
        let summaries = offered
            .iter()
            .map(|differing| ValueRequest { row: differing.row.clone(), summary: summary_of(pair, differing) })
            .collect();

        self.stage = RepairStage::Offering { offered };
        RepairAction::Ask(AntiEntropyRequest::Offer(summaries))
    }

    fn on_offered(
        &mut self,
        offered: Vec<DifferingRow>,
        answer: &AntiEntropyResponse,
        pair: &ReplicaPair<'_>,
    ) -> RepairAction {
        for (index, DifferingRow { row, .. }) in (0..).zip(offered) {
            let is_needed = match answer {
                AntiEntropyResponse::Lacking(indexes) => indexes.contains(&index),
                // A node that is still receiving the partition refuses offers, so it gets every row.
                _ => true,
            };
            if is_needed {
                self.to_send.push_back(row);
            }
        }

        self.advance(pair)
    }

    /// Sends as many rows of `to_send` as fit into one message. (`overlap` calls the rows of one message a page.)
    fn send(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < VALUES_BYTES_MAX
            && let Some(row) = self.to_send.pop_front()
        {
            if let Ok(Some(envelope)) = pair.store.row(&row) {
                bytes += row.len() + envelope.len();
                rows.push((row, envelope));
            }
        }

        let now_us = pair.store.clock().now_us();
        self.overdue.note_sent(&rows, now_us);
        self.overlap.on_page_begun(now_us);
        self.overlap.on_page_rows(&rows);

        self.stage = RepairStage::Sending;
        if rows.is_empty() { self.list_next_page(pair) } else { RepairAction::Ask(AntiEntropyRequest::Merge(rows)) }
    }
}

fn leaves_in(spans: &VecDeque<LeafSpan>) -> u64 {
    spans.iter().map(|span| u64::from(span.last - span.first) + 1).sum()
}

fn partition_of(pair: &ReplicaPair<'_>, row: &[u8]) -> PartitionId {
    pair.view.partition_of(token_of(row))
}

/// This node's object in the row, encoded without its values. Empty if there is no readable object.
fn summary_of(pair: &ReplicaPair<'_>, differing: &DifferingRow) -> Bytes {
    if differing.is_stored_here
        && let Ok(Some(envelope)) = pair.store.row(&differing.row)
        && let Ok(object) = Object::decode(&envelope)
    {
        return object.summary().encode();
    }

    Bytes::new()
}
