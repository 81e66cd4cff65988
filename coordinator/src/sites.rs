//! Sites: the groups of nodes within which `local-quorum` and `each-quorum` count replicas.
//!
//! A site is a region, or a zone in a cluster without regions (docs/guides/regions.md, "Local quorums").

use std::collections::BTreeSet;

use rondo_ring::regions::region_of;
use rondo_ring::{NodeId, Topology};
use rondo_storage::versions::Metadata;

/// Returns the region that a zone's full name includes, or the zone itself if the name includes none.
pub(crate) fn site_of_zone(zone: &str) -> &str {
    region_of(zone).unwrap_or(zone)
}

/// Returns the node's site, or an empty name if the node is not a member.
pub fn site(topology: &Topology, node: NodeId) -> &str {
    topology.member(node).map_or("", |member| site_of_zone(&member.zone))
}

/// Whether another site has the same [mark](Metadata::mark_of) as this member's site.
///
/// The mark is a 32-bit hash of the site's name. A blind PUT with `local-quorum` stores it, so that reads hide only the
/// concurrent overwrites from the same site. If two sites collide, the PUT must not store a mark: it would also hide
/// the other site's writes, whose clients expect siblings.
pub(crate) fn has_colliding_site_hash(topology: &Topology, node: NodeId) -> bool {
    let own_site = site(topology, node);
    let own_mark = Metadata::mark_of(own_site);

    let mut all_sites = topology.members().iter().map(|member| site_of_zone(&member.zone));
    all_sites.any(|other| other != own_site && Metadata::mark_of(other) == own_mark)
}

/// Returns the sites of the members that `is_wanted` selects.
pub fn sites(topology: &Topology, is_wanted: impl Fn(NodeId) -> bool) -> BTreeSet<&str> {
    let wanted = topology.members().iter().filter(|member| is_wanted(member.id));
    wanted.map(|member| site_of_zone(&member.zone)).collect()
}
