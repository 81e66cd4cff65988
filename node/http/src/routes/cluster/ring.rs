//! `GET /v1/ring`: shows where a key belongs: its token, partition, replicas and fallbacks. The key need not exist.

use rondo_api::{KeyPlacement, Node};
use rondo_gossip::NodeInfo;
use rondo_ring::regions::zone_within;
use rondo_ring::{NodeId, View};
use rondo_storage::Key;

use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/ring?bucket=&key=`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &["bucket", "key"], flags: &[] })?;
    let key = Key::new(query.required("bucket")?, query.required("key")?).map_err(path::refused)?;

    let view = state.view()?;
    let members = state.service().members();
    let replication = state.service().replication(&view, key.bucket());
    let placement = view.placement(key.token(), replication);

    // While a partition moves or its N changes, it has two sets of replicas. The response has the set that reads ask.
    // `read_n` is the N of that set.
    let (read_n, _) = placement.n.in_phase(placement.phase);

    Ok(json(&KeyPlacement {
        token: format!("{:016x}", key.token().0),
        partition: view.partition_of(key.token()).0,
        epoch: view.topology().epoch().0,
        n: read_n.get(),
        owners: describe_nodes(placement.read_set(), &view, &members),
        fallbacks: describe_nodes(&view.fallbacks(key.token(), replication), &view, &members),
    }))
}

fn describe_nodes(ids: &[NodeId], view: &View, members: &[NodeInfo]) -> Vec<Node> {
    let mut nodes = Vec::new();
    for &id in ids {
        nodes.push(Node {
            id: id.to_string(),
            name: members.iter().find(|info| info.id == id).map(|info| info.name.clone()),
            zone: view.topology().member(id).map(|member| zone_within(&member.zone).into()),
            region: view.region(id).map(String::from),
        });
    }
    nodes
}
