//! Builds the lists of members and voters that the status of the cluster shows.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::{Disk, Member};
use rondo_gossip::NodeInfo;
use rondo_ring::regions::zone_within;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, TopologyMember, View};

use super::{OwnFindings, present};

/// The sorted names of the voters.
pub(super) fn voters(view: &View) -> Vec<String> {
    let topology = view.topology();
    let voters = topology.members().iter().filter(|member| topology.voters().contains(&member.id));

    let mut names: Vec<_> = voters.map(|member| member.name.clone()).collect();
    names.sort_unstable();
    names
}

/// Describes each member. `infos` has what the nodes gossip about themselves. Members that were declared lost, and
/// nodes that have not joined yet, are left out.
pub(super) fn members(infos: &[NodeInfo], view: &View, is_failing: impl Fn(NodeId) -> bool) -> Vec<Member> {
    // `goal` is the layout after all moves have ended.
    let partitions_of = |node| view.topology().goal().owned_partitions(node);
    let all_replicas: usize = view.topology().members().iter().map(|member| partitions_of(member.id)).sum();

    let mut members = Vec::new();
    for info in infos {
        let Some(member) = present(view, info.id) else { continue };
        let owned_partitions = partitions_of(info.id);

        // The zone and the weight come from the topology, because a node's own settings apply only when it joins.
        members.push(Member {
            owned_partitions,
            share: share(owned_partitions, all_replicas),
            id: info.id.to_string(),
            name: info.name.clone(),
            region: member.region().map(String::from),
            zone: zone_within(&member.zone).into(),
            weight: member.weight,
            state: state(view, member, is_failing(info.id)).into(),
            client_addr: info.client_addr.clone(),
            peer_addr: info.peer_addr.clone(),
            version: info.version.clone(),
            disk: Disk { used_bytes: info.disk_used_bytes, available_bytes: info.disk_available_bytes },
            failing_checks: Vec::new(),
            behind: None,
        });
    }
    members
}

/// Adds to each member the sorted names of the checks that fail on it.
pub(super) fn add_failing_checks(members: &mut [Member], findings: &BTreeMap<NodeId, OwnFindings>) {
    let problems_by_id = BTreeMap::from_iter(findings.iter().map(|(node, found)| (node.to_string(), &found.problems)));

    for member in members {
        let Some(problems) = problems_by_id.get(&member.id) else { continue };
        let checks = BTreeSet::from_iter(problems.iter().map(|problem| problem.check_name().to_owned()));
        member.failing_checks = Vec::from_iter(checks);
    }
}

/// The state of a member. `is_failing` says whether it fails this node's requests.
pub(super) fn state(view: &View, member: &TopologyMember, is_failing: bool) -> &'static str {
    let liveness = view.liveness(member.id);

    // A member that is down cannot join or leave at the moment, so `down` comes first.
    if liveness == Liveness::Down {
        "down"
    } else if member.role == Role::Leaving {
        "leaving"
    } else if is_joining(view, member.id) {
        "joining"
    } else if liveness == Liveness::Up && !is_failing {
        "up"
    } else {
        "suspect"
    }
}

/// Whether the member has no partitions yet, and the move that is under way gives it some.
fn is_joining(view: &View, node: NodeId) -> bool {
    let topology = view.topology();
    let gets_partitions = topology.next().is_some_and(|next| next.owned_partitions(node) > 0);
    gets_partitions && topology.current().owned_partitions(node) == 0
}

/// A member's fraction of all partition replicas, rounded to six decimal places.
pub(super) fn share(owned_partitions: usize, all_replicas: usize) -> f64 {
    let fraction = owned_partitions as f64 / all_replicas.max(1) as f64;
    (fraction * 1e6).round() / 1e6
}
