//! Bucket properties and access tokens, as this node applies and changes them.

pub(crate) mod access;
pub(crate) mod amendments;
pub(crate) mod bucket_change;
pub(crate) mod buckets;
pub(crate) mod defaults;
pub(crate) mod gaps;
pub(crate) mod late_writes;
pub(crate) mod losses;
pub(crate) mod quorums;
