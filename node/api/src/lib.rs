//! The responses that nodes write and clients read. `docs/reference/api.md` describes them. They are JSON, except for
//! the pages of a backup and the [`reports`] from which a node computes some of them.
//!
//! The schemas of `/openapi.json` are derived from these types, and have their comments as descriptions.
//!
//! States are texts, not enums: a newer node may report one that this release does not know.

pub mod admin;
pub mod backup;
pub mod buckets;
mod checks;
pub mod conversions;
pub mod defaults;
mod fields;
pub mod indexes;
pub mod json;
pub mod listing;
pub mod metadata;
pub mod nodes;
mod problem;
mod regions;
pub mod reports;
mod ring;
pub mod schema;
mod staleness;
pub mod transaction;
pub mod transfers;
mod value;
pub mod versions;
pub mod workers;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use checks::{Advice, Check};
pub use fields::{ABSENT_ETAG, DEFAULT_TYPE, push, rfc3339, timestamp};
pub use problem::Problem;
pub use regions::Region;
pub use ring::Ring;
pub use rondo_text::is_json;
pub use staleness::{AgeProbability, Quantiles, QuorumWait, Staleness, StalenessEstimate, TooFewSamples};
pub use value::{HeaderText, ValueForm};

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

/// `GET /v1/tokens`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct AccessTokens {
    /// All tokens, in order of their names.
    pub tokens: Vec<AccessToken>,
}

/// An access token, without its text.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct AccessToken {
    /// Name, unique in the cluster.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    pub name: String,
    /// What it allows.
    #[schemars(length(min = 1), extend("items" = {"enum": ["read", "write", "admin", "backup"]}))]
    pub scopes: Vec<String>,
    /// The buckets that it is for. `*` at the end stands for any text.
    #[schemars(length(min = 1, max = 32))]
    pub buckets: Vec<String>,
    /// When it was created (RFC 3339).
    #[schemars(extend("format" = "date-time"))]
    pub created: String,
    /// When it expires (RFC 3339). `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,
    /// How many requests each node accepts with it in a second. `null`: any number.
    #[schemars(range(min = 1))]
    pub requests_per_second: Option<u64>,
    /// How many bytes of values each node reads and writes for it in a second. `null`: any number.
    #[schemars(range(min = 1))]
    pub bytes_per_second: Option<u64>,
    /// Size of the largest value that it can store. `null`: as the node and the bucket allow.
    #[schemars(range(min = 1))]
    pub value_bytes: Option<u64>,
    /// Present if it allows no listings, queries, watches or deletes of many keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub single_keys: bool,
}

/// The response to `POST /v1/tokens`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct NewAccessToken {
    /// The text of the token. No node can show it again.
    #[schemars(pattern("^rondo_[0-9a-f]{40}$"))]
    pub token: String,
    /// What it allows.
    #[serde(flatten)]
    pub properties: AccessToken,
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

/// `GET /readyz?verbose`. Nodes of other releases may leave out fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Readiness {
    /// Whether the node accepts any request.
    pub ready: bool,
    /// Whether the node is shutting down.
    pub draining: bool,
    /// What the node waits for; `null` when ready.
    pub waiting_for: Option<String>,
    /// Whether the node is a member of a cluster.
    pub cluster_formed: bool,
    /// Epoch of the layout.
    pub epoch: Option<u64>,
    /// Number of members.
    pub members: usize,
    /// What is wrong with this node's disk or data; `null` when nothing is. The node is ready anyway, since other
    /// replicas answer for what it cannot read.
    pub disk_trouble: Option<String>,
    /// Host names of other nodes that do not resolve, with the reason. A node that can be reached anyway is left out.
    pub unresolved_names: BTreeMap<String, String>,
}

/// `GET /v1/hints`: the hints that a node keeps.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Hints {
    /// The sum over all targets.
    pub total: HintTotal,
    /// The nodes that the hints are for.
    pub targets: Vec<HintTarget>,
}

/// The number of hints, and their size.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HintTotal {
    /// Number of hints.
    pub count: u64,
    /// Size of the hints.
    pub bytes: u64,
}

/// The hints for one node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HintTarget {
    /// Node id, 32 hex digits.
    #[schemars(pattern("^[0-9a-f]{32}$"))]
    pub id: String,
    /// `null` if the node is not a member any more.
    pub name: Option<String>,
    /// Number of hints.
    #[schemars(range(min = 1))]
    pub count: u64,
    /// Size of the hints.
    pub bytes: u64,
    /// Age of the oldest hint.
    pub oldest_seconds: u64,
}

/// `GET /v1/repair`: the progress of anti-entropy. Times are RFC 3339.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    /// `idle` or `running`.
    #[schemars(extend("enum" = ["idle", "running"]))]
    pub state: String,
    /// The earliest `last_success` of all peers. `null` until every peer has one.
    #[schemars(extend("format" = "date-time"))]
    pub last_complete: Option<String>,
    /// Exchanges since the start, begun by either side.
    pub exchanges: u64,
    /// Keys for which the node received something new.
    pub keys_repaired: u64,
    /// Bytes sent to other nodes.
    pub bytes_sent: u64,
    /// Bytes received from other nodes.
    pub bytes_received: u64,
    /// The nodes that share keys with this one, by name.
    pub peers: Vec<SyncPeer>,
    /// The progress of the scrub.
    pub scrub: Scrub,
}

/// The sync status with another node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SyncPeer {
    /// Name of the other node.
    pub name: String,
    /// Whether both had equal data at their last comparison.
    pub in_sync: bool,
    /// When both had equal data for the last time.
    #[schemars(extend("format" = "date-time"))]
    pub last_success: Option<String>,
}

/// The progress of the scrub, which checks everything on a node's disk and erases deleted values from it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Scrub {
    /// `idle` or `running`.
    #[schemars(extend("enum" = ["idle", "running"]))]
    pub state: String,
    /// End of the last complete pass.
    #[schemars(extend("format" = "date-time"))]
    pub last_complete: Option<String>,
    /// Values that this node had deleted or replaced by this time are in none of its files. `null` before the first erasure.
    #[schemars(extend("format" = "date-time"))]
    pub erased_before: Option<String>,
    /// Why the last pass since the start could not erase everything. `null` if it could.
    pub erasure_error: Option<String>,
    /// Bytes checked since the start.
    pub checked_bytes: u64,
    /// Bytes left in the current pass. `null` if none has begun since the start.
    pub left_bytes: Option<u64>,
}
