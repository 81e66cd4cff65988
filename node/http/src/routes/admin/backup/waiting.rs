//! Keeps `rondo backup` from timing out while this node fetches rows for it.
//!
//! Over a slow link, fetching can take arbitrarily long. The node's own transfers time out when they make no progress,
//! so the command only needs to know that the node is still working. If the result is not ready after a few seconds,
//! the node therefore begins a *late response* ([`Late`]): a 202 with a streamed body, which consists of
//!
//! 1. a `WORKING` byte every few seconds, as a heartbeat, and then
//! 2. either a `DONE` byte and the result, or a `FAILED` byte and the error as JSON.
//!
//! Only a client that says in its `Prefer` header that it understands late responses gets one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use rondo_api::backup::{Late, PAGE_TYPE};
use rondo_server::BackupError;
use tokio::time::timeout;

use super::backup_problem;
use crate::problem::Problem;
use crate::router::{Body, with_type};
use crate::routes::bulk::stream::{self, BodySender};
use crate::routes::route::IntoBody;
use crate::state::HttpState;

/// The time before a late response begins, and between two of its heartbeats.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs `work` and responds with its result: in an ordinary response if it is ready soon, and otherwise in a late one.
pub(super) async fn respond(
    state: &Arc<HttpState>,
    headers: &HeaderMap,
    request_id: &str,
    work: impl Future<Output = Result<Bytes, BackupError>> + Send + 'static,
) -> Result<Response<Body>, Problem> {
    let mut work = Box::pin(work);
    let accepts_late = headers.get("prefer").is_some_and(|preference| preference == Late::PREFERENCE);
    let wait_max = if accepts_late { INTERVAL } else { Duration::MAX };

    if let Ok(result) = timeout(wait_max, &mut work).await {
        let body = result.map_err(|error| backup_problem(&error))?;
        return Ok(with_type(PAGE_TYPE, body).map(IntoBody::into_body));
    }

    // `PAGE_TYPE` is the content type of all binary backup data. What `sender` sends becomes the response's body.
    let (sender, mut response) = stream::begin(PAGE_TYPE);
    *response.status_mut() = StatusCode::ACCEPTED;
    rondo_host::spawn(finish_late(state.clone(), request_id.to_owned(), sender, work));
    Ok(response)
}

/// Sends the body of a late response. Returns `None` if the client has disconnected.
async fn finish_late(
    state: Arc<HttpState>,
    request_id: String,
    sender: BodySender,
    mut work: impl Future<Output = Result<Bytes, BackupError>> + Unpin,
) -> Option<()> {
    let began = state.service().now();

    let result = loop {
        if let Ok(result) = timeout(INTERVAL, &mut work).await {
            break result;
        }

        // The heartbeats stop if the work seems to be stuck, so that the client's timeout can expire.
        let waited = state.service().now() - began;
        if state.service().backups().is_at_work(waited) {
            sender.send(Bytes::from_static(&[Late::WORKING])).await.ok()?;
        }
    };

    let (outcome, body) = match result {
        Ok(body) => (&[Late::DONE], body),
        Err(error) => (&[Late::FAILED], backup_problem(&error).json(&request_id).into()),
    };
    sender.send(Bytes::from_static(outcome)).await.ok()?;
    sender.send(body).await.ok()
}
