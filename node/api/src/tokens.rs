//! Access tokens, as `/v1/tokens` lists and creates them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
