//! Fetches the rows that a round has found to be missing or different on this node.
//!
//! The request carries a summary of each local object, so the other node returns only objects with something new (A5).
//! The round merges them. If a row still differs afterwards, the other node must lack some of it, so the row is queued
//! to be sent there.
//!
//! This file is part of `Reconciliation`, which works through the queues `to_fetch` and `to_send`; `advance` picks its
//! next action. A queued row `is_held` if this node has an object in it too. Fetched rows are also shown to `overdue`,
//! which notes their age for the cluster status, and to `overlap`, which detects another round moving the same rows.
//!
//! A *complete* round, which must fetch all that the other node has (as in a refill), also has the other node's stable
//! contexts in `stable`. If such a context covers a local version that the other node's object lacks, that version was
//! replaced there. `cover_replaced` then returns that object with the version added to its context, so that merging it
//! removes the version here.

use std::collections::BTreeSet;

use bytes::Bytes;
use rondo_storage::versions::Object;

use super::{DifferingRow, Reconciliation, RepairAction, RepairStage, partition_of, summary_of};
use crate::compare::ReplicaPair;
use crate::request::{AntiEntropyRequest, ROWS_MAX, ValueRequest};

/// Up to this many rows are always fetched together.
const FEW_ROWS: usize = 4;

impl Reconciliation {
    /// Asks the other node for its objects in the next rows.
    pub(super) fn fetch(&mut self, pair: &ReplicaPair<'_>) -> RepairAction {
        // If many rows differ, the first request is for only one. If that row is old, the cluster status can report at
        // once that this node is behind, even on a slow link where a whole page takes long.
        let is_first_of_many = !self.has_fetched && self.to_fetch.len() > FEW_ROWS;
        let count = if is_first_of_many { 1 } else { self.to_fetch.len().min(ROWS_MAX) };
        self.has_fetched = true;

        let asked: Vec<DifferingRow> = self.to_fetch.drain(..count).collect();
        let requests = asked.iter().map(|differing| self.value_request(differing, pair)).collect();

        self.overlap.on_page_begun(pair.store.clock().now_us());
        self.stage = RepairStage::Fetching { asked };
        RepairAction::Ask(AntiEntropyRequest::Values(requests))
    }

    fn value_request(&self, differing: &DifferingRow, pair: &ReplicaPair<'_>) -> ValueRequest {
        // With an empty object, `cover_replaced` returns `Some` if the other node's stable context covers any local
        // version.
        let summary = match self.cover_replaced(&differing.row, Object::default(), pair) {
            Ok(None) => summary_of(pair, differing),
            // The other node may have seen a local version replaced. Only its object can tell, and an empty summary
            // makes it send that object in any case.
            Ok(Some(_)) | Err(_) => Bytes::new(),
        };

        ValueRequest { row: differing.row.clone(), summary }
    }

    /// Takes the objects that the other node has returned for the first `examined` rows of `asked`.
    pub(super) fn on_values(
        &mut self,
        mut asked: Vec<DifferingRow>,
        mut rows: Vec<(Bytes, Bytes)>,
        examined: usize,
        pair: &ReplicaPair<'_>,
    ) -> RepairAction {
        if examined == 0 || examined > asked.len() {
            return RepairAction::Failed;
        }

        // The rows that did not fit in the response go back to the front of the queue.
        for differing in asked.drain(examined..).rev() {
            self.to_fetch.push_front(differing);
        }

        let asked_keys: BTreeSet<&Bytes> = asked.iter().map(|differing| &differing.row).collect();
        rows.retain(|(row, _)| asked_keys.contains(row));

        self.overdue.note_fetched(&rows, pair.store.clock().now_us());
        self.overlap.on_page_rows(&rows);

        // In a complete round, the merge also removes the local versions that the other node has seen replaced.
        if !self.stable.is_empty() {
            for (row, envelope) in &mut rows {
                let Ok(theirs) = Object::decode(envelope) else { return RepairAction::Failed };
                match self.cover_replaced(row, theirs, pair) {
                    Ok(Some(extended)) => *envelope = extended,
                    Ok(None) => {}
                    Err(_) => return RepairAction::Failed,
                }
            }
        }

        // A row can differ merely because the other node has already dropped from its context the *retired* storage
        // instances, which no longer write (the stable context's `gone`). Every merge drops them, so merging the local
        // object with itself makes the two rows equal.
        for differing in &asked {
            if differing.is_held
                && let Some(envelope) = envelope_with_retired_instances(pair, &differing.row)
            {
                rows.push((differing.row.clone(), envelope));
            }
        }

        if rows.is_empty() {
            return self.after_merge(asked, pair);
        }

        self.stage = RepairStage::Merging { examined: asked };
        RepairAction::Merge(rows)
    }

    /// Queues the rows that still differ after the merge, which now contain more here than on the other node.
    pub(super) fn after_merge(&mut self, examined: Vec<DifferingRow>, pair: &ReplicaPair<'_>) -> RepairAction {
        for differing in examined {
            if !differing.is_held {
                continue;
            }

            let Ok(Some(envelope)) = pair.store.row(&differing.row) else { continue };
            if Object::digest(&envelope).is_some_and(|our_digest| our_digest != differing.digest) {
                self.to_send.push_back(differing.row);
            }
        }

        self.advance(pair)
    }
}

/// Returns this node's envelope of a row, if the object's context names a storage instance that no longer writes.
fn envelope_with_retired_instances(pair: &ReplicaPair<'_>, row: &Bytes) -> Option<Bytes> {
    let stable = pair.store.stability().context(partition_of(pair, row));
    let Ok(Some(envelope)) = pair.store.row(row) else { return None };
    if stable.gone.is_empty() {
        return None;
    }

    let object = Object::decode(&envelope).ok()?;
    let names_retired_instance = object.context.actors().any(|(actor, _)| stable.gone.binary_search(&actor).is_ok());
    if names_retired_instance { Some(envelope) } else { None }
}
