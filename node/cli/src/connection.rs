//! How commands reach a cluster.

pub(crate) mod client;
pub(crate) mod credentials;
pub(crate) mod tls;
