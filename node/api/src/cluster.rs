//! The state of the cluster and its members, as `GET /v1/cluster` and `POST /v1/admin/drain` return it.
//!
//! The field names say *owner* for a replica, and *place* for a replica slot.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Advice, Region, schema, workers};

/// `GET /v1/cluster`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    /// Id of the cluster, 32 hex digits.
    #[schemars(pattern("^[0-9a-f]{32}$"))]
    pub cluster_id: String,

    /// `healthy`, `degraded` or `unavailable`.
    #[schemars(extend("enum" = ["healthy", "degraded", "unavailable"]))]
    pub health: String,

    /// Why the cluster is not healthy, as text for people. Empty if it is.
    #[serde(default)]
    #[schemars(length(max = 10))]
    pub reasons: Vec<String>,

    /// Whether everything is all right, in a sentence or two.
    #[serde(default)]
    pub verdict: String,

    /// The same as a list of sentences, of which the first can serve as a headline.
    #[serde(default)]
    pub verdict_sentences: Vec<String>,

    /// What an operator should look at.
    #[serde(default)]
    pub advice: Vec<Advice>,

    /// Epoch of the topology. Each decision of the voters raises it.
    pub epoch: u64,

    /// Names of the members that decide on the next topology, sorted.
    #[serde(default)]
    #[schemars(length(min = 1))]
    pub voters: Vec<String>,

    /// How often an operator has recovered the cluster after it lost a majority of its voters.
    #[serde(default)]
    pub recoveries: u16,

    /// N of a bucket whose properties were never set.
    #[schemars(range(min = 1, max = 9))]
    pub n: u8,

    /// What the node that answers gave up although other machines reach it, as text for people. Empty if it is secure.
    #[serde(default)]
    pub insecure: Vec<String>,

    /// Whether partitions move to other members.
    #[serde(default)]
    pub moving: bool,

    /// Why deleted and expired objects stay on the disks, as text for people. Empty if they go.
    #[serde(default)]
    #[schemars(length(max = 10))]
    pub reaping_delays: Vec<String>,

    /// The background workers of the node that answers.
    #[serde(default)]
    pub workers: Vec<workers::WorkerStatus>,

    /// The cluster version, and how far an upgrade has come. Absent from release 0.1.0.
    #[serde(default)]
    #[schemars(with = "Upgrade")]
    pub upgrade: Option<Upgrade>,

    /// How many partitions have all their replicas.
    pub partitions: Partitions,

    /// The regions in the order of their places. Absent in a cluster without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<Region>,

    /// All members, by name.
    #[schemars(length(min = 1))]
    pub members: Vec<Member>,
}

/// How far an upgrade has come.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct Upgrade {
    /// The version of the formats and features that the members use.
    pub cluster_version: u8,

    /// The highest cluster version that the answering node knows.
    pub highest_version: u8,

    /// `waiting`, `held`, `settling`, `finishing` or `finished`.
    #[schemars(extend("enum" = ["waiting", "held", "settling", "finishing", "finished"]))]
    pub state: String,

    /// Whether the cluster version rises only if an operator says so.
    pub held: bool,

    /// What is in the way, as text for people.
    pub waiting_for: Vec<String>,

    /// Seconds until the upgrade finishes by itself, while it is `settling`.
    pub finishes_in_s: Option<u64>,
}

/// The number of partitions by how many of their replicas are available. The three parts add up to the total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Partitions {
    /// All partitions.
    pub total: u32,

    /// Partitions with all their replicas.
    pub all_owners: u32,

    /// Partitions with a majority of their replicas, but not all.
    pub quorum: u32,

    /// Partitions without a majority of their replicas.
    pub below_quorum: u32,
}

/// `POST /v1/admin/drain`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Drained {
    /// Name of the member.
    pub node: String,

    /// False if it takes clients again.
    pub drained: bool,

    /// Names of the other members that take clients.
    pub others_ready: Vec<String>,

    /// How many replicas the partitions would have if this member and other drained ones were stopped now, in the
    /// bucket that would suffer most.
    pub if_stopped: Partitions,

    /// Why the member must not be stopped yet. Absent if nothing is worth waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_reason: Option<String>,

    /// Present once the member's writes are also stored elsewhere, except those of keys that have no other replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub handed_over: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// Node id, 32 hex digits.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// Name, unique in the cluster.
    pub name: String,

    /// Data centre. Absent in a cluster without regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,

    /// Failure domain within the region.
    pub zone: String,

    /// Share of the data relative to the other members.
    #[schemars(range(min = 1, max = 1000))]
    pub weight: u32,

    /// `joining`, `up`, `suspect`, `down` or `leaving`, as seen by the node that answers.
    #[schemars(extend("enum" = ["joining", "up", "suspect", "down", "leaving"]))]
    pub state: String,

    /// Advertised client address, host:port.
    pub client_addr: String,

    /// Advertised peer address, host:port.
    pub peer_addr: String,

    /// Partitions that the member owns.
    pub owned_partitions: usize,

    /// The member's part of all partition replicas, 0 to 1.
    #[schemars(range(min = 0, max = 1))]
    pub share: f64,

    /// Release that the member runs.
    pub version: String,

    /// Usage of the member's disk.
    pub disk: Disk,

    /// The checks that this member reports as failing, such as `slow_disk`. The cluster's `advice` has the details.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_checks: Vec<String>,

    /// Present if the member responds, but lacks writes that other members have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<Behind>,
}

/// The writes that a member lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Behind {
    /// An estimate of their number, which is rather too low. 0 if it is unknown.
    pub writes: u64,

    /// The size of those that other members keep as hints.
    pub hint_bytes: u64,

    /// The age of the oldest one.
    pub oldest_seconds: u64,

    /// Whether they have become fewer in the last 10 s.
    pub catching_up: bool,
}

/// The disk of a member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Disk {
    /// Bytes used in the data directory.
    pub used_bytes: u64,

    /// Bytes available to the data directory.
    pub available_bytes: u64,
}
