//! `/v1/nodes`: what all members do at the moment.

use rondo_api::nodes::Nodes;

use crate::auth::access::Client;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/nodes`: asks every member, and waits for a second at most. A client gets only the names that it may know.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &["history", "node_history"] })?;
    let client = Client::of(&parts.extensions);
    let (overview, view) = (state.service().overview(), state.view()?);
    let history = async { if query.has("history") { Some(overview.history(&view).await) } else { None } };
    let by_node = async { if query.has("node_history") { Some(overview.node_histories(&view).await) } else { None } };
    let (nodes, history, mut by_node) = tokio::join!(overview.nodes(&client), history, by_node);
    let mut nodes = Nodes { history, ..nodes.ok_or_else(|| state.not_ready())? };
    for node in &mut nodes.nodes {
        node.history = by_node.as_mut().map(|histories| histories.remove(&node.name).unwrap_or_default());
    }
    Ok(json(&nodes))
}
