//! Describes one server behind the relay: its region, its address, and how to recognise the connections that it opens.
//!
//! The relay is a TCP proxy that simulates the distance between regions. For each connection, it reads the id and the
//! address of a node from the node's data directory. So a node can restart on another port, or with a new id, without
//! the relay being told.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;

/// The bytes with which a *hello*, the first message of the peer handshake, begins (`docs/internals/peers.md`).
const HELLO_MAGIC: &[u8] = b"RNDP";

/// Where a hello has the id of the connecting node, counted from the start of [`HELLO_MAGIC`].
const NODE_ID_OFFSET: usize = 8;

/// A network partition, given as the names of the regions and nodes on one side. All others are on the other side.
pub(crate) type Cut = BTreeSet<String>;

/// A server and its region.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) region: String,
    pub(crate) server: Server,
}

#[derive(Clone, Debug)]
pub(crate) enum Server {
    /// Whichever Rondo node runs in this data directory.
    Node(PathBuf),

    /// A server of another system. The first packet of each connection that it opens contains `mark`.
    Other { address: SocketAddr, mark: String },
}

impl Site {
    /// Whether the cut names this server's region, or its data directory.
    pub(crate) fn is_named_by(&self, cut: &Cut) -> bool {
        if cut.contains(&self.region) {
            return true;
        }

        let Server::Node(directory) = &self.server else { return false };
        let node_name = directory.file_name().and_then(|name| name.to_str());
        node_name.is_some_and(|name| cut.contains(name))
    }

    /// Whether this server has opened the connection that begins with these bytes.
    pub(crate) fn has_sent(&self, first_bytes: &[u8]) -> bool {
        match &self.server {
            Server::Node(directory) => {
                let Some(id) = sender_id(first_bytes) else { return false };
                let Ok(identity) = fs::read_to_string(directory.join("node.json")) else { return false };
                identity.contains(&format!("{id:032x}"))
            }
            Server::Other { mark, .. } => String::from_utf8_lossy(first_bytes).contains(mark),
        }
    }

    /// Whether more bytes are needed to identify the sender of a connection to this server.
    pub(crate) fn awaits_sender(&self, first_bytes: &[u8]) -> bool {
        match self.server {
            // A node sends its hello as the body of a POST, hence the `P`. Anything else, such as TLS, will not show a
            // node id.
            Server::Node(_) => first_bytes.starts_with(b"P") && sender_id(first_bytes).is_none(),
            Server::Other { .. } => false,
        }
    }

    /// The address at which the server itself listens for peers. `None` before the first start of a node.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match &self.server {
            Server::Node(directory) => {
                let json = fs::read(directory.join("addresses.json")).ok()?;
                let addresses: Value = serde_json::from_slice(&json).ok()?;
                addresses["peer_addr"].as_str()?.parse().ok()
            }
            Server::Other { address, .. } => Some(*address),
        }
    }
}

/// The id of the connecting node, if these bytes contain a hello up to the end of that id.
fn sender_id(first_bytes: &[u8]) -> Option<u128> {
    let hello_start = first_bytes.windows(HELLO_MAGIC.len()).position(|bytes| bytes == HELLO_MAGIC)?;
    let id = first_bytes.get(hello_start + NODE_ID_OFFSET..)?.first_chunk()?;
    Some(u128::from_le_bytes(*id))
}
