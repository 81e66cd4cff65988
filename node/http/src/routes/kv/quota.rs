//! Refuses the writes that could grow a bucket which has reached its quota.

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

/// Refuses a write that could grow its bucket, if that has reached its quota. A restore is exempt: the client that has done the
/// damage may have filled the bucket too, and raising the quota would let it continue.
pub(crate) fn check(state: &HttpState, Write { asked, kind, change, .. }: &Write<'_>) -> Result<(), Problem> {
    let bucket = asked.key.bucket();
    let is_limited = || can_grow(*kind, change) && !asked.client.restores(bucket);
    let Some(quota) = asked.bucket.quota.filter(|_| is_limited()) else { return Ok(()) };
    let bytes = asked.bucket.footprint().bytes(&asked.key, change.value_bytes() + metadata_bytes(&change.metadata));
    state.service().usage().quotas().admit(bucket, quota, bytes).map_err(|used| {
        let detail = format!(
            "the bucket {bucket} holds {used} bytes, and its quota is {quota}; delete keys, or raise the quota"
        );
        // The first attempt may be what has filled the bucket.
        let outcome = if is_retry(asked) { Outcome::Unknown } else { Outcome::NotApplied };
        Problem::new(Kind::OverQuota, detail).outcome(outcome)
    })
}

/// Returns the `refusal` of [`check`], unless the write replaces a known version of a register by one that is no larger. Clients
/// renew their locks like this.
pub(super) async fn excuse(
    state: &HttpState,
    Write { asked, kind, change, .. }: &Write<'_>,
    refusal: Problem,
    timing: &mut RequestTiming,
) -> Result<(), Problem> {
    let names_version = matches!(change.condition, Some(Condition::AnyOf(_))) || change.context.is_some();
    if *kind != WriteKind::Put || !asked.bucket.is_linearizable() || !names_version {
        return Err(refusal);
    }
    let read = get::fetch(state, asked, timing).await;
    let read = read.map_err(|failure| failed(state, failure, asked, RequestKind::Write))?;
    let size = |value: &Option<Bytes>, metadata| value.as_ref().map_or(0, Bytes::len) + metadata_bytes(metadata);
    let stored = read.object.live(state.service().wall_us()).map(|it| size(&it.value, &it.metadata)).max();
    if Some(size(&change.value, &change.metadata)) <= stored { Ok(()) } else { Err(refusal) }
}

/// Whether this is a plain delete in a bucket that has reached its quota. Its tombstone could be a new row.
pub(super) fn may_add_tombstone(state: &HttpState, Write { asked, kind, change, .. }: &Write<'_>) -> bool {
    let Some(quota) = asked.bucket.quota else { return false };
    let is_plain_delete = *kind == WriteKind::Delete && change.context.is_none() && change.condition.is_none();
    let bytes = asked.bucket.footprint().bytes(&asked.key, 0);
    is_plain_delete && state.service().usage().quotas().admit(asked.key.bucket(), quota, bytes).is_err()
}

/// Returns the read that shows that there is nothing to delete. It reaches all the versions that the delete would replace.
pub(super) async fn read_absence(
    state: &HttpState,
    asked: &ObjectRequest,
    timing: &mut RequestTiming,
) -> Option<ReadAnswer> {
    let (mut asked, now) = (asked.clone(), state.service().now());
    asked.options.r = asked.options.w.at_least_quorum(asked.bucket.n, asked.options.w);
    // If the read fails, the delete is written, and needs time for that.
    asked.deadline = now + asked.deadline.saturating_sub(now) / 2;
    let read = get::fetch(state, &asked, timing).await.ok()?;
    (read.object.siblings.is_empty() || read.object.is_unwritten_register()).then_some(read)
}

fn can_grow(kind: WriteKind, change: &Change) -> bool {
    let renews_document = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Refresh));
    // A put whose `expires` has passed gets this condition, which never holds.
    let stores_nothing = matches!(&change.condition, Some(Condition::AnyOf(etags)) if etags.is_empty());
    !matches!(kind, WriteKind::Delete | WriteKind::Renew) && !renews_document && !stores_nothing
}

fn is_retry(asked: &ObjectRequest) -> bool {
    asked.idempotency_key.is_some_and(|key| key.age().is_some()) || asked.document.repeats.is_some()
}

fn metadata_bytes(metadata: &Metadata) -> usize {
    let user: usize = metadata.user.iter().map(|(name, value)| name.len() + value.len()).sum();
    metadata.content_type.len() + metadata.content_encoding.len() + user
}
