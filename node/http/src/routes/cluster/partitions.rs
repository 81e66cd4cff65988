//! `GET /v1/partitions`: the replicas of every partition.
//!
//! The console draws the ring from this table, and clients use it to send each request straight to a replica of its
//! key. The response lists the members once, and refers to them elsewhere by their index in that list. Its fields call
//! replicas *owners*.
//!
//! For example, with the members `[n1, n2, n3, n4]`, the entry `[2, 3, 0]` in `owners` says that this partition is on
//! n3, n4 and n1. A partition has one ordered list of replicas, and a bucket uses the first N of them. `owners` is for
//! the default N. `topology.n()` is the largest N that a bucket can have.
//!
//! While a partition moves, it has old and new replicas. `owners` has its `read_set`, the ones that reads ask at
//! present: the old ones until the new ones have the data. Until then, `moving` lists the new ones, which come from the
//! future layout, `topology.next()`.

use std::collections::BTreeMap;

use rondo_api::Ring;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, Topology, View};
use rondo_server::Service;

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/partitions`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();
    let view = state.view()?;

    let cluster_id = service.cluster_id().ok_or_else(|| state.not_ready())?;
    let cluster_id = format!("{cluster_id:032x}");
    let addresses = client_addresses(service, &view);
    let default_n = service.buckets().defaults().n;
    Ok(json(&Ring { cluster_id, addresses, ..partition_table(&view, default_n) }))
}

/// The client address of each member, or `None` for a member to which clients should not send requests.
fn client_addresses(service: &Service, view: &View) -> Vec<Option<String>> {
    let known: BTreeMap<_, _> = service.members().iter().map(|info| (info.id, info.client_addr.clone())).collect();
    // Gossip can report a node as up while this node's requests to it fail.
    let is_up = |node| view.liveness(node) == Liveness::Up && !service.is_failing(node);

    let mut addresses = Vec::new();
    for member in view.topology().members() {
        // Only this region's members are offered. A `local-quorum` write may not have reached another region yet, so a
        // client that switched regions could miss its own writes.
        match known.get(&member.id) {
            Some(address) if is_up(member.id) && is_in_own_region(view, member.id) => {
                addresses.push(Some(address.clone()));
            }
            _ => addresses.push(None),
        }
    }
    addresses
}

fn is_in_own_region(view: &View, node: NodeId) -> bool {
    view.region(node) == view.region(view.this())
}

/// The response for buckets with this N. The caller fills in the cluster id and the addresses.
fn partition_table(view: &View, n: ReplicationFactor) -> Ring {
    let topology = view.topology();
    let first_n = |nodes: &[NodeId]| member_indexes(topology, nodes.iter().take(n.get().into()));

    let mut owners = Vec::new();
    let mut moving = BTreeMap::new();
    for partition in all_partitions(view) {
        let replicas = first_n(view.placement_of(partition, n).read_set());
        if let Some(next) = topology.next() {
            let future_replicas = first_n(next.replicas(partition));
            if future_replicas != replicas {
                moving.insert(partition.0, future_replicas);
            }
        }
        owners.push(replicas);
    }

    Ring {
        cluster_id: String::new(),
        addresses: Vec::new(),
        epoch: topology.epoch().0,
        n: n.get(),
        members: topology.members().iter().map(|member| member.name.clone()).collect(),
        owners,
        local_owners: local_replicas(view),
        moving,
        with_lost_owners: Some(count_with_lost_replicas(view)),
    }
}

/// The replicas of each partition that are in this node's region, for the largest N. Empty without regions.
fn local_replicas(view: &View) -> Vec<Vec<usize>> {
    let topology = view.topology();
    // `places` are the replica slots that are assigned to regions.
    if topology.places().is_empty() {
        return Vec::new();
    }

    let mut by_partition = Vec::new();
    for partition in all_partitions(view) {
        let replicas = view.placement_of(partition, topology.n()).read_set();
        let local = replicas.iter().filter(|replica| is_in_own_region(view, **replica));
        by_partition.push(member_indexes(topology, local));
    }
    by_partition
}

/// Counts the partitions that still have a replica on a member that has been given up as lost, for the largest N.
fn count_with_lost_replicas(view: &View) -> usize {
    let topology = view.topology();
    let is_lost = |replica: &NodeId| topology.member(*replica).is_some_and(|member| member.role == Role::Lost);
    // `holders` are the replicas, including both the old and the new ones of a partition that is moving.
    all_partitions(view).filter(|partition| view.holders(*partition, topology.n()).iter().any(is_lost)).count()
}

fn all_partitions(view: &View) -> impl Iterator<Item = PartitionId> {
    (0..view.partitions().get()).map(PartitionId)
}

/// The positions of these nodes in the topology's list of members.
fn member_indexes<'a>(topology: &Topology, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<usize> {
    nodes.filter_map(|node| topology.members().iter().position(|member| member.id == *node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::cluster::tests::view;

    #[test]
    fn every_partition_has_its_replicas() {
        let shown = partition_table(&view(3, 3, &[]), ReplicationFactor::new(2).unwrap());
        assert_eq!((shown.members.len(), shown.owners.len(), shown.moving.len()), (3, 16, 0));
        assert!(shown.owners.iter().all(|replicas| replicas.len() == 2 && replicas[0] != replicas[1]), "{shown:?}");
    }
}
