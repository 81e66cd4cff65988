//! Finds uneven zones and members outside their zone, and says where a new node helps.

use std::collections::BTreeSet;

use rondo_api::{Advice, Check};
use rondo_gossip::NodeInfo;
use rondo_ring::capacity::{self, Overload};
use rondo_ring::regions::{region_of, zone_within};
use rondo_ring::topology::Role;
use rondo_ring::{Member, ReplicationFactor, Topology};

/// The zone of a node whose settings name none.
const UNSET_ZONE: &str = "default";
/// A disk with less than this share of free space needs attention.
const FREE_MIN: f64 = 0.1;

/// The findings. `factors` has the N of every bucket.
pub(super) fn advice(topology: &Topology, factors: &BTreeSet<ReplicationFactor>, infos: &[NodeInfo]) -> Vec<Advice> {
    let is_member = |info: &&NodeInfo| topology.member(info.id).is_some_and(|member| member.role != Role::Lost);
    let infos = infos.iter().filter(is_member);
    let mut found = Vec::from_iter(infos.clone().filter_map(|info| full_disk(topology, info)));
    found.extend(infos.filter_map(|info| outside_its_zone(topology, info)));
    for region in BTreeSet::from_iter(topology.members().iter().map(|member| member.region())) {
        found.extend(factors.iter().rev().find_map(|n| uneven_zones(topology, region, *n)));
    }
    found
}

fn uneven_zones(topology: &Topology, region: Option<&str>, n: ReplicationFactor) -> Option<Advice> {
    let members = staying_members(topology, region);
    let replicas = topology.replicas_in(region, n)?;
    let Overload { member, share, fair_share } = capacity::overload(&members, replicas)?;
    let problem = format!(
        "the zones are uneven: with N = {}, {} in {} stores {:.0} % of the keys instead of {:.0} %",
        n.get(),
        topology.member(member.id)?.name,
        zone_in_words(&member.zone),
        100.0 * share,
        100.0 * fair_share,
    );
    let additions = capacity::additions(&members, replicas).into_iter();
    let additions =
        additions.map(|((zone, weight), count)| format!("{} in {}", nodes(count, weight), zone_in_words(&zone)));
    Some(Check::Zones.advice(problem, format!("Add {}", Vec::from_iter(additions).join(" and "))))
}

/// Whether a member has little room for data left.
pub(crate) fn is_almost_full(info: &NodeInfo) -> bool {
    let used = info.disk_used_bytes as f64;
    let free = info.disk_available_bytes as f64;
    used > 0.0 && free < FREE_MIN * (used + free)
}

fn full_disk(topology: &Topology, info: &NodeInfo) -> Option<Advice> {
    is_almost_full(info).then(|| {
        let remedy = match relief(topology, info) {
            Some(nodes) => format!("Add {nodes}, make the volume larger, or delete data"),
            None => "Make the volume larger, or delete data".into(),
        };
        Check::Space.advice(format!("the disk of {} is almost full", info.name), remedy)
    })
}

/// The new nodes that take data from this member. `None` if it is to own nothing anyway.
fn relief(topology: &Topology, info: &NodeInfo) -> Option<String> {
    let region = topology.region(info.id);
    let members = staying_members(topology, region);
    let index = members.iter().position(|member| member.id == info.id)?;
    let count = capacity::nodes_to_relieve(&members, index, topology.replicas_in(region, topology.n())?);
    let Member { zone, weight, .. } = &members[index];
    let nodes = nodes(count, *weight);
    let has_zones = topology.members().iter().any(|member| member.zone != UNSET_ZONE);
    Some(if has_zones { format!("{nodes} in {}", zone_in_words(zone)) } else { nodes })
}

/// A member keeps the zone with which it joined, also if it restarts elsewhere. Without the setting, its location is unknown.
fn outside_its_zone(topology: &Topology, info: &NodeInfo) -> Option<Advice> {
    let member = topology.member(info.id).filter(|member| member.role == Role::Normal)?;
    let name = &member.name;
    let in_ring = zone_within(&member.zone);
    let actual = zone_within(&info.zone);
    (actual != in_ring && actual != UNSET_ZONE).then(|| {
        let problem = format!("{name} runs in zone {actual}, but its replicas are placed for zone {in_ring}");
        let remedy = match in_ring {
            UNSET_ZONE => format!("Record its zone: rondo zone {name} {actual}"),
            _ => format!(
                "Restart it in zone {in_ring}, or correct its `zone` setting. To keep it where it is: rondo zone \
                 {name} {actual}"
            ),
        };
        Check::Placement.advice(problem, remedy)
    })
}

fn staying_members(topology: &Topology, region: Option<&str>) -> Vec<Member> {
    let staying = topology.members().iter().filter(|member| member.role == Role::Normal && member.region() == region);
    staying.map(|member| Member { id: member.id, zone: member.zone.clone(), weight: member.weight }).collect()
}

fn nodes(count: usize, weight: u32) -> String {
    let nodes = if count == 1 { "a node".into() } else { format!("{count} nodes") };
    if weight == 1 { nodes } else { format!("{nodes} of weight {weight}") }
}

fn zone_in_words(zone: &str) -> String {
    match region_of(zone) {
        Some(region) => format!("zone {} of region {region}", zone_within(zone)),
        None => format!("zone {zone}"),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::observe::health::tests::info;
    use rondo_ring::PartitionCount;

    fn infos(zones: &str) -> Vec<NodeInfo> {
        (1..).zip(zones.split(' ')).map(|(id, zone)| NodeInfo { zone: zone.into(), ..info(id) }).collect()
    }

    /// The members n1, n2, … in these zones.
    pub(crate) fn topology(zones: &str, n: u8) -> Topology {
        let members = infos(zones).iter().map(NodeInfo::topology_member).collect();
        Topology::found(members, PartitionCount::new(16).unwrap(), ReplicationFactor::new(n).unwrap()).unwrap()
    }

    fn remedies(zones: &str, factors: &[u8], infos: &[NodeInfo]) -> String {
        let topology = topology(zones, factors[0]);
        let factors = factors.iter().map(|n| ReplicationFactor::new(*n).unwrap()).collect();
        advice(&topology, &factors, infos).into_iter().map(|advice| advice.remedy).collect()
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
