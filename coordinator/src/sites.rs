//! Sites: the groups of nodes in which `local-quorum` and `each-quorum` count. A site is a region, or a zone in a cluster without
//! regions (docs/start/consistency.md, "Local quorums").

use std::collections::BTreeSet;

use rondo_ring::regions::region_of;
use rondo_ring::{NodeId, Topology};

/// The site of a zone with this full name.
pub(crate) fn site_of_zone(zone: &str) -> &str {
    region_of(zone).unwrap_or(zone)
}

/// The site of a member. It is empty for any other node.
pub fn site(topology: &Topology, node: NodeId) -> &str {
    topology.member(node).map_or("", |member| site_of_zone(&member.zone))
}

/// The sites of the members that `is_wanted` selects.
pub fn sites(topology: &Topology, is_wanted: impl Fn(NodeId) -> bool) -> BTreeSet<&str> {
    topology.members().iter().filter(|member| is_wanted(member.id)).map(|member| site_of_zone(&member.zone)).collect()
}
