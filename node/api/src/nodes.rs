//! The current activity of all members, as `GET /v1/nodes` returns it: traffic, busy keys and background work.
//!
//! The node that gets the request computes the response from the [`reports`](crate::reports) of the members.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/nodes`. Rates and latencies are those of the last five seconds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Nodes {
    /// Name of the node that has asked the others.
    pub answered_by: String,

    /// The requests of all members that answered.
    pub traffic: Traffic,

    /// The busiest buckets, the busiest one first.
    pub hot_buckets: Vec<HotBucket>,

    /// The busiest keys of those that the client may list, the busiest one first.
    #[serde(default)]
    pub hot_keys: Vec<HotKey>,

    /// The busiest access tokens, the busiest one first. Empty unless the client may list the tokens.
    #[serde(default)]
    pub hot_tokens: Vec<HotToken>,

    /// The work in the background.
    pub work: Work,

    /// All members, by name.
    pub nodes: Vec<NodeActivity>,

    /// The last hour in steps of ten seconds, the oldest one first. Only with `history=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<Point>>,
}

/// The requests of one step, at the members that answer and have not restarted since.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Point {
    /// The end of the step, as in RFC 3339.
    pub at: String,

    /// Reads and writes.
    #[serde(flatten)]
    pub all: Requests,

    /// Responses with 429, or with 500 or above.
    pub errors_per_second: f64,
}

/// Requests on single keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// Reads and writes.
    pub all: Requests,

    /// GET and HEAD.
    pub reads: Requests,

    /// All other methods.
    pub writes: Requests,

    /// Responses with 429, or with 500 or above.
    #[schemars(range(min = 0))]
    pub errors_per_second: f64,
}

/// The rate and the latency of some requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Requests {
    /// The rate.
    #[schemars(range(min = 0))]
    pub per_second: f64,

    /// The median latency. `null` without requests.
    #[schemars(range(min = 0))]
    pub p50_ms: Option<f64>,

    /// The 99th percentile. `null` without requests.
    #[schemars(range(min = 0))]
    pub p99_ms: Option<f64>,
}

/// A busy bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HotBucket {
    /// Name of the bucket.
    pub name: String,

    /// Requests and lines of batches. An estimate from samples.
    #[schemars(range(min = 0))]
    pub operations_per_second: f64,
}

/// A busy key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HotKey {
    /// Name of its bucket.
    pub bucket: String,

    /// The key.
    pub key: String,

    /// Requests, and lines of batches and transactions. An estimate from samples.
    #[schemars(range(min = 0))]
    pub operations_per_second: f64,
}

/// A busy access token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HotToken {
    /// Name of the token.
    pub name: String,

    /// Requests on buckets, and lines of batches and transactions. An estimate from samples.
    #[schemars(range(min = 0))]
    pub operations_per_second: f64,
}

/// The work that all members do in the background.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Work {
    /// Hints to deliver.
    pub hints: Job,

    /// Partitions to refill, on nodes that have lost data.
    pub refill: Job,

    /// Pairs of nodes to bring in sync. Each pair counts on both sides.
    pub repair: Job,

    /// Keys that anti-entropy has repaired since the members started.
    pub keys_repaired: u64,

    /// Progress, in seconds, of the current round in which the replicas agree on which tombstones to reap.
    pub reaping: Job,

    /// Rows of deleted and expired objects that the members have removed since they started.
    pub rows_reaped: u64,

    /// Partitions that a running backup has to begin. `null` if none runs.
    pub backup: Option<Job>,
}

/// The progress of some work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// What is left.
    pub left: u64,

    /// What is left, and what is done.
    pub total: u64,

    /// The time left at the present rate. `null` if nothing is left, or if the work does not get on.
    pub eta_seconds: Option<u64>,
}

/// One member.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NodeActivity {
    /// Name of the member.
    pub name: String,

    /// The number of other members for which it is up.
    pub seen_up_by: usize,

    /// Names of the members that suspect it.
    pub suspected_by: Vec<String>,

    /// Names of the members for which it is down.
    pub seen_down_by: Vec<String>,

    /// `null` if it did not answer within a second.
    pub report: Option<Activity>,

    /// Its recent steps of ten seconds, the oldest one first: an hour with up to ten members, and less with more. Empty if
    /// it did not answer. Only with `node_history=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<NodePoint>>,
}

/// One step at one member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodePoint {
    /// The requests of its clients.
    #[serde(flatten)]
    pub requests: Point,

    /// CPU time per second: 1 is one core. `null` from releases up to 0.4.0.
    #[schemars(range(min = 0))]
    pub cpu: Option<f64>,

    /// The share of the time in which its process was stalled. `null` from releases up to 0.4.0.
    #[schemars(range(min = 0))]
    pub stalled: Option<f64>,

    /// The mean time of a sync of its commit log, or the age of an unfinished one if that is greater. `null` without syncs,
    /// and from releases up to 0.4.0.
    #[schemars(range(min = 0))]
    pub sync_ms: Option<f64>,
}

/// What a member says about itself.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Activity {
    /// The requests of its clients.
    pub traffic: Traffic,

    /// CPU time per second: 1 is one core.
    #[schemars(range(min = 0))]
    pub cpu: f64,

    /// Resident memory. `null` where the system does not say.
    pub memory_bytes: Option<u64>,

    /// Time since its process started.
    pub uptime_seconds: u64,

    /// Whether it is drained.
    pub drained: bool,

    /// Hints that it keeps.
    pub hints: u64,

    /// Its round trip to each member, in the order of `nodes`. `null` for itself, for members that are down, and before
    /// the first one.
    #[schemars(inner(range(min = 0)))]
    pub round_trips_ms: Vec<Option<f64>>,
}
