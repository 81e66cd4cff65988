//! The checks that decide whether a request may reach its handler, and the audit log. The router runs them.
//!
//! - `access` checks the access token, and `audit` records administrative requests.
//! - `hosts` and `cross_origin` keep web pages from misusing a browser that can reach the node.
//! - `cluster` and `proxies` refuse a request that has reached the wrong cluster, or whose path was changed on the way.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod cross_origin;
pub(crate) mod hosts;
pub(crate) mod proxies;
