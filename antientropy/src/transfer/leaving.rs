//! Sends a partition's rows to one replica, from a node that has stopped being a replica and wants to remove them.
//!
//! The node may remove its rows only after a replica has acknowledged all those that the replica lacked (A9). An
//! `Exchange` drives this state machine to achieve that:
//! 1. It asks the replica for its Merkle leaves, to find the ranges of rows that differ.
//! 2. It *offers* a page of the rows in those ranges as summaries (objects without their values), and the replica says
//!    which of them it lacks.
//! 3. It sends those rows, and continues with the next page once the replica has stored them.
//!
//! This file does no I/O on the network. Despite their names, `Action::Move` only sends one request here, and
//! `Event::Moved` brings its response. The `ReplicaPair` has this node's store and view, and the replica as its `peer`.
//! A row is a pair of its key and its encoded object.

use bytes::Bytes;
use rondo_ring::{Epoch, PartitionId};
use rondo_storage::versions::Object;

use super::exchange::{Action, Event, is_row_of};
use super::pass::{self, PartitionScan};
use super::progress::TransferObstacle;
use crate::compare::ReplicaPair;
use crate::request::{AntiEntropyRequest, AntiEntropyResponse, ValueRequest};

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
/// and a later comparison finds the rows that are still missing.
#[derive(Debug)]
pub(super) struct LeavingComparison {
    partition: PartitionId,
    /// The replica must have installed the topology of this epoch. Otherwise it responds with `NotInstalled`.
    since: Epoch,
    stage: LeavingStage,
    /// The rows that are still to be offered. `None` until the trees are compared.
    pub(super) remaining: Option<PartitionScan>,
    /// The root of this node's tree when the comparison began.
    root: Option<u64>,
}

impl LeavingComparison {
    pub(super) fn new(partition: PartitionId, since: Epoch) -> Self {
        Self { partition, since, stage: LeavingStage::Comparing, remaining: None, root: None }
    }

    /// Handles the response to the last request, and returns the next action.
    pub(super) fn step(&mut self, event: Event, pair: &ReplicaPair<'_>) -> Result<Action, TransferObstacle> {
        // The only other event is the start of the exchange.
        let Event::Moved { answer, .. } = event else { return self.begin_comparison(pair) };
        let stage = std::mem::replace(&mut self.stage, LeavingStage::Comparing);

        match (stage, answer) {
            (LeavingStage::Comparing, Some(AntiEntropyResponse::Digests(leaves))) if leaves.len() == 1 => {
                // The single entry has the digests of all leaves. The scan covers the leaves that differ from this
                // node's, or the whole partition if the replica has no tree to compare.
                self.remaining = Some(PartitionScan::new(pair.store, self.partition, leaves[0].as_ref()));
                self.offer_next_page(pair)
            }
            (LeavingStage::Offering(rows), Some(AntiEntropyResponse::Lacking(indexes))) => {
                self.send(&rows, &indexes, pair)
            }
            (LeavingStage::Sending, Some(AntiEntropyResponse::Merged)) => self.offer_next_page(pair),
            (_, Some(AntiEntropyResponse::NotInstalled)) => Err(TransferObstacle::NotInstalled),
            _ => Err(TransferObstacle::NoAnswer),
        }
    }

    fn begin_comparison(&mut self, pair: &ReplicaPair<'_>) -> Result<Action, TransferObstacle> {
        let root = pair.store.merkle().root(self.partition).ok_or(TransferObstacle::Disk)?;
        self.root = Some(root);

        let request = AntiEntropyRequest::Leaves { partition: self.partition, since: self.since };
        Ok(self.ask(LeavingStage::Comparing, request))
    }

    fn ask(&mut self, stage: LeavingStage, request: AntiEntropyRequest) -> Action {
        self.stage = stage;
        // `rows` would be merged into this node's store, which receives nothing here.
        Action::Move { request: Some(request), rows: Vec::new() }
    }

    /// Offers the next page that has any rows, or finishes after the last one.
    fn offer_next_page(&mut self, pair: &ReplicaPair<'_>) -> Result<Action, TransferObstacle> {
        while let Some(remaining) = &mut self.remaining
            && !remaining.is_over()
        {
            let (spans, after) = remaining.next_page();
            // `spans` are the ranges of leaves that differ, and `after` is the last row that was read. The 1 is the
            // size of the page, in units of the standard page size. `is_row_of` leaves out rows with an invalid key.
            let read = pass::read(pair.store, &spans, after, 1, |row| is_row_of(pair, self.partition, row));

            // Damaged rows are skipped. They are of no use to the replica, and nothing repairs them here.
            let Ok((page, _damaged_rows)) = read else { return Err(TransferObstacle::Disk) };
            // Move the scan past this page. That fails if the read has made no progress.
            if !remaining.advance(&page) {
                return Err(TransferObstacle::Disk);
            }
            if page.rows.is_empty() {
                continue;
            }

            let summaries: Option<Vec<_>> = page.rows.iter().map(summarise).collect();
            let request = AntiEntropyRequest::Offer(summaries.ok_or(TransferObstacle::Disk)?);
            return Ok(self.ask(LeavingStage::Offering(page.rows), request));
        }

        // Rows that have arrived here since the comparison began may not have been offered, so it begins again.
        let has_changed = pair.store.merkle().root(self.partition) != self.root;
        if has_changed {
            return self.begin_comparison(pair);
        }

        Ok(Action::Finish)
    }

    /// Sends the offered rows that the replica lacks. `indexes` are their positions in `offered`.
    fn send(
        &mut self,
        offered: &[(Bytes, Bytes)],
        indexes: &[u32],
        pair: &ReplicaPair<'_>,
    ) -> Result<Action, TransferObstacle> {
        let mut lacking = Vec::new();
        for &index in indexes {
            let row = offered.get(index as usize).ok_or(TransferObstacle::NoAnswer)?;
            lacking.push(row.clone());
        }

        if lacking.is_empty() {
            return self.offer_next_page(pair);
        }

        Ok(self.ask(LeavingStage::Sending, AntiEntropyRequest::Keep(lacking)))
    }
}

/// The offer of a row: its object without the values. `None` if the envelope is damaged.
fn summarise((row, envelope): &(Bytes, Bytes)) -> Option<ValueRequest> {
    let object = Object::decode(envelope).ok()?;
    Some(ValueRequest { row: row.clone(), summary: object.summary().encode() })
}
