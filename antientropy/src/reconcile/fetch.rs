//! Fetches the rows that a *round*, one comparison between two replicas, has found to be missing or different on this
//! node.
//!
//! 1. `fetch` asks for the rows. The request carries a *summary* of each local object, which is the object without its
//!    values. So the other node returns only objects with something new (A5).
//! 2. `on_values` takes the response, and has the round merge those objects here.
//! 3. `after_merge` compares again. If a row still differs, the other node must lack some of it, so the row is queued
//!    to be sent there.
//!
//! This file is part of `Reconciliation`, the state machine that works through the queues `to_fetch` and `to_send`.
//! `advance` picks its next action, and `pair` has this node's store.
//!
//! A *complete* round must leave this node with everything that the other one had, as in a refill. That is the rarer
//! kind of round. It must also repair deletes whose tombstones are gone:
//!
//! 1. This node is restored from an old disk, which has the version x of a key.
//! 2. x was deleted since, and the other node has reaped the tombstone. Its object, if it has one, no longer mentions
//!    x, so a merge would keep x here.
//! 3. But the other node's *stable context*, the writes that every replica has seen, covers x. A version that it has
//!    seen and does not hold must have been replaced.
//!
//! Only such a round has the other node's stable contexts, in `stable`. `cover_replaced` uses them: it takes the other
//! node's object, and adds the dots of versions like x to its context. A merge drops a version that the context covers
//! but the object lacks, so merging the result removes x. The function returns `None` if there is no such version.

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

        // Two rounds may be fetching the same rows, which wastes the link. `overlap` watches this round's requests and
        // merges for signs of that, and then makes it pause.
        self.overlap.on_page_begun(pair.store.clock().now_us());
        self.stage = RepairStage::Fetching { asked };
        RepairAction::Ask(AntiEntropyRequest::Values(requests))
    }

    /// The request for one row, which usually has the summary of the local object.
    fn value_request(&self, differing: &DifferingRow, pair: &ReplicaPair<'_>) -> ValueRequest {
        // Could a local version turn out to be like x in the example at the top? The other node's object is not known
        // yet, so assume the worst, that it is empty. The result is `None` if there is no such version even then, which
        // is always so in an ordinary round.
        let summary = match self.cover_replaced(&differing.row, Object::default(), pair) {
            Ok(None) => summary_of(pair, differing),
            // Only the other node's object can tell whether it still has the local versions. An empty summary makes it
            // send that object even if it has nothing new.
            Ok(Some(_)) | Err(_) => Bytes::new(),
        };

        ValueRequest { row: differing.row.clone(), summary }
    }

    /// Handles the response, which covers the first `examined` rows of `asked`. `rows` has a row key and an envelope
    /// for each of those in which the other node has something to send.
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

        // Ignore any rows that were not asked for.
        let asked_keys: BTreeSet<&Bytes> = asked.iter().map(|differing| &differing.row).collect();
        rows.retain(|(row, _)| asked_keys.contains(row));

        // `overdue` notes the age of the missing writes, for the cluster status.
        self.overdue.note_fetched(&rows, pair.store.clock().now_us());
        self.overlap.on_page_rows(&rows);

        // In a complete round, extend each fetched object so that its merge also removes the local versions that the
        // other node has seen replaced.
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

        // Rare: two rows have the same versions, but different contexts. Each merge drops from the context the
        // *retired* storage instances, those that no longer write. The other node may have done that already, and this
        // node not. Nothing is fetched for such a row, so it would differ for ever. Merging the local object with
        // itself drops the instances here too.
        for differing in &asked {
            if differing.is_stored_here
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
            // This node had no object before, so it has nothing that the other node lacks.
            if !differing.is_stored_here {
                continue;
            }

            let Ok(Some(envelope)) = pair.store.row(&differing.row) else { continue };
            // `differing.digest` is that of the other node's object, from its listing.
            if Object::digest(&envelope).is_some_and(|our_digest| our_digest != differing.digest) {
                self.to_send.push_back(differing.row);
            }
        }

        self.advance(pair)
    }
}

/// Returns this node's envelope of a row, if the object's context names a storage instance that no longer writes. The
/// stable context lists those in `gone`.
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
