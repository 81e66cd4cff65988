//! The simulated network of `rondo dev`.
//!
//! A *relay* in this process listens on the peer port of each node and forwards the connections to that node, so it can
//! delay the traffic between regions and cut links. Clients connect to the nodes directly.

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

    /// The numbers of the nodes on whose peer port the relay listens. A port stays open when its node leaves.
    attached: BTreeSet<u8>,
}

impl Network {
    /// Creates a network with this round-trip time between any two regions.
    pub(super) fn new(round_trip: Duration) -> Self {
        Self { relay: Relay::new(round_trip), attached: BTreeSet::new() }
    }

    /// Makes the relay listen on the peer port of a node. `directory` is the parent of the node's data directory.
    pub(super) fn attach(&mut self, ports: &Ports, region: Option<&str>, directory: &Path) -> Result<(), Failure> {
        if self.attached.contains(&ports.number) {
            return Ok(());
        }

        // The node itself listens on another port, which the relay reads from the node's data directory.
        let port = ports.peer.port();
        let data_dir = directory.join(node_name(ports.number));
        let region = region.unwrap_or_default();
        self.relay.front(region, &data_dir, port).map_err(|e| ports.listen_failure(port, "peer", &e))?;

        self.attached.insert(ports.number);
        Ok(())
    }
}
