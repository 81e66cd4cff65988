//! `GET /v1/replicas`: shows every member's stored copy of a key side by side, for debugging. It repairs nothing.
//!
//! ```text
//! {"lineage":…,"replicas":[{"node":"n1","owner":true,"copy":{…}},{"node":"n2","owner":true,"copy":null}]}
//! ```
//!
//! Here n2 has not responded. Each copy has the same form as in `/v1/local`, and the [`lineage`] says which versions
//! descend from which. The JSON is written straight into one buffer, because the copies can be large.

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
use crate::routes::cluster::inspection::{MEMORY_FACTOR, read_within_budget};
use crate::routes::cluster::lineage;
use crate::routes::cluster::local::LocalCopy;
use crate::routes::kv::siblings::push;
use crate::routes::{Call, HandlerResult};

/// The copy of each member that has responded. A copy that exceeds the request's memory limit has only its size.
type Copies = BTreeMap<NodeId, BoundedCopy>;

/// One element of the response's list `replicas`.
struct MemberCopy {
    node: NodeId,
    /// False for a member that has a copy although it is not one of the key's replicas.
    is_replica: bool,
    /// `None` if the node did not respond.
    copy: Option<LocalCopy>,
}

/// `GET /v1/replicas/{bucket}/{key}`: the replicas in their order, then other members that have a copy of the key.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let key = path::key(rest)?;
    // Refuses a grouped bucket while the cluster may have members that are too old to know groups.
    path::check_upgraded(state, key.bucket())?;
    let view = state.view()?;
    let service = state.service();

    // The size of the copies is not known in advance. `read_within_budget` first calls `read` with a small limit. If
    // the copies exceed it, it reserves memory for their size, and calls `read` again.
    let read = |bytes_max| read_copies(service, &view, &key, bytes_max);
    let (copies, memory) = read_within_budget(state, &Client::of(&parts.extensions), read, total_bytes).await?;

    // Base64 adds a third to the values. The buffer is allocated with room to spare, because growing it would briefly
    // need its memory twice.
    let mut body = Vec::with_capacity(total_bytes(&copies) * 3 / 2);

    let replicas = decode_in_order(service, &view, &key, copies);
    // Leaves out the members that have not responded, or have no object.
    let objects: Vec<_> = replicas.iter().filter_map(|replica| replica.copy.as_ref()?.object()).collect();

    // The lineage labels each write with a node's name, but a vector clock has only the ids of storage instances.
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

/// Asks all members for their copies. `bytes_max` is the total size for which the request has memory.
async fn read_copies(service: &Service, view: &View, key: &Key, bytes_max: usize) -> Result<Copies, Problem> {
    let busy = || Problem::new(Kind::Refused(Reason::Queues), "this node is already inspecting too many keys");
    let copies = service.overview().copies(view, key, bytes_max).await.ok_or_else(busy)?;

    // If the copies are larger, the caller reserves more memory and tries again, so the node must have that much.
    let bytes = total_bytes(&copies);
    if bytes > bytes_max {
        check_fits_in_node(bytes)?;
    }
    Ok(copies)
}

fn total_bytes(copies: &Copies) -> usize {
    copies.values().map(BoundedCopy::row_bytes).sum()
}

/// Refuses copies that would need more than half of this node's memory.
///
/// The memory budget is no protection here, because it lets one request at a time take any size. If the key was written
/// through nodes with more memory, all its copies together can exceed this node's memory.
fn check_fits_in_node(bytes: usize) -> Result<(), Problem> {
    // A copy is in memory up to three times: as a member's reply, as a row, and as a part of the response.
    if (MEMORY_FACTOR * bytes) as u64 <= rondo_config::memory_bytes() / 2 {
        return Ok(());
    }

    let detail = format!(
        "this node has too little memory to show {} MiB of stored copies. Ask one replica at a time with /v1/local, or \
         resolve the key's siblings",
        bytes >> 20
    );
    Err(Problem::new(Kind::Refused(Reason::MemoryBudget), detail))
}

/// Decodes the copies, and lists the key's replicas first, followed by the other members that have a copy.
fn decode_in_order(service: &Service, view: &View, key: &Key, copies: Copies) -> Vec<MemberCopy> {
    // The copies together are within the memory limit by now, so every one of them is whole.
    let mut copies: BTreeMap<NodeId, KeyCopy> =
        copies.into_iter().filter_map(|(node, copy)| Some((node, copy.whole()?))).collect();
    let decode = |node, copy: KeyCopy| LocalCopy::new(service, key, node, &copy);

    let mut replicas = Vec::new();
    for &node in view.replicas(key.token(), service.replication(view, key.bucket())) {
        let copy = copies.remove(&node).map(|copy| decode(node, copy));
        replicas.push(MemberCopy { node, is_replica: true, copy });
    }

    for (node, copy) in copies {
        // The envelope is the encoded object. A member that does not store the key responds without one.
        if copy.envelope.is_some() {
            replicas.push(MemberCopy { node, is_replica: false, copy: Some(decode(node, copy)) });
        }
    }
    replicas
}

impl MemberCopy {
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
