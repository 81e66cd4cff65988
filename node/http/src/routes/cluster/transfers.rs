//! `GET /v1/transfers`: the progress of the partitions that are moving after a membership change or a change of N.
//!
//! The response combines two sources. The topology says which partitions each member must receive or give up, and which
//! of them have moved. The members report what they are doing at the moment: *copying* a partition of which they are
//! becoming a replica, or *removing* one of which they no longer are. An *obstacle* is a reason why a partition is
//! making no progress.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_api::transfers::{MemberObstacle, MemberProgress, Transfer, Transfers};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, Phase, Topology};
use rondo_server::{MemberTransfers, PartitionProgress, Progress, TransferObstacle};

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::admin::name_of;
use crate::routes::{Call, HandlerResult};

/// The number of partitions that cannot move, by the member that receives them and the member that is down.
type BlockedPartitions = BTreeMap<(NodeId, NodeId), usize>;

/// `GET /v1/transfers`: asks every member, and waits for a second at most.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let reports = state.service().admin().transfers().await;

    let view = state.view()?;
    let is_down = |node| view.liveness(node) == Liveness::Down;
    Ok(json(&describe_transfers(view.topology(), &is_down, &reports)))
}

/// Builds the response from the reports of the members that have responded.
fn describe_transfers(topology: &Topology, is_down: &dyn Fn(NodeId) -> bool, reports: &[MemberTransfers]) -> Transfers {
    let has_reported = |id: NodeId| reports.iter().any(|report| report.node == id);
    // A member that has been given up as lost is not expected to report.
    let silent = topology.members().iter().filter(|member| member.role != Role::Lost && !has_reported(member.id));

    Transfers {
        active: reports.iter().flat_map(|report| active_transfers(topology, report)).collect(),
        queued: reports.iter().map(|report| report.progress.waiting).sum(),
        members: progress_by_member(topology, is_down, reports),
        silent: silent.map(|member| member.name.clone()).collect(),
    }
}

/// The partitions that one member is copying, followed by those that it is removing.
fn active_transfers(topology: &Topology, report: &MemberTransfers) -> Vec<Transfer> {
    let member = name_of(report.node, topology);
    let mut transfers = Vec::new();

    for partition in &report.progress.receiving {
        transfers.push(Transfer {
            from: partition.peer.map(|peer| name_of(peer, topology)),
            to: Some(member.clone()),
            phase: "filling".into(),
            bytes_total: partition.bytes_expected(),
            eta_seconds: eta_seconds(partition, &report.progress),
            ..common_fields(partition)
        });
    }

    for partition in &report.progress.leaving {
        transfers.push(Transfer {
            from: Some(member.clone()),
            to: partition.peer.map(|peer| name_of(peer, topology)),
            phase: "removing".into(),
            ..common_fields(partition)
        });
    }
    transfers
}

/// The fields that a copy and a removal have in common. The completed share is rounded to three decimal places.
fn common_fields(partition: &PartitionProgress) -> Transfer {
    Transfer {
        partition: partition.partition.0,
        from: None,
        to: None,
        phase: String::new(),
        share: (partition.share * 1e3).round() / 1e3,
        bytes_done: partition.bytes,
        bytes_total: None,
        eta_seconds: None,
        obstacle: partition.obstacle.map(|obstacle| obstacle_name(obstacle).into()),
    }
}

/// The API's name for an obstacle. The other node does not answer, has not installed the topology that the move needs,
/// or is being refilled itself (`Recovering`). With `Disk`, the reporting node cannot read or write its own rows.
fn obstacle_name(obstacle: TransferObstacle) -> &'static str {
    match obstacle {
        TransferObstacle::NoAnswer => "no-answer",
        TransferObstacle::NotInstalled => "not-installed",
        TransferObstacle::Recovering => "recovering",
        TransferObstacle::Disk => "disk",
    }
}

/// Estimates how much longer the copying of a partition will take. `progress` is that of the receiving member.
fn eta_seconds(partition: &PartitionProgress, progress: &Progress) -> Option<u64> {
    let bytes_left = partition.bytes_expected()?.saturating_sub(partition.bytes);
    if progress.bytes_per_second == 0 {
        return None;
    }

    // The partitions that a member copies at the same time share its rate.
    let copying = progress.receiving.iter().filter(|partition| partition.share < 1.0).count();
    let seconds = bytes_left as f64 * copying as f64 / progress.bytes_per_second as f64;
    Some(seconds.ceil() as u64)
}

/// The progress of each member that has partitions to move according to the topology, or reports that it is busy.
fn progress_by_member(
    topology: &Topology,
    is_down: &dyn Fn(NodeId) -> bool,
    reports: &[MemberTransfers],
) -> Vec<MemberProgress> {
    let mut moves = count_moves(topology);
    for report in reports {
        if is_busy(&report.progress) {
            moves.entry(report.node).or_default();
        }
    }

    let blocked = blocked_by_down_members(topology, is_down);
    let idle = Progress::default();

    let mut members = Vec::new();
    for (id, counts) in moves {
        let progress = match reports.iter().find(|report| report.node == id) {
            Some(report) => &report.progress,
            None => &idle,
        };
        members.push(MemberProgress {
            id: id.to_string(),
            name: name_of(id, topology),
            copying: progress.receiving.len(),
            queued: progress.waiting,
            removing: progress.leaving.len(),
            bytes_done: progress.bytes,
            bytes_total: progress.bytes_expected,
            bytes_per_second: progress.bytes_per_second,
            eta_seconds: progress.time_left.as_ref().map(Duration::as_secs),
            obstacles: obstacles(id, progress, &blocked, topology),
            ..counts
        });
    }
    members
}

/// Counts the partitions that cannot finish moving, because their receiver or one of their sources is down.
fn blocked_by_down_members(topology: &Topology, is_down: &dyn Fn(NodeId) -> bool) -> BlockedPartitions {
    let mut blocked = BlockedPartitions::new();
    // `next` is the layout that the partitions are moving to. There is none while nothing moves.
    let Some(next) = topology.next() else { return blocked };

    for partition in (0..next.partitions().get()).map(PartitionId) {
        if has_moved(topology, partition) {
            continue;
        }

        // Here, a handover is a new replica together with the members that it copies from.
        for handover in topology.handovers(partition) {
            let needed = handover.sources.iter().chain([&handover.receiver]);
            if let Some(down_member) = needed.copied().find(|node| is_down(*node)) {
                *blocked.entry((handover.receiver, down_member)).or_default() += 1;
            }
        }
    }
    blocked
}

/// Whether the new replicas already serve the partition by themselves.
fn has_moved(topology: &Topology, partition: PartitionId) -> bool {
    topology.placement(partition, topology.n()).phase == Phase::New
}

/// Counts the partitions of one member that are making no progress, by the reason and by the other node involved.
fn obstacles(
    member: NodeId,
    progress: &Progress,
    blocked: &BlockedPartitions,
    topology: &Topology,
) -> Vec<MemberObstacle> {
    let mut counts: BTreeMap<(&str, Option<NodeId>), usize> = BTreeMap::new();
    for (&(receiver, down_member), &partitions) in blocked {
        if receiver == member {
            counts.insert(("member-down", Some(down_member)), partitions);
        }
    }
    for partition in progress.receiving.iter().chain(&progress.leaving) {
        if let Some(obstacle) = partition.obstacle {
            *counts.entry((obstacle_name(obstacle), partition.peer)).or_default() += 1;
        }
    }

    let obstacles = counts.into_iter().map(|((obstacle, peer), partitions)| MemberObstacle {
        obstacle: obstacle.into(),
        node: peer.map(|peer| name_of(peer, topology)),
        partitions,
    });
    obstacles.collect()
}

fn is_busy(progress: &Progress) -> bool {
    progress.waiting > 0 || !progress.receiving.is_empty() || !progress.leaving.is_empty()
}

/// Counts the partitions that each member receives or gives up in the current change, and how many of them have moved.
/// Only those four counts are set in the result, which is empty while nothing moves.
fn count_moves(topology: &Topology) -> BTreeMap<NodeId, MemberProgress> {
    let mut moves: BTreeMap<NodeId, MemberProgress> = BTreeMap::new();
    let Some(next) = topology.next() else { return moves };

    for partition in (0..next.partitions().get()).map(PartitionId) {
        let old = topology.current().replicas(partition);
        let new = next.replicas(partition);
        let has_moved = has_moved(topology, partition);

        // A resize changes a bucket's N. If N grows, a node that already stores the partition for other buckets can
        // need this bucket's data, so comparing `old` with `new` would miss it.
        let receivers: Vec<NodeId> = if topology.is_resize_pending(partition) {
            topology.handovers(partition).iter().map(|handover| handover.receiver).collect()
        } else {
            new.iter().copied().filter(|node| !old.contains(node)).collect()
        };
        for receiver in receivers {
            let counts = moves.entry(receiver).or_default();
            counts.receives += 1;
            counts.received += usize::from(has_moved);
        }

        for source in old.iter().filter(|node| !new.contains(node)) {
            let counts = moves.entry(*source).or_default();
            counts.gives += 1;
            counts.given += usize::from(has_moved);
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::topology::{Change, TopologyFacts};
    use rondo_ring::{PartitionCount, ReplicationFactor, TopologyMember};
    use serde_json::json;

    fn member(id: u128) -> TopologyMember {
        TopologyMember { id: NodeId(id), name: format!("n{id}"), zone: "a".into(), weight: 1, role: Role::Normal }
    }

    /// Three members, and a fourth one that joins.
    fn growing() -> Topology {
        let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
        let three = Topology::bootstrap((1..=3).map(member).collect(), partitions, n).unwrap();
        three.advance(&TopologyFacts { changes: vec![Change::Join(member(4))], ..TopologyFacts::default() }).unwrap()
    }

    fn copying(share: f64, bytes: u64) -> PartitionProgress {
        PartitionProgress { partition: PartitionId(5), peer: Some(NodeId(2)), bytes, share, obstacle: None }
    }

    #[test]
    fn a_copy_and_a_removal_have_the_public_shape() {
        let progress = Progress {
            receiving: vec![copying(0.25, 1_000), copying(0.0, 0)],
            leaving: vec![PartitionProgress {
                obstacle: Some(TransferObstacle::NoAnswer),
                peer: None,
                ..copying(0.5, 0)
            }],
            waiting: 3,
            bytes: 1_000,
            bytes_per_second: 100,
            time_left: Some(Duration::from_secs(60)),
            ..Progress::default()
        };
        let shown = describe_transfers(&growing(), &|_| false, &[MemberTransfers { node: NodeId(4), progress }]);
        let shown = serde_json::to_value(shown).unwrap();
        let expected = json!({"partition": 5, "from": "n2", "to": "n4", "phase": "filling", "share": 0.25,
            "bytes_done": 1_000, "bytes_total": 4_000, "eta_seconds": 60, "obstacle": null});
        assert_eq!(shown["active"][0], expected);
        assert_eq!(
            (&shown["active"][1]["bytes_total"], &shown["active"][1]["eta_seconds"]),
            (&json!(null), &json!(null))
        );
        let removal = &shown["active"][2];
        assert_eq!(
            (&removal["from"], &removal["to"], &removal["phase"]),
            (&json!("n4"), &json!(null), &json!("removing"))
        );
        assert_eq!(removal["obstacle"], "no-answer");
        assert_eq!((&shown["queued"], &shown["silent"]), (&json!(3), &json!(["n1", "n2", "n3"])));
        let new = json!({"id": NodeId(4).to_string(), "name": "n4", "receives": 12, "received": 0, "gives": 0, "given": 0,
            "copying": 2, "queued": 3, "removing": 1, "bytes_done": 1_000, "bytes_total": null, "bytes_per_second": 100,
            "eta_seconds": 60, "obstacles": [{"obstacle": "no-answer", "node": null, "partitions": 1}]});
        assert_eq!(shown["members"][3], new);
    }

    #[test]
    fn a_new_member_gets_what_the_others_give_up() {
        let members = progress_by_member(&growing(), &|_| false, &[]);
        let new = members.iter().find(|member| member.name == "n4").unwrap();
        assert_eq!((new.receives, new.received, new.gives), (12, 0, 0));
        assert_eq!(members.iter().map(|member| member.gives).sum::<usize>(), 12);
    }

    #[test]
    fn what_holds_a_member_up_is_counted() {
        let stopped =
            |peer, why| PartitionProgress { peer: Some(NodeId(peer)), obstacle: Some(why), ..copying(0.5, 1) };
        let receiving = vec![
            stopped(2, TransferObstacle::NoAnswer),
            copying(0.5, 1),
            stopped(2, TransferObstacle::NoAnswer),
            stopped(3, TransferObstacle::Disk),
        ];
        let progress = Progress { receiving, ..Progress::default() };
        let found = obstacles(NodeId(4), &progress, &BTreeMap::new(), &growing());
        let expected = [("disk", "n3", 1), ("no-answer", "n2", 2)];
        let expected = expected.map(|(obstacle, node, partitions)| MemberObstacle {
            obstacle: obstacle.into(),
            node: Some(node.into()),
            partitions,
        });
        assert_eq!(found, expected);
    }

    #[test]
    fn a_member_that_is_down_holds_the_new_one_up() {
        let members = progress_by_member(&growing(), &|node| node == NodeId(2), &[]);
        let new = members.iter().find(|member| member.name == "n4").unwrap();
        let given = members.iter().find(|member| member.name == "n2").unwrap().gives;
        let expected = MemberObstacle { obstacle: "member-down".into(), node: Some("n2".into()), partitions: given };
        assert_eq!(new.obstacles, [expected]);
    }

    #[test]
    fn nothing_moves_in_a_cluster_that_stays_as_it_is() {
        let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
        let topology = Topology::bootstrap((1..=3).map(member).collect(), partitions, n).unwrap();
        let idle = (1..=3).map(|id| MemberTransfers { node: NodeId(id), progress: Progress::default() });
        let shown = serde_json::to_value(describe_transfers(&topology, &|_| false, &idle.collect::<Vec<_>>())).unwrap();
        assert_eq!(shown, json!({"active": [], "queued": 0, "members": [], "silent": []}));
    }
}
