//! The last part of a round. In the leaves that differ, the nodes compare versions, then send each other only the
//! values that one of them lacks.

mod overdue;
mod overlap;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_ring::PartitionId;
use rondo_storage::store::{PartitionSyncStatus, StableContext, StoreError};
use rondo_storage::versions::Object;

use crate::backlog::Unrepaired;
use crate::compare::Pair;
use crate::listing::{self, Listing, token_of};
use crate::question::{Answer, Question, ROWS_MAX, SPANS_MAX, Span, VALUES_BYTES_MAX, ValueRequest};
use crate::round::Event;
use overdue::Overdue;
use overlap::Overlap;

/// Up to this many rows are always fetched together.
const FEW_ROWS: usize = 4;

/// Which of the two nodes gets the rows that it lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Both,
    /// Only the other node. This one writes nothing, so its disk may be full.
    Outward,
}

/// What the round must do next.
#[derive(Debug)]
pub(crate) enum Step {
    Ask(Question),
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
    /// Whether there is an object here as well. Then the other node may lack some of it.
    is_held: bool,
}

/// The rows that a page of versions covers.
#[derive(Clone, Debug, Default)]
struct ListedRange {
    spans: Vec<Span>,
    after: Option<Bytes>,
    upto: Option<Bytes>,
}

impl ListedRange {
    fn question(&self) -> Question {
        let Self { spans, after, upto } = self.clone();
        Question::Versions { spans, after, upto }
    }
}

#[derive(Debug)]
enum Stage {
    Listing { ours: Listing },
    Yielding,
    ListingAgain { ours: Listing },
    Dropping,
    Fetching { asked: Vec<DifferingRow> },
    Merging { examined: Vec<DifferingRow> },
    Offering { offered: Vec<DifferingRow> },
    Sending,
}

/// Repairs the leaves in some spans, one page of versions at a time.
#[derive(Debug)]
pub(crate) struct Reconciliation {
    direction: Direction,
    spans: VecDeque<Span>,
    /// The number of leaves in the spans at the beginning.
    leaves: u64,
    overdue: Overdue,
    overlap: Overlap,
    has_fetched: bool,
    after: Option<Bytes>,
    listed: ListedRange,
    stage: Stage,
    /// What the other node has seen of each partition. Empty if that is not asked for.
    stable: BTreeMap<PartitionId, StableContext>,
    /// What the other node does not have and has seen replaced: row keys and objects that replace it here.
    to_drop: Vec<(Bytes, Bytes)>,
    to_fetch: VecDeque<DifferingRow>,
    /// Rows that both nodes have. The other one says which of them it needs.
    to_offer: Vec<DifferingRow>,
    to_send: VecDeque<Bytes>,
    /// Partitions in which a key differed that both nodes own.
    pub(crate) differing: BTreeSet<PartitionId>,
    pub(crate) keys_differing: u64,
    pub(crate) keys_repaired: u64,
    /// How complete the other node's data is in these partitions. The worst of them counts.
    pub(crate) sync_status: PartitionSyncStatus,
}

impl Reconciliation {
    pub(crate) fn new(
        direction: Direction,
        spans: VecDeque<Span>,
        stable: BTreeMap<PartitionId, StableContext>,
    ) -> Self {
        Self {
            direction,
            leaves: leaves_in(&spans),
            overdue: Overdue::default(),
            overlap: Overlap::default(),
            has_fetched: false,
            spans,
            stable,
            to_drop: Vec::new(),
            after: None,
            listed: ListedRange::default(),
            stage: Stage::Sending,
            to_fetch: VecDeque::new(),
            to_offer: Vec::new(),
            to_send: VecDeque::new(),
            differing: BTreeSet::new(),
            keys_differing: 0,
            keys_repaired: 0,
            sync_status: PartitionSyncStatus::Complete,
        }
    }

    pub(crate) fn step(&mut self, event: Event, pair: &Pair<'_>) -> Step {
        match (std::mem::replace(&mut self.stage, Stage::Sending), event) {
            (_, Event::Begin) => self.next_page(pair),
            (Stage::Listing { ours }, Event::Answered(Answer::Versions { rows, upto, sync_status })) => {
                self.sync_status = self.sync_status.max(sync_status);
                self.on_listing(ours, Listing { rows, upto, sync_status }, pair)
            }
            (Stage::Yielding, Event::Waited) => self.list_again(pair),
            (Stage::ListingAgain { ours }, Event::Answered(Answer::Versions { rows, sync_status, .. })) => {
                self.sync_status = self.sync_status.max(sync_status);
                self.leave_out_equal_rows(&ours.rows, rows);
                self.advance(pair)
            }
            (Stage::Dropping, Event::Merged(changed)) => {
                self.keys_repaired += changed;
                self.advance(pair)
            }
            (Stage::Fetching { asked }, Event::Answered(Answer::Values { rows, examined })) => {
                self.on_values(asked, rows, examined as usize, pair)
            }
            (Stage::Merging { examined }, Event::Merged(changed)) => {
                self.keys_repaired += changed;
                self.overlap.on_page_merged(changed, pair.store.clock().now_us());
                self.after_merge(examined, pair)
            }
            (Stage::Offering { offered }, Event::Answered(answer)) => self.on_offered(offered, &answer, pair),
            (Stage::Sending, Event::Answered(Answer::Merged)) => self.advance(pair),
            (Stage::Sending, Event::Answered(Answer::Changed(changed))) => {
                self.overlap.on_page_merged(changed, pair.store.clock().now_us());
                self.advance(pair)
            }
            _ => Step::Failed,
        }
    }

    /// See [`Round::unrepaired`](crate::Round::unrepaired).
    pub(crate) fn unrepaired(&self) -> Option<Unrepaired> {
        let leaves_left = leaves_in(&self.spans);
        let leaves_listed = (self.leaves - leaves_left).max(1);

        // A leaf can also differ by keys that the two nodes do not share, so only a part of the leaves may need a repair.
        let unlisted = leaves_left * self.keys_differing.min(leaves_listed) / leaves_listed;
        let being_fetched = if let Stage::Fetching { asked } = &self.stage { asked.len() } else { 0 };
        let listed = (being_fetched + self.to_fetch.len() + self.to_send.len()) as u64;

        self.overdue.divide(listed + unlisted)
    }

    fn next_page(&mut self, pair: &Pair<'_>) -> Step {
        self.skip_finished(pair);
        if self.spans.is_empty() {
            return Step::Done;
        }
        let spans: Vec<Span> = self.spans.iter().take(SPANS_MAX).copied().collect();
        let Ok(ours) = listing::list(pair, &spans, self.after.as_ref(), None) else { return Step::Failed };

        self.listed = ListedRange { spans, after: self.after.clone(), upto: ours.upto.clone() };
        self.stage = Stage::Listing { ours };
        Step::Ask(self.listed.question())
    }

    fn list_again(&mut self, pair: &Pair<'_>) -> Step {
        let ListedRange { spans, after, upto } = &self.listed;
        let Ok(ours) = listing::list(pair, spans, after.as_ref(), upto.as_ref()) else { return Step::Failed };

        self.stage = Stage::ListingAgain { ours };
        Step::Ask(self.listed.question())
    }

    /// Leaves out the rows that no longer differ. None is added, or a key that is written all the time would keep the round here.
    fn leave_out_equal_rows(&mut self, ours: &[(Bytes, u64)], theirs: Vec<(Bytes, u64)>) {
        let theirs = BTreeMap::from_iter(theirs);
        let equal = ours.iter().filter(|(row, digest)| theirs.get(row) == Some(digest));
        let equal: BTreeSet<&Bytes> = equal.map(|(row, _)| row).collect();

        let before = self.rows_to_move();
        self.to_fetch.retain(|differing| !equal.contains(&differing.row));
        self.to_offer.retain(|differing| !equal.contains(&differing.row));
        self.to_send.retain(|row| !equal.contains(row));

        let left = self.rows_to_move();
        self.overlap.on_listed_again(before - left, left);
    }

    /// The number of rows that are left of the present page of versions.
    fn rows_to_move(&self) -> usize {
        self.to_fetch.len() + self.to_offer.len() + self.to_send.len()
    }

    /// Removes the spans that are finished.
    fn skip_finished(&mut self, pair: &Pair<'_>) {
        let Some(after) = self.after.as_deref().map(token_of) else { return };
        let is_over = |span: &Span| {
            let tokens = pair.store.merkle().leaf_tokens(span.partition, span.last as usize);
            tokens.is_none_or(|(_, last)| last < after)
        };
        while self.spans.front().is_some_and(is_over) {
            self.spans.pop_front();
        }
    }

    /// Compares both listings, up to the last row that both cover.
    fn on_listing(&mut self, ours: Listing, theirs: Listing, pair: &Pair<'_>) -> Step {
        let bound = match (ours.upto, theirs.upto) {
            (Some(ours), Some(theirs)) => Some(ours.min(theirs)),
            (ours, theirs) => ours.or(theirs),
        };
        if bound.is_some() && bound <= self.after {
            return Step::Failed;
        }
        let within = |row: &Bytes| bound.as_ref().is_none_or(|bound| row <= bound);
        let mut ours: BTreeMap<Bytes, u64> = ours.rows.into_iter().filter(|(row, _)| within(row)).collect();
        for (row, digest) in theirs.rows.into_iter().filter(|(row, _)| within(row) && pair.shares_row(row)) {
            match (ours.remove(&row), self.direction) {
                (Some(held), _) if held == digest => {}
                (held, Direction::Both) => {
                    self.to_fetch.push_back(DifferingRow { row, digest, is_held: held.is_some() });
                }
                (Some(_), Direction::Outward) => self.to_offer.push(DifferingRow { row, digest, is_held: true }),
                (None, Direction::Outward) => {}
            }
        }
        self.to_send = ours.into_keys().collect();
        if theirs.sync_status == PartitionSyncStatus::Complete {
            for row in &self.to_send {
                let Ok(replaced) = self.with_replaced(row, Object::default(), pair) else { return Step::Failed };
                self.to_drop.extend(replaced.map(|object| (row.clone(), object)));
            }
        }
        self.keys_differing += (self.to_fetch.len() + self.to_send.len()) as u64;
        let view = pair.view;
        let rows = self.to_fetch.iter().map(|pull| &pull.row).chain(&self.to_send);
        self.differing.extend(rows.map(|row| view.partition_of(token_of(row))));
        if bound.is_none() {
            self.spans.drain(..self.listed.spans.len());
        }
        self.after = bound;
        self.advance(pair)
    }

    /// Returns what the other node has of a row, extended by the versions here that it has seen replaced. Merged here,
    /// that removes them. `None` if there are none.
    fn with_replaced(&self, row: &Bytes, mut theirs: Object, pair: &Pair<'_>) -> Result<Option<Bytes>, StoreError> {
        let stable = self.stable.get(&pair.view.partition_of(token_of(row)));
        let Some(stable) = stable.filter(|_| pair.is_owned_by_peer(row)) else { return Ok(None) };
        let held = match pair.store.row(row) {
            Ok(Some(envelope)) => Object::decode(&envelope)?,
            // A damaged row is replaced as a whole.
            Ok(None) | Err(StoreError::Damaged) => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok((!pair.keeps_row(row, &held) && theirs.cover_replaced(&held, &stable.seen)).then(|| theirs.encode()))
    }

    fn advance(&mut self, pair: &Pair<'_>) -> Step {
        if !self.to_drop.is_empty() {
            self.stage = Stage::Dropping;
            return Step::Merge(std::mem::take(&mut self.to_drop));
        }
        if let Some(pause) = self.overlap.pause()
            && self.rows_to_move() > 0
        {
            self.stage = Stage::Yielding;
            return Step::Wait(pause);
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
        self.next_page(pair)
    }

    fn fetch(&mut self, pair: &Pair<'_>) -> Step {
        // The age of one row tells that this node is behind, even if a whole page takes too long on a slow link.
        let is_first_of_many = !self.has_fetched && self.to_fetch.len() > FEW_ROWS;
        let count = if is_first_of_many { 1 } else { self.to_fetch.len().min(ROWS_MAX) };
        self.has_fetched = true;

        let asked: Vec<DifferingRow> = self.to_fetch.drain(..count).collect();
        // If the other node may have seen something replaced that is here, its whole object is needed.
        let summary = |pull: &DifferingRow| match self.with_replaced(&pull.row, Object::default(), pair) {
            Ok(Some(_)) | Err(_) => Bytes::new(),
            Ok(None) => summary_of(pair, pull),
        };
        let wanted = |pull: &DifferingRow| ValueRequest { row: pull.row.clone(), summary: summary(pull) };
        let question = Question::Values(asked.iter().map(wanted).collect());
        self.overlap.on_page_begun(pair.store.clock().now_us());
        self.stage = Stage::Fetching { asked };
        Step::Ask(question)
    }

    fn on_values(
        &mut self,
        mut asked: Vec<DifferingRow>,
        mut rows: Vec<(Bytes, Bytes)>,
        examined: usize,
        pair: &Pair<'_>,
    ) -> Step {
        if examined == 0 || examined > asked.len() {
            return Step::Failed;
        }
        for pull in asked.drain(examined..).rev() {
            self.to_fetch.push_front(pull);
        }
        let keys: BTreeSet<&Bytes> = asked.iter().map(|pull| &pull.row).collect();
        rows.retain(|(row, _)| keys.contains(row));
        self.overdue.note_fetched(&rows, pair.store.clock().now_us());
        self.overlap.on_page_rows(&rows);
        for (row, object) in rows.iter_mut().filter(|_| !self.stable.is_empty()) {
            let Ok(theirs) = Object::decode(object) else { return Step::Failed };
            match self.with_replaced(row, theirs, pair) {
                Ok(Some(extended)) => *object = extended,
                Ok(None) => {}
                Err(_) => return Step::Failed,
            }
        }
        rows.extend(asked.iter().filter(|pull| pull.is_held).filter_map(|pull| outdated(pair, &pull.row)));
        if rows.is_empty() {
            return self.after_merge(asked, pair);
        }
        self.stage = Stage::Merging { examined: asked };
        Step::Merge(rows)
    }

    /// If an object now contains more here than on the other node, it is sent there.
    fn after_merge(&mut self, examined: Vec<DifferingRow>, pair: &Pair<'_>) -> Step {
        for DifferingRow { row, digest, .. } in examined.into_iter().filter(|pull| pull.is_held) {
            let held = pair.store.row(&row).ok().flatten();
            if held.and_then(|envelope| Object::digest(&envelope)).is_some_and(|held| held != digest) {
                self.to_send.push_back(row);
            }
        }
        self.advance(pair)
    }

    fn offer(&mut self, pair: &Pair<'_>) -> Step {
        let offered = std::mem::take(&mut self.to_offer);
        let summarise = |it: &DifferingRow| ValueRequest { row: it.row.clone(), summary: summary_of(pair, it) };
        let question = Question::Offer(offered.iter().map(summarise).collect());

        self.stage = Stage::Offering { offered };
        Step::Ask(question)
    }

    fn on_offered(&mut self, offered: Vec<DifferingRow>, answer: &Answer, pair: &Pair<'_>) -> Step {
        for (index, DifferingRow { row, .. }) in (0..).zip(offered) {
            // A node that is still receiving the partition judges no offer, so it gets every row.
            let is_needed = match answer {
                Answer::Lacking(indexes) => indexes.contains(&index),
                _ => true,
            };
            if is_needed {
                self.to_send.push_back(row);
            }
        }

        self.advance(pair)
    }

    fn send(&mut self, pair: &Pair<'_>) -> Step {
        let (mut rows, mut bytes) = (Vec::new(), 0);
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

        self.stage = Stage::Sending;
        if rows.is_empty() { self.next_page(pair) } else { Step::Ask(Question::Merge(rows)) }
    }
}

fn leaves_in(spans: &VecDeque<Span>) -> u64 {
    spans.iter().map(|span| u64::from(span.last - span.first) + 1).sum()
}

/// A row here that may have to forget storage instances, as the other node has done. Merged with itself, it does.
fn outdated(pair: &Pair<'_>, row: &Bytes) -> Option<(Bytes, Bytes)> {
    let stable = pair.store.stability().context(pair.view.partition_of(token_of(row)));
    let held = pair.store.row(row).ok()?.filter(|_| !stable.gone.is_empty())?;
    let object = Object::decode(&held).ok()?;
    object.context.actors().any(|(actor, _)| stable.gone.binary_search(&actor).is_ok()).then(|| (row.clone(), held))
}

/// The object that is held here, without its values.
fn summary_of(pair: &Pair<'_>, pull: &DifferingRow) -> Bytes {
    let held = if pull.is_held { pair.store.row(&pull.row).ok().flatten() } else { None };
    let object = held.and_then(|envelope| Object::decode(&envelope).ok());
    object.map_or_else(Bytes::new, |object| object.summary().encode())
}
