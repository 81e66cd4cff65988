//! A region, as `GET /v1/cluster` lists it. The field `places` counts its replica slots.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A data centre of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
pub struct Region {
    /// The name.
    pub name: String,

    /// The number of replicas per key in this region, if the bucket's N covers all slots. With 0 it stores nothing.
    #[schemars(range(max = 9))]
    pub places: u8,

    /// The number of its members.
    pub members: usize,

    /// Those that are not down, as seen by the node that answers.
    pub up: usize,

    /// How long writes of other regions have waited for it, or how long it has been out of reach.
    pub lag_seconds: u64,
}
