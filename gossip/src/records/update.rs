//! Updates about members, as nodes pass them on to each other.

use rondo_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::records::compact;
use crate::records::node_info::{NodeInfo, Stamp};

/// An update about a member: its record, or the accusations against it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The member that the update is about.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// The stamp of the member's record. Accusations are void once the member has raised its stamp.
    pub stamp: Stamp,
    /// Nodes that could not reach the member, sorted by id.
    #[serde(with = "compact::list")]
    pub accusers: Vec<NodeId>,
    /// Whether the member is down: enough nodes have accused it for long enough.
    pub down: bool,
    /// The member's record, for nodes that may not have it.
    pub info: Option<Box<NodeInfo>>,
}

impl Update {
    /// Creates an update that only carries a record.
    pub fn of(info: NodeInfo) -> Self {
        let (node, stamp) = (info.id, info.stamp());
        Self { node, stamp, accusers: Vec::new(), down: false, info: Some(Box::new(info)) }
    }

    /// Whether the update accuses the member or says that it is down.
    pub fn is_accusation(&self) -> bool {
        self.down || !self.accusers.is_empty()
    }

    /// The approximate encoded size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let texts = |info: &NodeInfo| {
            info.name.len() + info.zone.len() + info.peer_addr.len() + info.client_addr.len() + info.version.len()
        };
        28 + 19 * self.accusers.len() + self.info.as_ref().map_or(0, |info| 80 + texts(info))
    }
}

/// A row of the table of members, for comparing two tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The member.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// The stamp of the member's record.
    pub stamp: Stamp,
    /// Whether the member is down.
    pub down: bool,
}
