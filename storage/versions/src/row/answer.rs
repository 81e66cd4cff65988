//! Builds the response to a write that adds no version: a retry, or a renewal of a TTL.
//!
//! The rules for a client's write call it with the request, a `Change`, and return the resulting `Updated` to the
//! store. The response includes the encoded row, which is still stored and replicated: the client needs W
//! acknowledgements, and the other replicas may lack the first attempt.
//!
//! The context in a response covers the write and what its client had seen, but no concurrent version that the client
//! has not seen. `Object::answer_context` computes it for plain values, and `Object::context_of_retry` for documents.

use crate::{CausalContext, Change, Metadata, Object, Receipt, Sibling, Updated};

/// The response to a retry. `earlier` is the receipt that the attempt which was applied has left in the row.
pub(super) fn of_receipt(row: &Object, change: &Change, earlier: &Receipt, now_us: u64) -> Updated {
    // A later write may have replaced that attempt's version. The response then describes this stand-in, which is
    // rebuilt from the receipt.
    let expires_us = change.expiration().map_or(0, |expiration| expiration.after(earlier.at_us));
    let metadata = Metadata { modified_us: earlier.at_us, expires_us, ..Metadata::default() };
    let stand_in = Sibling { dot: earlier.dot, value: None, metadata };

    // The request has stored several siblings in one step, each under its own write id.
    if change.further_versions.is_some() {
        let context = context_of_all(row, change, earlier);
        return Updated { context, ..of_version(row, change, &stand_in, now_us) };
    }

    if row.is_document() {
        // The one version of a document may stand for concurrent writes too, and they all share its TTL.
        let context = row.context_of_retry(change.context.as_ref(), earlier);
        let expires_us = row.expiries_us().next().unwrap_or(0);
        return Updated { context, expires_us, ..of_version(row, change, &stand_in, now_us) };
    }

    // A renewal has no version of its own. It has changed the version that readers get (`shown`), provided that this
    // version is no newer than the receipt (`follows`).
    let version = if change.renews() {
        row.shown(now_us, change.conflict).find(|version| earlier.follows(version))
    } else {
        row.siblings.iter().find(|version| version.metadata.write_id == earlier.id)
    };
    of_version(row, change, version.unwrap_or(&stand_in), now_us)
}

/// The context for the retry of a write that stores several versions.
///
/// It leaves out the request's own context, which comes from a node's read and may cover versions that the client has
/// never seen.
fn context_of_all(row: &Object, change: &Change, earlier: &Receipt) -> CausalContext {
    let receipts = row.receipts();
    let other_ids = change.further_versions.iter().flatten().map(|version| version.metadata.write_id);

    if !row.is_document() {
        // Find each version by its write id, and take its dot and the dots of its duplicates.
        let other_versions = other_ids.filter_map(|id| row.written_as(id));
        let other_dots = other_versions.flat_map(|version| row.attempts_of(version.dot)).collect();
        return row.answer_context(&other_dots, earlier.dot);
    }

    let mut context = row.context_of_retry(None, earlier);
    for other in other_ids.filter_map(|id| receipts.of(id)) {
        context.join(&row.context_of_retry(None, &other));
    }
    context
}

/// The response to a request whose version the row already has.
pub(super) fn of_version(row: &Object, change: &Change, version: &Sibling, now_us: u64) -> Updated {
    // The versions that the first attempt replaced are gone. Of the concurrent versions the client has seen only
    // those in its context.
    let seen = change.context.clone().unwrap_or_default();
    Updated {
        object: row.encode(),
        dot: version.dot,
        context: row.answer_context(&seen, version.dot),
        siblings: row.shown(now_us, change.conflict).count(),
        modified_us: version.metadata.modified_us,
        expires_us: version.metadata.expires_us,
        // The store fills in `hinted` and `base`, and the caller sets `is_replayed`.
        hinted: 0,
        has_counters: row.has_counters(),
        citations: row.citations(),
        is_replayed: false,
        base: None,
    }
}
