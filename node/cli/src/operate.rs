//! The commands with which an operator inspects a running cluster and changes its membership.

pub(crate) mod cluster;
pub(crate) mod diag;
pub(crate) mod events;
pub(crate) mod hints;
pub(crate) mod inspect;
pub(crate) mod log;
pub(crate) mod members;
pub(crate) mod repair;
pub(crate) mod staleness;
pub(crate) mod top;
pub(crate) mod transfers;
