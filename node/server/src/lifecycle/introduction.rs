//! Derives the membership task's configuration from the settings: this node's gossip record, and whether and when the
//! node may bootstrap a cluster.
//!
//! An *invitation* is a message with which a cluster announces itself at the address of a member that is not up. It
//! keeps a node that has lost its data directory from bootstrapping a second cluster.

use std::time::Duration;

use rondo_config::Settings;
use rondo_gossip::NodeInfo;
use rondo_gossip::bootstrap::BootstrapOptions;
use rondo_storage::store::DataDirectory;

use crate::lifecycle::premises::BoundAddresses;

/// See [`invitation_wait`].
const INVITATION_WAIT: Duration = Duration::from_secs(2);

/// The cluster that this node is configured to bootstrap. `None` if it only joins an existing one.
pub(super) fn bootstrap_options(settings: &Settings) -> Option<BootstrapOptions> {
    let expect = settings.bootstrap_expect?;
    // `expect` is the number of nodes that form the cluster together.
    Some(BootstrapOptions { expect, partitions: settings.partitions, n: settings.n })
}

/// How long this node waits for an invitation from an existing cluster before it bootstraps a new one.
///
/// A node that is configured to bootstrap alone may be a member that has lost its data directory. The other members
/// then send invitations to its address. With port 0 the address is new, so none can arrive.
pub(super) fn invitation_wait(settings: &Settings) -> Duration {
    let bootstraps_alone = settings.bootstrap_expect == Some(1);
    let has_fixed_port = settings.peer_addr.port() != 0;
    if bootstraps_alone && has_fixed_port { INVITATION_WAIT } else { Duration::ZERO }
}

/// The record that gossip spreads about this node. The membership task fills in the fields that are empty or zero here.
pub(super) fn own_record(settings: &Settings, directory: &DataDirectory, bound: BoundAddresses) -> NodeInfo {
    NodeInfo {
        id: directory.node(),
        name: settings.name.clone(),
        zone: rondo_ring::regions::full_zone(settings.region.as_deref(), &settings.zone),
        weight: settings.weight,
        peer_addr: settings.advertised_peer(bound.peer),
        peer_socket: None,
        client_addr: settings.advertised_client(bound.client),
        version: env!("CARGO_PKG_VERSION").into(),
        incarnation: directory.starts().counter(),
        instance: 0,
        start: 0,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}
