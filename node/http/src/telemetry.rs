//! What a request leaves for operators: metrics, timings, log lines and traces.

pub(crate) mod cluster_metrics;
pub(crate) mod metrics;
pub(crate) mod request_id;
pub(crate) mod request_timing;
pub(crate) mod slow;
pub(crate) mod trace;
