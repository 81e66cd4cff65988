//! The read-only routes that show the state of the cluster.
//!
//! This file has `GET /v1/cluster`, on which `rondo status` is based: the members, how many replicas of each partition
//! are available, and any problems. The other routes have a submodule each.

pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod hints;
mod inspection;
mod lineage;
pub(crate) mod local;
pub(crate) mod nodes;
pub(crate) mod partitions;
pub(crate) mod replicas;
pub(crate) mod ring;
pub(crate) mod staleness;
pub(crate) mod transfers;

use std::collections::BTreeMap;

use rondo_api::Cluster;
use rondo_ring::NodeId;
use rondo_server::health::OwnFindings;

use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;

/// `GET /v1/cluster`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let findings = state.service().overview().findings(&*state.view()?).await;

    let client = Client::of(&parts.extensions);
    Ok(json(&cluster_status(state, findings, &client)?))
}

/// Runs the checks of [`rondo_server::health`] on `findings`, the problems that each member has found with itself. The
/// result names only what the client may know.
pub(crate) fn cluster_status(
    state: &HttpState,
    findings: BTreeMap<NodeId, OwnFindings>,
    client: &Client,
) -> Result<Cluster, Problem> {
    state.service().observer().cluster(findings, client).ok_or_else(|| state.not_ready())
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use rondo_ring::{Layout, Liveness, NodeId, PartitionCount, ReplicationFactor, View};

    pub(crate) fn view(members: u128, n: u8, down: &[u128]) -> View {
        let member = |id| rondo_ring::Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let layout = Layout::bootstrap(
            (1..=members).map(member).collect(),
            PartitionCount::new(16).unwrap(),
            ReplicationFactor::new(n).unwrap(),
        );
        View::of_layout(NodeId(1), Arc::new(layout.unwrap()), |node| {
            if down.contains(&node.0) { Liveness::Down } else { Liveness::Suspect }
        })
    }
}
