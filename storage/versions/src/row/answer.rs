//! Builds the response to a write that adds no version: a retry, or a renewal of a TTL.
//!
//! For example, Ann's PUT is stored, but its response is lost. Her retry finds the *receipt* that the first attempt has
//! left in the row, with the dot and the time of that attempt. Nothing new is written, and she gets a response that
//! describes the first attempt.
//!
//! `Change` is the client's request, `row` is the key's object, and `Updated` is the response. It includes the encoded
//! row, which is stored and replicated as after any write: the client needs W acknowledgements, and the other replicas
//! may lack the first attempt.
//!
//! The hard part is the context in the response. Say Ann's write has the dot 5, and Bob writes a sibling with the dot 6
//! before her retry. If her context covered 6, her next write would replace a value that she has never seen. So she
//! gets only the context that she has sent, plus the dot 5. Without such a sibling, she gets the row's whole context.
//! `Object::answer_context` applies this rule to plain values, and `Object::context_of_retry` to documents.

use crate::{CausalContext, Change, Metadata, Object, Receipt, Sibling, Updated};

/// The response to a retry. `earlier` is the receipt that the attempt which was applied has left in the row.
pub(super) fn for_retry(row: &Object, change: &Change, earlier: &Receipt, now_us: u64) -> Updated {
    // The response needs the dot and the times of that attempt's version, which a later write may have replaced. This
    // stand-in has them, rebuilt from the receipt.
    let expires_us = change.expiration().map_or(0, |expiration| expiration.after(earlier.at_us));
    let metadata = Metadata { modified_us: earlier.at_us, expires_us, ..Metadata::default() };
    let stand_in = Sibling { dot: earlier.dot, value: None, metadata };

    // Rare: a line of a batch can store several siblings at once. They are its own version and the `further_versions`,
    // each under its own write id. The context must cover them all.
    if change.further_versions.is_some() {
        let context = context_of_all(row, change, earlier);
        return Updated { context, ..for_version(row, change, &stand_in, now_us) };
    }

    if row.is_document() {
        // All writes to a document, even concurrent ones, are merged into one version with one TTL. So the context
        // comes from the receipts, and the expiry is the document's present one.
        let context = row.context_of_retry(change.context.as_ref(), earlier);
        let expires_us = row.expiries_us().next().unwrap_or(0);
        return Updated { context, expires_us, ..for_version(row, change, &stand_in, now_us) };
    }

    // The usual case is a plain value, whose version is found by its write id. A renewal has no version of its own. It
    // has changed the TTL of a version that readers get (`shown`), and that was written no later than the renewal.
    let version = if change.renews() {
        row.shown(now_us, change.conflict).find(|version| earlier.is_not_before(version))
    } else {
        row.siblings.iter().find(|version| version.metadata.write_id == earlier.id)
    };
    for_version(row, change, version.unwrap_or(&stand_in), now_us)
}

/// The context for the retry of a write that stores several versions.
///
/// It is built from the dots of those versions alone. `change.context` is left out, because in such a write it comes
/// from a node's read and not from the client. It may cover versions that the client has never seen.
fn context_of_all(row: &Object, change: &Change, earlier: &Receipt) -> CausalContext {
    let receipts = row.receipts();
    let other_ids = change.further_versions.iter().flatten().map(|version| version.metadata.write_id);

    if !row.is_document() {
        // If several replicas have carried out the request, each has given a version its own dot. `attempts_of` returns
        // all of these dots.
        let other_versions = other_ids.filter_map(|id| row.written_as(id));
        let other_dots = other_versions.flat_map(|version| row.attempts_of(version.dot)).collect();
        return row.answer_context(&other_dots, earlier.dot);
    }

    // A document has merged them all into one version, so their dots come from their receipts.
    let mut context = row.context_of_retry(None, earlier);
    for other in other_ids.filter_map(|id| receipts.of(id)) {
        context.join(&row.context_of_retry(None, &other));
    }
    context
}

/// The response to a retry or a renewal, which reports the dot and the times of `version`.
pub(super) fn for_version(row: &Object, change: &Change, version: &Sibling, now_us: u64) -> Updated {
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
        // The store fills in `hinted` and `base`, which are for replication. The caller marks a retry as `is_replayed`.
        hinted: 0,
        has_counters: row.has_counters(),
        citations: row.citations(),
        is_replayed: false,
        base: None,
    }
}
