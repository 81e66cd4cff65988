//! `/v1/partitions`: the replicas of every partition, which the console draws and clients route by.

use std::collections::BTreeMap;

use rondo_api::Ring;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, View};

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/partitions`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let (service, view) = (state.service(), state.view()?);
    let cluster_id = format!("{:032x}", service.cluster_id().ok_or_else(|| state.not_ready())?);
    let known: BTreeMap<_, _> = service.members().iter().map(|info| (info.id, info.client_addr.clone())).collect();
    let is_up = |node| view.liveness(node) == Liveness::Up && !service.is_failing(node);
    let address = |node| known.get(&node).filter(|_| is_up(node) && is_local(&view, node)).cloned();
    let addresses = view.topology().members().iter().map(|member| address(member.id)).collect();
    Ok(json(&Ring { cluster_id, addresses, ..partitions(&view, service.buckets().defaults().n) }))
}

/// Clients get only the nodes of their own region. At another one, `local-quorum` would miss their writes.
fn is_local(view: &View, node: NodeId) -> bool {
    view.region(node) == view.region(view.this())
}

fn partitions(view: &View, n: ReplicationFactor) -> Ring {
    let topology = view.topology();
    let place = |node: &NodeId| topology.members().iter().position(|member| member.id == *node);
    let places = |nodes: &[NodeId]| nodes.iter().take(n.get().into()).filter_map(place).collect::<Vec<_>>();
    let all = || (0..view.partitions().get()).map(PartitionId);
    let replicas: Vec<_> = all().map(|partition| places(view.placement_of(partition, n).read_set())).collect();
    let later = topology.next().into_iter().flat_map(|next| all().map(|partition| places(next.replicas(partition))));
    let moving = (0..).zip(later).filter(|(partition, later)| replicas[usize::from(*partition)] != *later).collect();
    let local = |partition| {
        let replicas = view.placement_of(partition, topology.n()).read_set().iter();
        replicas.filter(|replica| is_local(view, **replica)).filter_map(place).collect()
    };
    let local_owners = all().filter(|_| !topology.places().is_empty()).map(local).collect();
    let members = topology.members().iter().map(|member| member.name.clone()).collect();
    let (cluster_id, addresses) = Default::default();
    let is_lost = |replica: &NodeId| topology.member(*replica).is_some_and(|member| member.role == Role::Lost);
    let has_lost = |partition: &PartitionId| view.holders(*partition, topology.n()).iter().any(is_lost);
    let (epoch, with_lost_owners) = (topology.epoch().0, Some(all().filter(has_lost).count()));
    Ring { cluster_id, addresses, epoch, n: n.get(), members, owners: replicas, local_owners, moving, with_lost_owners }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::cluster::tests::view;

    #[test]
    fn every_partition_has_its_replicas() {
        let shown = partitions(&view(3, 3, &[]), ReplicationFactor::new(2).unwrap());
        assert_eq!((shown.members.len(), shown.owners.len(), shown.moving.len()), (3, 16, 0));
        assert!(shown.owners.iter().all(|replicas| replicas.len() == 2 && replicas[0] != replicas[1]), "{shown:?}");
    }
}
