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
//! id, which the replicas recognise by a *receipt*. The result's `citations` are such receipts. They travel in the
//! client's token, so that a late retry of a version that the client has replaced is recognised too.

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

        // A rare case, in which the line is a retry although the read saw no sign of that:
        //
        // 1. The first attempt stores A on one replica only. Another client then writes X.
        // 2. The retry's read finds X, but misses A. So the write of A has a context that covers X.
        // 3. That replica recognises the retry, and replaces nothing. X still exists.
        //
        // The client has not seen X, so the context of the result must not cover it. This case cannot be told from a
        // first attempt, so the old versions are always taken out.
        let may_be_unnoticed_retry = has_idempotency_key && !is_retry;
        // This does not apply to a bucket of documents, for which `can_edit` is true. `withhold` takes a version out of
        // the context.
        if may_be_unnoticed_retry && !request.can_edit() {
            for version in &old_object.siblings {
                old_object.withhold(version.dot, &mut written.context);
            }
        }

        // With an `Idempotency-Key`, or in a bucket of documents, only the first write replaces the old versions: B
        // gets an empty context. Otherwise B repeats the context that covers X. Neither covers A, so A stays in both
        // cases.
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
