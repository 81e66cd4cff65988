//! Decides whether a node that started without its data may report itself as ready.
//!
//! An orchestrator stops the next node as soon as this one is ready. So a node that is being refilled, or that replaces
//! a lost member, stays unready until it has copied its data ([`lacks_data`]). The exception is a node without which
//! clients could not be served ([`is_needed_by_clients`]). `join.rs` checks both until the data has arrived.
//!
//! A member is *lost* once the cluster has given it up with its data. An empty node with the same name can replace it.

use rondo_ring::topology::Role;
use rondo_ring::{NodeId, Topology, View};
use rondo_storage::store::Store;

use crate::observe::health::is_serving;
use crate::observe::overview::Reporter;

/// Whether this node has yet to refill its disk, or to take over from the member that it replaces.
pub(super) fn lacks_data(store: &Store, view: &View) -> bool {
    // A partition is *untrusted* from the moment that it may have lost writes until it has been refilled.
    let needs_refill = !store.recovery().untrusted().is_empty();
    needs_refill || is_replacing(view.topology(), view.this())
}

/// Whether `node` is still replacing a lost member: one with the same name that is still a replica of some partition.
fn is_replacing(topology: &Topology, node: NodeId) -> bool {
    let Some(replacement) = topology.member(node) else { return false };

    let lost = topology.members().iter().filter(|member| member.role == Role::Lost);
    let mut namesakes = lost.filter(|member| member.name == replacement.name);
    namesakes.any(|member| topology.current().owned_partitions(member.id) > 0)
}

/// Whether this node has to take clients although it lacks data.
pub(super) async fn is_needed_by_clients(reporter: &Reporter, view: &View) -> bool {
    // The copy may depend on a region that is not responding, and each region must be able to work by itself.
    let is_any_region_silent = !reporter.regions().silent().is_empty();
    if is_any_region_silent {
        return true;
    }

    // If all nodes of a region lacked data and none were ready, clients could not even reach the keys that are intact.
    // So this node is needed unless another member of its region can take the clients.
    let region = view.region(view.this());
    for member in view.topology().members() {
        let is_neighbour = member.id != view.this() && member.region() == region;
        if !is_neighbour || !is_serving(view, member.id) || is_replacing(view.topology(), member.id) {
            continue;
        }

        // This asks the neighbour for the results of its own health checks, which list its untrusted partitions.
        // A neighbour that does not respond is assumed to have its data.
        let findings = reporter.findings_of(view, member.id).await;
        let has_its_data = findings.is_none_or(|findings| findings.untrusted.is_empty());
        if has_its_data {
            return false;
        }
    }
    true
}
