//! Detects an increment that would remove the TTL of a linearizable key by accident.
//!
//! A plain increment replaces the whole value, including its TTL. If the client has said nothing about the TTL, that is
//! probably a mistake. But only the key's leader knows whether the key has a TTL, so the check takes these steps:
//!
//! 1. This node sends the increment with a *guard*: a flag that makes the leader refuse it if the key has a TTL.
//! 2. If the leader refuses and the bucket has the property `strict`, the client gets that refusal.
//! 3. In any other bucket, this node sends the increment again without the guard, and the client gets a warning.
//!
//! So an increment that removes no TTL costs no further message.

use rondo_coordinator::{Bucket, Failure, WriteAnswer};
use rondo_ring::ClusterVersion;
use rondo_storage::store::Change;
use rondo_storage::versions::document::DocumentError;

use crate::mistake::{Mistake, Warning};
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::WriteKind;
use crate::routes::kv::registers;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Whether this write of a register needs the guard.
pub(crate) fn is_needed(state: &HttpState, request: &ObjectRequest, kind: WriteKind, change: &Change) -> bool {
    // With `field` or `keep_ttl`, an increment is an edit of the stored value, and an edit keeps the TTL.
    let is_plain_increment = matches!(kind, WriteKind::Add(..)) && change.edit.is_none();

    // `change.ttl` includes the bucket's default TTL, if there is one. `sets_ttl` is true if the client has sent a TTL
    // option, even `ttl=none`, which removes the TTL on purpose.
    let removes_ttl_silently = change.ttl.is_none() && !request.document.sets_ttl;

    is_plain_increment
        && removes_ttl_silently
        && state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::TTL_GUARDS)
}

/// Returns the warning for the client if the write should be sent again without the guard. That is the case if the
/// guard has caused this failure and the bucket is not strict.
pub(crate) fn excuse(failure: &Failure, bucket: &Bucket) -> Option<Warning> {
    match failure {
        Failure::Document(DocumentError::RemovesTtl) => Mistake::RemovedTtl.check(bucket).ok(),
        _ => None,
    }
}

/// Writes a linearizable key, with the guard if it needs one. Returns the result and any warning for the client.
pub(super) async fn write(
    state: &HttpState,
    request: &ObjectRequest,
    change: Box<Change>,
    kind: WriteKind,
    timing: &mut RequestTiming,
) -> (Result<WriteAnswer, Failure>, Option<Warning>) {
    let mut warning = None;
    if is_needed(state, request, kind, &change) {
        let mut guarded = change.clone();
        guarded.attempt.guards_ttl = true;

        let result = registers::write(state, request, guarded, kind, timing).await;
        if let Err(failure) = &result {
            warning = excuse(failure, &request.bucket);
        }
        if warning.is_none() {
            return (result, None);
        }
    }

    // Both attempts have the same write id, so a late copy of the first one cannot count again.
    let result = registers::write(state, request, change, kind, timing).await;
    (result, warning)
}
