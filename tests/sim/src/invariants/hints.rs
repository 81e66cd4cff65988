//! Hints are drained: once all nodes are back, no hint is left.

use rondo_ring::NodeId;

use crate::history::{At, History};

/// Name of the invariant.
pub const NAME: &str = "hints are drained";

/// Checks the hints at the end of the run. `kept` has the node, the target and the number of hints.
pub fn in_the_end(history: &mut History, kept: &[(usize, NodeId, u64)], at: At) {
    for (node, target, count) in kept {
        history.violated(NAME, at, format!("node {node} still keeps {count} hints for {target:?}"));
    }
}
