//! Checks the members' disks and zones, for the status of the cluster. It finds disks that are almost full, members
//! that run outside their zone, and zones of uneven size.
//!
//! A key's replicas are spread over the zones, so the members of a small zone store more than their share, and a new
//! node helps only in the right zone. The problems therefore say which nodes to add, and where.
//!
//! A member's *fair share* is the fraction of the data that corresponds to its weight.

use std::collections::BTreeSet;

use rondo_gossip::NodeInfo;
use rondo_ring::capacity::{self, Overload};
use rondo_ring::regions::zone_within;
use rondo_ring::topology::Role;
use rondo_ring::{Member, ReplicationFactor, Topology};

use crate::problem::{NewNodes, Problem, UNSET_ZONE};

/// A disk needs attention if less than this fraction of it is free.
const FREE_MIN: f64 = 0.1;

/// Runs the checks. `factors` has the N of every bucket, and `infos` has what the nodes gossip about themselves.
pub(super) fn problems(topology: &Topology, factors: &BTreeSet<ReplicationFactor>, infos: &[NodeInfo]) -> Vec<Problem> {
    let is_member = |info: &&NodeInfo| topology.member(info.id).is_some_and(|member| member.role != Role::Lost);
    let infos = infos.iter().filter(is_member);

    let mut problems = Vec::from_iter(infos.clone().filter_map(|info| almost_full_disk(topology, info)));
    problems.extend(infos.filter_map(|info| outside_its_zone(topology, info)));

    // Each region is reported once, for the highest N at which its zones are uneven.
    let regions = BTreeSet::from_iter(topology.members().iter().map(|member| member.region()));
    for region in regions {
        let mut highest_first = factors.iter().rev();
        problems.extend(highest_first.find_map(|n| uneven_zones(topology, region, *n)));
    }

    problems
}

/// Finds a member of a region that stores more than its fair share of the buckets with this N.
fn uneven_zones(topology: &Topology, region: Option<&str>, n: ReplicationFactor) -> Option<Problem> {
    let members = staying_members(topology, region);
    // This is the number of replicas that such a bucket has in the region.
    let replicas = topology.replicas_in(region, n)?;
    let Overload { member, share, fair_share } = capacity::overload(&members, replicas)?;

    // The new nodes that would even out the zones.
    let additions = capacity::additions(&members, replicas).into_iter();
    let additions = additions.map(|((zone, weight), count)| NewNodes { count, weight, zone: Some(zone) });

    Some(Problem::ZonesUneven {
        n: n.get(),
        member: topology.member(member.id)?.name.clone(),
        zone: member.zone.clone(),
        percent: percent(share),
        fair_percent: percent(fair_share),
        additions: additions.collect(),
    })
}

fn percent(share: f64) -> u32 {
    (100.0 * share).round_ties_even() as u32
}

/// Whether a member has little room for data left.
pub(crate) fn is_almost_full(info: &NodeInfo) -> bool {
    let used = info.disk_used_bytes as f64;
    let free = info.disk_available_bytes as f64;
    used > 0.0 && free < FREE_MIN * (used + free)
}

fn almost_full_disk(topology: &Topology, info: &NodeInfo) -> Option<Problem> {
    if !is_almost_full(info) {
        return None;
    }

    Some(Problem::DiskAlmostFull { member: info.name.clone(), relief: relieving_nodes(topology, info) })
}

/// The new nodes that would take data from this member. `None` if the member is not meant to keep any data anyway.
fn relieving_nodes(topology: &Topology, info: &NodeInfo) -> Option<NewNodes> {
    let region = topology.region(info.id);
    let members = staying_members(topology, region);
    let index = members.iter().position(|member| member.id == info.id)?;
    let replicas = topology.replicas_in(region, topology.n())?;
    let count = capacity::nodes_to_relieve(&members, index, replicas);

    let full_member = &members[index];
    let has_zones = topology.members().iter().any(|member| member.zone != UNSET_ZONE);
    let zone = if has_zones { Some(full_member.zone.clone()) } else { None };

    Some(NewNodes { count, weight: full_member.weight, zone })
}

/// Finds a member whose settings name another zone than the topology does. The topology keeps the zone with which a
/// member joined, even if the member restarts elsewhere.
fn outside_its_zone(topology: &Topology, info: &NodeInfo) -> Option<Problem> {
    let member = topology.member(info.id)?;
    if member.role != Role::Normal {
        return None;
    }

    // If the settings name no zone, the member's location is unknown.
    let placed = zone_within(&member.zone);
    let actual = zone_within(&info.zone);
    if actual == placed || actual == UNSET_ZONE {
        return None;
    }

    Some(Problem::OutsideItsZone { member: member.name.clone(), actual: actual.into(), placed: placed.into() })
}

/// The members of a region that are neither leaving nor lost.
fn staying_members(topology: &Topology, region: Option<&str>) -> Vec<Member> {
    let staying = topology.members().iter().filter(|member| member.role == Role::Normal && member.region() == region);
    staying.map(|member| Member { id: member.id, zone: member.zone.clone(), weight: member.weight }).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::observe::health::tests::info;
    use crate::problem::FullAudience;
    use rondo_ring::PartitionCount;

    fn infos(zones: &str) -> Vec<NodeInfo> {
        (1..).zip(zones.split(' ')).map(|(id, zone)| NodeInfo { zone: zone.into(), ..info(id) }).collect()
    }

    /// The members n1, n2, … in these zones.
    pub(crate) fn topology(zones: &str, n: u8) -> Topology {
        let members = infos(zones).iter().map(NodeInfo::topology_member).collect();
        Topology::bootstrap(members, PartitionCount::new(16).unwrap(), ReplicationFactor::new(n).unwrap()).unwrap()
    }

    fn remedies(zones: &str, factors: &[u8], infos: &[NodeInfo]) -> String {
        let topology = topology(zones, factors[0]);
        let factors = factors.iter().map(|n| ReplicationFactor::new(*n).unwrap()).collect();
        problems(&topology, &factors, infos).iter().map(|problem| problem.advice(&FullAudience).remedy).collect()
    }

    #[test]
    fn zones_are_judged_for_each_region_and_each_n() {
        let regions = "eu/a eu/b eu/c eu/a eu/b eu/c us/a us/b us/c us/a us/b";
        for (zones, factors, expected) in [
            ("a b c a", &[3][..], "Add a node in zone b and a node in zone c"),
            ("a b c a b", &[5], ""),
            ("a b c a b", &[5, 3], "Add a node in zone c"),
            (regions, &[3], ""),
            (regions, &[6], "Add a node in zone c of region us"),
        ] {
            assert_eq!(remedies(zones, factors, &[]), expected, "{zones} with {factors:?}");
        }
    }

    #[test]
    fn a_full_disk_gets_the_nodes_that_relieve_it() {
        for (zones, expected) in [
            ("a b c", "Add a node in zone a,"),
            ("default default default", "Add a node,"),
            ("default", "Add 3 nodes,"),
        ] {
            let full = NodeInfo { disk_used_bytes: 95, disk_available_bytes: 5, ..infos(zones).remove(0) };
            assert_eq!(remedies(zones, &[3], &[full]), format!("{expected} make the volume larger, or delete data"));
        }
    }

    #[test]
    fn only_a_member_that_names_another_zone_is_misplaced() {
        assert!(remedies("a b c", &[3], &infos("a a c")).ends_with("rondo zone n2 a"));
        assert_eq!(remedies("default", &[3], &infos("a")), "Record its zone: rondo zone n1 a");
        assert_eq!(remedies("a b c", &[3], &infos("a default c")), "");
        assert_eq!(remedies("eu/a eu/b eu/c", &[3], &infos("a b c")), "");
    }
}
