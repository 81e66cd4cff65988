//! What a node reports about itself and its cluster.
//!
//! - `overview` collects the reports of all members, and runs the checks that each member makes of itself.
//! - `health` turns the results into the cluster's status, and decides whether a member may stop.
//! - `forecast` estimates whether the disks have room for a move of data.
//! - `staleness` estimates how stale reads with small quorums are.
//! - `metrics` and `transactions` export Prometheus metrics.
//! - `audit` writes the audit log.

pub(crate) mod audit;
pub(crate) mod forecast;
pub mod health;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod staleness;
pub(crate) mod transactions;
