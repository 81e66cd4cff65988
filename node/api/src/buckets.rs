//! The list of buckets, as `GET /v1/buckets` returns it.
//!
//! The type parameter `P` holds the properties of a bucket. By default, it is an untyped JSON object.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::schema;

/// The buckets that hold data or whose properties were set.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BucketList", bound = "P: Default")]
pub struct BucketList<P = Map<String, Value>> {
    /// The buckets, by name.
    #[schemars(length(max = 10000))]
    pub buckets: Vec<ListedBucket<P>>,

    /// The properties of a bucket for which none were set.
    #[serde(default)]
    #[schemars(with = "schema::BucketProperties")]
    pub defaults: P,

    /// Present if the cluster gives the results of this earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub compatibility: Option<String>,

    /// Present if a member did not answer, so that its part of the counts is estimated, if a replica is behind,
    /// or if buckets are missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub incomplete: bool,
}

/// A bucket, and about what it holds.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline, bound = "P: Default")]
pub struct ListedBucket<P = Map<String, Value>> {
    /// Name of the bucket.
    #[schemars(with = "schema::BucketName")]
    pub name: String,

    /// All its properties.
    #[schemars(with = "schema::BucketProperties")]
    pub properties: P,

    /// Present while the bucket refuses requests, because a recovery has given up most copies of some of its registers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub lost: bool,

    /// Which of `n`, `r`, `w` and `strict` do not follow the cluster's defaults. Absent if all do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own: Vec<String>,

    /// The regions that have its copies, in the order of their places. Absent in a cluster without regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<String>,

    /// Keys with a live value. This and the other counts are approximate.
    #[serde(default)]
    pub keys: u64,

    /// Size of all live values.
    #[serde(default)]
    pub bytes: u64,

    /// The bytes that count towards its `quota`. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub quota_used: Option<u64>,

    /// Keys whose value was deleted or has expired.
    #[serde(default)]
    pub tombstones: u64,

    /// Keys with more than one live version.
    #[serde(default)]
    pub siblings: u64,

    /// When the oldest count began that is included.
    #[serde(default)]
    #[schemars(extend("format" = "date-time"))]
    pub as_of: String,
}
