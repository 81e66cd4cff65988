//! Stores the versions of a batch line with `siblings` in separate writes.
//!
//! This is needed before cluster version 9 (release 0.4.0), when a write can carry only one version. It is not atomic:
//! the line can fail after some of its versions are stored.
//!
//! Such a line lists versions that replace everything that its key holds. Suppose that the key holds X, and the line
//! has A and B. The caller has checked the line (`SiblingsLine`, whose *live* versions are those that have not
//! expired), and has read X from a majority (`ExistingObject`). Then:
//!
//! 1. A is written with the context of that read, and so replaces X.
//! 2. B is written with a context that does not cover A, and so becomes its sibling.
//! 3. The result (`StoredVersions`) has the dots of A and B, for the client's ETag, and their joined contexts, for its
//!    context token.
//!
//! The code handles two contexts, which go in opposite directions:
//!
//! | variable | goes to | says | in the example |
//! |---|---|---|---|
//! | `write_context` | the replicas | what the next write replaces | X |
//! | `context` | the client | what its next write will replace | A and B |
//!
//! The rest deals with a batch that is retried under its `Idempotency-Key`. Each version is then a write with its own
//! id, and leaves a *receipt* by which the replicas recognise its retry. A retry must not replace anything: the key
//! holds either the line's first attempt, or what other clients have written since.

use rondo_coordinator::Outcome;
use rondo_storage::versions::{CausalContext, Citations, Conflict, Dot};

use super::{ExistingObject, SiblingsLine, StoredVersions};
use crate::problem::Problem;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::write::{answer_citations, carry_out};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Writes the live versions of the line in order. The first one is written with the context of `existing`, so it
/// replaces what the key held.
pub(super) async fn write(
    state: &HttpState,
    request: &mut ObjectRequest,
    line: &SiblingsLine<'_>,
    existing: &ExistingObject,
    timing: &mut RequestTiming,
) -> Result<StoredVersions, Problem> {
    let old_object = &existing.read.object;
    let has_idempotency_key = line.idempotency_key.is_some();
    // True if the read has found a version or a receipt from an earlier attempt of this line.
    let is_retry = existing.has_earlier_attempt();
    // This covers what the read found. For a retry it is empty, so that writes made since the first attempt stay.
    let mut write_context = existing.context_to_replace();

    // These three collect the line's result.
    let mut context = initial_result_context(existing, is_retry);
    let mut dots = Vec::new();
    let mut citations = Citations::default();

    for index in 0..line.live.len() {
        // After the first version, a failure cannot claim that nothing was written.
        let with_outcome = |problem: Problem| if index > 0 { problem.outcome(Outcome::Unknown) } else { problem };

        request.context = Some(write_context.clone());
        // `prepare_write` builds this version's write, and sets its idempotency key and TTL in `request`.
        let write = line.prepare_write(state, request, index).await.map_err(with_outcome)?;
        let mut written = carry_out(state, write, timing).await.map_err(with_outcome)?.answer;

        // With an `Idempotency-Key`, the line can be a retry although the read saw no sign of that. It is rare:
        //
        // 1. The first attempt stores A on one replica only. Another client then writes X.
        // 2. The retry's read finds X, but misses A. So it writes A with a context that covers X.
        // 3. The replica that has A recognises the retry, and replaces nothing. X still exists.
        // 4. If the client got a context that covers X, its next write would replace X, which it has never seen.
        //
        // This cannot be told from a first attempt. So what the read has found is always taken out of the context.
        let may_be_unnoticed_retry = has_idempotency_key && !is_retry;
        // Buckets of documents (`can_edit`) are left out, because there `withhold` would clear the whole context. For
        // plain values, it takes only the one version out of `written.context`.
        if may_be_unnoticed_retry && !request.can_edit() {
            for version in &old_object.siblings {
                old_object.withhold(version.dot, &mut written.context);
            }
        }

        // This sets the context for the next version, B. It is empty with an `Idempotency-Key` or in a bucket of
        // documents, and otherwise still covers X. Neither covers A, so B becomes A's sibling in both cases.
        if has_idempotency_key || request.bucket.holds_documents() {
            write_context = CausalContext::default();
        }

        // The ETag is made from the dots of the versions that a reader gets. Unless the bucket shows siblings, that is
        // only the last version.
        if request.bucket.conflict != Conflict::Siblings {
            dots.clear();
        }
        dots.push(written.dot);
        context.join(&written.context);
        // *Citations* are receipts that travel in the client's context token. With them, its next write also replaces
        // a late retry of these versions. `with` adds those of the earlier versions.
        citations = answer_citations(state, request, &written).with(&citations.0);
    }

    Ok(StoredVersions { dots, context, citations, is_replayed: false })
}

/// The context of the line's result, before the contexts of its writes are added.
///
/// It is usually empty. But if the line is a retry, and every version of the key is from its earlier attempt, the
/// client knows all that the key holds. It then gets the key's whole context.
fn initial_result_context(existing: &ExistingObject, is_retry: bool) -> CausalContext {
    let object = &existing.read.object;
    let receipts = object.receipts();
    // The dots under which an earlier attempt has stored this line's versions. `write_ids` has the id of each version.
    let own_dots: Vec<Dot> =
        existing.write_ids.iter().filter_map(|&id| receipts.of(id)).map(|receipt| receipt.dot).collect();

    if is_retry && object.siblings.iter().all(|version| own_dots.contains(&version.dot)) {
        object.seen().into_owned()
    } else {
        CausalContext::default()
    }
}
