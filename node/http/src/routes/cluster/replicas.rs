//! `/v1/replicas`: what the disk of each member holds of a key. Repairs nothing.

use std::collections::BTreeMap;

use rondo_api::reports::{BoundedCopy, KeyCopy};
use rondo_ring::NodeId;

use crate::admission::{Reason, budget};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::admin::name_of;
use crate::routes::cluster::inspection::read_within_budget;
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
    let (view, key) = (&view, &key);
    let read = |bytes_max| async move { service.overview().copies(view, key, bytes_max).await.ok_or_else(busy) };
    let size_of = |copies: &BTreeMap<NodeId, BoundedCopy>| copies.values().map(BoundedCopy::row_bytes).sum();
    let (copies, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, size_of).await?;

    // All copies together are within the limit now, so each of them is whole.
    let row_bytes: usize = size_of(&copies);
    let mut copies = BTreeMap::from_iter(copies.into_iter().filter_map(|(node, copy)| Some((node, copy.whole()?))));

    let owners = view.owners(key.token(), service.replication(view, key.bucket())).to_vec();
    let mut shown: Vec<_> = owners.iter().map(|owner| (*owner, copies.remove(owner))).collect();
    shown.extend(copies.into_iter().filter(|(_, copy)| copy.envelope.is_some()).map(|(node, copy)| (node, Some(copy))));
    let decode =
        |(node, copy): (NodeId, Option<KeyCopy>)| (node, copy.map(|copy| LocalCopy::new(service, key, node, &copy)));
    let shown: Vec<_> = shown.into_iter().map(decode).collect();
    let objects: Vec<_> = shown.iter().filter_map(|(_, copy)| copy.as_ref()?.object()).collect();
    let writers = service.overview().writers(view, lineage::instances(&objects)).await;

    // Base64 adds a third. A body that had to grow would exist twice for a moment.
    let mut body = Vec::with_capacity(row_bytes + row_bytes / 2);
    body.push(b'{');
    push(&mut body, "lineage", &lineage::of(&objects, &writers));

    body.extend_from_slice(b",\"replicas\":[");
    for (index, (node, copy)) in shown.into_iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }

        body.push(b'{');
        push(&mut body, "node", &name_of(node, view.topology()));
        body.push(b',');
        push(&mut body, "owner", &owners.contains(&node));

        body.extend_from_slice(b",\"copy\":");
        match copy {
            Some(copy) => copy.push_json(&mut body, service.wall_us()),
            // The node did not answer.
            None => body.extend_from_slice(b"null"),
        }
        body.push(b'}');
    }
    body.extend_from_slice(b"]}\n");

    Ok(with_type("application/json", budget::until_sent(memory, body)))
}
