//! An estimate of how stale reads can be for each R and W, as `GET /v1/staleness` returns it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// `GET /v1/staleness`: how likely a read returns a write, by the age of the write.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Staleness {
    /// Replicas of a key.
    #[schemars(range(min = 1, max = 9))]
    pub n: usize,

    /// Writes measured for the replica that has the fewest.
    pub samples: u64,

    /// Writes needed for each replica.
    pub samples_needed: u64,

    /// How far back the measurements go.
    pub since_seconds: u64,

    /// Replicas with too few measured writes. If there are any, nothing is estimated.
    pub too_few: Vec<TooFewSamples>,

    /// Estimates in the order of r, then w.
    #[schemars(length(max = 21))]
    pub estimates: Vec<StalenessEstimate>,

    /// How long a request waits for 1 to N replicas. Empty like `estimates`.
    #[serde(default)]
    pub waits: Vec<QuorumWait>,
}

/// How long a request waits for its replicas, from the times in which each of them has answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumWait {
    /// R or W.
    pub replicas: usize,

    /// The wait of a read for other nodes. `null` if too few reads were measured.
    pub read: Option<Quantiles>,

    /// The wait of a write, for the disks too.
    pub write: Quantiles,
}

/// The median and the 99th percentile of a time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quantiles {
    /// The median.
    #[schemars(range(min = 0))]
    pub p50_ms: f64,

    /// The 99th percentile.
    #[schemars(range(min = 0))]
    pub p99_ms: f64,
}

/// A replica with too few measured writes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TooFewSamples {
    /// Node id, 32 hex digits.
    #[schemars(with = "schema::NodeId")]
    pub id: String,

    /// `null` if the node is not a member any more.
    pub name: Option<String>,

    /// Measured writes.
    pub samples: u64,
}

/// The estimate for one R and W.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StalenessEstimate {
    /// Replicas that a read waits for.
    #[schemars(range(min = 1, max = 6))]
    pub r: usize,

    /// Replicas that a write waits for.
    #[schemars(range(min = 1, max = 6))]
    pub w: usize,

    /// The probabilities, by age.
    pub p_consistent: Vec<AgeProbability>,

    /// Age of a write from which on 99.9 % of the reads return it.
    #[schemars(range(min = 0))]
    pub t_999_ms: f64,
}

/// The probability that a read returns a write of this age.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AgeProbability {
    /// Age of the write.
    #[schemars(range(min = 0))]
    pub t_ms: f64,

    /// The probability, 0 to 1.
    #[schemars(range(min = 0, max = 1))]
    pub p: f64,
}
