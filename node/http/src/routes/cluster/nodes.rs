//! `/v1/nodes`: what all members do at the moment.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use rondo_server::Sender;

use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::state::HttpState;

/// `GET /v1/nodes`: asks every member, and waits for a second at most. An access token shows only its own buckets.
pub(crate) async fn read(State(state): State<Arc<HttpState>>, request: Request) -> Result<Response, Problem> {
    Query::parse(request.uri().query(), &SupportedParams::NONE)?;
    let sender = request.extensions().get::<Arc<Sender>>().cloned();
    let is_shown = |bucket: &str| sender.as_ref().is_none_or(|sender| sender.grant.has_bucket(bucket));
    let nodes = state.service().overview(is_shown).await;
    Ok(json(&nodes.ok_or_else(|| state.not_ready())?))
}
