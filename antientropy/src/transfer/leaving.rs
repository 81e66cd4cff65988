//! The side of a node that is no replica any more: a replica merges what it lacks of the rows here.

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::versions::Object;

use super::exchange::{Action, Event, is_row_of};
use super::pass::{self, Pass};
use super::progress::Obstacle;
use crate::compare::Pair;
use crate::question::{Answer, Question, ValueRequest};

#[derive(Debug)]
enum Stage {
    /// The replica is asked for its leaves.
    Comparing,
    /// The replica is asked what it lacks of these rows.
    Offering(Vec<(Bytes, Bytes)>),
    /// The replica merges what it lacked.
    Sending,
}

/// Compares the rows here with those of a replica, in one direction. A failure ends it. The next comparison finds what is
/// left.
#[derive(Debug)]
pub(super) struct Leaving {
    partition: PartitionId,
    since: Epoch,
    stage: Stage,
    /// What is left to offer. `None` before the trees are compared.
    pub(super) left: Option<Pass>,
    /// The root of the tree here when the comparison began.
    root: Option<u64>,
}

impl Leaving {
    pub(super) fn new(partition: PartitionId, since: Epoch) -> Self {
        Self { partition, since, stage: Stage::Comparing, left: None, root: None }
    }

    pub(super) fn step(&mut self, event: Event, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        let Event::Moved { answer, .. } = event else { return self.compare(pair) };
        match (std::mem::replace(&mut self.stage, Stage::Comparing), answer) {
            (Stage::Comparing, Some(Answer::Digests(leaves))) if leaves.len() == 1 => {
                self.left = Some(Pass::new(pair.store, self.partition, leaves[0].as_ref()));
                self.offer(pair)
            }
            (Stage::Offering(rows), Some(Answer::Lacking(indexes))) => self.send(&rows, &indexes, pair),
            (Stage::Sending, Some(Answer::Merged)) => self.offer(pair),
            (_, Some(Answer::NotInstalled)) => Err(Obstacle::NotInstalled),
            _ => Err(Obstacle::NoAnswer),
        }
    }

    fn compare(&mut self, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        self.root = Some(pair.store.merkle().root(self.partition).ok_or(Obstacle::Disk)?);
        Ok(self.ask(Stage::Comparing, Question::Leaves { partition: self.partition, since: self.since }))
    }

    fn ask(&mut self, stage: Stage, question: Question) -> Action {
        self.stage = stage;
        Action::Move { question: Some(question), rows: Vec::new() }
    }

    /// Offers the next rows. If rows have arrived since the comparison began, it begins again after the last one.
    fn offer(&mut self, pair: &Pair<'_>) -> Result<Action, Obstacle> {
        while let Some(left) = self.left.as_mut().filter(|left| !left.is_over()) {
            let (spans, after) = left.next_page();
            let page = pass::read(pair.store, &spans, after, 1, |row| is_row_of(pair, self.partition, row));
            // A damaged row is of no use to the replica, and nothing repairs it here.
            let (page, _damaged) = page.ok().filter(|(page, _)| left.advance(page)).ok_or(Obstacle::Disk)?;
            if !page.rows.is_empty() {
                let offer: Option<Vec<_>> = page.rows.iter().map(summarized).collect();
                return Ok(self.ask(Stage::Offering(page.rows), Question::Offer(offer.ok_or(Obstacle::Disk)?)));
            }
        }
        if pair.store.merkle().root(self.partition) == self.root { Ok(Action::Finish) } else { self.compare(pair) }
    }

    fn send(&mut self, rows: &[(Bytes, Bytes)], indexes: &[u32], pair: &Pair<'_>) -> Result<Action, Obstacle> {
        let lacking: Option<Vec<_>> = indexes.iter().map(|&index| rows.get(index as usize).cloned()).collect();
        match lacking.ok_or(Obstacle::NoAnswer)? {
            none if none.is_empty() => self.offer(pair),
            lacking => Ok(self.ask(Stage::Sending, Question::Keep(lacking))),
        }
    }
}

/// The offer of a row. `None` if its envelope is damaged.
fn summarized((row, envelope): &(Bytes, Bytes)) -> Option<ValueRequest> {
    let object = Object::decode(envelope).ok()?;
    Some(ValueRequest { row: row.clone(), summary: object.summary().encode() })
}
