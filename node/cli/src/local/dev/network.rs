//! The network of a local cluster. A relay listens on the peer port of each node, so that it can delay and cut the links.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use rondo_relay::Relay;

use super::ports::{Ports, node_name};
use crate::terminal::failure::Failure;

/// The relay of a running cluster.
#[derive(Debug)]
pub(super) struct Network {
    pub(super) relay: Relay,
    /// The numbers of the nodes whose peer port the relay has. A port stays open when its node leaves.
    relayed: BTreeSet<u8>,
}

impl Network {
    /// Creates a network with this round trip between any two regions.
    pub(super) fn new(round_trip: Duration) -> Self {
        Self { relay: Relay::new(round_trip), relayed: BTreeSet::new() }
    }

    /// Opens the peer port of a node whose data directory is in `directory`.
    pub(super) fn attach(&mut self, ports: &Ports, region: Option<&str>, directory: &Path) -> Result<(), Failure> {
        if !self.relayed.contains(&ports.number) {
            let (port, data) = (ports.peer.port(), directory.join(node_name(ports.number)));
            self.relay.front(region.unwrap_or_default(), &data, port).map_err(|e| ports.taken(port, "peer", &e))?;
            self.relayed.insert(ports.number);
        }
        Ok(())
    }
}
