//! The content of `node.json` in the data directory: who this node is, and which of its data can be trusted. The file
//! is read at every start, and changed only through [`DataDirectory`](super::DataDirectory).
//!
//! Each *start* of the node gets a number, its `counter`. Peers remember the starts that they have seen, which reveals
//! a directory that is an old copy.

use rondo_ring::NodeId;
use rondo_simulation::mutant;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::starts::{NodeStart, StartHistory};
use crate::store::DirectoryError;
use crate::store::recovery::read_eligibility::UntrustedPartitions;
use crate::versions::ActorId;

/// The identity of a node. It changes rarely (at a start, or when a partition is trusted again) and is replaced as a
/// whole.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::store) struct Identity {
    pub(in crate::store) node: NodeId,
    /// The id of the cluster, or `None` before the node has joined one.
    #[serde(serialize_with = "cluster_to_hex", deserialize_with = "cluster_from_hex")]
    pub(in crate::store) cluster: Option<u128>,
    /// The node's recent starts, each with its storage instance.
    pub(in crate::store) starts: StartHistory,
    /// The partitions that may lack writes. Their reads do not count towards a quorum until they have been refilled.
    pub(in crate::store) distrust: UntrustedPartitions,
    /// The folder names of damaged engines that were moved aside, and may have writes that are missing here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::store) unread: Vec<String>,
    /// Set once the node is no longer a member: the folder into which the next start moves the node's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::store) left: Option<String>,
}

impl Identity {
    /// The identity of a new node.
    pub(in crate::store) fn new() -> Result<Self, DirectoryError> {
        let high_bits = u128::from(random()?);
        let low_bits = u128::from(random()?);

        Ok(Self {
            node: NodeId(high_bits << 64 | low_bits),
            cluster: None,
            starts: StartHistory::default(),
            distrust: UntrustedPartitions::Nothing,
            unread: Vec::new(),
            left: None,
        })
    }

    /// Counts one more start with the same storage instance. The first start creates the instance.
    pub(in crate::store) fn count_start(&mut self) -> Result<(), DirectoryError> {
        let instance = match self.starts.instance() {
            Some(instance) => instance,
            None => new_instance()?,
        };
        self.starts.record_start(instance);
        Ok(())
    }

    /// Continues this start with another instance. `served` says whether that instance has begun to serve requests.
    pub(in crate::store) fn set_instance(&mut self, instance: ActorId, served: bool) {
        self.starts.push(NodeStart { counter: self.starts.counter(), instance }, served);
    }
}

/// Creates an instance id of 64 random bits.
pub(in crate::store) fn new_instance() -> Result<ActorId, DirectoryError> {
    if mutant("reuses instances") {
        return Ok(ActorId(7));
    }
    random().map(ActorId)
}

/// A random number from the simulator's seed if a simulation is running, and otherwise from the operating system.
fn random() -> Result<u64, DirectoryError> {
    match rondo_simulation::random() {
        Some(number) => Ok(number),
        None => getrandom::u64().map_err(|error| DirectoryError::Random(error.to_string())),
    }
}

fn cluster_to_hex<S: Serializer>(cluster: &Option<u128>, serializer: S) -> Result<S::Ok, S::Error> {
    cluster.map(NodeId).serialize(serializer)
}

/// A cluster id is written like a node id: 32 hex digits.
fn cluster_from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u128>, D::Error> {
    Ok(Option::<NodeId>::deserialize(deserializer)?.map(|id| id.0))
}
