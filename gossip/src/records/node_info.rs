//! The record that a node publishes about itself.

use std::net::SocketAddr;

use rondo_ring::topology::Role;
use rondo_ring::{Member, NodeId, TopologyMember};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The greatest step of a heartbeat.
const STEP_MAX: u64 = 1 << 16;

/// The version of a record. A record with a higher stamp replaces the other as a whole (G4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// Raised at every start of the node.
    pub incarnation: u64,
    /// Raised only by the node itself: when its record changes, or to refute accusations.
    pub heartbeat: u64,
}

/// All that other nodes need to know about a node. A record with a higher stamp replaces it as a whole (G4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The node's id.
    pub id: NodeId,
    /// The node's name, unique in the cluster, 1 to 255 bytes.
    pub name: String,
    /// The node's failure domain, with its region if it has one.
    pub zone: String,
    /// The node's relative share of the data.
    pub weight: u32,
    /// Address of the node's peer HTTP port, host:port.
    pub peer_addr: String,
    /// The IP address and port behind `peer_addr` at the moment, if `peer_addr` is a name. Resolvers may return an old
    /// address for another half a minute.
    #[serde(default)]
    pub peer_socket: Option<SocketAddr>,
    /// Address of the node's client HTTP port, host:port.
    pub client_addr: String,
    /// The release that the node runs.
    pub version: String,
    /// Raised at every start of the node.
    pub incarnation: u64,
    /// The storage instance id with which the node makes dots; 0 until it serves requests.
    pub instance: u64,
    /// The number of the node's current start; 0 until it serves requests. Other nodes remember it durably. That is how
    /// an old copy of a data directory is detected.
    pub start: u64,
    /// Bytes that the node's data uses, as of the last report.
    pub disk_used_bytes: u64,
    /// Bytes that are available for the node's data, as of the last report.
    pub disk_available_bytes: u64,
    /// Raised by the node with every change of its record within one incarnation, and to refute accusations.
    #[serde(default)]
    pub heartbeat: u64,
}

impl NodeInfo {
    /// The stamp of this record.
    pub fn stamp(&self) -> Stamp {
        Stamp { incarnation: self.incarnation, heartbeat: self.heartbeat }
    }

    /// Raises the stamp above this one, and above its present value. A damaged message may have named the highest heartbeat.
    /// After that comes the next incarnation, so that the node can still refute accusations.
    ///
    /// The step depends on the address. Tables are compared by their stamps alone, so with equal steps no member would notice
    /// that two processes from copies of one directory have different records (G11).
    pub(crate) fn raise_stamp(&mut self, above: Stamp) {
        let step = 1 + xxh3_64(format!("{} {:?}", self.peer_addr, self.peer_socket).as_bytes()) % STEP_MAX;
        self.incarnation = self.incarnation.max(above.incarnation);
        match self.heartbeat.max(above.heartbeat).checked_add(step) {
            Some(next) => self.heartbeat = next,
            None => (self.incarnation, self.heartbeat) = (self.incarnation.saturating_add(1), 0),
        }
    }

    /// Whether the node has begun to serve requests in this incarnation.
    pub fn serves(&self) -> bool {
        self.start > 0
    }

    /// Whether this record belongs to a process that began to serve after the process of `than`, with the same node id.
    /// Two processes that started at the same time from copies of one directory differ only in their address. Then the
    /// address decides which is newer.
    pub fn is_newer_start(&self, than: &Self) -> bool {
        let order = |info: &Self| (info.start, info.instance, info.peer_addr.clone(), info.peer_socket);
        self.serves() && order(self) > order(than)
    }

    /// The node as the layout sees it.
    pub fn member(&self) -> Member {
        Member { id: self.id, zone: self.zone.clone(), weight: self.weight }
    }

    /// The node as the topology sees it.
    pub fn topology_member(&self) -> TopologyMember {
        let (name, zone) = (self.name.clone(), self.zone.clone());
        TopologyMember { id: self.id, name, zone, weight: self.weight, role: Role::Normal }
    }
}
