//! Measurements of how long peers, links and disks take.
//!
//! - `latency`: the 95th percentile of a peer's recent response times, after which a read asks another replica too.
//! - `latency_window`: a histogram of the last minutes, for the estimate of staleness.
//! - `own`: this process's pauses and sync times.
//! - `pace`: how long a node currently takes to respond or to sync.
//! - `round_trips`: the network distance to a peer, which extends time limits.

pub(crate) mod latency;
pub(crate) mod latency_window;
pub(crate) mod own;
pub(crate) mod pace;
pub(crate) mod round_trips;
