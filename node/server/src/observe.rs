//! What a node tells about itself and its cluster.

pub(crate) mod audit;
pub(crate) mod forecast;
pub mod health;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod staleness;
pub(crate) mod transactions;
