//! The record that a node publishes about itself, and that gossip spreads to all members. It tells them where the node
//! is, and which start of its process is running.
//!
//! A node is identified by its id, not by its address. Its record has a version, called its *stamp*
//! ([`RecordVersion`]). A record with a higher stamp replaces the old one as a whole (G4). When other nodes *accuse* a
//! node of being unreachable, they name its stamp. So a node that is alive refutes all accusations by raising its
//! stamp.
//!
//! Two fields rise with every start of the process. `incarnation` is set from the beginning, and orders the node's
//! records. `start` is set only once the process serves requests, and decides which of two processes with the same id
//! may go on.

use std::net::SocketAddr;

use rondo_ring::topology::Role;
use rondo_ring::{Member, NodeId, TopologyMember};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// The most by which the `heartbeat` of a stamp rises at once.
const HEARTBEAT_STEP_MAX: u64 = 1 << 16;

/// The version of a record, or its *stamp*. Stamps are ordered by incarnation, and then by heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordVersion {
    /// Raised at every start of the node.
    pub incarnation: u64,
    /// Raised only by the node itself: when its record changes, or to refute accusations. Despite its name, it does
    /// not rise with every heartbeat message.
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
    /// The IP address and port behind `peer_addr` at the moment, if `peer_addr` is a name. It is published because
    /// resolvers may return an old address for another half a minute.
    #[serde(default)]
    pub peer_socket: Option<SocketAddr>,
    /// Address of the node's client HTTP port, host:port.
    pub client_addr: String,
    /// The release that the node runs.
    pub version: String,
    /// The first part of the [`RecordVersion`]. Raised at every start of the node.
    pub incarnation: u64,
    /// The storage instance id under which the node numbers its writes; 0 until it serves requests.
    pub instance: u64,
    /// The number of the node's current start; 0 until it serves requests. Other nodes remember it durably, so that
    /// they can detect a node that starts from an old copy of its data directory.
    pub start: u64,
    /// Bytes that the node's data uses, as of the last report.
    pub disk_used_bytes: u64,
    /// Bytes that are available for the node's data, as of the last report.
    pub disk_available_bytes: u64,
    /// The second part of the [`RecordVersion`]. The node raises it with every change of its record within one
    /// incarnation, and to refute accusations.
    #[serde(default)]
    pub heartbeat: u64,
}

impl NodeInfo {
    /// The stamp of this record.
    pub fn stamp(&self) -> RecordVersion {
        RecordVersion { incarnation: self.incarnation, heartbeat: self.heartbeat }
    }

    /// Raises this record's stamp, so that it is higher than both its present value and `above`, such as the stamp that
    /// an accusation names.
    pub(crate) fn raise_stamp(&mut self, above: RecordVersion) {
        // The step depends on the address, for a rare case: two processes that start from copies of one data directory
        // have the same id and stamp, and the older one must exit (G11). Members compare records only by their stamps.
        // If both processes raised theirs by 1, the stamps would stay equal, and no member would notice the second
        // record.
        let address = format!("{} {:?}", self.peer_addr, self.peer_socket);
        let step = 1 + xxh3_64(address.as_bytes()) % HEARTBEAT_STEP_MAX;

        self.incarnation = self.incarnation.max(above.incarnation);

        let heartbeat = self.heartbeat.max(above.heartbeat);
        match heartbeat.checked_add(step) {
            Some(raised) => self.heartbeat = raised,
            None => {
                // A damaged message may have named the highest possible heartbeat. The node moves on to the next
                // incarnation, so that it can still refute accusations.
                self.incarnation = self.incarnation.saturating_add(1);
                self.heartbeat = 0;
            }
        }
    }

    /// Whether the node has begun to serve requests in this incarnation.
    pub fn serves(&self) -> bool {
        self.start > 0
    }

    /// Given two records with the same node id, whether this record's process began to serve after the process of
    /// `than`.
    ///
    /// Two processes that started at the same time from copies of one directory differ only in their address. Then the
    /// address decides which is newer.
    pub fn is_newer_start(&self, than: &Self) -> bool {
        let start_order = |info: &Self| (info.start, info.instance, info.peer_addr.clone(), info.peer_socket);
        self.serves() && start_order(self) > start_order(than)
    }

    /// The node as the layout sees it.
    pub fn member(&self) -> Member {
        Member { id: self.id, zone: self.zone.clone(), weight: self.weight }
    }

    /// The node as the topology sees it.
    pub fn topology_member(&self) -> TopologyMember {
        TopologyMember {
            id: self.id,
            name: self.name.clone(),
            zone: self.zone.clone(),
            weight: self.weight,
            role: Role::Normal,
        }
    }
}
