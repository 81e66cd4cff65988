//! Enforces bucket quotas: once a bucket is full, the writes that could make it grow are refused.
//!
//! A bucket's size is measured periodically, and [`check`] compares the last measurement with the quota before a write
//! goes to the coordinator. A `Write` has the client's `request`, and the `change` that the replicas will store.
//!
//! Two kinds of write to a full bucket need a read first:
//!
//! - A PUT that replaces a linearizable key's value with one that is no larger is allowed after all ([`excuse_non_growing_put`]).
//! - A delete is always allowed. But if its key does not exist, its tombstone would be a new row, so the delete
//!   succeeds without storing anything ([`may_add_tombstone`] and [`read_absence`]).

use bytes::Bytes;
use rondo_coordinator::{Outcome, ReadAnswer};
use rondo_storage::store::{Change, Condition};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::document::Action;

use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::operation::{Write, WriteKind};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Refuses a write that could grow a bucket which has reached its quota.
pub(crate) fn check(state: &HttpState, write: &Write<'_>) -> Result<(), Problem> {
    let Write { request, kind, change, .. } = write;
    let bucket = request.key.bucket();

    let Some(quota) = request.bucket.quota else { return Ok(()) };
    if !can_grow(*kind, change) {
        return Ok(());
    }

    // An operator's restore from a backup is exempt. A faulty client that damaged the data may have filled the bucket
    // too, and if the operator had to raise the quota, that client could write again.
    if request.client.restores(bucket) {
        return Ok(());
    }

    let content_bytes = change.value_bytes() + metadata_bytes(&change.metadata);
    // The footprint adds the overhead that each key counts towards the quota.
    let bytes = request.bucket.footprint().bytes(&request.key, content_bytes);
    // `admit` refuses only if the bucket is already full, and then returns its size. Otherwise it adds up `bytes`,
    // which only brings the next measurement forward.
    let Err(used) = state.service().usage().quotas().admit(bucket, quota, bytes) else { return Ok(()) };

    // If this is a retry, its first attempt may have succeeded, and may be what has filled the bucket.
    let outcome = if is_retry(request) { Outcome::Unknown } else { Outcome::NotApplied };
    let detail =
        format!("the bucket {bucket} holds {used} bytes, and its quota is {quota}; delete keys, or raise the quota");
    Err(Problem::new(Kind::OverQuota, detail).outcome(outcome))
}

/// Allows a write that [`check`] has refused, if it replaces a known version of a register with a value that is no
/// larger. Clients renew their locks like this. For any other write, returns the `refusal`.
pub(super) async fn excuse_non_growing_put(
    state: &HttpState,
    write: &Write<'_>,
    refusal: Problem,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    let Write { request, kind, change, .. } = write;

    let is_register_put = *kind == WriteKind::Put && request.bucket.is_linearizable();
    // `AnyOf` is an `If-Match` with ETags.
    let names_version = matches!(change.condition, Some(Condition::AnyOf(_))) || change.context.is_some();
    if !is_register_put || !names_version {
        return Err(refusal);
    }

    let fetched = get::fetch(state, request, timing).await;
    let get::Fetched { read, began_us } =
        fetched.map_err(|failure| failed(state, failure, request, RequestKind::Write))?;

    let live = read.object.live(began_us);
    let stored_bytes = live.map(|version| version_bytes(version.value.as_ref(), &version.metadata)).max();
    let new_bytes = version_bytes(change.value.as_ref(), &change.metadata);

    match stored_bytes {
        Some(stored_bytes) if new_bytes <= stored_bytes => Ok(()),
        _ => Err(refusal),
    }
}

/// Whether this is a delete without a context or a condition, in a bucket that has reached its quota. If the key does
/// not exist, the tombstone of such a delete would be a new row.
pub(super) fn may_add_tombstone(state: &HttpState, write: &Write<'_>) -> bool {
    let Write { request, kind, change, .. } = write;
    let Some(quota) = request.bucket.quota else { return false };

    let is_plain_delete = *kind == WriteKind::Delete && change.context.is_none() && change.condition.is_none();
    let tombstone_bytes = request.bucket.footprint().bytes(&request.key, 0);
    is_plain_delete && state.service().usage().quotas().admit(request.key.bucket(), quota, tombstone_bytes).is_err()
}

/// Reads the key of a delete, and returns the result if it shows that there is nothing to delete. Returns `None` if the
/// key exists or the read fails.
pub(super) async fn read_absence(
    state: &HttpState,
    request: &ObjectRequest,
    timing: &mut RequestTiming,
) -> Option<ReadAnswer> {
    // The read must reach all the versions that the delete would replace. So its R is the delete's W, raised to a
    // majority if W is less. The second argument makes that a local majority if W is a regional level.
    let mut request = request.clone();
    request.options.r = request.options.w.at_least_quorum(request.bucket.n, request.options.w);

    // The read gets half of the remaining time. If it fails, the delete is written, and needs the other half.
    let now = state.service().now();
    request.deadline = now + request.deadline.saturating_sub(now) / 2;

    let read = get::fetch(state, &request, timing).await.ok()?.read;
    // An *unwritten* register is a linearizable key that has a row but never had a value, because only refused or
    // undecided requests have touched it.
    let is_absent = read.object.siblings.is_empty() || read.object.is_unwritten_register();
    is_absent.then_some(read)
}

/// Whether the write could make its bucket larger.
fn can_grow(kind: WriteKind, change: &Change) -> bool {
    let deletes_or_renews = matches!(kind, WriteKind::Delete | WriteKind::Renew);
    let renews_document = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Refresh));

    // A line of a batch or transaction can put a value whose `expires` time has passed. It is sent with an `If-Match`
    // (`AnyOf`) without ETags, which never holds, so nothing is stored.
    let stores_nothing = matches!(&change.condition, Some(Condition::AnyOf(etags)) if etags.is_empty());

    !deletes_or_renews && !renews_document && !stores_nothing
}

/// Whether the client has marked the request as a retry, with the header `Idempotency-Age` or the option `repeats`.
fn is_retry(request: &ObjectRequest) -> bool {
    request.idempotency_key.is_some_and(|key| key.age().is_some()) || request.document.repeats.is_some()
}

fn version_bytes(value: Option<&Bytes>, metadata: &Metadata) -> usize {
    value.map_or(0, Bytes::len) + metadata_bytes(metadata)
}

fn metadata_bytes(metadata: &Metadata) -> usize {
    let user: usize = metadata.user.iter().map(|(name, value)| name.len() + value.len()).sum();
    metadata.content_type.len() + metadata.content_encoding.len() + user
}
