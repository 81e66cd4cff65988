//! How many hints a node stores. A hint is a write that is saved for a replica that missed it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/hints`: the hints that a node keeps.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Hints {
    /// The sum over all targets.
    pub total: HintTotal,

    /// The nodes that the hints are for.
    pub targets: Vec<HintTarget>,
}

/// The number of hints, and their size.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HintTotal {
    /// Number of hints.
    pub count: u64,

    /// Size of the hints.
    pub bytes: u64,
}

/// The hints for one node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HintTarget {
    /// Node id, 32 hex digits.
    #[schemars(pattern("^[0-9a-f]{32}$"))]
    pub id: String,

    /// `null` if the node is not a member any more.
    pub name: Option<String>,

    /// Number of hints.
    #[schemars(range(min = 1))]
    pub count: u64,

    /// Size of the hints.
    pub bytes: u64,

    /// Age of the oldest hint.
    pub oldest_seconds: u64,
}
