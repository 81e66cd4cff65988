//! `/v1/replicas`: what the disk of each member holds of a key. Repairs nothing.

use std::collections::BTreeMap;

use rondo_api::reports::{BoundedCopy, KeyCopy};
use rondo_ring::{NodeId, View};
use rondo_server::Service;
use rondo_storage::Key;

use crate::admission::{Reason, budget};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::with_type;
use crate::routes::admin::name_of;
use crate::routes::cluster::inspection::{FORMS, read_within_budget};
use crate::routes::cluster::lineage;
use crate::routes::cluster::local::LocalCopy;
use crate::routes::kv::siblings::push;
use crate::routes::{Call, HandlerResult};

type Copies = BTreeMap<NodeId, BoundedCopy>;

/// One element of `replicas`.
struct Replica {
    node: NodeId,
    is_replica: bool,
    /// `None` if the node did not answer.
    copy: Option<LocalCopy>,
}

/// `GET /v1/replicas/{bucket}/{key}`: the replicas in their order, then other members that hold something of the key.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let key = path::key(rest)?;
    path::check_upgraded(state, key.bucket())?;
    let (view, service) = (state.view()?, state.service());

    let read = |bytes_max| read_copies(service, &view, &key, bytes_max);
    let (copies, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, total_bytes).await?;

    // Base64 adds a third. A body that had to grow would exist twice for a moment.
    let mut body = Vec::with_capacity(total_bytes(&copies) * 3 / 2);

    let replicas = in_order(service, &view, &key, copies);
    let objects: Vec<_> = replicas.iter().filter_map(|replica| replica.copy.as_ref()?.object()).collect();
    let writers = service.overview().writers(&view, lineage::instances(&objects)).await;

    body.push(b'{');
    push(&mut body, "lineage", &lineage::of(&objects, &writers));

    body.extend_from_slice(b",\"replicas\":[");
    for (index, replica) in replicas.into_iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        replica.push_json(&mut body, &view, service.wall_us());
    }
    body.extend_from_slice(b"]}\n");

    Ok(with_type("application/json", budget::until_sent(memory, body)))
}

async fn read_copies(service: &Service, view: &View, key: &Key, bytes_max: usize) -> Result<Copies, Problem> {
    let busy = || Problem::new(Kind::Refused(Reason::Queues), "this node is already inspecting too many keys");
    let copies = service.overview().copies(view, key, bytes_max).await.ok_or_else(busy)?;

    let bytes = total_bytes(&copies);
    if bytes > bytes_max {
        check_fits_in_node(bytes)?;
    }
    Ok(copies)
}

fn total_bytes(copies: &Copies) -> usize {
    copies.values().map(BoundedCopy::row_bytes).sum()
}

/// The budget lets one request at a time take any size. But all copies of a key that was written with more memory can exceed the node.
fn check_fits_in_node(bytes: usize) -> Result<(), Problem> {
    if (FORMS * bytes) as u64 <= rondo_config::memory_bytes() / 2 {
        return Ok(());
    }

    let detail = format!(
        "this node has too little memory to show {} MiB of stored copies. Ask one replica at a time with /v1/local, or \
         resolve the key's siblings",
        bytes >> 20
    );
    Err(Problem::new(Kind::Refused(Reason::MemoryBudget), detail))
}

/// The replicas, and then the other members that hold something. The copies are within their limit together, so each is whole.
fn in_order(service: &Service, view: &View, key: &Key, copies: Copies) -> Vec<Replica> {
    let mut copies = BTreeMap::from_iter(copies.into_iter().filter_map(|(node, copy)| Some((node, copy.whole()?))));
    let decode = |node, copy: KeyCopy| LocalCopy::new(service, key, node, &copy);

    let mut replicas = Vec::new();
    for &node in view.replicas(key.token(), service.replication(view, key.bucket())) {
        let copy = copies.remove(&node).map(|copy| decode(node, copy));
        replicas.push(Replica { node, is_replica: true, copy });
    }

    for (node, copy) in copies {
        if copy.envelope.is_some() {
            replicas.push(Replica { node, is_replica: false, copy: Some(decode(node, copy)) });
        }
    }
    replicas
}

impl Replica {
    fn push_json(&self, out: &mut Vec<u8>, view: &View, now_us: u64) {
        out.push(b'{');
        push(out, "node", &name_of(self.node, view.topology()));
        out.push(b',');
        push(out, "owner", &self.is_replica);

        out.extend_from_slice(b",\"copy\":");
        match &self.copy {
            Some(copy) => copy.push_json(out, now_us),
            None => out.extend_from_slice(b"null"),
        }
        out.push(b'}');
    }
}
