//! The HTTP layer, which sends one request to one node. Retries and failover are in `attempts.rs`.

pub(crate) mod endpoint;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod tls;
pub(crate) mod transport;
