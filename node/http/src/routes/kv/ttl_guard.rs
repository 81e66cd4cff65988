//! Notices an increment that removes the TTL of a linearizable key, although its client has said nothing about the TTL.
//!
//! Only the key's leader knows whether it has a TTL. So such an increment is sent with a guard, and the leader refuses it if there
//! is one. In a strict bucket, the client gets that refusal. Otherwise the increment is sent again without the guard, and gets a
//! warning. An increment that removes nothing costs no further message.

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
pub(crate) fn is_needed(state: &HttpState, asked: &ObjectRequest, kind: WriteKind, change: &Change) -> bool {
    // With `field` or `keep_ttl`, an increment is an edit, which keeps the TTL.
    let is_plain_increment = matches!(kind, WriteKind::Add(..)) && change.edit.is_none();
    // The bucket's TTL replaces that of the key, and `ttl=none` is a choice.
    let removes_ttl = change.ttl.is_none() && !asked.document.sets_ttl;

    is_plain_increment
        && removes_ttl
        && state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::TTL_GUARDS)
}

/// If the guard has caused this failure and the bucket is not strict, returns the warning with which to try again.
pub(crate) fn excuse(failure: &Failure, bucket: &Bucket) -> Option<Warning> {
    match failure {
        Failure::Document(DocumentError::RemovesTtl) => Mistake::RemovedTtl.check(bucket).ok(),
        _ => None,
    }
}

/// Writes a register, with the guard if it needs one.
pub(super) async fn write(
    state: &HttpState,
    asked: &ObjectRequest,
    change: Box<Change>,
    kind: WriteKind,
    timing: &mut RequestTiming,
) -> (Result<WriteAnswer, Failure>, Option<Warning>) {
    let mut warning = None;
    if is_needed(state, asked, kind, &change) {
        let mut guarded = change.clone();
        guarded.attempt.guards_ttl = true;

        let result = registers::write(state, asked, guarded, kind, timing).await;
        if let Err(failure) = &result {
            warning = excuse(failure, &asked.bucket);
        }
        if warning.is_none() {
            return (result, None);
        }
    }

    // Both attempts have the same write id, so a late copy of the first one cannot count again.
    (registers::write(state, asked, change, kind, timing).await, warning)
}
