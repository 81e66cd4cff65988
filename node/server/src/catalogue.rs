//! Bucket properties and access tokens, as this node applies them.

pub(crate) mod access;
pub(crate) mod amendments;
pub(crate) mod buckets;
pub(crate) mod defaults;
pub(crate) mod error;
pub(crate) mod gaps;
pub(crate) mod quorums;
