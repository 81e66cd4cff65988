//! Updates about members, as nodes pass them on to each other with their heartbeats.
//!
//! An update carries a member's *record* (its address and other details), or *accusations*: the claims of other nodes
//! that they could not reach the member. Either refers to a *stamp*, which is the version of the member's record.

use rondo_ring::NodeId;
use serde::{Deserialize, Serialize};

use crate::records::compact;
use crate::records::node_info::{NodeInfo, RecordVersion};

/// The approximate encoded size of an update without accusers or a record.
const UPDATE_BYTES: usize = 28;
/// The largest encoded size of an accuser's id.
const ACCUSER_BYTES: usize = 19;
/// The approximate encoded size of a record without its strings.
const RECORD_BYTES: usize = 80;

/// An update about a member: its record, or the accusations against it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The member that the update is about.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// The stamp of the member's record. The member refutes accusations by raising its stamp.
    pub stamp: RecordVersion,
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
        Self { node: info.id, stamp: info.stamp(), accusers: Vec::new(), down: false, info: Some(Box::new(info)) }
    }

    /// Whether the update accuses the member or says that it is down.
    pub fn is_accusation(&self) -> bool {
        self.down || !self.accusers.is_empty()
    }

    /// The approximate encoded size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let mut bytes = UPDATE_BYTES + ACCUSER_BYTES * self.accusers.len();

        if let Some(info) = &self.info {
            let strings = [&info.name, &info.zone, &info.peer_addr, &info.client_addr, &info.version];
            bytes += RECORD_BYTES + strings.into_iter().map(String::len).sum::<usize>();
        }

        bytes
    }
}

/// The version of one row of the member table. Two nodes compare their digests to find out which rows each of them
/// lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The member.
    #[serde(with = "compact")]
    pub node: NodeId,
    /// The stamp of the member's record.
    pub stamp: RecordVersion,
    /// Whether the member is down.
    pub down: bool,
}
