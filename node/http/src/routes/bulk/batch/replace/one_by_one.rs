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
//! Two contexts are therefore in play: `write_context` says what a write replaces, and `context` says what the client
//! has seen afterwards. `citations` are the receipts of recent writes, which go into the token too.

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

        // The line may be a retry although the read saw no sign of that. A replica that recognises the retry returns
        // the old result, and replaces nothing. X may then still exist. The client has not seen X, so the context of
        // the result must not cover it.
        let may_be_unnoticed_retry = has_idempotency_key && !is_retry;
        // `can_edit` is true in a bucket of documents. `withhold` takes a version out of the context.
        if may_be_unnoticed_retry && !request.can_edit() {
            for version in &old_object.siblings {
                old_object.withhold(version.dot, &mut written.context);
            }
        }

        // Normally each write repeats the context of the read. With an `Idempotency-Key`, or in a bucket of documents,
        // only the first write gets it, and the later ones get an empty context, which replaces nothing.
        if has_idempotency_key || request.bucket.holds_documents() {
            write_context = CausalContext::default();
        }

        // Unless the bucket shows siblings, readers see only the last version.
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
    let own_dots: Vec<Dot> =
        existing.write_ids.iter().filter_map(|&id| receipts.of(id)).map(|receipt| receipt.dot).collect();

    if is_retry && object.siblings.iter().all(|version| own_dots.contains(&version.dot)) {
        object.seen().into_owned()
    } else {
        CausalContext::default()
    }
}
