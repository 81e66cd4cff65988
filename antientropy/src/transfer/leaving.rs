//! Hands a partition's rows to one replica, on a node that is no longer a replica itself.
//!
//! The node may remove its rows only after a replica has acknowledged all those that the replica lacked (A9). An
//! `Exchange` drives this state machine to achieve that:
//! 1. It asks the replica for its Merkle leaves, to find the ranges of rows that differ.
//! 2. It *offers* a page of the rows in those ranges as summaries, and the replica says which of them it lacks.
//! 3. It sends those rows, and continues with the next page once the replica has stored them.
//!
//! Each `Action::Move` sends one question, and `Event::Moved` brings its answer. An `Obstacle` says why the attempt has
//! failed. The `Pair` has this node's store and view, and the replica as its `peer`.

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::versions::Object;

use super::exchange::{Action, Event, is_row_of};
use super::pass::{self, Pass};
use super::progress::Obstacle;
use crate::compare::Pair;
use crate::question::{Answer, Question, ValueRequest};

#[derive(Debug)]
enum LeavingStage {
    /// The replica is asked for its leaves.
    Comparing,
    /// The replica is asked what it lacks of these rows.
    Offering(Vec<(Bytes, Bytes)>),
    /// The replica merges what it lacked.
    Sending,
}

/// Compares the rows here with those of a replica, and sends what the replica lacks. Any failure ends the comparison,
/// and the next one finds what is left.
#[derive(Debug)]
pub(super) struct Leaving {
    partition: PartitionId,
    /// The topology that the replica must have installed.
    since: Epoch,
    stage: LeavingStage,
    /// The rows that are still to be offered. `None` until the trees are compared.
    pub(super) remaining: Option<Pass>,
    /// The root of this node's tree when the comparison began.
    root: Option<u64>,
}

impl Leaving {
    pub(super) fn new(partition: PartitionId, since: Epoch) -> Self {
        Self { partition, since, stage: LeavingStage::Comparing, remaining: None, root: None }
    }

    pub(super) fn step(&mut self, event: Event, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        let Event::Moved { answer, .. } = event else { return self.begin_comparison(pair) };
        let stage = std::mem::replace(&mut self.stage, LeavingStage::Comparing);

        match (stage, answer) {
            (LeavingStage::Comparing, Some(Answer::Digests(leaves))) if leaves.len() == 1 => {
                self.remaining = Some(Pass::new(pair.store, self.partition, leaves[0].as_ref()));
                self.offer_next_page(pair)
            }
            (LeavingStage::Offering(rows), Some(Answer::Lacking(indexes))) => self.send(&rows, &indexes, pair),
            (LeavingStage::Sending, Some(Answer::Merged)) => self.offer_next_page(pair),
            (_, Some(Answer::NotInstalled)) => Err(Obstacle::NotInstalled),
            _ => Err(Obstacle::NoAnswer),
        }
    }

    fn begin_comparison(&mut self, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        let root = pair.store.merkle().root(self.partition).ok_or(Obstacle::Disk)?;
        self.root = Some(root);

        let question = Question::Leaves { partition: self.partition, since: self.since };
        Ok(self.ask(LeavingStage::Comparing, question))
    }

    fn ask(&mut self, stage: LeavingStage, question: Question) -> Action {
        self.stage = stage;
        Action::Move { question: Some(question), rows: Vec::new() }
    }

    /// Offers the next page that has any rows, or finishes after the last one.
    fn offer_next_page(&mut self, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        while let Some(remaining) = &mut self.remaining
            && !remaining.is_over()
        {
            let (spans, after) = remaining.next_page();
            // Read one page of ordinary size. A span is a run of adjacent leaves.
            let read = pass::read(pair.store, &spans, after, 1, |row| is_row_of(pair, self.partition, row));

            // Damaged rows are skipped. They are of no use to the replica, and nothing repairs them here.
            let Ok((page, _damaged_rows)) = read else { return Err(Obstacle::Disk) };
            if !remaining.advance(&page) {
                return Err(Obstacle::Disk);
            }
            if page.rows.is_empty() {
                continue;
            }

            let summaries: Option<Vec<_>> = page.rows.iter().map(summarise).collect();
            let question = Question::Offer(summaries.ok_or(Obstacle::Disk)?);
            return Ok(self.ask(LeavingStage::Offering(page.rows), question));
        }

        // Rows that have arrived here since the comparison began may not have been offered, so it begins again.
        let has_changed = pair.store.merkle().root(self.partition) != self.root;
        if has_changed {
            return self.begin_comparison(pair);
        }

        Ok(Action::Finish)
    }

    /// Sends the offered rows that the replica lacks. `indexes` are their positions in `offered`.
    fn send(&mut self, offered: &[(Bytes, Bytes)], indexes: &[u32], pair: &Pair<'_>) -> Result<Action, Obstacle> {
        let mut lacking = Vec::new();
        for &index in indexes {
            let row = offered.get(index as usize).ok_or(Obstacle::NoAnswer)?;
            lacking.push(row.clone());
        }

        if lacking.is_empty() {
            return self.offer_next_page(pair);
        }

        Ok(self.ask(LeavingStage::Sending, Question::Keep(lacking)))
    }
}

/// The offer of a row: its object without the values. `None` if the envelope is damaged.
fn summarise((row, envelope): &(Bytes, Bytes)) -> Option<ValueRequest> {
    let object = Object::decode(envelope).ok()?;
    Some(ValueRequest { row: row.clone(), summary: object.summary().encode() })
}
