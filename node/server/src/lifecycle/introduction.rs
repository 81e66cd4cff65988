//! How a node that starts presents itself to the others, according to its settings.

use std::net::SocketAddr;
use std::time::Duration;

use rondo_config::Settings;
use rondo_gossip::NodeInfo;
use rondo_gossip::bootstrap::BootstrapOptions;
use rondo_storage::store::DataDirectory;

pub(super) fn bootstrap_record(settings: &Settings) -> Option<BootstrapOptions> {
    let (partitions, n) = (settings.partitions, settings.n);
    settings.bootstrap_expect.map(|expect| BootstrapOptions { expect, partitions, n })
}

/// A single founder may be a member that has lost its directory, unless its port is new. The other members then invite it.
pub(super) fn listening(settings: &Settings) -> Duration {
    let may_be_member = settings.bootstrap_expect == Some(1) && settings.peer_addr.port() != 0;
    Duration::from_secs(if may_be_member { 2 } else { 0 })
}

pub(super) fn own_record(
    settings: &Settings,
    directory: &DataDirectory,
    (client, peer): (SocketAddr, SocketAddr),
) -> NodeInfo {
    NodeInfo {
        id: directory.node(),
        name: settings.name.clone(),
        zone: rondo_ring::regions::full_zone(settings.region.as_deref(), &settings.zone),
        weight: settings.weight,
        peer_addr: settings.advertised_peer(peer),
        peer_socket: None,
        client_addr: settings.advertised_client(client),
        version: env!("CARGO_PKG_VERSION").into(),
        incarnation: directory.starts().counter(),
        instance: 0,
        start: 0,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}
