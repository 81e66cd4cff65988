//! The side of the receiver: it copies a partition from one source.

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::versions::Round;

use super::exchange::{Action, Event, is_row_of};
use super::pass::Pass;
use super::progress::Obstacle;
use crate::compare::{Pair, digests};
use crate::question::{Answer, Group, Question, RowPage, packed};

/// Copies the rows that differ. While one page is merged, the next one is on its way. After a failure, the same page is
/// merged or asked for again.
#[derive(Debug)]
pub(super) struct Copying {
    partition: PartitionId,
    since: Epoch,
    /// Whether this is the last source of the partition.
    is_last: bool,
    /// Whether this node knows what the source has seen.
    knows_seen: bool,
    /// Whether this node has made the promises of the source, whose place it takes.
    knows_rounds: bool,
    /// These promises, and the store's generation in which they were queued.
    promises: Option<(Vec<Round>, u64)>,
    /// Whether the roots are compared before the leaves, which a far source should not send for nothing.
    compares_roots: bool,
    /// What is left to ask for. `None` before the trees are compared.
    pub(super) left: Option<Pass>,
    /// The page that is being merged.
    rows: Vec<(Bytes, Bytes)>,
    /// Whether that has failed. A full disk can refuse it for days, so the next page is not fetched with each attempt.
    is_refused: bool,
    is_asking: bool,
    /// The size of the pages that have arrived.
    pub(super) bytes: u64,
}

impl Copying {
    pub(super) fn new(partition: PartitionId, since: Epoch, is_last: bool) -> Self {
        let (left, rows) = (None, Vec::new());
        let (knows_seen, knows_rounds) = (false, false);
        Self {
            partition,
            since,
            is_last,
            knows_seen,
            knows_rounds,
            promises: None,
            compares_roots: false,
            left,
            rows,
            is_refused: false,
            is_asking: false,
            bytes: 0,
        }
    }

    pub(super) fn step(&mut self, event: Event, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        match event {
            Event::Continue => {}
            // An answer that arrived meanwhile is asked for again, so that at most two pages are in memory.
            Event::Moved { merged: false, .. } => {
                self.is_refused = !self.rows.is_empty();
                return Err(Obstacle::Disk);
            }
            Event::Synced(false) => return Err(Obstacle::Disk),
            Event::Moved { answer, merged: true } => {
                self.is_refused = false;
                self.rows.clear();
                if self.is_asking {
                    self.take(answer, pair)?;
                }
            }
            Event::Synced(true) => {
                // The write of the promises reports no result. It may be among those that have failed since.
                if let Some((rounds, _)) = self.promises.clone().filter(|(_, then)| *then != pair.store.generation()) {
                    return self.promise(rounds, pair).map(|()| Action::Sync);
                }
                if self.is_last {
                    pair.store.stability().accept_copies(&[self.partition]);
                }
                return Ok(Action::Finish);
            }
        }
        Ok(self.next(pair))
    }

    fn next(&mut self, pair: &Pair<'_>) -> Action {
        let question = if self.is_refused { None } else { self.question(pair) };
        self.is_asking = question.is_some();
        if question.is_none() && self.rows.is_empty() {
            assert!(self.knows_rounds && self.knows_seen, "A8: a copy includes the promises and the stable context");
            return Action::Sync;
        }
        Action::Move { question, rows: self.rows.clone() }
    }

    fn question(&self, pair: &Pair<'_>) -> Option<Question> {
        let since = self.since;
        // The promises come first. A source that is being refilled answers that question with `Recovering`, but the next
        // one with an empty context.
        if !self.knows_rounds {
            return Some(Question::Rounds { partition: self.partition, since });
        }
        if !self.knows_seen {
            let (partitions, replication) = (vec![self.partition], pair.replication);
            return Some(Question::StableContexts { partitions, replication });
        }
        if self.compares_roots {
            // The answer about the promises has shown that the source has installed the topology (A8).
            return Some(Question::Digests(vec![self.root()]));
        }
        let Some(left) = &self.left else { return Some(Question::Leaves { partition: self.partition, since }) };
        let (spans, after) = left.next_page();
        (!left.is_over()).then_some(Question::Rows { spans, after, since })
    }

    fn take(&mut self, answer: Option<Answer>, pair: &Pair<'_>) -> Result<(), Obstacle> {
        match (&mut self.left, answer) {
            (None, Some(Answer::StableContexts(contexts))) if !self.knows_seen && contexts.len() == 1 => {
                // What was replaced must not come back while the rows arrive.
                pair.store.stability().expect_copy(self.partition, &contexts[0]);
                self.knows_seen = true;
                if pair.view.is_far(pair.peer) {
                    self.avoid_leaves(pair);
                }
            }
            (None, Some(Answer::Rounds(rounds))) if !self.knows_rounds => {
                self.promise(rounds, pair)?;
                self.knows_rounds = true;
            }
            (None, Some(Answer::Digests(roots))) if self.compares_roots && roots.len() == 1 => {
                let ours = digests(pair.store, &self.root()).map(|root| packed(&root));
                self.left = (ours.is_some() && ours == roots[0]).then(Pass::empty);
                self.compares_roots = false;
            }
            (left @ None, Some(Answer::Digests(leaves)))
                if self.knows_rounds && self.knows_seen && leaves.len() == 1 =>
            {
                *left = Some(Pass::new(pair.store, self.partition, leaves[0].as_ref()));
            }
            (Some(left), Some(Answer::Rows(page))) => {
                if !left.advance(&page) {
                    return Err(Obstacle::NoAnswer);
                }
                self.take_rows(page, pair);
            }
            (_, Some(Answer::NotInstalled)) => return Err(Obstacle::NotInstalled),
            (left, Some(Answer::Recovering)) => {
                // The source may have lacked rows in the pages before, too. Its refill also brings promises and a context.
                (*left, self.knows_rounds, self.knows_seen) = (None, false, false);
                return Err(Obstacle::Recovering);
            }
            _ => return Err(Obstacle::NoAnswer),
        }
        Ok(())
    }

    /// An empty node asks for all rows. Any other has mostly got them from an earlier source.
    fn avoid_leaves(&mut self, pair: &Pair<'_>) {
        self.compares_roots = pair.store.merkle().root(self.partition).is_some_and(|root| root != 0);
        self.left = (!self.compares_roots).then(|| Pass::new(pair.store, self.partition, None));
    }

    fn root(&self) -> Group {
        Group { partition: self.partition, depth: 0, below: 0, nodes: vec![0] }
    }

    fn promise(&mut self, rounds: Vec<Round>, pair: &Pair<'_>) -> Result<(), Obstacle> {
        let generation = pair.store.generation();
        pair.store.registers().take_over_promises(self.partition, &rounds).map_err(|_| Obstacle::Disk)?;
        self.promises = Some((rounds, generation));
        Ok(())
    }

    fn take_rows(&mut self, page: RowPage, pair: &Pair<'_>) {
        self.rows = page.rows;
        self.rows.retain(|(row, _)| is_row_of(pair, self.partition, row));
        self.bytes += self.page_bytes();
    }

    /// The size of the page that has arrived, and is not merged yet.
    pub(super) fn page_bytes(&self) -> u64 {
        self.rows.iter().map(|(row, envelope)| (row.len() + envelope.len()) as u64).sum()
    }
}
