//! `GET /v1/nodes`: the current activity of every member, such as its requests and its background work.
//!
//! `?history=true` adds the recent history of the whole cluster, and `?node_history=true` the history of each member.

use crate::auth::access::Client;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

const PARAMS: SupportedParams = SupportedParams { values: &[], flags: &["history", "node_history"] };

/// `GET /v1/nodes`: asks every member, and waits for a second at most. A client gets only the names that it may know.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let client = Client::of(&parts.extensions);
    let overview = state.service().overview();
    let view = state.view()?;

    let history = async { if query.has("history") { Some(overview.history(&view).await) } else { None } };
    let by_node = async { if query.has("node_history") { Some(overview.node_histories(&view).await) } else { None } };
    let (nodes, history, mut by_node) = tokio::join!(overview.nodes(&client), history, by_node);

    let mut nodes = nodes.ok_or_else(|| state.not_ready())?;
    nodes.history = history;
    for node in &mut nodes.nodes {
        node.history = by_node.as_mut().map(|histories| histories.remove(&node.name).unwrap_or_default());
    }
    Ok(json(&nodes))
}
