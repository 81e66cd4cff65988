//! The bucket properties and access tokens that a backup stores beside the rows.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Gaps;

/// `GET /v1/admin/backup/definitions`: what a backup has beside the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupDefinitions", extend("additionalProperties" = true))]
pub struct Definitions {
    /// The properties that are set or differ from the cluster's defaults, of each bucket that has some.
    pub buckets: BTreeMap<String, Map<String, Value>>,

    /// The access tokens. Absent if the node is of a release that does not tell them.
    #[schemars(with = "Vec<SavedToken>")]
    pub tokens: Option<Vec<SavedToken>>,

    /// What a backup would lack that began now. Only in a cluster with regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Gaps>,

    /// The number of recoveries that the cluster has gone through.
    #[serde(default)]
    pub recoveries: u16,
}

/// An access token without its text. `POST /v1/admin/tokens` takes it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct SavedToken {
    /// The name of the token.
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    pub name: String,

    /// The hash of its text, 64 hex digits.
    #[schemars(pattern("^[0-9a-f]{64}$"))]
    pub hash: String,

    /// What it allows, and until when. Only nodes read this.
    #[schemars(extend("type" = "object", "additionalProperties" = true))]
    pub grant: Value,
}
