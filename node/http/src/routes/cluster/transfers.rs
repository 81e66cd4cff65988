//! `/v1/transfers`: the partitions that move between members, and how far they are.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_api::transfers::{MemberObstacle, MemberProgress, Transfer, Transfers};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, Phase, Topology};
use rondo_server::{MemberTransfers, Obstacle, PartitionProgress, Progress};

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::admin::name_of;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/transfers`: asks every member, and waits for a second at most.
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let transfers = state.service().admin().transfers().await;
    let view = state.view()?;
    let is_down = |node| view.liveness(node) == Liveness::Down;
    Ok(json(&shown(view.topology(), &is_down, &transfers)))
}

fn shown(topology: &Topology, is_down: &dyn Fn(NodeId) -> bool, transfers: &[MemberTransfers]) -> Transfers {
    let answered = |id: NodeId| transfers.iter().any(|member| member.node == id);
    let silent = topology.members().iter().filter(|member| member.role != Role::Lost && !answered(member.id));
    Transfers {
        active: transfers.iter().flat_map(|member| active(topology, member)).collect(),
        queued: transfers.iter().map(|member| member.progress.waiting).sum(),
        members: members(topology, is_down, transfers),
        silent: silent.map(|member| member.name.clone()).collect(),
    }
}

fn active(topology: &Topology, member: &MemberTransfers) -> Vec<Transfer> {
    let this = name_of(member.node, topology);
    let copy = |partition: &PartitionProgress| Transfer {
        from: partition.peer.map(|peer| name_of(peer, topology)),
        to: Some(this.clone()),
        phase: "filling".into(),
        bytes_total: partition.bytes_expected(),
        eta_seconds: eta_seconds(partition, &member.progress),
        ..transfer(partition)
    };
    let removal = |partition: &PartitionProgress| Transfer {
        from: Some(this.clone()),
        to: partition.peer.map(|peer| name_of(peer, topology)),
        phase: "removing".into(),
        ..transfer(partition)
    };
    member.progress.receiving.iter().map(copy).chain(member.progress.leaving.iter().map(removal)).collect()
}

/// What a copy and a removal have in common.
fn transfer(partition: &PartitionProgress) -> Transfer {
    Transfer {
        partition: partition.partition.0,
        from: None,
        to: None,
        phase: String::new(),
        share: (partition.share * 1e3).round() / 1e3,
        bytes_done: partition.bytes,
        bytes_total: None,
        eta_seconds: None,
        obstacle: partition.obstacle.map(|why| obstacle(why).into()),
    }
}

fn obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::NoAnswer => "no-answer",
        Obstacle::NotInstalled => "not-installed",
        Obstacle::Recovering => "recovering",
        Obstacle::Disk => "disk",
    }
}

/// The partitions that a member copies at the same time share its rate.
fn eta_seconds(partition: &PartitionProgress, progress: &Progress) -> Option<u64> {
    let bytes_left = partition.bytes_expected()?.saturating_sub(partition.bytes) as f64;
    let copying = progress.receiving.iter().filter(|partition| partition.share < 1.0).count();
    let rate = progress.bytes_per_second as f64;
    (rate > 0.0).then(|| (bytes_left * copying as f64 / rate).ceil() as u64)
}

fn members(
    topology: &Topology,
    is_down: &dyn Fn(NodeId) -> bool,
    transfers: &[MemberTransfers],
) -> Vec<MemberProgress> {
    let (mut moves, absent) = (moves(topology), absent(topology, is_down));
    for member in transfers.iter().filter(|member| is_busy(&member.progress)) {
        moves.entry(member.node).or_default();
    }
    let idle = Progress::default();
    let shown = moves.into_iter().map(|(id, moves)| {
        let progress = transfers.iter().find(|member| member.node == id).map_or(&idle, |member| &member.progress);
        MemberProgress {
            id: id.to_string(),
            name: name_of(id, topology),
            copying: progress.receiving.len(),
            queued: progress.waiting,
            removing: progress.leaving.len(),
            bytes_done: progress.bytes,
            bytes_total: progress.bytes_expected,
            bytes_per_second: progress.bytes_per_second,
            eta_seconds: progress.time_left.as_ref().map(Duration::as_secs),
            obstacles: obstacles(id, progress, &absent, topology),
            ..moves
        }
    });
    shown.collect()
}

/// Counts the partitions that wait for a member that is down, by their receiver and by that member.
fn absent(topology: &Topology, is_down: &dyn Fn(NodeId) -> bool) -> BTreeMap<(NodeId, NodeId), usize> {
    let mut waiting: BTreeMap<_, usize> = BTreeMap::new();
    let partitions = topology.next().map_or(0, |next| next.partitions().get());
    let still_moves = |partition: &PartitionId| topology.placement(*partition, topology.n()).phase != Phase::New;
    for handover in (0..partitions).map(PartitionId).filter(still_moves).flat_map(|p| topology.handovers(p)) {
        let needed = handover.sources.iter().chain([&handover.receiver]);
        if let Some(absent) = needed.copied().find(|node| is_down(*node)) {
            *waiting.entry((handover.receiver, absent)).or_default() += 1;
        }
    }
    waiting
}

/// Counts the partitions that do not get on, by reason and by the other node. `absent`: see [`absent`].
fn obstacles(
    this: NodeId,
    progress: &Progress,
    absent: &BTreeMap<(NodeId, NodeId), usize>,
    topology: &Topology,
) -> Vec<MemberObstacle> {
    let waiting = absent.iter().filter(|((receiver, _), _)| *receiver == this);
    let mut counted: BTreeMap<_, usize> =
        waiting.map(|((_, absent), partitions)| (("member-down", Some(*absent)), *partitions)).collect();
    for partition in progress.receiving.iter().chain(&progress.leaving) {
        if let Some(why) = partition.obstacle {
            *counted.entry((obstacle(why), partition.peer)).or_default() += 1;
        }
    }
    let shown = counted.into_iter().map(|((obstacle, peer), partitions)| MemberObstacle {
        obstacle: obstacle.into(),
        node: peer.map(|peer| name_of(peer, topology)),
        partitions,
    });
    shown.collect()
}

fn is_busy(progress: &Progress) -> bool {
    progress.waiting > 0 || !progress.receiving.is_empty() || !progress.leaving.is_empty()
}

/// Counts the partitions that each member gets or gives up. Empty while nothing moves.
fn moves(topology: &Topology) -> BTreeMap<NodeId, MemberProgress> {
    let mut moves: BTreeMap<NodeId, MemberProgress> = BTreeMap::new();
    let Some(next) = topology.next() else { return moves };
    for partition in (0..next.partitions().get()).map(PartitionId) {
        let (old, new) = (topology.current().replicas(partition), next.replicas(partition));
        let has_moved = usize::from(topology.placement(partition, topology.n()).phase == Phase::New);
        let receivers: Vec<NodeId> = match topology.is_resize_pending(partition) {
            true => topology.handovers(partition).iter().map(|handover| handover.receiver).collect(),
            false => new.iter().copied().filter(|node| !old.contains(node)).collect(),
        };
        for receiver in receivers {
            let moves = moves.entry(receiver).or_default();
            (moves.receives, moves.received) = (moves.receives + 1, moves.received + has_moved);
        }
        for source in old.iter().filter(|node| !new.contains(node)) {
            let moves = moves.entry(*source).or_default();
            (moves.gives, moves.given) = (moves.gives + 1, moves.given + has_moved);
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::topology::{Change, Facts};
    use rondo_ring::{PartitionCount, ReplicationFactor, TopologyMember};
    use serde_json::json;

    fn member(id: u128) -> TopologyMember {
        TopologyMember { id: NodeId(id), name: format!("n{id}"), zone: "a".into(), weight: 1, role: Role::Normal }
    }

    /// Three members, and a fourth one that joins.
    fn growing() -> Topology {
        let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
        let three = Topology::bootstrap((1..=3).map(member).collect(), partitions, n).unwrap();
        three.advance(&Facts { changes: vec![Change::Join(member(4))], ..Facts::default() }).unwrap()
    }

    fn copying(share: f64, bytes: u64) -> PartitionProgress {
        PartitionProgress { partition: PartitionId(5), peer: Some(NodeId(2)), bytes, share, obstacle: None }
    }

    #[test]
    fn a_copy_and_a_removal_have_the_public_shape() {
        let progress = Progress {
            receiving: vec![copying(0.25, 1_000), copying(0.0, 0)],
            leaving: vec![PartitionProgress { obstacle: Some(Obstacle::NoAnswer), peer: None, ..copying(0.5, 0) }],
            waiting: 3,
            bytes: 1_000,
            bytes_per_second: 100,
            time_left: Some(Duration::from_secs(60)),
            ..Progress::default()
        };
        let shown = shown(&growing(), &|_| false, &[MemberTransfers { node: NodeId(4), progress }]);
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
        let members = members(&growing(), &|_| false, &[]);
        let new = members.iter().find(|member| member.name == "n4").unwrap();
        assert_eq!((new.receives, new.received, new.gives), (12, 0, 0));
        assert_eq!(members.iter().map(|member| member.gives).sum::<usize>(), 12);
    }

    #[test]
    fn what_holds_a_member_up_is_counted() {
        let stopped =
            |peer, why| PartitionProgress { peer: Some(NodeId(peer)), obstacle: Some(why), ..copying(0.5, 1) };
        let receiving = vec![
            stopped(2, Obstacle::NoAnswer),
            copying(0.5, 1),
            stopped(2, Obstacle::NoAnswer),
            stopped(3, Obstacle::Disk),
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
        let members = members(&growing(), &|node| node == NodeId(2), &[]);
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
        let shown = serde_json::to_value(shown(&topology, &|_| false, &idle.collect::<Vec<_>>())).unwrap();
        assert_eq!(shown, json!({"active": [], "queued": 0, "members": [], "silent": []}));
    }
}
