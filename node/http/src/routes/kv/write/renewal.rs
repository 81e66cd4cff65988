//! Renewals: writes that give a value a new TTL without changing it.
//!
//! A renewal takes two steps, which are one *pass* of the loop in `renew`:
//!
//! 1. It reads the key, and finds one version with the ETag `e1`.
//! 2. It writes the value back with the new TTL, on the condition that the ETag is still `e1`.
//!
//! Usually that is all. The version keeps its ETag, and the contexts that cover it stay valid. If another write came in
//! between, the condition fails, and the next pass renews that write's version. This goes on until the request times
//! out.
//!
//! During an upgrade from a release without such renewals, the value is written as a new version instead, which can
//! conflict with a concurrent write. A document is not renewed here: its renewal is a patch that changes no field.
//!
//! A retry needs care, because its first attempt may have changed what it finds:
//!
//! 1. A renewal sets a TTL of 1 s, and its response is lost.
//! 2. The value expires.
//! 3. The retry finds no value, and would get a 404, although the renewal has succeeded.
//!
//! So before a renewal is refused, the key's *receipts*, its records of recent writes, are searched for an earlier
//! attempt.
//!
//! In this file, an *attempt* is one sending of the request by the client. A *retry* is any attempt after the first.

use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, Outcome, ReadAnswer, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_storage::store::{Attempt, Change, Condition};
use rondo_storage::versions::{CausalContext, ETag, Metadata, Receipt, Sibling};

use super::{CompletedWrite, keyed_attempt, send};
use crate::admission::Class;
use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::objects::{self, ObjectRequest, failed};
use crate::routes::kv::operation::Write;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The pause before a read is repeated because the write that it must see cannot be read yet.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// Gives the key's value the TTL of this write.
pub(super) async fn renew(
    state: &HttpState,
    write: Write<'_>,
    timing: &mut RequestTiming,
) -> Result<CompletedWrite, Problem> {
    // `EXACT_WRITES` is the cluster version from which keys have receipts. Below it a retry cannot be recognised, so
    // the `Idempotency-Key` is ignored.
    let has_receipts = state.view()?.cluster_version() >= ClusterVersion::EXACT_WRITES;
    let idempotency_key = if has_receipts { write.request.idempotency_key } else { None };
    let mut request = ObjectRequest { idempotency_key, ..write.request.clone() };
    let client_condition = write.change.condition.as_ref();

    // A read of fewer replicas than a majority could miss the value. The write needs a majority in any case.
    request.options.r = request.options.r.at_least_quorum(request.bucket.n, request.options.w);

    // The value that is written back counts against the node's memory limit for uploads. The permit grows to its size
    // once that is known.
    let mut upload_permit = state.admit(Class::Upload, &request.client)?;
    let mut has_met_other_write = false;

    while state.service().now() < request.deadline {
        let get::Fetched { read, began_us } = match get::fetch(state, &request, timing).await {
            Ok(fetched) => fetched,
            // Rare: the previous pass has lost against another write, and has set `request.context` so that this read
            // must include that write. It cannot yet, because the write is still in its coordinator's queue.
            Err(Failure::ContextNotReached) if has_met_other_write => {
                tokio::time::sleep(READ_RETRY_PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failed(state, failure, &request, RequestKind::Write)),
        };

        // If this is a retry, the key may have the receipt of an earlier attempt, under the id that all attempts share.
        let earlier_receipt =
            idempotency_key.and_then(|key| read.object.receipts().of(key.renewal_write_name().id.get()));
        let version = match version_to_renew(&request, &read, client_condition, began_us) {
            Ok(version) => version,
            // The key has no value, has siblings, or fails the client's condition. A retry still succeeds if an earlier
            // attempt did.
            Err(refusal) => return replay_earlier_attempt(state, &request, &read)?.ok_or(refusal),
        };

        let unchanged = unchanged_condition(state, version)?;
        upload_permit.grow_to(version.value.as_ref().map_or(0, Bytes::len))?;
        let change = write_back(&write.change, version, unchanged);

        // False only during an upgrade, when the value is written as a new version.
        let keeps_version_name = change.renews();
        // Rare: the first attempt has renewed version a, another client has replaced a with b, and this retry has read
        // b. `receipt.is_not_before(version)` is true for a, which is older than the receipt, and false for b.
        let was_replaced_since_first_attempt = earlier_receipt.is_some_and(|receipt| !receipt.is_not_before(version));

        // `?` returns the error if this node has too many writes waiting. The arms match the coordinator's result.
        match send(state, Write { request: &request, change, ..write }, timing).await? {
            // The replica has recognised the retry, and has not renewed b. The TTL that the first attempt set is gone
            // with a, so the response reports no expiry time.
            Ok(CompletedWrite { answer, .. }) if was_replaced_since_first_attempt => {
                return Ok(CompletedWrite::of(WriteAnswer { expires_us: 0, ..answer }));
            }
            Ok(mut written) => {
                // The usual case. The client's ETag is made from `answer.dot`, and must be that of the renewed version.
                // A version's `name` is the dot from which its ETag is made. The answer can have another dot, if the
                // replica has recognised a retry and no longer has that version.
                if keeps_version_name {
                    written.answer.dot = version.name();
                }
                return Ok(written);
            }
            Err(Failure::ConditionFailed { etag, context, .. }) => {
                // Rarely, the condition fails without any other write. The *evaluator*, the replica that checks it,
                // sees the value as expired, while this node's clock is behind. The loop would then repeat until the
                // clocks agree. So check again at the evaluator's time, and let `?` return the refusal (such as a 404)
                // that this gives.
                if let Some(evaluator_us) = time_of_evaluator(&request, &read, etag.as_ref(), &context) {
                    version_to_renew(&request, &read, client_condition, evaluator_us)?;
                }

                // The next read must see the write that came in between, which only the write's coordinator may have.
                let mut must_see = read.object.context.clone();
                must_see.join(&context);
                request.context = Some(must_see);
                has_met_other_write = true;
            }
            Err(failure) => return Err(failed(state, failure, &request, RequestKind::Write)),
        }
    }

    let detail = "other writes kept replacing the value until the request timed out; its TTL has not changed";
    Err(Problem::new(Kind::TimedOut, detail).outcome(Outcome::NotApplied))
}

/// Returns the version that gets the new TTL. Fails if, at this time, the key has no value, has siblings, or does not
/// meet the client's condition.
fn version_to_renew<'a>(
    request: &ObjectRequest,
    read: &'a ReadAnswer,
    condition: Option<&Condition>,
    now_us: u64,
) -> Result<&'a Sibling, Problem> {
    let version = get::only_version(request, read, now_us)?;

    let conflict = request.bucket.conflict;
    let etag = read.object.etag(now_us, conflict);
    if condition.is_some_and(|condition| !condition.holds(&read.object, now_us, conflict)) {
        let context = request.seen(&read.object).into_owned();
        return Err(objects::condition_failed(etag.as_ref(), &context, &read.citations(now_us), request));
    }

    Ok(version)
}

/// The condition that the key still has only this version.
///
/// `Renewing` also tells the replicas to change only the version's TTL, so that it keeps its ETag. It needs release
/// 0.2.0 on all nodes (`OVERWRITES`). Until then, the condition is an ordinary `If-Match` (`AnyOf`).
fn unchanged_condition(state: &HttpState, version: &Sibling) -> Result<Condition, Problem> {
    match ETag::of([version.name()]) {
        Some(etag) if state.view()?.cluster_version() >= ClusterVersion::OVERWRITES => Ok(Condition::Renewing(etag)),
        etag => Ok(Condition::AnyOf(etag.into_iter().collect())),
    }
}

/// The change that stores this version's value again, with the TTL of the `requested` change.
fn write_back(requested: &Change, version: &Sibling, unchanged: Condition) -> Box<Change> {
    let Sibling { value, metadata, .. } = version.clone();
    Box::new(Change {
        value,
        // The replica fills in both times.
        metadata: Metadata { modified_us: 0, expires_us: 0, ..metadata },
        condition: Some(unchanged),
        // The condition names the version to replace. With the client's context, that version could remain as a
        // sibling.
        context: None,
        ..requested.clone()
    })
}

/// Infers the time on the clock of the replica that evaluated the condition, if clock skew is why the condition failed.
///
/// For example, the value expires at 10:00:00, this node's clock shows 09:59:59, and the evaluator reports no `etag`.
/// Its `context` shows that it knows the same writes as the read, so only the expiry can explain that. The function
/// tries the times just before and at each expiry, and returns 10:00:00, at which the object has no ETag either.
fn time_of_evaluator(
    request: &ObjectRequest,
    read: &ReadAnswer,
    etag: Option<&ETag>,
    context: &CausalContext,
) -> Option<u64> {
    let mut candidates_us = read.object.expiries_us().flat_map(|expires_us| [expires_us - 1, expires_us]);
    let time_us = candidates_us.find(|time_us| read.object.etag(*time_us, request.bucket.conflict).as_ref() == etag)?;

    let knows_same_writes = read.object.context == *context;
    knows_same_writes.then_some(time_us)
}

/// For a renewal that would be refused now: if it is a retry, returns the result of an earlier attempt that succeeded.
///
/// The first attempt may itself be the reason for the refusal, because a short TTL has ended the value. So if the key
/// may have forgotten that attempt's receipt (V12), the outcome is unknown, and this function returns an error.
fn replay_earlier_attempt(
    state: &HttpState,
    request: &ObjectRequest,
    read: &ReadAnswer,
) -> Result<Option<CompletedWrite>, Problem> {
    let Some(idempotency_key) = request.idempotency_key else { return Ok(None) };
    let Some(Attempt { is_retry: true, since_us, .. }) = keyed_attempt(state, request) else { return Ok(None) };

    let id = idempotency_key.renewal_write_name().id.get();
    let receipts = read.object.receipts();
    // `since_us` is when the first attempt was made, and a receipt is kept for `window_us`. After that, the whole row
    // may have been reaped. A busy key can forget a receipt sooner, which `may_lack_since` tells.
    let may_be_reaped = since_us.saturating_add(Receipt::window_us(id)) < state.service().wall_us();

    if let Some(receipt) = receipts.of(id) {
        return Ok(Some(result_from_receipt(read, &receipt)));
    }
    if may_be_reaped || receipts.may_lack_since(id, since_us) {
        return Err(failed(state, Failure::OutcomeForgotten, request, RequestKind::Write));
    }
    Ok(None)
}

/// Rebuilds the result of an earlier attempt from its receipt, and from the renewed version if the key still has it.
fn result_from_receipt(read: &ReadAnswer, receipt: &Receipt) -> CompletedWrite {
    // The renewed version is older than the receipt. A newer one is from a later write.
    let version = read.object.siblings.iter().find(|version| receipt.is_not_before(version));
    let dot = version.map_or(receipt.dot, Sibling::name);

    CompletedWrite::of(WriteAnswer {
        dot,
        context: [dot].into_iter().collect(),
        siblings: 1,
        modified_us: version.map_or(receipt.at_us, |version| version.metadata.modified_us),
        expires_us: version.map_or(0, |version| version.metadata.expires_us),
        acks: read.acks,
        n: read.n,
        hinted: 0,
        sloppy: read.sloppy,
        has_counters: false,
        citations: read.object.citations(),
        sum: None,
        is_replayed: true,
    })
}
