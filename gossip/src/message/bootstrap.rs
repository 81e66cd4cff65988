//! The contents of the messages with which nodes bootstrap a cluster or join one.
//!
//! Nodes without a cluster, called *candidates*, find each other by exchanging [`Candidates`]. One of them then
//! proposes a [`BootstrapRecord`], which the others accept. A node that joins later receives an [`Admission`]. A node's
//! own *record* (`NodeInfo`) has its name, zone and addresses.
//!
//! Postcard, the wire encoding, leaves out the cluster versions in these types. They travel in the message's *trailer*,
//! the bytes after that encoding, which release 0.1.0 ignores.

use std::net::SocketAddr;
use std::sync::Arc;

use rondo_ring::cluster_version::{ClusterVersion, only_in_json};
use rondo_ring::topology::TopologyError;
use rondo_ring::{Layout, NodeId, PartitionCount, ReplicationFactor, Topology};
use serde::{Deserialize, Serialize};

use crate::records::node_info::NodeInfo;

/// Settings that all initial members must share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapOptions {
    /// The number of nodes that bootstrap the cluster.
    pub expect: u8,
    /// Q, the number of partitions.
    pub partitions: PartitionCount,
    /// N, the number of replicas.
    pub n: ReplicationFactor,
}

/// The introduction that nodes without a cluster send to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidates {
    /// The sender's record.
    pub this: NodeInfo,
    /// The settings of the cluster to bootstrap. `None` if the sender only waits for a cluster to join.
    pub options: Option<BootstrapOptions>,
    /// The candidates that the sender knows.
    pub known: Vec<CandidateAddress>,
    /// The id of an existing cluster that the sender has heard of. Candidates pass it on, because the receiver may have
    /// no seed in that cluster, and must still not bootstrap another (G3).
    pub formed: Option<u128>,
    /// The highest cluster version with which the sender would bootstrap a cluster.
    #[serde(skip)]
    pub version: ClusterVersion,
}

/// The address of a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateAddress {
    /// The candidate's id.
    pub node: NodeId,
    /// The peer address that the candidate advertises.
    pub peer_addr: String,
    /// The IP address and port behind `peer_addr` at the moment, if `peer_addr` is a name.
    pub peer_socket: Option<SocketAddr>,
}

/// A cluster as it was bootstrapped. Every member stores the same bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRecord {
    /// The id of the new cluster. It also identifies the proposal.
    pub cluster: u128,
    /// The node that proposed the cluster.
    pub proposer: NodeId,
    /// The initial members, sorted by id.
    pub members: Vec<NodeInfo>,
    /// The first layout, with epoch 1.
    pub layout: Layout,
    /// The first cluster version: the highest one that every initial member has offered.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_first", with = "only_in_json")]
    pub version: ClusterVersion,
}

impl BootstrapRecord {
    /// The cluster's first topology, which is the same on every member. A bootstrap record for which this fails is
    /// neither proposed nor accepted.
    pub fn topology(&self) -> Result<Topology, TopologyError> {
        let members = self.members.iter().map(NodeInfo::topology_member).collect();
        let mut topology = Topology::bootstrap_with(members, Arc::new(self.layout.clone()))?;

        // The cluster version must support the features that the topology uses: regions, and its replication factor.
        // `places` are the replica slots, which only a cluster with regions has.
        let has_regions = !topology.places().is_empty();
        if has_regions && self.version < ClusterVersion::REGIONS {
            return Err(TopologyError::Version);
        }
        if topology.n().get() > self.version.replicas_max() {
            return Err(TopologyError::Replicas);
        }

        topology.set_cluster_version(self.version);
        Ok(topology)
    }
}

/// The outcome of a bootstrap proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProposalOutcome {
    /// The cluster is formed.
    Committed,
    /// The cluster will never be formed.
    Withdrawn,
    /// The outcome is not known yet.
    Undecided,
}

/// What a new member needs to know of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The cluster as it was bootstrapped.
    pub bootstrap_record: BootstrapRecord,
    /// A topology that names the new member.
    pub topology: Topology,
    /// The records of the members, with their current addresses.
    pub members: Vec<NodeInfo>,
}
