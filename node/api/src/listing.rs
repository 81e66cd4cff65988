//! A page of a listing or query (`GET /v1/kv/{bucket}`), and the count of its results.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// What a client sees of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListingItem")]
pub struct Item<'a> {
    /// The key.
    #[schemars(with = "schema::Key")]
    pub key: Cow<'a, str>,

    /// The ETag of its version, or of the set of them.
    #[schemars(with = "schema::ETag")]
    pub etag: Cow<'a, str>,

    /// Number of its versions.
    #[schemars(range(min = 1))]
    pub siblings: usize,

    /// Size of all its values.
    pub bytes: u64,

    /// When it was last written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,
}

/// A part of a listing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Listing")]
pub struct Page<'a> {
    /// The keys.
    pub items: Vec<Item<'a>>,

    /// The folders. Only with a delimiter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folders: Option<Cow<'a, [String]>>,

    /// The `cursor` of the next page; null if there are no more keys.
    pub next: Option<String>,

    /// The id from which a watch goes on. Only with `watch=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watch_id: Option<String>,

    /// On the first page of a query: how many keys exceed a limit of the index, counted up to 100. Absent if none does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "usize")]
    pub skipped: Option<usize>,
}

/// The number of results of a listing or query. It has the shape of a [`Page`], so that generated clients can read it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Count {
    /// The number of keys and folders.
    pub count: u64,

    /// Always empty.
    pub items: [(); 0],

    /// The `cursor` at which to continue counting, if the count has stopped at `limit`. Otherwise null.
    pub next: Option<String>,

    /// In a query: how many keys exceed a limit of the index, counted up to 100. Absent if none does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,

    /// False if a query was so long that a key that moved within the index may be counted twice or not at all.
    /// Otherwise absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact: Option<bool>,
}
