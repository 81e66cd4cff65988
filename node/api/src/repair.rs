//! The progress of a node's anti-entropy, and of the scrub that checks its disk.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/repair`: the progress of anti-entropy. Times are RFC 3339.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Repair {
    /// `idle` or `running`.
    #[schemars(extend("enum" = ["idle", "running"]))]
    pub state: String,

    /// The earliest `last_success` of all peers. `null` until every peer has one.
    #[schemars(extend("format" = "date-time"))]
    pub last_complete: Option<String>,

    /// Exchanges since the start, begun by either side.
    pub exchanges: u64,

    /// Keys for which the node received something new.
    pub keys_repaired: u64,

    /// Bytes sent to other nodes.
    pub bytes_sent: u64,

    /// Bytes received from other nodes.
    pub bytes_received: u64,

    /// The nodes that share keys with this one, by name.
    pub peers: Vec<SyncPeer>,

    /// The progress of the scrub.
    pub scrub: Scrub,
}

/// The sync status with another node.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SyncPeer {
    /// Name of the other node.
    pub name: String,

    /// Whether both had equal data at their last comparison.
    pub in_sync: bool,

    /// When both had equal data for the last time.
    #[schemars(extend("format" = "date-time"))]
    pub last_success: Option<String>,
}

/// The progress of the scrub, which checks everything on a node's disk and erases deleted values from it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Scrub {
    /// `idle` or `running`.
    #[schemars(extend("enum" = ["idle", "running"]))]
    pub state: String,

    /// End of the last complete pass.
    #[schemars(extend("format" = "date-time"))]
    pub last_complete: Option<String>,

    /// Values that this node had deleted or replaced by this time are in none of its files. `null` before the first erasure.
    #[schemars(extend("format" = "date-time"))]
    pub erased_before: Option<String>,

    /// Why the last pass since the start could not erase everything. `null` if it could.
    pub erasure_error: Option<String>,

    /// Bytes checked since the start.
    pub checked_bytes: u64,

    /// Bytes left in the current pass. `null` if none has begun since the start.
    pub left_bytes: Option<u64>,
}
