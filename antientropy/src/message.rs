//! The messages with which one node asks another for the age of its oldest hint.
//!
//! These types are the wire format, encoded with postcard. The messages of repairs and transfers are in `request.rs`.

use rondo_ring::PartitionId;
use serde::{Deserialize, Serialize};

/// Asks for the age of the oldest hint that a node keeps. A tombstone may be removed only if no node has an older hint,
/// which could bring the deleted value back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestHint {
    /// The partition that the hint must belong to; `None` for any partition.
    pub partition: Option<PartitionId>,
}

/// The response to [`OldestHint`]. It holds an age rather than a time, because the clocks of two nodes differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldestHintAge {
    /// The age in ms, which may be too high but never too low. `None` if there is no hint.
    pub age_ms: Option<u64>,
}
