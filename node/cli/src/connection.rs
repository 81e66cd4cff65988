//! How commands reach a cluster: the HTTP client, its access token, and the CA certificates that it trusts.

pub(crate) mod client;
pub(crate) mod credentials;
pub(crate) mod tls;
