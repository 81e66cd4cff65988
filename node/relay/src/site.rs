//! What the relay knows of a node. It reads the data directory for each connection, so nodes can restart or begin anew.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;

/// The place of one node.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    pub(crate) region: String,
    pub(crate) directory: PathBuf,
}

impl Site {
    pub(crate) fn has_id(&self, id: u128) -> bool {
        fs::read_to_string(self.directory.join("node.json")).is_ok_and(|text| text.contains(&format!("{id:032x}")))
    }

    /// The node's own peer port. `None` before its first start.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let addresses: Value = serde_json::from_slice(&fs::read(self.directory.join("addresses.json")).ok()?).ok()?;
        addresses["peer_addr"].as_str()?.parse().ok()
    }
}
