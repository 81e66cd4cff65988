//! The content of `node.json`: the identity of this node, and which of its data can be trusted.

use rondo_ring::NodeId;
use rondo_simulation::mutant;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::starts::{Start, StartHistory};
use crate::store::DirectoryError;
use crate::store::recovery::read_eligibility::UntrustedPartitions;
use crate::versions::ActorId;

/// The identity of a node. It changes rarely (at a start, or when a partition is trusted again) and is replaced as a
/// whole.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::store) struct Identity {
    pub(in crate::store) node: NodeId,
    #[serde(serialize_with = "cluster_to_hex", deserialize_with = "cluster_from_hex")]
    pub(in crate::store) cluster: Option<u128>,
    pub(in crate::store) starts: StartHistory,
    pub(in crate::store) distrust: UntrustedPartitions,
    /// The names of engines that were moved aside and may have writes that are missing here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::store) unread: Vec<String>,
    /// The folder for everything of this node, once it is no member any more. The next start moves it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::store) left: Option<String>,
}

impl Identity {
    /// The identity of a new node.
    pub(in crate::store) fn new() -> Result<Self, DirectoryError> {
        Ok(Self {
            node: NodeId(u128::from(random()?) << 64 | u128::from(random()?)),
            cluster: None,
            starts: StartHistory::default(),
            distrust: UntrustedPartitions::Nothing,
            unread: Vec::new(),
            left: None,
        })
    }

    /// Counts one more start with the same instance. The first start creates the instance.
    pub(in crate::store) fn count_start(&mut self) -> Result<(), DirectoryError> {
        let instance = self.starts.instance().map_or_else(new_instance, Ok)?;
        self.starts.count(instance);
        Ok(())
    }

    /// Continues this start with another instance.
    pub(in crate::store) fn set_instance(&mut self, instance: ActorId, served: bool) {
        self.starts.push(Start { counter: self.starts.counter(), instance }, served);
    }
}

/// Creates an instance id of 64 random bits.
pub(in crate::store) fn new_instance() -> Result<ActorId, DirectoryError> {
    if mutant("reuses instances") { Ok(ActorId(7)) } else { random().map(ActorId) }
}

fn random() -> Result<u64, DirectoryError> {
    rondo_simulation::random()
        .map_or_else(getrandom::u64, Ok)
        .map_err(|error| DirectoryError::Random(error.to_string()))
}

fn cluster_to_hex<S: Serializer>(cluster: &Option<u128>, serializer: S) -> Result<S::Ok, S::Error> {
    cluster.map(NodeId).serialize(serializer)
}

/// A cluster id is written like a node id: 32 hex digits.
fn cluster_from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u128>, D::Error> {
    Ok(Option::<NodeId>::deserialize(deserializer)?.map(|id| id.0))
}
