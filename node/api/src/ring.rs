//! Where data is stored: the replicas of every partition (`GET /v1/partitions`), or of one key (`GET /v1/ring`).
//!
//! The field names say *owner* for a replica.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// The replicas of every partition.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct Ring {
    /// Id of the cluster, for the header `Rondo-Cluster`.
    #[serde(default)]
    pub cluster_id: String,

    /// Epoch of the topology.
    pub epoch: u64,

    /// N of a bucket whose properties were never set.
    #[schemars(range(min = 1, max = 9))]
    pub n: u8,

    /// Names of members. The other fields refer to them by their place in this list.
    pub members: Vec<String>,

    /// The client address of each member, host:port. `null` unless the node that answers sees it up, and is in its region.
    #[serde(default)]
    pub addresses: Vec<Option<String>>,

    /// The replicas of each partition, in order of preference.
    pub owners: Vec<Vec<usize>>,

    /// The replicas of each partition in the responding node's region, for the largest N. Absent without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_owners: Vec<Vec<usize>>,

    /// The future replicas of the partitions that are moving.
    #[schemars(with = "BTreeMap<String, Vec<usize>>")]
    pub moving: BTreeMap<u16, Vec<usize>>,

    /// The number of partitions that still have a replica on a lost member, for the largest N. Absent before release 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with_lost_owners: Option<usize>,
}

/// `GET /v1/ring`: where a key is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Place")]
pub struct KeyPlacement {
    /// Token of the key, 16 hex digits.
    #[schemars(pattern("^[0-9a-f]{16}$"))]
    pub token: String,

    /// Partition of the token.
    #[schemars(range(max = 16383))]
    pub partition: u16,

    /// Epoch of the layout.
    pub epoch: u64,

    /// N of the key's bucket.
    #[schemars(range(min = 1, max = 9))]
    pub n: u8,

    /// The key's replicas, in order.
    #[schemars(length(min = 1, max = 9))]
    pub owners: Vec<Node>,

    /// The nodes behind the replicas, best first.
    pub fallbacks: Vec<Node>,
}

/// A replica or a fallback.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlaceNode")]
pub struct Node {
    /// Node id, 32 hex digits.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// `null` if the node that answers does not know the member yet.
    pub name: Option<String>,

    /// `null` like the name.
    pub zone: Option<String>,

    /// Absent in a cluster without regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}
