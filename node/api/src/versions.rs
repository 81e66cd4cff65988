//! The versions of a key: its siblings as a client reads them, and the copy that each replica stores.
//!
//! These types serve clients and the OpenAPI document. A node writes the same JSON field by field without building
//! them, so that it holds no second copy of the values.
//!
//! [`Content`] parses a JSON value, which rounds numbers that do not fit a double. A reader that needs them exactly
//! can supply its own type for a version as the parameter `V`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::schema;

/// All versions of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiblingList<V = Sibling> {
    /// A write with this context replaces them.
    #[schemars(with = "schema::Context")]
    pub context: String,

    /// The versions.
    #[schemars(length(min = 1))]
    pub siblings: Vec<V>,
}

/// A version of a key. Its value is in `value`, `text` or `base64`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Sibling {
    /// The ETag of this version.
    #[schemars(with = "schema::ETag")]
    pub etag: String,

    /// When it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub expires: Option<String>,

    /// The value.
    #[serde(flatten)]
    pub content: Content,

    /// Size of the value.
    pub bytes: u64,
}

/// A value with its metadata.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Content {
    /// The media type of the value.
    pub content_type: String,

    /// When it was written.
    #[schemars(extend("format" = "date-time"))]
    pub modified: String,

    /// As it was stored with the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub content_encoding: Option<String>,

    /// The `Rondo-Meta-…` headers of the value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,

    /// The value, if its content type is JSON and it parses; unchanged except for white space around it and line ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Value")]
    pub value: Option<Value>,

    /// The value, if it is any other UTF-8 text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub text: Option<String>,

    /// Any other value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("contentEncoding" = "base64"))]
    pub base64: Option<String>,
}

/// What the disk of each member holds of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Replicas<V = LocalVersion> {
    /// The replicas in ring order, then any other members that store something for the key.
    pub replicas: Vec<Replica<V>>,

    /// How the versions on these members are related.
    #[serde(default)]
    pub lineage: Lineage,
}

/// The causal order of a key's versions, as far as their vector clocks show it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Lineage {
    /// A label for each dot in the vector clocks and versions.
    pub labels: Vec<Label>,

    /// Which versions descend from which writes.
    pub descent: Vec<Descent>,

    /// The labels of the versions that no member has replaced, if there are several. None descends from another.
    pub concurrent: Vec<String>,
}

/// The name of a write, for display.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Label {
    /// The write.
    pub dot: Dot,

    /// The node that coordinated the write, and its counter as a time of day in UTC, such as `n1@14:03:30.865382`.
    pub label: String,
}

/// Versions that a member stores together, and the writes that they have replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Descent {
    /// The labels of the versions. Siblings share one vector clock, so it is not known which of them replaced which write.
    pub versions: Vec<String>,

    /// The labels of the replaced writes: the last one of each other node, and any that another member still stores.
    pub ancestors: Vec<String>,
}

/// What one member holds of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Replica<V = LocalVersion> {
    /// Name of the member.
    pub node: String,

    /// Whether it owns the key.
    pub owner: bool,

    /// `null` if it does not answer.
    pub copy: Option<Local<V>>,
}

/// What the disk of a node holds of a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Local<V = LocalVersion> {
    /// Whether it holds anything.
    pub found: bool,

    /// Whether this node owns the key.
    pub owner: bool,

    /// Name of the node that a hint for this key is kept for.
    pub hint_for: Option<String>,

    /// Whether the data cannot be read or may be incomplete. Such data does not count as a vote.
    pub damaged: bool,

    /// `null` if the copy has no value.
    #[schemars(with = "Option<schema::ETag>")]
    pub etag: Option<String>,

    /// What the copy has seen.
    #[schemars(with = "Option<schema::Context>")]
    pub context: Option<String>,

    /// The last write of each actor that this copy has seen.
    pub clock: Vec<ClockEntry>,

    /// All versions, including tombstones.
    pub versions: Vec<V>,
}

/// A version on a disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LocalVersion {
    /// The write that has made it.
    pub dot: Dot,

    /// The ETag of this version.
    #[schemars(with = "schema::ETag")]
    pub etag: String,

    /// Whether the version is a tombstone. It then has no value and no `bytes`.
    pub deleted: bool,

    /// When it expires. `null`: never.
    #[schemars(extend("format" = "date-time"))]
    pub expires: Option<String>,

    /// The value.
    #[serde(flatten)]
    pub content: Content,

    /// Size of the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub bytes: Option<u64>,
}

/// The name of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Dot {
    /// The coordinator of the write.
    #[schemars(pattern("^[0-9a-f]{16}$"))]
    pub actor: String,

    /// The number that the coordinator gave it.
    pub counter: u64,
}

/// The last write of an actor.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClockEntry(pub Dot);
