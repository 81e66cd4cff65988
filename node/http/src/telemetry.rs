//! What the HTTP server records for operators: metrics, timings, log lines and traces.
//!
//! The router gives each request an id ([`request_id`]), reads its trace context ([`trace`]), and passes a
//! [`request_timing::RequestTiming`] to the handler. When the response is ready, it counts the request ([`metrics`]),
//! and logs it if it was slow ([`slow`]). [`cluster_metrics`] adds the state of the cluster to `/metrics`.

pub(crate) mod cluster_metrics;
pub(crate) mod metrics;
pub(crate) mod request_id;
pub(crate) mod request_timing;
pub(crate) mod slow;
pub(crate) mod trace;
