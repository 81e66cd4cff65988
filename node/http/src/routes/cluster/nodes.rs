//! `/v1/nodes`: what all members do at the moment.

use std::sync::Arc;

use rondo_server::Sender;

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/nodes`: asks every member, and waits for a second at most. An access token shows only its own buckets.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let sender = parts.extensions.get::<Arc<Sender>>().cloned();
    let is_shown = |bucket: &str| sender.as_ref().is_none_or(|sender| sender.grant.has_bucket(bucket));
    let nodes = state.service().overview().nodes(is_shown).await;
    Ok(json(&nodes.ok_or_else(|| state.not_ready())?))
}
