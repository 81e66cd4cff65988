//! `?plan=true`: what a change would move.

use rondo_api::admin::{PlannedChange, PlannedMember};
use rondo_ring::topology::NodePlan;
use rondo_ring::{Topology, TopologyMember};
use rondo_server::MovePlan;

use super::name_of;

/// How fast a member copies partitions without load, with two cores for four nodes (`docs/reference/benchmarks.md`).
const BYTES_PER_SECOND: u64 = 100 << 20;

pub(super) fn planned(change: &str, about: &TopologyMember, plan: &MovePlan, topology: &Topology) -> PlannedChange {
    let partitions: usize = plan.nodes.iter().map(|node| node.receives).sum();
    // Partitions are of similar size, because a hash spreads the keys over them.
    let bytes = |some: usize| (plan.bytes as f64 * some as f64 / partitions.max(1) as f64) as u64;
    let member = |node: &NodePlan| PlannedMember {
        id: node.node.to_string(),
        name: if node.node == about.id { about.name.clone() } else { name_of(node.node, topology) },
        receives: node.receives,
        gives: node.gives,
        owns: node.owns,
        bytes_received: bytes(node.receives),
        bytes_given: bytes(node.gives),
    };
    let members: Vec<_> = plan.nodes.iter().map(member).collect();
    let longest = members.iter().map(|member| member.bytes_received).max().unwrap_or_default();
    PlannedChange {
        change: change.into(),
        node: about.name.clone(),
        id: about.id.to_string(),
        partitions,
        bytes: plan.bytes,
        eta_seconds: longest.div_ceil(BYTES_PER_SECOND),
        members,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::view;
    use super::*;
    use rondo_ring::NodeId;
    use rondo_ring::topology::Change;

    #[test]
    fn the_plan_has_partitions_and_bytes_for_each_member() {
        let view = view(4);
        let topology = view.topology();
        let nodes = topology.plan(&[Change::Leave(NodeId(2))], &[topology.n()].into()).unwrap().nodes;
        let plan = MovePlan { nodes, bytes: 12_000 };
        let planned = planned("leave", topology.member(NodeId(2)).unwrap(), &plan, topology);
        assert_eq!((&*planned.node, planned.partitions, planned.bytes), ("n2", 12, 12_000));
        assert_eq!(planned.eta_seconds, 1, "at least a second");
        let leaver = &planned.members[1];
        assert_eq!((&*leaver.name, leaver.owns, leaver.receives, leaver.bytes_received), ("n2", 0, 0, 0));
        assert_eq!((leaver.gives, leaver.bytes_given), (12, 12_000));
        let received: u64 = planned.members.iter().map(|member| member.bytes_received).sum();
        assert!((11_997..=12_000).contains(&received), "{planned:?}");
    }
}
