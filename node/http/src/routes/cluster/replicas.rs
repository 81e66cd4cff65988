//! `/v1/replicas`: what the disk of each member holds of a key. Repairs nothing.

use std::collections::BTreeMap;

use rondo_api::reports::KeyCopy;
use rondo_ring::{NodeId, View};

use crate::admission::{Reason, budget};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::admin::name_of;
use crate::routes::cluster::inspection::{read_within_budget, row_bytes};
use crate::routes::cluster::lineage;
use crate::routes::cluster::local::LocalCopy;
use crate::routes::kv::siblings::push;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/replicas/{bucket}/{key}`: the owners in their order, then other members that hold something of the key.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let key = path::key(rest)?;
    path::check_upgraded(state, key.bucket())?;
    let (view, service) = (state.view()?, state.service());
    let busy = || Problem::new(Kind::Refused(Reason::Queues), "this node is already inspecting too many keys");
    let read = || async { service.overview().copies(&view, &key).await.ok_or_else(busy) };
    let size_of = |copies: &BTreeMap<NodeId, KeyCopy>| copies.values().map(row_bytes).sum();
    let (mut copies, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, size_of).await?;

    let owners = view.owners(key.token(), service.replication(&view, key.bucket())).to_vec();
    let mut shown: Vec<_> = owners.iter().map(|owner| (*owner, copies.remove(owner))).collect();
    shown.extend(copies.into_iter().filter(|(_, copy)| copy.envelope.is_some()).map(|(node, copy)| (node, Some(copy))));
    let decode =
        |(node, copy): (NodeId, Option<KeyCopy>)| (node, copy.map(|copy| LocalCopy::new(service, &key, node, &copy)));
    let shown: Vec<_> = shown.into_iter().map(decode).collect();
    let objects: Vec<_> = shown.iter().filter_map(|(_, copy)| copy.as_ref()?.object()).collect();
    let writers = service.overview().writers(&view, lineage::instances(&objects)).await;

    let mut body = vec![b'{'];
    push(&mut body, "lineage", &lineage::of(&objects, &writers));
    let replicas = shown
        .into_iter()
        .map(|(node, copy)| replica(&view, node, &owners, copy.map(|copy| copy.json(service.wall_us())).as_deref()));
    let list = replicas.collect::<Vec<_>>().join(&b',');
    let body = [&body, b",\"replicas\":[".as_slice(), &list, b"]}\n"].concat();
    Ok(with_type("application/json", budget::until_sent(memory, body)))
}

/// One element of `replicas`. `copy` is JSON, or `None` if the node did not answer.
fn replica(view: &View, node: NodeId, owners: &[NodeId], copy: Option<&[u8]>) -> Vec<u8> {
    let mut out = vec![b'{'];
    push(&mut out, "node", &name_of(node, view.topology()));
    out.push(b',');
    push(&mut out, "owner", &owners.contains(&node));
    out.extend_from_slice(b",\"copy\":");
    out.extend_from_slice(copy.map_or(b"null", <[u8]>::trim_ascii_end));
    out.push(b'}');
    out
}
