//! What nodes tell each other to found a cluster, or to join one.

use std::net::SocketAddr;
use std::sync::Arc;

use rondo_ring::cluster_version::{ClusterVersion, only_in_json};
use rondo_ring::topology::TopologyError;
use rondo_ring::{Layout, NodeId, PartitionCount, ReplicationFactor, Topology};
use serde::{Deserialize, Serialize};

use crate::records::node_info::NodeInfo;

/// Settings that all founders must share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapOptions {
    /// The number of nodes that found the cluster.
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
    /// The settings of the cluster to found. `None` if the sender only waits for a cluster.
    pub options: Option<BootstrapOptions>,
    /// The candidates that the sender knows.
    pub known: Vec<CandidateAddress>,
    /// The id of a formed cluster that the sender has heard of. It is passed on, because all seeds of the next node may
    /// be outside that cluster (G3).
    pub formed: Option<u128>,
    /// The highest cluster version with which the sender founds a cluster.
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
    /// See [`NodeInfo::peer_socket`].
    pub peer_socket: Option<SocketAddr>,
}

/// A cluster as it was founded. Every member stores the same bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRecord {
    /// The id of the new cluster. It also identifies the proposal.
    pub cluster: u128,
    /// The node that proposed the founding.
    pub proposer: NodeId,
    /// The founders, sorted by id.
    pub members: Vec<NodeInfo>,
    /// The founding layout, epoch 1.
    pub layout: Layout,
    /// The cluster version at the beginning: the highest one that every founder has offered.
    #[serde(default, skip_serializing_if = "ClusterVersion::is_first", with = "only_in_json")]
    pub version: ClusterVersion,
}

impl BootstrapRecord {
    /// The first topology of the cluster, with the founding layout. It is the same on every member. A founding for which
    /// this fails is neither proposed nor accepted.
    pub fn topology(&self) -> Result<Topology, TopologyError> {
        let members = self.members.iter().map(NodeInfo::topology_member).collect();
        let mut topology = Topology::bootstrap_with(members, Arc::new(self.layout.clone()))?;
        if !topology.places().is_empty() && self.version < ClusterVersion::REGIONS {
            return Err(TopologyError::Version);
        }
        if topology.n().get() > self.version.replicas_max() {
            return Err(TopologyError::Replicas);
        }
        topology.set_cluster_version(self.version);
        Ok(topology)
    }
}

/// The outcome of a proposal.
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
    /// The cluster.
    pub bootstrap_record: BootstrapRecord,
    /// A topology that names the new member.
    pub topology: Topology,
    /// The records of the members, with their current addresses.
    pub members: Vec<NodeInfo>,
}
