//! Sites: the groups of nodes in which `local-quorum` and `each-quorum` count. A site is a region, or a zone in a cluster without
//! regions (docs/start/consistency.md, "Local quorums").

use std::collections::BTreeSet;

use rondo_ring::regions::region_of;
use rondo_ring::{NodeId, Topology};
use rondo_storage::versions::Metadata;

/// The site of a zone with this full name.
pub(crate) fn site_of_zone(zone: &str) -> &str {
    region_of(zone).unwrap_or(zone)
}

/// The site of a member. It is empty for any other node.
pub fn site(topology: &Topology, node: NodeId) -> &str {
    topology.member(node).map_or("", |member| site_of_zone(&member.zone))
}

/// Whether another site has the same [mark](Metadata::mark_of) as that of this member. A mark is a hash of only 32 bits.
pub(crate) fn shares_its_mark(topology: &Topology, node: NodeId) -> bool {
    let own = site(topology, node);
    let (mark, sites) = (Metadata::mark_of(own), topology.members().iter().map(|member| site_of_zone(&member.zone)));
    sites.filter(|other| *other != own).any(|other| Metadata::mark_of(other) == mark)
}

/// The sites of the members that `is_wanted` selects.
pub fn sites(topology: &Topology, is_wanted: impl Fn(NodeId) -> bool) -> BTreeSet<&str> {
    topology.members().iter().filter(|member| is_wanted(member.id)).map(|member| site_of_zone(&member.zone)).collect()
}
