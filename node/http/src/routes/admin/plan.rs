//! Builds the response to a membership change with `?plan=true`: how many partitions and bytes each member would
//! receive and give up, whether they would fit, and about how long the move would take.

use rondo_api::admin::{PlannedChange, PlannedMember};
use rondo_ring::topology::NodePlan;
use rondo_ring::{Topology, TopologyMember};
use rondo_server::MovePlan;

use super::name_of;

/// How fast a member copies partitions without load, with two cores for four nodes (`docs/reference/benchmarks.md`).
const BYTES_PER_SECOND: u64 = 100 << 20;

/// Converts a plan into its API form. `change` is the command's name, and `subject` the member that it is about.
pub(super) fn describe_plan(
    change: &str,
    subject: &TopologyMember,
    plan: &MovePlan,
    topology: &Topology,
) -> PlannedChange {
    let mut members = Vec::new();
    for node in &plan.nodes {
        // A node that would join is not in the topology yet.
        let name = if node.node == subject.id { subject.name.clone() } else { name_of(node.node, topology) };
        members.push(describe_member(name, node, plan));
    }

    // The members copy in parallel, so the one that receives most determines the duration.
    let most_bytes_received = members.iter().map(|member| member.bytes_received).max().unwrap_or_default();

    PlannedChange {
        change: change.into(),
        node: subject.name.clone(),
        id: subject.id.to_string(),
        partitions: plan.nodes.iter().map(|node| node.receives).sum(),
        bytes: members.iter().map(|member| member.bytes_received).sum(),
        bytes_missing: members.iter().map(|member| member.bytes_missing).fold(0, u64::saturating_add),
        eta_seconds: most_bytes_received.div_ceil(BYTES_PER_SECOND),
        members,
    }
}

fn describe_member(name: String, node: &NodePlan, plan: &MovePlan) -> PlannedMember {
    // The forecast for the member's disk. `room_bytes` is how much it can still take, and `missing_bytes` is how much
    // room it lacks for this move.
    let growth = plan.growth.get(&node.node).copied().unwrap_or_default();
    PlannedMember {
        id: node.node.to_string(),
        name,
        // These three count partitions. `owns` is their number after the move.
        receives: node.receives,
        gives: node.gives,
        owns: node.owns,
        bytes_received: growth.received_bytes,
        bytes_given: growth.given_bytes,
        bytes_room: growth.room_bytes,
        bytes_missing: growth.missing_bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::view;
    use super::*;
    use rondo_ring::NodeId;
    use rondo_ring::topology::Change;
    use rondo_server::Growth;

    #[test]
    fn the_plan_has_partitions_and_bytes_for_each_member() {
        let view = view(4);
        let topology = view.topology();
        let nodes = topology.plan(&[Change::Leave(NodeId(2))], &[topology.n()].into()).unwrap().nodes;
        let growth = |node: &NodePlan| Growth {
            received_bytes: 1_000 * node.receives as u64,
            given_bytes: 1_000 * node.gives as u64,
            room_bytes: Some(3_900),
            missing_bytes: (1_000 * node.receives as u64).saturating_sub(3_900),
        };
        let plan = MovePlan { growth: nodes.iter().map(|node| (node.node, growth(node))).collect(), nodes };
        let planned = describe_plan("leave", topology.member(NodeId(2)).unwrap(), &plan, topology);
        assert_eq!((&*planned.node, planned.partitions, planned.bytes), ("n2", 12, 12_000));
        assert_eq!(planned.eta_seconds, 1, "at least a second");
        let leaver = &planned.members[1];
        assert_eq!((&*leaver.name, leaver.owns, leaver.receives, leaver.bytes_received), ("n2", 0, 0, 0));
        assert_eq!((leaver.gives, leaver.bytes_given), (12, 12_000));
        assert_eq!((planned.bytes_missing, planned.members[0].bytes_missing), (300, 100));
    }
}
