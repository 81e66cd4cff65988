//! Tells a node that is silent, or far slower than the others, from one that is as slow as all of them.
//!
//! The *pace* of some nodes is the time in which they answer, or sync their disks, at present. The driver measures it. A time limit
//! is at least a multiple of the pace of the *other* nodes, so it does not change while they are quick. Without that, slow disks or
//! a shortage of CPU would make the owners take the lead from each other, and judge conditions side by side.

use std::time::Duration;

use rondo_ring::NodeId;
use rondo_simulation::mutant;
use rondo_storage::Key;

/// A slower pace is a fault. It must not stretch the time limits without end.
const PACE_MAX: Duration = Duration::from_secs(1);

/// How often a request that has waited for the failover delay checks whether its node has stalled.
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// What a node waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// One answer or sync of another node.
    Step,
    /// The promises of a majority.
    Election,
    /// The answer of a leader or judge, which may need an election first.
    Request,
}

impl Awaited {
    /// How long that may take at this pace. A step may have to wait for the one before it, and equal disks vary.
    pub fn limit(self, pace: Duration) -> Duration {
        let paces = match self {
            _ if mutant("takes slow for silent") => 0,
            Self::Step => 6,
            Self::Election => 12,
            Self::Request => 16,
        };
        paces * pace.min(PACE_MAX)
    }
}

/// Measures the pace of a key's other owners, for a request that waits for this one. Returns zero if that one is suspect.
pub type Measure<'a> = &'a dyn Fn(&Key, NodeId, &[NodeId]) -> Duration;
