//! The effect of a change of the cluster's default N, R and W, as `POST /v1/admin/defaults` and
//! `POST /v1/admin/spread` return it.
//!
//! The types say *copies* for replicas, and *places* for replica slots.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// What a change of the default N, R and W does.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DefaultsChange {
    /// False for a plan.
    pub changed: bool,

    /// The defaults until now.
    pub before: Copies,

    /// The defaults after the change.
    pub after: Copies,

    /// The places of all regions, in order, if they change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub places: Vec<RegionCopies>,

    /// The buckets that hold data or whose properties were set, by name.
    pub buckets: Vec<AffectedBucket>,

    /// What clients can notice, and what the change does not protect. Sentences for people.
    pub warnings: Vec<String>,
}

/// Where a bucket keeps its copies, and how many of them a request waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Copies {
    /// Its N.
    #[schemars(range(min = 1, max = 9))]
    pub n: u8,

    /// Its R: a number or a word.
    pub r: String,

    /// Its W.
    pub w: String,

    /// The regions that have copies, in order. Empty in a cluster without regions.
    pub regions: Vec<RegionCopies>,
}

/// The copies of each key that are in one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegionCopies {
    /// The region.
    pub name: String,

    /// Their number.
    #[schemars(range(min = 1, max = 9))]
    pub copies: u8,
}

/// What a change of the defaults does to one bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AffectedBucket {
    /// Name of the bucket.
    #[schemars(with = "schema::BucketName")]
    pub name: String,

    /// The bucket until now.
    pub before: Copies,

    /// The bucket after the change.
    pub after: Copies,

    /// The estimated size of the values that are copied, for all new copies together.
    pub bytes_copied: u64,

    /// What keeps it from following the defaults, for people. Absent if it follows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}
