//! `/v1/ring`: the partition and the replicas of a key.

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
    let (members, n) = (state.service().members(), state.service().replication(&view, key.bucket()));
    let placement = view.placement(key.token(), n);
    Ok(json(&KeyPlacement {
        token: format!("{:016x}", key.token().0),
        partition: view.partition_of(key.token()).0,
        epoch: view.topology().epoch().0,
        n: placement.n.in_phase(placement.phase).0.get(),
        owners: nodes(placement.read_set(), &view, &members),
        fallbacks: nodes(&view.fallbacks(key.token(), n), &view, &members),
    }))
}

fn nodes(ids: &[NodeId], view: &View, members: &[NodeInfo]) -> Vec<Node> {
    let node = |&id: &NodeId| Node {
        id: id.to_string(),
        name: members.iter().find(|info| info.id == id).map(|info| info.name.clone()),
        zone: view.topology().member(id).map(|member| zone_within(&member.zone).into()),
        region: view.region(id).map(String::from),
    };
    ids.iter().map(node).collect()
}
