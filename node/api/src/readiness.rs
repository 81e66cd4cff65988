//! Whether a node is ready for requests, and if not, what it waits for.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /readyz?verbose`. Nodes of other releases may leave out fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Readiness {
    /// Whether the node accepts any request.
    pub ready: bool,

    /// Whether the node is shutting down.
    pub draining: bool,

    /// What the node waits for; `null` when ready.
    pub waiting_for: Option<String>,

    /// Whether the node is a member of a cluster.
    pub cluster_formed: bool,

    /// Epoch of the layout.
    pub epoch: Option<u64>,

    /// Number of members.
    pub members: usize,

    /// What is wrong with this node's disk or data; `null` when nothing is. The node is ready anyway, since other
    /// replicas answer for what it cannot read.
    pub disk_trouble: Option<String>,

    /// Host names of other nodes that do not resolve, with the reason. A node that can be reached anyway is left out.
    pub unresolved_names: BTreeMap<String, String>,
}
