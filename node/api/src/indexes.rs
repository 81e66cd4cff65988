//! The secondary indexes of a bucket, as `/v1/buckets/{bucket}/indexes` lists them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response header that lists the indexes that a change of a bucket has dropped or redefined, separated by commas.
pub const DROPPED_HEADER: &str = "rondo-dropped-indexes";

/// The indexes of a bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IndexList {
    /// The indexes, by name.
    #[schemars(length(max = 8))]
    pub indexes: Vec<Index>,
}

/// An index of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Index {
    /// The name that queries give as `index`.
    pub name: String,

    /// One to three JSON Pointers, before which the word `group` may stand.
    pub fields: Vec<String>,

    /// Whether a key that lacks a later field stays in the index.
    pub keep_missing: bool,

    /// Whether texts are compared without regard to case.
    pub ignore_case: bool,

    /// Whether a pointer leads through all items of an array.
    pub through_arrays: bool,
}
