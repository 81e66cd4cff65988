//! Waits for what a node says about the state of its cluster.

use std::time::Duration;

use crate::{Node, eventually, holds, ticks};

const SOON: Duration = Duration::from_secs(120);

/// Returns the advice of a node, as JSON.
pub fn advice(node: &Node) -> String {
    // Work counts as stuck only after half a minute, so frequent requests would be wasted.
    ticks(1, Duration::from_millis(300)).for_each(drop);
    node.get("/v1/cluster").expect(200).json()["advice"].to_string()
}

/// Waits until the advice of a node has this text.
#[track_caller]
pub fn says(node: &Node, text: &str) {
    eventually(SOON, text, || {
        let advice = advice(node);
        holds(advice.contains(text), || advice)
    });
}

/// Waits until a node has no advice.
#[track_caller]
pub fn all_right(node: &Node) {
    says(node, "[]");
}
