//! Serialises node ids in gossip messages as numbers of at most 19 bytes, instead of 32 hex digits.
//!
//! A field opts in with `#[serde(with = "compact")]`, or with `#[serde(with = "compact::list")]` if it is a list of
//! ids.

use rondo_ring::NodeId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) fn serialize<S: Serializer>(node: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    node.0.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
    u128::deserialize(deserializer).map(NodeId)
}

/// Serialises a list of node ids as a list of numbers.
pub(crate) mod list {
    use super::{Deserialize, Deserializer, NodeId, Serializer};

    pub(crate) fn serialize<S: Serializer>(nodes: &[NodeId], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(nodes.iter().map(|node| node.0))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<NodeId>, D::Error> {
        let numbers = Vec::<u128>::deserialize(deserializer)?;
        Ok(numbers.into_iter().map(NodeId).collect())
    }
}
