//! One request to one node.

pub(crate) mod endpoint;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod tls;
pub(crate) mod transport;
