//! `/v1/partitions`: the owners of every partition, as the console draws them.

use std::collections::BTreeMap;

use rondo_ring::{NodeId, PartitionId, ReplicationFactor, View};
use schemars::JsonSchema;
use serde::Serialize;

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Ring", extend("additionalProperties" = true))]
pub(crate) struct Partitions {
    epoch: u64,
    #[schemars(range(min = 1, max = 7))]
    n: u8,
    /// Names of members. The other fields refer to them by their place in this list.
    members: Vec<String>,
    /// The owners of each partition, the first one first.
    owners: Vec<Vec<usize>>,
    /// The later owners of the partitions that move.
    #[schemars(with = "BTreeMap<String, Vec<usize>>")]
    moving: BTreeMap<u16, Vec<usize>>,
}

/// `GET /v1/partitions`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(json(&partitions(&*state.view()?, state.service().buckets().defaults().n)))
}

fn partitions(view: &View, n: ReplicationFactor) -> Partitions {
    let topology = view.topology();
    let places = |nodes: &[NodeId]| {
        let place = |node: &NodeId| topology.members().iter().position(|member| member.id == *node);
        nodes.iter().take(n.get().into()).filter_map(place).collect::<Vec<_>>()
    };
    let all = || (0..view.partitions().get()).map(PartitionId);
    let owners: Vec<_> = all().map(|partition| places(view.placement_of(partition, n).read_set())).collect();
    let later = topology.next().into_iter().flat_map(|next| all().map(|partition| places(next.owners(partition))));
    let moving = (0..).zip(later).filter(|(partition, later)| owners[usize::from(*partition)] != *later).collect();
    let members = topology.members().iter().map(|member| member.name.clone()).collect();
    Partitions { epoch: topology.epoch().0, n: n.get(), members, owners, moving }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::cluster::tests::view;

    #[test]
    fn every_partition_has_its_owners() {
        let shown = partitions(&view(3, 3, &[]), ReplicationFactor::new(2).unwrap());
        assert_eq!((shown.members.len(), shown.owners.len(), shown.moving.len()), (3, 16, 0));
        assert!(shown.owners.iter().all(|owners| owners.len() == 2 && owners[0] != owners[1]), "{shown:?}");
    }
}
