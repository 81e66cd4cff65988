//! The plan and the progress of a conversion (`/v1/buckets/{bucket}/conversion`).
//!
//! A conversion rewrites the keys of a bucket to change its N or its *kind*, such as the way it resolves conflicts.
//! One node copies the keys aside, changes the bucket's properties, and writes the keys back in their new form.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a conversion would do, and the result of checking some of the keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ConversionPlan {
    /// False if the bucket already is as requested.
    pub needed: bool,

    /// The present kind and N, such as `conflict=siblings n=3`.
    pub from: String,

    /// The kind and N after the conversion.
    pub to: String,

    /// The number of replicas after the conversion. It is lower than N if the cluster has too few members.
    pub replicas: usize,

    /// The regions of those replicas. Empty in a cluster without regions.
    pub regions: Vec<String>,

    /// The properties that are set, but that the new kind does not have.
    pub dropped: Vec<String>,

    /// The number of keys that this request has checked.
    pub keys: u64,

    /// The size of their values.
    pub bytes: u64,

    /// How many of them cannot be converted.
    pub refused_keys: u64,

    /// The first of those.
    #[schemars(length(max = 20))]
    pub refused: Vec<RefusedKey>,

    /// The `after` of the request that checks the next keys. Absent if there are no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub next: Option<String>,
}

/// A key that cannot be converted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RefusedKey {
    /// The key.
    pub key: String,

    /// Why not, for people.
    pub reason: String,
}

/// The conversion of a bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConversionStatus {
    /// The present kind and N, such as `conflict=siblings n=3`.
    pub kind: String,

    /// The number of partitions that have yet to get all replicas of the bucket. After a conversion to a higher N, they are
    /// copied while the bucket is in use.
    pub pending_partitions: usize,

    /// Absent if no conversion is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "RunningConversion")]
    pub running: Option<RunningConversion>,

    /// Why the last conversion stopped. Only the node that stopped it knows that, until it restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub failure: Option<String>,

    /// Present if the last conversion was cancelled with `accept_loss`: the most keys that were lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub lost_keys: Option<u64>,
}

/// A conversion that is under way.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RunningConversion {
    /// The bucket has its new kind from `filling` on. It refuses requests until `cleaning`.
    #[schemars(extend("enum" = ["draining", "copying", "filling", "cleaning"]))]
    pub step: String,

    /// The name of the node that does the work.
    pub node: String,

    /// The number of keys that it has copied aside.
    pub copied: u64,

    /// The number of keys that it has written back.
    pub written: u64,

    /// What holds it up, for people. Absent if nothing does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub waits_for: Option<String>,
}
