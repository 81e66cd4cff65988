//! Records a bulk delete in the audit log and in the event history, so that an operator can find out who deleted which
//! keys.
//!
//! The delete's task makes the record, because the result is known only long after the response has begun.

use std::sync::Arc;

use http::Extensions;
use rondo_server::{AuditEntry, AuditFileKind, RangeDelete};

use crate::auth::audit::AuditedRequest;
use crate::request::query::Query;
use crate::state::HttpState;

/// Who deletes which keys.
pub(super) struct DeleteRecord {
    /// `None` if the request has no client address, as in a simulation. Nothing is recorded then.
    request: Option<Arc<AuditedRequest>>,
    request_id: String,
    bucket: String,
    /// The range of keys in words, such as `prefix "a", end "b"`.
    range: String,
}

impl DeleteRecord {
    pub(super) fn new(extensions: &Extensions, request_id: &str, bucket: &str, query: &Query<'_>) -> Self {
        Self {
            request: extensions.get().cloned(),
            request_id: request_id.into(),
            bucket: bucket.into(),
            range: describe_range(query),
        }
    }

    /// Records that a long delete begins, so that it leaves a trace even if the node crashes.
    pub(super) fn begin(&self, state: &HttpState) {
        self.audit(state, None, None);
    }

    /// Records the result, after `keys` keys were deleted. `status` is 200 if the delete is complete, the error's
    /// status if it failed, and `None` if its client disconnected.
    pub(super) fn end(self, state: &HttpState, keys: u64, status: Option<u16>) {
        self.audit(state, Some(keys), status);

        let Self { request: Some(request), bucket, range, .. } = self else { return };
        let is_complete = status == Some(200);
        state.service().note_range_delete(RangeDelete { bucket, range, keys, is_complete, by: request.by() });
    }

    fn audit(&self, state: &HttpState, deleted: Option<u64>, status: Option<u16>) {
        let Some(request) = &self.request else { return };

        state.service().access().audit(&AuditEntry {
            client: &request.client().to_string(),
            token: request.sender().map(|sender| &*sender.name),
            action: request.action(),
            body: "",
            range: &self.range,
            deleted,
            status,
            request_id: &self.request_id,
            file: AuditFileKind::Deletes,
        });
    }
}

fn describe_range(query: &Query<'_>) -> String {
    let mut bounds = Vec::new();
    for name in ["prefix", "after", "end"] {
        if let Some(value) = query.get(name) {
            bounds.push(format!("{name} {value:?}"));
        }
    }

    if bounds.is_empty() { "all keys".into() } else { bounds.join(", ") }
}
