//! The work that a node does without a client. Most of these modules have a loop that `lifecycle/start.rs` spawns on
//! the control thread, and that runs until the process ends.
//!
//! - Repairing replicas: `anti_entropy` compares this node with others, `handoff` delivers hints, and `refill`
//!   restores a disk that may have lost writes.
//! - Moving data: `transfers` copies and removes partitions that change replicas, and `handover` copies the data of a
//!   drained node.
//! - Cleaning up: `stability` finds the tombstones that can be reaped, `intents` resolves abandoned transactions, and
//!   `late_writes` saves the writes that missed a change of their bucket's mode.
//! - Looking after the disk: `maintenance`, `scrub`, `indexes` and `backup`.
//! - Measuring: `usage` counts what buckets hold, and `regions` checks which regions are reachable.
//! - The change feed: `gaps` announces lost changes, and `origins` keeps the feed positions of rows that move.
//! - Shared parts: `merge` stores rows from other nodes, and `pace` slows background work down to protect clients.

pub(crate) mod anti_entropy;
pub(crate) mod backup;
pub(crate) mod gaps;
pub(crate) mod handoff;
pub(crate) mod handover;
pub(crate) mod indexes;
pub(crate) mod intents;
pub(crate) mod late_writes;
pub(crate) mod maintenance;
pub(crate) mod merge;
pub(crate) mod origins;
pub(crate) mod pace;
pub(crate) mod refill;
pub(crate) mod regions;
pub(crate) mod scrub;
pub(crate) mod stability;
pub(crate) mod transfers;
pub(crate) mod usage;
