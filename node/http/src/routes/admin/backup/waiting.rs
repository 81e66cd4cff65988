//! Keeps `rondo backup` waiting while this node fetches rows for it.
//!
//! Behind a slow link, that can take any time. The node's own transfers time out when they make no progress, so the command only
//! needs to know that the node is still at work. A late response therefore begins at once, as a [`Late`] one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use rondo_api::backup::{Late, PAGE_TYPE};
use rondo_server::BackupError;
use tokio::time::timeout;

use super::refused;
use crate::problem::Problem;
use crate::router::{Body, with_type};
use crate::routes::bulk::stream::{self, BodySender};
use crate::routes::route::IntoBody;
use crate::state::HttpState;

/// The time between two signs of life.
const INTERVAL: Duration = Duration::from_secs(5);

/// Responds with the result of the work.
pub(super) async fn respond(
    state: &Arc<HttpState>,
    headers: &HeaderMap,
    request_id: &str,
    work: impl Future<Output = Result<Bytes, BackupError>> + Send + 'static,
) -> Result<Response<Body>, Problem> {
    let mut work = Box::pin(work);
    let reads_late_responses = headers.get("prefer").is_some_and(|preference| preference == Late::PREFERENCE);
    let patience = if reads_late_responses { INTERVAL } else { Duration::MAX };

    if let Ok(result) = timeout(patience, &mut work).await {
        let body = result.map_err(|error| refused(&error))?;
        return Ok(with_type(PAGE_TYPE, body).map(IntoBody::into_body));
    }

    let (pieces, mut response) = stream::begin(PAGE_TYPE);
    *response.status_mut() = StatusCode::ACCEPTED;
    rondo_host::spawn(finish_late(state.clone(), request_id.to_owned(), pieces, work));
    Ok(response)
}

/// Returns `None` if the client is gone.
async fn finish_late(
    state: Arc<HttpState>,
    request_id: String,
    pieces: BodySender,
    mut work: impl Future<Output = Result<Bytes, BackupError>> + Unpin,
) -> Option<()> {
    let began = state.service().now();

    let result = loop {
        if let Ok(result) = timeout(INTERVAL, &mut work).await {
            break result;
        }
        if state.service().backups().is_at_work(state.service().now() - began) {
            pieces.send(Bytes::from_static(&[Late::WORKING])).await.ok()?;
        }
    };

    let (mark, body) = match result {
        Ok(body) => (&[Late::DONE], body),
        Err(error) => (&[Late::FAILED], refused(&error).json(&request_id).into()),
    };
    pieces.send(Bytes::from_static(mark)).await.ok()?;
    pieces.send(body).await.ok()
}
