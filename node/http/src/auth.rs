//! Who may send a request, and the record of those that change the cluster.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod cross_origin;
pub(crate) mod hosts;
pub(crate) mod proxies;
