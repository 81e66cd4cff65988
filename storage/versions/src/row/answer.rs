//! The answer to a write that adds no version: a retry or a renewal. The row is still stored and sent to the other replicas,
//! because the client needs their acknowledgements, and they may lack the first attempt.

use crate::{CausalContext, Change, Metadata, Object, Receipt, Sibling, Updated};

/// The answer to a request that has this receipt. A later write may have replaced its version.
pub(super) fn of_receipt(row: &Object, change: &Change, earlier: &Receipt, now_us: u64) -> Updated {
    let (modified_us, expires_us) = (earlier.at_us, change.expiration().map_or(0, |it| it.after(earlier.at_us)));
    let metadata = Metadata { modified_us, expires_us, ..Metadata::default() };
    let replaced = Sibling { dot: earlier.dot, value: None, metadata };
    if change.beside.is_some() {
        let context = context_of_all(row, change, earlier);
        return Updated { context, ..of_version(row, change, &replaced, now_us) };
    }
    if row.is_document() {
        // The version of a document may stand for concurrent writes too, and its TTL is that of all of them.
        let context = row.context_of_retry(change.context.as_ref(), earlier);
        let expires_us = row.expiries_us().next().unwrap_or(0);
        return Updated { context, expires_us, ..of_version(row, change, &replaced, now_us) };
    }
    let version = match change.renews() {
        true => row.shown(now_us, change.conflict).find(|version| earlier.follows(version)),
        false => row.siblings.iter().find(|version| version.metadata.write_id == earlier.id),
    };
    of_version(row, change, version.unwrap_or(&replaced), now_us)
}

/// The context for the retry of a write with several versions. That of the request is no part of it: it comes from a node's
/// read, and may cover versions that the client has never seen.
fn context_of_all(row: &Object, change: &Change, earlier: &Receipt) -> CausalContext {
    let receipts = row.receipts();
    let ids = || change.beside.iter().flatten().map(|version| version.metadata.write_id);
    if !row.is_document() {
        let held = ids().filter_map(|id| row.written_as(id)).flat_map(|version| row.attempts_of(version.dot));
        return row.answer_context(&held.collect(), earlier.dot);
    }
    let mut context = row.context_of_retry(None, earlier);
    ids().filter_map(|id| receipts.of(id)).for_each(|other| context.join(&row.context_of_retry(None, &other)));
    context
}

/// The answer to a request whose version the row already has.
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
        hinted: 0,
        has_counters: row.has_counters(),
        citations: row.citations(),
        is_replayed: false,
        base: None,
    }
}
