//! What the relay knows of a node. It reads the data directory for each connection, so nodes can restart or begin anew.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;

/// The names of the regions and nodes on one side of a cut. All others are on the other side.
pub(crate) type Side = BTreeSet<String>;

/// The place of one server.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) region: String,
    pub(crate) server: Server,
}

#[derive(Clone, Debug)]
pub(crate) enum Server {
    /// Whichever node runs in this data directory.
    Node(PathBuf),
    /// A server of another system. The first packet of each connection that it opens contains `mark`.
    Other { address: SocketAddr, mark: String },
}

impl Site {
    /// Whether `side` names this server's region, or its data directory.
    pub(crate) fn is_on(&self, side: &Side) -> bool {
        let name = match &self.server {
            Server::Node(directory) => directory.file_name().and_then(|name| name.to_str()),
            Server::Other { .. } => None,
        };
        side.contains(&self.region) || name.is_some_and(|name| side.contains(name))
    }

    /// Whether this server has opened the connection that begins with `hello`.
    pub(crate) fn has_sent(&self, hello: &[u8]) -> bool {
        match &self.server {
            Server::Node(directory) => sender(hello).is_some_and(|id| {
                fs::read_to_string(directory.join("node.json")).is_ok_and(|text| text.contains(&format!("{id:032x}")))
            }),
            Server::Other { mark, .. } => String::from_utf8_lossy(hello).contains(mark),
        }
    }

    /// Whether a connection to this server has yet to name its sender. A node does so in the body of a POST.
    pub(crate) fn awaits_sender(&self, hello: &[u8]) -> bool {
        match self.server {
            Server::Node(_) => hello.starts_with(b"P") && sender(hello).is_none(),
            Server::Other { .. } => false,
        }
    }

    /// The server's own peer port. `None` before the first start of a node.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match &self.server {
            Server::Node(directory) => {
                let addresses: Value =
                    serde_json::from_slice(&fs::read(directory.join("addresses.json")).ok()?).ok()?;
                addresses["peer_addr"].as_str()?.parse().ok()
            }
            Server::Other { address, .. } => Some(*address),
        }
    }
}

/// See docs/internals/peers.md, "Handshake".
fn sender(hello: &[u8]) -> Option<u128> {
    let body = hello.windows(4).position(|bytes| bytes == b"RNDP")?;
    hello.get(body + 8..)?.first_chunk().copied().map(u128::from_le_bytes)
}
