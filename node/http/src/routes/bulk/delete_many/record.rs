//! The record of a delete of many keys, in the audit log and in the event history.

use std::sync::Arc;

use http::Extensions;
use rondo_server::{AuditEntry, AuditFileKind, RangeDelete};

use crate::auth::audit::AuditedRequest;
use crate::request::query::Query;
use crate::state::HttpState;

/// Who deletes which keys.
pub(super) struct Record {
    /// `None` if the request has no client address, as in a simulation.
    request: Option<Arc<AuditedRequest>>,
    request_id: String,
    bucket: String,
    range: String,
}

impl Record {
    pub(super) fn new(extensions: &Extensions, request_id: &str, bucket: &str, query: &Query<'_>) -> Self {
        let bound = |name| Some(format!("{name} {:?}", query.get(name)?));
        let bounds = Vec::from_iter(["prefix", "after", "end"].into_iter().filter_map(bound));
        let range = if bounds.is_empty() { "all keys".into() } else { bounds.join(", ") };
        Self { request: extensions.get().cloned(), request_id: request_id.into(), bucket: bucket.into(), range }
    }

    /// Records that a long delete begins, so that it leaves a trace even if the node crashes.
    pub(super) fn begin(&self, state: &HttpState) {
        self.audit(state, None, None);
    }

    /// Records the result. `status` is that of the error which has ended the delete, or `None` if its client is gone.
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
